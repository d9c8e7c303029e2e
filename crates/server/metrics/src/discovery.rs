//! The metrics of probes and DNS.

use prometheus_client::{
    metrics::{counter::Counter, gauge::Gauge},
    registry::Registry,
};

#[derive(Debug, Default)]
pub(super) struct Discovery {
    pub(super) probed: Gauge,
    pub(super) probes: Counter,
    pub(super) failures: Counter,
    pub(super) dns_queries: Counter,
}

impl Discovery {
    pub(super) fn register(&self, registry: &mut Registry) {
        let help = "Instances that this node probes";
        registry.register("discovery_probed_instances", help, self.probed.clone());
        for (name, help, counter) in [
            ("discovery_probes", "Probes run by this node", &self.probes),
            ("discovery_probe_failures", "Probes that failed", &self.failures),
            ("discovery_dns_queries", "DNS queries received", &self.dns_queries),
        ] {
            registry.register(name, help, counter.clone());
        }
    }
}
