//! Metrics of feature levels.

use prometheus_client::{metrics::gauge::Gauge, registry::Registry};

#[derive(Debug, Default)]
pub(super) struct Levels {
    pub(super) current: Gauge,
    pub(super) supported: Gauge,
}

impl Levels {
    pub(super) fn register(&self, registry: &mut Registry) {
        registry.register("feature_level", "Feature level of the state", self.current.clone());
        let help = "Highest feature level that this program supports";
        registry.register("feature_level_supported", help, self.supported.clone());
    }
}
