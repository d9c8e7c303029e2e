//! The metrics of a node's outputs: its data directory and its standard error.

use prometheus_client::{
    metrics::{counter::Counter, gauge::Gauge},
    registry::Registry,
};

#[derive(Default)]
pub(super) struct Outputs {
    pub(super) cannot_store: Gauge,
    pub(super) dropped_lines: Counter,
}

impl Outputs {
    pub(super) fn register(&self, registry: &mut Registry) {
        let help = "1 while a probe of the data directory fails";
        registry.register("cannot_store", help, self.cannot_store.clone());
        let help = "Log lines that were dropped because standard error was blocked";
        registry.register("log_lines_dropped", help, self.dropped_lines.clone());
    }
}
