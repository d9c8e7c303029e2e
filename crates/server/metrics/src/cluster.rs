//! The metrics of the program's version, the members, the content of the state, and backups.

use prometheus_client::{
    metrics::{family::Family, gauge::Gauge},
    registry::Registry,
};

type Label = [(&'static str, &'static str); 1];

#[derive(Debug, Default)]
pub(super) struct Cluster {
    pub(super) members: Family<Label, Gauge>,
    pub(super) keys: Gauge,
    pub(super) sessions: Gauge,
    pub(super) locks: Gauge,
    pub(super) erasures: Gauge,
    pub(super) state_bytes: Gauge,
    pub(super) backup: Gauge,
    pub(super) recent_restarts: Gauge,
    pub(super) archive_lag: Gauge,
}

impl Cluster {
    pub(super) fn register(&self, registry: &mut Registry) {
        let build = Family::<Label, Gauge>::default();
        build.get_or_create(&[("version", env!("CARGO_PKG_VERSION"))]).set(1);
        registry.register("build_info", "1, with the version of this program", build);
        drop(self.members.get_or_create(&[("state", "voter")]));
        registry.register("cluster_members", "Members of the cluster", self.members.clone());
        for (name, help, gauge) in [
            (
                "restarts_recent",
                "Restarts of this node in the last 30 minutes; a graceful stop resets it",
                &self.recent_restarts,
            ),
            ("kv_keys", "Keys in the cluster", &self.keys),
            ("sessions_open", "Sessions and leases in the cluster", &self.sessions),
            ("locks_held", "Grants of locks and elections in the cluster", &self.locks),
            ("erasures_running", "Erasures of streams that are not done", &self.erasures),
            ("state_bytes", "Approximate size of this node's state", &self.state_bytes),
            (
                "archive_lag_seconds",
                "Age of the oldest change that an archive has not reported; 0 if there is none",
                &self.archive_lag,
            ),
            (
                "backup_sent_timestamp_seconds",
                "When this process last sent a complete backup, in seconds since 1970; 0 if never",
                &self.backup,
            ),
        ] {
            registry.register(name, help, gauge.clone());
        }
    }
}
