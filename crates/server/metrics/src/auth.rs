//! The metrics of permissions: denials, and the series that contain names.
//!
//! Names are secret, so no shared registry has any. Each scrape builds a [`Named`] from what its
//! caller may read, and from totals that have no names.

use std::{collections::BTreeMap, sync::atomic::AtomicU64};

use prometheus_client::{
    encoding::text::encode_registry,
    metrics::{counter::Counter, family::Family, gauge::Gauge},
    registry::Registry,
};

/// Why calls are denied.
const REASONS: [&str; 5] = ["unauthenticated", "unchecked", "permission", "quota", "rate"];

#[derive(Debug, Default)]
pub(super) struct Denials(Family<[(&'static str, &'static str); 2], Counter>);

impl Denials {
    /// Registers the metric, with all rows at zero.
    pub(super) fn register(&self, registry: &mut Registry) {
        for reason in REASONS {
            self.add(reason, false, 0);
            self.add(reason, true, 0);
        }
        let help = "Calls that were denied, or that the mode enforce would deny";
        registry.register("auth_denials", help, self.0.clone());
    }

    pub(super) fn add(&self, reason: &'static str, is_enforced: bool, calls: u64) {
        let enforced = if is_enforced { "true" } else { "false" };
        self.0.get_or_create(&[("reason", reason), ("enforced", enforced)]).inc_by(calls);
    }
}

/// The metrics of JWTs. They name no issuer, because any scraper sees them.
#[derive(Debug, Default)]
pub(super) struct Jwts {
    pub(super) checks: Outcomes,
    pub(super) refreshes: Outcomes,
    pub(super) failing: Gauge,
}

#[derive(Debug, Default)]
pub(super) struct Outcomes(Family<[(&'static str, &'static str); 1], Counter>);

impl Outcomes {
    pub(super) fn add(&self, is_ok: bool, count: u64) {
        self.0.get_or_create(&[("outcome", if is_ok { "ok" } else { "failed" })]).inc_by(count);
    }
}

impl Jwts {
    /// Registers the metrics, with all rows at zero.
    pub(super) fn register(&self, registry: &mut Registry) {
        for (name, help, outcomes) in [
            ("jwt_signature_checks", "Signatures of JWTs that this node has checked", &self.checks),
            ("issuer_refreshes", "Fetches of the keys of issuers by this node", &self.refreshes),
        ] {
            outcomes.add(true, 0);
            outcomes.add(false, 0);
            registry.register(name, help, outcomes.0.clone());
        }
        let help = "Issuers whose keys could not be fetched the last time";
        registry.register("issuers_failing", help, self.failing.clone());
    }
}

/// The counts of a consumer group, in events.
#[derive(Clone, Copy, Debug, Default)]
pub struct GroupCounts {
    /// The events that the group still has to process.
    pub lag: u64,
    /// The parked events.
    pub parked: u64,
    /// The events that were removed before the group settled them.
    pub missed: u64,
}

/// The consumer groups and namespaces of the whole cluster, without their names.
#[derive(Clone, Debug, Default)]
pub struct ApplicationTotals {
    /// The highest lag of a consumer group, in events.
    pub lag_max: u64,
    /// The parked events of all consumer groups.
    pub parked: u64,
    /// The events that the existing consumer groups have missed.
    pub missed: u64,
    /// The highest lag of a Kafka group, in offsets.
    pub kafka_lag_max: u64,
    /// Whether some of Kafka's groups, or some of their partitions, are not measured.
    pub is_kafka_truncated: bool,
    /// For each resource, the highest part of its quota that a namespace uses.
    pub quota_ratios: BTreeMap<&'static str, f64>,
    /// How many namespaces are too full for events.
    pub rejecting_namespaces: u64,
}

impl ApplicationTotals {
    fn register(&self, registry: &mut Registry) {
        for (name, help, value) in [
            ("groups_lag_max", "Highest lag of a consumer group", self.lag_max),
            ("groups_parked", "Parked events of all consumer groups", self.parked),
            ("groups_missed", "Events that the existing consumer groups have missed", self.missed),
            ("kafka_groups_lag_max", "Highest lag of a Kafka group", self.kafka_lag_max),
            (
                "kafka_groups_truncated",
                "1 if some Kafka groups or their partitions are not measured",
                self.is_kafka_truncated.into(),
            ),
            (
                "namespaces_rejecting_events",
                "Namespaces whose quota rejects appends",
                self.rejecting_namespaces,
            ),
        ] {
            let gauge: Gauge = Gauge::default();
            gauge.set(i64::try_from(value).unwrap_or(i64::MAX));
            registry.register(name, help, gauge);
        }
        let ratios = Family::<Labels, Gauge<f64, AtomicU64>>::default();
        for (resource, ratio) in &self.quota_ratios {
            ratios.get_or_create(&vec![("resource", (*resource).to_owned())]).set(*ratio);
        }
        let help = "Highest part of its quota that a namespace uses";
        registry.register("namespaces_usage_max_ratio", help, ratios);
    }
}

type Labels = Vec<(&'static str, String)>;

/// The series of one scrape that contain names of consumer groups, shard sets, namespaces and users.
#[derive(Debug, Default)]
pub struct Named {
    lag: Family<Labels, Gauge>,
    parked: Family<Labels, Gauge>,
    missed: Family<Labels, Counter>,
    kafka_lag: Family<Labels, Gauge>,
    kafka_members: Family<Labels, Gauge>,
    totals: Option<ApplicationTotals>,
    unowned: Family<Labels, Gauge>,
    moves: Family<Labels, Counter>,
    broken: Family<Labels, Counter>,
    usage: Family<Labels, Gauge>,
    quota: Family<Labels, Gauge>,
    rejects_events: Family<Labels, Gauge>,
    failed_index: Family<Labels, Gauge>,
    problems: Family<Labels, Gauge>,
    unchecked: Family<Labels, Gauge>,
}

impl Named {
    /// Adds a consumer group.
    pub fn add_group(&self, name: &str, counts: GroupCounts) {
        let labels = vec![("group", name.to_owned())];
        set(&self.lag, &labels, counts.lag);
        set(&self.parked, &labels, counts.parked);
        self.missed.get_or_create(&labels).inc_by(counts.missed);
    }

    /// Adds a group of Kafka's clients.
    pub fn add_kafka_group(&self, name: &str, lag: u64, members: u32) {
        let labels = vec![("group", name.to_owned())];
        set(&self.kafka_lag, &labels, lag);
        set(&self.kafka_members, &labels, members.into());
    }

    /// Adds the totals, which any caller may read.
    pub fn add_totals(&mut self, totals: &ApplicationTotals) {
        self.totals = Some(totals.clone());
    }

    /// Adds a shard set: its shards without an owner, its moves, and those that broke a lock.
    pub fn add_shard_set(&self, name: &str, unowned: u64, moves: u64, broken: u64) {
        let labels = vec![("set", name.to_owned())];
        set(&self.unowned, &labels, unowned);
        self.moves.get_or_create(&labels).inc_by(moves);
        self.broken.get_or_create(&labels).inc_by(broken);
    }

    /// Adds what a namespace uses of a resource, if that is stored, and its quota unless that is 0.
    pub fn add_quota(&self, namespace: &str, resource: &str, used: Option<u64>, quota: u64) {
        let labels = vec![("namespace", namespace.to_owned()), ("resource", resource.to_owned())];
        if let Some(used) = used {
            set(&self.usage, &labels, used);
        }
        if quota > 0 {
            set(&self.quota, &labels, quota);
        }
    }

    /// Adds whether a namespace is too full for events.
    pub fn add_rejects_events(&self, namespace: &str, rejects: bool) {
        set(&self.rejects_events, &vec![("namespace", namespace.to_owned())], rejects.into());
    }

    /// Adds the entry that the node cannot apply, and the work that failed; 0 is none.
    pub fn add_apply_failure(&self, index: u64, work: &str) {
        // The encoder does not escape values.
        set(&self.failed_index, &vec![("work", work.replace(['"', '\\'], ""))], index);
    }

    /// Adds to the number of problems with a code, a severity and a scope.
    pub fn add_problems(&self, [code, severity, scope]: [&str; 3], count: u64) {
        let labels = [("code", code), ("severity", severity), ("scope", scope)];
        let labels = labels.map(|(label, value)| (label, value.to_owned())).to_vec();
        self.problems.get_or_create(&labels).inc_by(i64::try_from(count).unwrap_or(i64::MAX));
    }

    /// Adds whether a scope may have problems that nobody has looked for.
    pub fn add_unchecked(&self, scope: &str, is_unchecked: bool) {
        set(&self.unchecked, &vec![("scope", scope.to_owned())], is_unchecked.into());
    }

    /// The series as OpenMetrics text without its end, to precede [`Metrics::encode`](crate::Metrics::encode).
    #[must_use]
    pub fn encode(self) -> String {
        let mut registry = Registry::with_prefix("quorate");
        for (name, help, gauges) in [
            ("problems", "Entries of the list of problems", self.problems),
            ("problems_unchecked", "1 if the list of problems may be incomplete", self.unchecked),
            ("group_lag", "Events that a consumer group has not settled", self.lag),
            ("group_parked", "Parked events of a consumer group", self.parked),
            ("kafka_group_lag", "Records after a Kafka group's committed offsets", self.kafka_lag),
            ("kafka_group_members", "Members of a Kafka group", self.kafka_members),
            ("shards_unowned", "Shards of a set that have no owner", self.unowned),
            ("namespace_usage", "What a namespace uses of a resource", self.usage),
            ("namespace_quota", "What a namespace may use of a resource", self.quota),
            ("namespace_rejects_events", "1 while its quota rejects appends", self.rejects_events),
            (
                "apply_failed_index",
                "The entry that this node cannot apply; 0 if none",
                self.failed_index,
            ),
        ] {
            registry.register(name, help, gauges);
        }
        for (name, help, counters) in [
            ("group_missed", "Events removed before their group settled them", self.missed),
            ("shards_moves", "Moves of shards that were begun", self.moves),
            ("shards_broken_moves", "Moves that ended by breaking the owner's lock", self.broken),
        ] {
            registry.register(name, help, counters);
        }
        if let Some(totals) = self.totals {
            totals.register(&mut registry);
        }
        let mut text = String::new();
        encode_registry(&mut text, &registry).expect("writing to a string does not fail");
        text
    }
}

fn set(gauges: &Family<Labels, Gauge>, labels: &Labels, value: u64) {
    gauges.get_or_create(labels).set(i64::try_from(value).unwrap_or(i64::MAX));
}
