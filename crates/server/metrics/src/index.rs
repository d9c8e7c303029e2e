//! The metrics of the index of keys.

use prometheus_client::{metrics::gauge::Gauge, registry::Registry};

#[derive(Debug, Default)]
pub(super) struct Index {
    pub(super) bytes: Gauge,
    pub(super) limit: Gauge,
}

impl Index {
    pub(super) fn register(&self, registry: &mut Registry) {
        let help = "Memory of the index of keys when all of it is loaded";
        registry.register("index_bytes", help, self.bytes.clone());
        let help = "Size of the index from which new keys are rejected; 0 is no limit";
        registry.register("index_limit_bytes", help, self.limit.clone());
    }
}
