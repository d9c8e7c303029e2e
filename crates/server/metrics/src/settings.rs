//! The metrics of a node's settings file.

use prometheus_client::{metrics::gauge::Gauge, registry::Registry};

#[derive(Default)]
pub(super) struct Settings {
    pub(super) rejected: Gauge,
    pub(super) pending: Gauge,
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
    }
}
