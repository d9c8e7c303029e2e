//! The metrics of the entries that are only on disk.

use prometheus_client::{
    metrics::{counter::Counter, gauge::Gauge},
    registry::Registry,
};

#[derive(Debug, Default)]
pub(super) struct StoredLog {
    pub(super) held: Gauge,
    pub(super) entries: Counter,
    pub(super) bytes: Counter,
    pub(super) failures: Counter,
}

impl StoredLog {
    pub(super) fn register(&self, registry: &mut Registry) {
        let help = "Log that is kept only on disk for other members";
        registry.register("wal_held_bytes", help, self.held.clone());
        for (name, help, counter) in [
            ("wal_read_entries", "Entries read from disk to be sent to members", &self.entries),
            ("wal_read_bytes", "Bytes of these entries", &self.bytes),
            ("wal_read_failures", "Reads of old entries that failed", &self.failures),
        ] {
            registry.register(name, help, counter.clone());
        }
    }
}
