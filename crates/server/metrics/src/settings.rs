//! The metrics of a node's settings.

use prometheus_client::{
    metrics::{family::Family, gauge::Gauge},
    registry::Registry,
};

#[derive(Default)]
pub(super) struct Settings {
    pub(super) rejected: Gauge,
    pub(super) pending: Gauge,
    pub(super) memory_limit: Gauge,
    pub(super) budgets: Family<[(&'static str, &'static str); 1], Gauge>,
}

impl Settings {
    pub(super) fn register(&self, registry: &mut Registry) {
        registry.register(
            "settings_rejected",
            "1 while the settings file is invalid",
            self.rejected.clone(),
        );
        registry.register(
            "settings_pending",
            "Changed settings that need a restart",
            self.pending.clone(),
        );
        let help = "Memory from which the node sizes its budgets; 0 is no limit";
        registry.register("memory_limit_bytes", help, self.memory_limit.clone());
        let help = "Memory that a setting allows; 0 is no limit";
        registry.register("memory_budget_bytes", help, self.budgets.clone());
    }
}
