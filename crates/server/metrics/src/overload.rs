//! The metrics of a node's overload control: its limit, calls in flight, and rejected calls by
//! class.
//!
//! The gauges are read from the overload control at each scrape. Labels are constants of this code
//! base.

use std::{fmt, sync::Arc};

use prometheus_client::{
    encoding::EncodeLabelSet,
    metrics::{counter::Counter, family::Family, gauge::Gauge},
    registry::Registry,
};

use quorate_net::ConnectionMemory;

/// The request classes, the most important first.
const CLASSES: [&str; 4] = ["sessions", "locks", "keys", "lists"];

/// A limit of a node that refuses work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limit {
    /// Reads and writes in flight.
    Calls,
    /// Streams, and calls that wait.
    Streams,
    /// The bytes of requests and responses.
    Buffers,
    /// Connections of clients.
    Connections,
    /// SQL statements that are running.
    Queries,
}

impl Limit {
    /// All limits, in the order of their values.
    pub const ALL: [Self; 5] =
        [Self::Calls, Self::Streams, Self::Buffers, Self::Connections, Self::Queries];

    /// The flag that sets it.
    #[must_use]
    pub const fn flag(self) -> &'static str {
        match self {
            Self::Calls => "--calls-max",
            Self::Streams => "--streams-max",
            Self::Buffers => "--buffer-memory",
            Self::Connections => "--connections-max",
            Self::Queries => "--sql-queries-max",
        }
    }

    /// What it counts, in the plural. That is also the label `reason`.
    #[must_use]
    pub const fn unit(self) -> &'static str {
        match self {
            Self::Calls => "calls",
            Self::Streams => "streams",
            Self::Buffers => "bytes",
            Self::Connections => "connections",
            Self::Queries => "queries",
        }
    }
}

#[derive(Default)]
pub(super) struct Overload {
    pub(super) limit: Gauge,
    pub(super) in_flight: Gauge,
    pub(super) waiting: Gauge,
    pub(super) buffered: Gauge,
    pub(super) connection_state: Gauge,
    pub(super) refused: Family<RefusalLabel, Counter>,
    pub(super) read: std::sync::OnceLock<Box<dyn Fn() -> OverloadReading + Send + Sync>>,
    pub(super) memory: std::sync::OnceLock<Arc<ConnectionMemory>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(super) struct RefusalLabel {
    pub(super) class: &'static str,
    pub(super) reason: &'static str,
}

/// The state of a node's overload control.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OverloadReading {
    /// The maximum number of concurrent reads and writes.
    pub limit: usize,
    /// The number of reads and writes in flight.
    pub in_flight: usize,
    /// The number of reads and writes that wait for the limit.
    pub waiting: usize,
}

impl Overload {
    /// The rejected calls of all classes, for each limit.
    pub(super) fn refusals(&self) -> [u64; Limit::ALL.len()] {
        Limit::ALL.map(|limit| {
            let labels = CLASSES.map(|class| RefusalLabel { class, reason: limit.unit() });
            labels.iter().map(|label| self.refused.get_or_create(label).get()).sum()
        })
    }

    /// Registers the metrics, with all rows of the counter at zero.
    pub(super) fn register(&self, registry: &mut Registry) {
        for class in CLASSES {
            for reason in Limit::ALL.map(Limit::unit) {
                drop(self.refused.get_or_create(&RefusalLabel { class, reason }));
            }
        }
        for (name, help, gauge) in [
            ("overload_limit", "Maximum number of concurrent reads and writes", &self.limit),
            ("overload_in_flight", "Reads and writes in flight", &self.in_flight),
            ("overload_waiting", "Reads and writes that wait for the limit", &self.waiting),
            (
                "buffered_bytes",
                "Bytes of unread responses and of incomplete requests",
                &self.buffered,
            ),
            (
                "connection_state_bytes",
                "Estimated memory of open connections and calls, apart from their messages",
                &self.connection_state,
            ),
        ] {
            registry.register(name, help, gauge.clone());
        }
        let help = "Calls rejected because of overload";
        registry.register("overload_refused", help, self.refused.clone());
    }
}

impl fmt::Debug for Overload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Overload").field("limit", &self.limit).finish_non_exhaustive()
    }
}
