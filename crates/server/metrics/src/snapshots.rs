//! Metrics of snapshots between nodes: transfers, chunks and bytes in both directions.

use prometheus_client::{
    metrics::{counter::Counter, gauge::Gauge},
    registry::{Registry, Unit},
};

/// The counters of snapshots.
#[derive(Debug, Default)]
pub(super) struct Snapshots {
    /// Sent by this node and installed by other nodes.
    pub(super) sent: Counter,
    /// Installed by this node.
    pub(super) installed: Counter,
    /// Bytes that arrived as log instead.
    pub(super) log_received: Counter,
    /// The free disk space that this node waits for.
    pub(super) needs: Gauge,
    /// Sent by this node.
    pub(super) out: Traffic,
    /// Received by this node.
    pub(super) received: Traffic,
}

/// Chunks in one direction.
#[derive(Debug, Default)]
pub(super) struct Traffic {
    chunks: Counter,
    bytes: Counter,
}

impl Traffic {
    pub(super) fn record(&self, bytes: usize) {
        self.chunks.inc();
        self.bytes.inc_by(bytes as u64);
    }

    fn register(&self, registry: &mut Registry, name: &str, what: &str) {
        let help = format!("Snapshot chunks {what}");
        registry.register(format!("{name}_chunks"), help, self.chunks.clone());
        let help = format!("Bytes of snapshot chunks {what}");
        registry.register_with_unit(name, help, Unit::Bytes, self.bytes.clone());
    }
}

impl Snapshots {
    pub(super) fn register(&self, registry: &mut Registry) {
        for (name, help, counter) in [
            (
                "snapshot_sent",
                "Snapshots sent by this node and installed by other nodes",
                &self.sent,
            ),
            ("snapshot_installed", "Snapshots installed by this node", &self.installed),
            ("log_received_bytes", "Bytes of commands received from leaders", &self.log_received),
        ] {
            registry.register(name, help, counter.clone());
        }
        let help = "Free disk space that this node waits for in order to catch up";
        registry.register("catch_up_needs_bytes", help, self.needs.clone());
        self.out.register(registry, "snapshot_sent", "sent by this node");
        self.received.register(registry, "snapshot_received", "received and stored by this node");
    }
}
