//! The metrics of one node. `record.rs` has the functions that update them.
//!
//! Names have the form `quorate_<area>_<thing>_<unit>`; only counters end in `_total`. Labels have
//! few values: Quorate's own methods, gRPC codes, roles. Anyone may read them, so
//! none has a name that a user chose; those are in `auth.rs`.
//! docs/reference/metrics.md documents all metrics; a test compares it with the exported ones.

pub(crate) mod etcd;
pub(crate) mod reading;

use std::{fmt, sync::Arc};

use prometheus_client::{
    encoding::{
        EncodeLabelSet,
        text::{encode_eof, encode_registry},
    },
    metrics::{counter::Counter, family::Family, gauge::Gauge},
    registry::{Registry, Unit},
};

use crate::{
    auth::Denials,
    clocks::Clocks,
    cluster::Cluster,
    connections::{Connections, Links},
    discovery::Discovery,
    histogram::{COUNTS, Histogram, SIZES, TIMES},
    index::Index,
    levels::Levels,
    methods::{Completed, Durations, InFlight, Methods},
    overload::Overload,
    process::Process,
    readers::Readers,
    scrub::Scrub,
    settings::Settings,
    snapshots::Snapshots,
    sql::Sql,
    stages::{Staged, WalBatches},
    stored_log::StoredLog,
    transaction::Transactions,
};
use quorate_raft::{CampaignReason, RoleKind};
use quorate_types::{Position, Revision};

/// The media type of [`Metrics::encode`].
pub const CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// The metrics of one node. Cheap to clone; clones share their values.
#[derive(Clone)]
pub struct Metrics {
    pub(super) inner: Arc<Inner>,
}

/// Metrics that are updated per request or batch take no lock.
#[derive(Default)]
pub(super) struct Inner {
    pub(super) registry: Registry,
    /// Metrics with the same name in every process.
    pub(super) process: Registry,
    pub(super) histograms: Histograms,
    pub(super) proposals: Counter,
    pub(super) applied: Counter,
    pub(super) wal_batches: WalBatches,
    pub(super) queues: [Gauge; Queue::ALL.len()],
    pub(super) role: Family<RoleLabel, Gauge>,
    pub(super) term: Gauge,
    pub(super) commit_index: Gauge,
    pub(super) applied_index: Gauge,
    pub(super) leader_changes: Counter,
    pub(super) pre_votes: Family<ReasonLabel, Counter>,
    pub(super) elections: Family<ReasonLabel, Counter>,
    pub(super) methods: Methods,
    pub(super) batched_calls: Counter,
    pub(super) open_calls: Gauge,
    pub(super) lock_waiters: Gauge,
    pub(super) readers: Readers,
    pub(super) reader_count: Family<KindLabel, Gauge>,
    pub(super) reader_lag: Family<KindLabel, Gauge>,
    pub(super) fell_behind: Counter,
    pub(super) forwards: Counter,
    pub(super) reads_forwarded: Counter,
    pub(super) reads_for_peers: Counter,
    pub(super) snapshots: Snapshots,
    pub(super) discovery: Discovery,
    pub(super) scrub: Scrub,
    pub(super) stored_log: StoredLog,
    pub(super) links: Links,
    pub(super) index: Index,
    /// The free space, the required space, and whether there is a shortage.
    pub(super) disk: [Gauge; 5],
    pub(super) levels: Levels,
    pub(super) clocks: Clocks,
    pub(super) cluster: Cluster,
    pub(super) transactions: Transactions,
    pub(super) connections: Connections,
    pub(super) settings: Settings,
    pub(super) repairs: crate::scrub::Repairs,
    pub(super) outputs: crate::outputs::Outputs,
    pub(super) overload: Overload,
    pub(super) sql: Sql,
    pub(super) denials: Denials,
    pub(super) jwts: crate::auth::Jwts,
}

/// The durations of stages, and the sizes of batches.
pub(super) struct Histograms {
    pub(super) writes: Staged<6>,
    pub(super) reads: Staged<3>,
    pub(super) fsync: Histogram,
    pub(super) fsync_entries: Histogram,
    pub(super) fsync_bytes: Histogram,
    pub(super) probe: Histogram,
    pub(super) apply_entries: Histogram,
    pub(super) turn_events: Histogram,
}

impl Default for Histograms {
    fn default() -> Self {
        Self {
            writes: Staged::writes(),
            reads: Staged::reads(),
            fsync: Histogram::new(&TIMES),
            fsync_entries: Histogram::new(&COUNTS),
            fsync_bytes: Histogram::new(&SIZES),
            probe: Histogram::new(&TIMES),
            apply_entries: Histogram::new(&COUNTS),
            turn_events: Histogram::new(&COUNTS),
        }
    }
}

impl Histograms {
    fn register(&self, registry: &mut Registry) {
        let help = "Time that writes spent in each stage";
        registry.register_with_unit("write_stage", help, Unit::Seconds, self.writes.clone());
        let help = "Time that linearizable reads spent in each stage";
        registry.register_with_unit("read_stage", help, Unit::Seconds, self.reads.clone());
        let help = "Duration of a write and fsync of the log";
        registry.register_with_unit("wal_fsync", help, Unit::Seconds, self.fsync.clone());
        let help = "Duration of a probe of the data directory that writes and syncs";
        registry.register_with_unit("disk_probe", help, Unit::Seconds, self.probe.clone());
        for (name, help, sizes) in [
            ("wal_fsync_batch_entries", "Entries made durable by one fsync", &self.fsync_entries),
            ("wal_fsync_batch_bytes", "Bytes made durable by one fsync", &self.fsync_bytes),
            ("apply_batch_entries", "Entries applied in one batch", &self.apply_entries),
            (
                "driver_turn_events",
                "Events that the driver processed in one batch",
                &self.turn_events,
            ),
        ] {
            registry.register(name, help, sizes.clone());
        }
    }
}

/// The queues inside a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Queue {
    /// Events that the driver processed in its latest batch.
    Driver,
    /// Calls that wait for a leader or its response.
    Calls,
    /// Batches that were passed to the log writer and are not synced yet.
    Wal,
    /// Entries that were proposed by this node and are not committed yet.
    Replicate,
    /// Entries that are committed but not applied yet.
    Apply,
}

impl Queue {
    const ALL: [Self; 5] = [Self::Driver, Self::Calls, Self::Wal, Self::Replicate, Self::Apply];

    const fn name(self) -> &'static str {
        match self {
            Self::Driver => "driver",
            Self::Calls => "calls",
            Self::Wal => "wal",
            Self::Replicate => "replicate",
            Self::Apply => "apply",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(super) struct RoleLabel {
    pub(super) role: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(super) struct ReasonLabel {
    reason: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(super) struct KindLabel {
    pub(super) kind: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct QueueLabel {
    queue: &'static str,
}

const REASONS: [CampaignReason; 3] =
    [CampaignReason::Timeout, CampaignReason::ConnectionLost, CampaignReason::Transfer];

impl Default for Metrics {
    fn default() -> Self {
        Self::new()
    }
}

impl Metrics {
    /// A new registry with all metrics at zero.
    #[must_use]
    pub fn new() -> Self {
        let queues = Family::<QueueLabel, Gauge>::default();
        let queue = |queue: Queue| queues.get_or_create_owned(&QueueLabel { queue: queue.name() });
        let mut inner = Inner {
            registry: Registry::with_prefix("quorate"),
            queues: Queue::ALL.map(queue),
            ..Inner::default()
        };
        for reason in REASONS.map(reason_label) {
            drop(inner.elections.get_or_create(&reason));
            if reason != reason_label(CampaignReason::Transfer) {
                drop(inner.pre_votes.get_or_create(&reason));
            }
        }
        inner.histograms.register(&mut inner.registry);
        inner.register_raft();
        inner.registry.register("queue_depth", "Items waiting in a queue of this node", queues);
        inner.register_disk();
        inner.register_requests();
        inner.register_streams();
        inner.process.register_collector(Box::new(Process));
        inner.snapshots.register(&mut inner.registry);
        inner.stored_log.register(&mut inner.registry);
        inner.links.register(&mut inner.registry);
        inner.index.register(&mut inner.registry);
        inner.scrub.register(&mut inner.registry);
        inner.discovery.register(&mut inner.registry);
        inner.levels.register(&mut inner.registry);
        inner.clocks.register(&mut inner.registry);
        inner.cluster.register(&mut inner.registry);
        inner.transactions.register(&mut inner.registry);
        inner.settings.register(&mut inner.registry);
        inner.repairs.register(&mut inner.registry);
        inner.outputs.register(&mut inner.registry);
        inner.connections.register(&mut inner.registry);
        inner.overload.register(&mut inner.registry);
        inner.sql.register(&mut inner.registry);
        inner.denials.register(&mut inner.registry);
        inner.jwts.register(&mut inner.registry);
        let metrics = Self { inner: Arc::new(inner) };
        metrics.set_role(RoleKind::Follower);
        metrics.measure_readers(Revision::ZERO, Revision::ZERO, Position::ZERO);
        metrics
    }

    /// All metrics as OpenMetrics text, with the media type [`CONTENT_TYPE`].
    #[must_use]
    pub fn encode(&self) -> String {
        let mut text = String::new();
        for registry in [&self.inner.registry, &self.inner.process] {
            encode_registry(&mut text, registry).expect("writing to a string does not fail");
        }
        encode_eof(&mut text).expect("writing to a string does not fail");
        text
    }
}

impl fmt::Debug for Metrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Metrics").finish_non_exhaustive()
    }
}

impl Inner {
    fn register_raft(&mut self) {
        let counters = [
            ("raft_proposals", "Commands proposed by this node as the leader", &self.proposals),
            ("raft_applied_entries", "Log entries applied by this node", &self.applied),
            ("raft_leader_changes", "Leader changes observed by this node", &self.leader_changes),
            ("raft_forwards", "Requests forwarded by this node to the leader", &self.forwards),
            (
                "reads_passed_on",
                "Reads of this node's clients answered by another node",
                &self.reads_forwarded,
            ),
            (
                "reads_for_others",
                "Reads answered by this node for other nodes",
                &self.reads_for_peers,
            ),
        ];
        for (name, help, metric) in counters {
            self.registry.register(name, help, metric.clone());
        }
        let gauges = [
            ("raft_term", "Current Raft term of this node", &self.term),
            (
                "raft_commit_index",
                "Highest log index that this node knows to be committed",
                &self.commit_index,
            ),
            ("raft_applied_index", "Highest log index applied by this node", &self.applied_index),
        ];
        for (name, help, metric) in gauges {
            self.registry.register(name, help, metric.clone());
        }
        let help = "1 for the current Raft role of this node";
        self.registry.register("raft_role", help, self.role.clone());
        let help = "Pre-vote rounds started by this node, by reason";
        self.registry.register("raft_pre_votes", help, self.pre_votes.clone());
        let help = "Elections started by this node, by reason";
        self.registry.register("raft_elections", help, self.elections.clone());
    }

    fn register_disk(&mut self) {
        let names = [
            ("disk_free_bytes", "Free space in the file system of the data directory"),
            ("disk_min_free_bytes", "Minimum free space; 0 disables the check"),
            ("disk_short", "1 while free space is below the minimum"),
            ("disk_events_min_free_bytes", "Free space that events must leave"),
            ("disk_rejects_events", "1 while this voter's disk is too full for events"),
        ];
        for ((name, help), gauge) in names.into_iter().zip(self.disk.clone()) {
            self.registry.register(name, help, gauge);
        }
    }

    fn register_requests(&mut self) {
        let methods = self.methods.clone();
        self.registry.register(
            "grpc_requests",
            "Completed requests, by gRPC code",
            Completed(methods.clone()),
        );
        self.registry.register_with_unit(
            "grpc_request_duration",
            "Duration of requests; for streams until they end",
            Unit::Seconds,
            Durations(methods.clone()),
        );
        self.registry.register(
            "grpc_open_requests",
            "Requests in flight, including streams",
            InFlight(methods),
        );
        let help = "Calls that arrived on a stream of batches";
        self.registry.register("grpc_batched_calls", help, self.batched_calls.clone());
        let help = "Calls of this node's clients that wait for a result";
        self.registry.register("calls_open", help, self.open_calls.clone());
        let help = "Calls of this node's clients that wait for a lock";
        self.registry.register("lock_waiters", help, self.lock_waiters.clone());
    }

    fn register_streams(&mut self) {
        let help = "Open watches and subscriptions";
        self.registry.register("stream_readers", help, self.reader_count.clone());
        let help = "Revisions or positions by which the slowest reader lags behind";
        self.registry.register("stream_lag_max", help, self.reader_lag.clone());
        let help = "Slow readers that had to continue from stored history";
        self.registry.register("stream_fell_behind", help, self.fell_behind.clone());
    }
}

pub(super) const fn reason_label(reason: CampaignReason) -> ReasonLabel {
    let reason = match reason {
        CampaignReason::Timeout => "timeout",
        CampaignReason::ConnectionLost => "connection_lost",
        CampaignReason::Transfer => "transfer",
    };
    ReasonLabel { reason }
}

#[cfg(test)]
mod tests;
