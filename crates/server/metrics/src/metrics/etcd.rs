//! The node's metrics under etcd's names, for etcd's standard alerts and dashboard.
//!
//! Only quantities that both systems have are here. docs/reference/etcd.md lists them, and the others.

use std::{fmt, sync::Arc};

use prometheus_client::{
    encoding::{
        EncodeMetric, MetricEncoder,
        text::{encode_eof, encode_registry},
    },
    metrics::{MetricType, counter::Counter, family::Family, gauge::ConstGauge},
    registry::Registry,
};

use crate::{methods::MethodMetrics, metrics::Metrics};

/// The gRPC codes by number, as Go spells them.
const CODES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];

/// An RPC of etcd's API.
#[derive(Debug)]
pub struct EtcdMethod {
    /// Its counters.
    pub metrics: MethodMetrics,
    /// `unary`, `server_stream` or `bidi_stream`.
    pub grpc_type: &'static str,
    /// Whether its duration is a latency, and not the time of a stream or of a wait for others.
    pub is_timed: bool,
}

impl EtcdMethod {
    fn labels(&self) -> Vec<(&'static str, String)> {
        vec![
            ("grpc_method", self.metrics.method().to_owned()),
            ("grpc_service", self.metrics.service().to_owned()),
            ("grpc_type", self.grpc_type.to_owned()),
        ]
    }
}

/// What a node knows of itself at a scrape.
#[derive(Clone, Copy, Debug)]
pub struct EtcdReading {
    /// Whether it knows a leader.
    pub has_leader: bool,
    /// Whether it is the leader.
    pub is_leader: bool,
    /// The highest log index that it knows to be committed.
    pub commit_index: i64,
    /// The highest log index that it has applied.
    pub applied_index: i64,
    /// The size of its state.
    pub state_bytes: i64,
    /// The size that its state can reach.
    pub quota_bytes: i64,
}

impl Metrics {
    /// The metrics that etcd has too, in the format of [`Metrics::encode`].
    #[must_use]
    pub fn encode_as_etcd(&self, node: EtcdReading, methods: &Arc<[EtcdMethod]>) -> String {
        let mut registry = Registry::default();
        for (name, help, value) in [
            ("etcd_server_has_leader", "1 if this node knows a leader", i64::from(node.has_leader)),
            ("etcd_server_is_leader", "1 if this node is the leader", i64::from(node.is_leader)),
            // These two are gauges in etcd too.
            ("etcd_server_proposals_committed_total", "The commit index", node.commit_index),
            ("etcd_server_proposals_applied_total", "The applied index", node.applied_index),
            ("etcd_server_quota_backend_bytes", "The state and usable space", node.quota_bytes),
            ("etcd_mvcc_db_total_size_in_bytes", "Size of the state", node.state_bytes),
            ("etcd_mvcc_db_total_size_in_use_in_bytes", "Size of the state", node.state_bytes),
        ] {
            registry.register(name, help, ConstGauge::new(value));
        }
        let changes = &self.inner.leader_changes;
        let fsync = &self.inner.histograms.fsync;
        registry.register("etcd_server_leader_changes_seen", "Leader changes", changes.clone());
        let help = "Duration of a write and fsync of the log";
        registry.register("etcd_disk_wal_fsync_duration_seconds", help, fsync.clone());
        register_calls(&mut registry, methods);
        let mut text = String::new();
        for registry in [&registry, &self.inner.process] {
            encode_registry(&mut text, registry).expect("writing to a string does not fail");
        }
        encode_eof(&mut text).expect("writing to a string does not fail");
        text
    }
}

fn register_calls(registry: &mut Registry, methods: &Arc<[EtcdMethod]>) {
    let [started, handled]: [Family<Vec<(&'static str, String)>, Counter>; 2] = Default::default();
    for method in methods.iter() {
        // The dashboard subtracts the sums of the two, so neither may be empty.
        let ended = CODES.into_iter().zip(method.metrics.ended());
        for (code, count) in ended.filter(|(code, count)| *count > 0 || *code == "OK") {
            let mut labels = method.labels();
            labels.push(("grpc_code", code.to_owned()));
            handled.get_or_create(&labels).inc_by(count);
        }
        started.get_or_create(&method.labels()).inc_by(method.metrics.started());
    }
    registry.register("grpc_server_started", "Calls that have begun", started);
    registry.register("grpc_server_handled", "Completed calls, by gRPC code", handled);
    let durations = Durations(Arc::clone(methods));
    registry.register("grpc_server_handling_seconds", "Duration of calls", durations);
}

#[derive(Debug)]
struct Durations(Arc<[EtcdMethod]>);

impl EncodeMetric for Durations {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        for method in self.0.iter() {
            let durations = method.metrics.durations();
            if method.is_timed && durations.count() > 0 {
                durations.encode_row(&mut encoder, &method.labels())?;
            }
        }
        Ok(())
    }

    fn metric_type(&self) -> MetricType {
        MetricType::Histogram
    }
}
