//! The metrics of the scrub.

use prometheus_client::{
    metrics::{counter::Counter, gauge::Gauge},
    registry::Registry,
};

#[derive(Debug, Default)]
pub(super) struct Scrub {
    pub(super) comparisons: Counter,
    pub(super) differs: Gauge,
}

impl Scrub {
    pub(super) fn register(&self, registry: &mut Registry) {
        let help = "Scrubs that found this node's state equal or different";
        registry.register("scrub_verdicts", help, self.comparisons.clone());
        let help = "1 if the last scrub found that this node's state differs";
        registry.register("scrub_state_differs", help, self.differs.clone());
    }
}
