//! The metrics of probes, DNS and xDS.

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
    pub(super) xds_rejections: Counter,
    pub(super) xds_omitted: Gauge,
}

impl Discovery {
    pub(super) fn register(&self, registry: &mut Registry) {
        let help = "Instances that this node probes";
        registry.register("discovery_probed_instances", help, self.probed.clone());
        let help = "Instances that xDS clients of this node do not get";
        registry.register("xds_omitted_instances", help, self.xds_omitted.clone());
        for (name, help, counter) in [
            ("discovery_probes", "Probes run by this node", &self.probes),
            ("discovery_probe_failures", "Probes that failed", &self.failures),
            ("discovery_dns_queries", "DNS queries received", &self.dns_queries),
            ("xds_rejections", "Updates that xDS clients rejected", &self.xds_rejections),
        ] {
            registry.register(name, help, counter.clone());
        }
    }
}
