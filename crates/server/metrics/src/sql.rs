//! The metrics of the SQL queries that run on a node.

use prometheus_client::{
    metrics::{counter::Counter, family::Family, gauge::Gauge},
    registry::Registry,
};

/// The kind of a query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QueryKind {
    /// The query runs for a client's call.
    Interactive,
    /// The query runs for the cluster.
    Persistent,
}

type Label = [(&'static str, &'static str); 1];

impl QueryKind {
    pub(super) const fn label(self) -> Label {
        [("kind", ["interactive", "persistent"][self as usize])]
    }
}

#[derive(Debug, Default)]
pub(super) struct Sql {
    pub(super) queries: Family<Label, Gauge>,
    pub(super) memory: Family<Label, Gauge>,
    pub(super) events: Family<Label, Counter>,
    pub(super) late: Family<Label, Counter>,
    pub(super) skipped: Family<Label, Counter>,
    pub(super) paused: Gauge,
    pub(super) commits: Counter,
    pub(super) commit_bytes: Counter,
    pub(super) commit_failures: Counter,
}

impl Sql {
    /// Registers the metrics, with all rows at zero.
    pub(super) fn register(&self, registry: &mut Registry) {
        let labels = [QueryKind::Interactive, QueryKind::Persistent].map(QueryKind::label);
        for (name, help, gauges) in [
            ("sql_queries", "Queries that run on this node", &self.queries),
            ("sql_memory_bytes", "Memory of these queries", &self.memory),
        ] {
            labels.iter().for_each(|label| drop(gauges.get_or_create(label)));
            registry.register(name, help, gauges.clone());
        }
        for (name, help, counters) in [
            ("sql_events", "Events that queries have read", &self.events),
            ("sql_late_events", "Events that queries dropped as late", &self.late),
            ("sql_skipped_events", "Events that did not fit their source", &self.skipped),
        ] {
            labels.iter().for_each(|label| drop(counters.get_or_create(label)));
            registry.register(name, help, counters.clone());
        }
        registry.register(
            "sql_paused_queries",
            "Paused queries of the cluster",
            self.paused.clone(),
        );
        for (name, help, counter) in [
            ("sql_commits", "Log entries of this node's persistent queries", &self.commits),
            ("sql_commit_bytes", "Size of these entries", &self.commit_bytes),
            ("sql_commit_failures", "Their failed proposals", &self.commit_failures),
        ] {
            registry.register(name, help, counter.clone());
        }
    }
}
