//! The metrics of transactions over databases. All come from the replicated state.

use std::sync::atomic::AtomicU64;

use prometheus_client::{
    metrics::{counter::Counter, family::Family, gauge::Gauge},
    registry::Registry,
};

#[derive(Debug, Default)]
pub(super) struct Transactions {
    pub(super) decisions: Family<[(&'static str, &'static str); 1], Counter>,
    pub(super) in_doubt: Gauge,
    pub(super) oldest_in_doubt: Gauge<f64, AtomicU64>,
    pub(super) oldest_scan: Gauge<f64, AtomicU64>,
}

impl Transactions {
    pub(super) fn register(&self, registry: &mut Registry) {
        for state in ["committed", "aborted"] {
            drop(self.decisions.get_or_create(&[("state", state)]));
        }
        let help = "Stored decisions of transactions";
        registry.register("transaction_decisions", help, self.decisions.clone());
        let help = "Branches that are unfinished, or that a resolver has reported";
        registry.register("transaction_branches_in_doubt", help, self.in_doubt.clone());
        let help = "Age of the oldest branch in doubt";
        registry.register(
            "transaction_oldest_in_doubt_seconds",
            help,
            self.oldest_in_doubt.clone(),
        );
        let help = "Longest time since a resource was scanned or, if never, registered";
        registry.register("transaction_oldest_scan_seconds", help, self.oldest_scan.clone());
    }
}
