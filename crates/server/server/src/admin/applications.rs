//! The series of consumer groups, shard sets and namespaces: with names, and as totals without.
//!
//! A caller gets only the names that it may read. The totals cover the whole cluster and are the
//! same for each caller, so that a dashboard needs no credential.

use tokio::time::Instant;

use quorate_metrics::{ApplicationTotals, GroupCounts, Named};
use quorate_proto::{
    auth::v1::{ListNamespacesRequest, Namespace},
    group::v1::{KafkaGroup, ListKafkaRequest, ListRequest},
};
use quorate_replica::Handle;
use quorate_state_machine::View;
use quorate_store::StoreError;

/// The most pages of Kafka's groups in a scrape. Their number has no limit.
const KAFKA_PAGES_MAX: usize = 5;

/// Anyone may scrape, so the totals are reused for this multiple of the time that they took.
const PAUSE_FACTOR: u32 = 20;

/// Adds the series with the names that the view's caller may read.
pub(super) fn add_names(node: &Handle, view: &View, named: &Named) -> Result<(), StoreError> {
    for (name, counts) in groups(view)? {
        named.add_group(&name, counts);
    }
    for group in kafka_groups(view)?.0 {
        named.add_kafka_group(&group.name, group.lag, group.member_count);
    }
    for set in view.shard_counts()? {
        named.add_shard_set(&set.name, set.unowned, set.moves, set.broken);
    }
    for namespace in namespaces(node, view)? {
        named.add_rejects_events(&namespace.name, namespace.rejects_events);
        for Resource { name: resource, used, quota } in resources(&namespace) {
            named.add_quota(&namespace.name, resource, used, quota);
        }
    }
    Ok(())
}

/// Measures the totals, and keeps them for the next scrapes.
#[derive(Debug, Default)]
pub(super) struct TotalsMeter {
    totals: ApplicationTotals,
    reused_until: Option<Instant>,
}

impl TotalsMeter {
    /// The view must be the node's own, which hides nothing.
    pub(super) fn measure(
        &mut self,
        node: &Handle,
        view: &View,
    ) -> Result<&ApplicationTotals, StoreError> {
        let began = Instant::now();
        if self.reused_until.is_some_and(|until| began < until) {
            return Ok(&self.totals);
        }
        let mut totals = ApplicationTotals::default();
        for (_, GroupCounts { lag, parked, missed }) in groups(view)? {
            totals.lag_max = totals.lag_max.max(lag);
            totals.parked += parked;
            totals.missed += missed;
        }
        let (kafka, is_truncated) = kafka_groups(view)?;
        totals.kafka_lag_max = kafka.iter().map(|group| group.lag).max().unwrap_or(0);
        totals.is_kafka_truncated = is_truncated;
        // A resource has a series also without any namespace.
        totals.quota_ratios = ["bytes", "keys", "sessions"].map(|name| (name, 0.0)).into();
        for namespace in namespaces(node, view)? {
            totals.rejecting_namespaces += u64::from(namespace.rejects_events);
            for Resource { name: resource, used, quota } in resources(&namespace) {
                if let (Some(used), 1..) = (used, quota) {
                    let highest = totals.quota_ratios.entry(resource).or_default();
                    *highest = highest.max(used as f64 / quota as f64);
                }
            }
        }
        self.reused_until = Some(began + began.elapsed() * PAUSE_FACTOR);
        self.totals = totals;
        Ok(&self.totals)
    }
}

/// All consumer groups. One page is enough, because a cluster cannot have more.
fn groups(view: &View) -> Result<Vec<(String, GroupCounts)>, StoreError> {
    let groups = view.groups(&ListRequest::default())?.groups.into_iter().map(|group| {
        let counts =
            GroupCounts { lag: group.lag, parked: group.parked_count, missed: group.missed_count };
        (group.group.unwrap_or_default().name, counts)
    });
    Ok(groups.collect())
}

/// The first of Kafka's groups, and whether some groups or partitions are left out.
fn kafka_groups(view: &View) -> Result<(Vec<KafkaGroup>, bool), StoreError> {
    let mut request = ListKafkaRequest::default();
    let mut groups = Vec::new();
    for _ in 0..KAFKA_PAGES_MAX {
        let page = view.list_kafka_groups(&request)?;
        groups.extend(page.groups);
        request.page_token = page.next_page_token;
        if request.page_token.is_empty() {
            break;
        }
    }
    let is_truncated = !request.page_token.is_empty() || groups.iter().any(|group| group.truncated);
    Ok((groups, is_truncated))
}

/// All namespaces. One page is enough, because a cluster cannot have more.
fn namespaces(node: &Handle, view: &View) -> Result<Vec<Namespace>, StoreError> {
    let mut namespaces = view.namespaces(&ListNamespacesRequest::default())?.namespaces;
    node.mark_full(&mut namespaces);
    Ok(namespaces)
}

struct Resource {
    name: &'static str,
    /// `None` if the usage is not reported.
    used: Option<u64>,
    /// 0 means no limit, as in the API.
    quota: u64,
}

/// The resources of a namespace that can have a quota.
fn resources(namespace: &Namespace) -> [Resource; 6] {
    let usage = namespace.usage.unwrap_or_default();
    let quotas = namespace.quotas.unwrap_or_default();
    let other_bytes = usage.bytes.saturating_sub(usage.event_bytes);
    let other_quota = quotas.non_event_bytes();
    [
        Resource { name: "bytes", used: Some(usage.bytes), quota: quotas.bytes() },
        Resource { name: "keys", used: Some(usage.keys), quota: quotas.keys() },
        Resource { name: "sessions", used: Some(usage.sessions), quota: quotas.sessions() },
        Resource {
            name: "non_event_bytes",
            used: (other_quota > 0).then_some(other_bytes),
            quota: other_quota,
        },
        Resource { name: "writes_per_second", used: None, quota: quotas.writes_per_second() },
        Resource {
            name: "non_event_writes_per_second",
            used: None,
            quota: quotas.non_event_writes_per_second(),
        },
    ]
}
