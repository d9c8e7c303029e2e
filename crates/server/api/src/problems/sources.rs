//! The sources for services, queries, erasures, quotas and resources.

use super::source::{Audience, Delay, Finding, Next, OBJECTS_PER_PAGE, Page};
use quorate_proto::{
    auth::v1::{Kind, ListNamespacesRequest, Namespace},
    cluster::v1::{ProblemCode, Severity},
    discovery::v1::Health,
    event::v1::ErasureState,
    transaction::v1::{ListResourcesRequest, ResolverState},
};
use quorate_state_machine::{Error, Names, OutageCause, ServiceOutage, View};
use quorate_types::{Duration, LogTime};

/// An erasure is stuck once it has waited this long for some members, after others have purged.
const PURGE_WAIT_MAX: Duration = Duration::from_secs(10);
/// Any erasure is stuck after this long.
const ERASURE_TIME_MAX: Duration = Duration::from_secs(900);
/// A branch is a problem once it has been in doubt for this long.
const DOUBT_TIME_MAX: Duration = Duration::from_secs(10);
/// The part of a quota from which it is nearly used.
const QUOTA_PERCENT: u128 = 80;
/// How often a namespace that rejects appends is examined, because the node forgets a refused batch.
const REFUSAL_CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// Marks the namespaces whose quota has lately refused events that would still not fit.
pub(super) type MarkFull<'a> = &'a dyn Fn(&mut [Namespace]);

/// The first byte of a cursor among the lost services, which come last. No name has it.
const LOST: u8 = 0xff;

fn token(from: &[u8]) -> String {
    String::from_utf8_lossy(from).into_owned()
}

fn next(token: String) -> Next {
    (!token.is_empty()).then(|| token.into_bytes())
}

pub(super) fn services(view: &View, from: &[u8], page: &mut Page) -> Result<Next, Error> {
    let mut report = |outages: Vec<_>| outages.into_iter().for_each(|one| page.report(outage(one)));
    let from = if let [LOST, rest @ ..] = from {
        rest
    } else {
        let (unusable, next) = view.unusable_services(from, OBJECTS_PER_PAGE)?;
        report(unusable);
        if next.is_some() {
            return Ok(next);
        }
        &[]
    };
    let (lost, next) = view.lost_services(from, OBJECTS_PER_PAGE)?;
    report(lost);
    Ok(next.map(|name| [vec![LOST], name].concat()))
}

fn outage(ServiceOutage { service, instance_id: id, cause, since }: ServiceOutage) -> Finding {
    let text = match &cause {
        OutageCause::Expired => format!("no instance: its last one, {id:?}, has expired"),
        OutageCause::Removed => format!("no instance: its last one, {id:?}, stayed critical"),
        OutageCause::Unusable(health, detail) => {
            let state = match health {
                Health::Draining => "draining".to_owned(),
                Health::Maintenance => "in maintenance".to_owned(),
                _ if detail.is_empty() => "critical".to_owned(),
                _ => format!("critical ({detail:?})"),
            };
            format!("no usable instance: {id:?} is {state}")
        }
    };
    let summary = format!("service {service:?} has {text}");
    let code = ProblemCode::ServiceWithoutInstances;
    let finding = Finding::new(code, &service, (Kind::Service, &service), summary);
    let finding = finding.since(since).with("instance", &id);
    match cause {
        OutageCause::Unusable(Health::Maintenance, _) => finding.with("maintenance", id),
        OutageCause::Unusable(..) => finding,
        OutageCause::Expired | OutageCause::Removed => finding.with("lost", true),
    }
}

/// A cluster has so few queries that one page has all.
pub(super) fn queries(view: &View, _: &[u8], page: &mut Page) -> Result<Next, Error> {
    for (query, reason) in view.paused_queries()? {
        let name = &query.name;
        let streams = &query.streams;
        let kind = if query.is_view() { "materialized view" } else { "query" };
        let summary = match view.replacement(name)? {
            Some(next) if next.id == query.id => {
                format!(
                    "the new version of {kind} {name:?} is paused, and readers keep the old one"
                )
            }
            _ => format!("{kind} {name:?} is paused"),
        };
        let finding = Finding::new(ProblemCode::QueryPaused, name, (Kind::Sql, name), summary);
        let mut named = Vec::new();
        for input in &streams.inputs {
            named.extend(view.quoted_streams(input)?);
        }
        let exact = named.iter().map(Names::exact);
        let inputs = exact.chain(streams.input_prefixes.iter().map(Names::prefix));
        let reader = view.definition_of_query(&query)?;
        let used = match reader {
            Some(reader) if !streams.input_views.is_empty() => reader.uses,
            _ => Vec::new(),
        };
        page.report(finding.quoting(&reason, inputs).quoting_rows_of(&used));
    }
    for (name, failed) in view.failing_views()? {
        let summary = format!("materialized view {name:?} uses NULL for expressions that fail");
        let finding =
            Finding::new(ProblemCode::ViewExpressionFailing, &name, (Kind::Sql, &name), summary);
        page.report(finding.with("failed", failed));
    }
    Ok(None)
}

/// A cluster runs so few erasures that one page has all.
pub(super) fn erasures(view: &View, _: &[u8], page: &mut Page) -> Result<Next, Error> {
    let running = view.unfinished_erasures()?;
    for (erasure, user, namespace) in running {
        let id = erasure.erasure_id;
        let waiting = &erasure.waiting_node_ids;
        let nodes = Vec::from_iter(waiting.iter().map(u64::to_string)).join(", ");
        let is_purging = erasure.state() == ErasureState::Purging;
        let summary = match waiting.len() {
            1 if is_purging => format!("erasure {id} waits for node {nodes} to purge its files"),
            _ if is_purging => format!("erasure {id} waits for nodes {nodes} to purge their files"),
            _ => format!("erasure {id} is still removing rows"),
        };
        let audience = Audience::User(user, namespace);
        let finding = Finding::new(ProblemCode::ErasureStuck, id.to_string(), audience, summary);
        let started = erasure.start_time.map_or(page.now(), LogTime::from_timestamp);
        let finding = finding.since(started);
        if page.is_older(started, ERASURE_TIME_MAX) {
            page.report(finding);
        } else if is_purging && view.is_partly_purged(id)? {
            page.report(Finding { delay: Delay::Observed(PURGE_WAIT_MAX, None), ..finding });
        }
    }
    Ok(None)
}

pub(super) fn quotas(
    view: &View,
    from: &[u8],
    page: &mut Page,
    mark_full: MarkFull<'_>,
) -> Result<Next, Error> {
    let page_token = token(from);
    let page_size = OBJECTS_PER_PAGE as u32;
    let mut listed =
        view.namespaces(&ListNamespacesRequest { page_token, page_size, ..Default::default() })?;
    mark_full(&mut listed.namespaces);
    for namespace in listed.namespaces {
        let usage = namespace.usage.unwrap_or_default();
        let quotas = namespace.quotas.unwrap_or_default();
        let other_bytes = usage.bytes.saturating_sub(usage.event_bytes);
        let all = [
            ("bytes", usage.bytes, quotas.bytes()),
            ("non_event_bytes", other_bytes, quotas.non_event_bytes()),
            ("keys", usage.keys, quotas.keys()),
            ("sessions", usage.sessions, quotas.sessions()),
        ];
        let parts = all.into_iter().filter_map(|(what, used, quota)| {
            Some(((u128::from(used) * 100).checked_div(quota.into())?, what, used, quota))
        });
        let Some((percent, what, used, quota)) = parts.max() else { continue };
        if percent < QUOTA_PERCENT && !namespace.rejects_events {
            continue;
        }
        if namespace.rejects_events {
            page.expire_at(page.now().after(REFUSAL_CHECK_INTERVAL));
        }
        let name = namespace.name;
        let effect = if namespace.rejects_events { ", and rejects appends" } else { "" };
        let summary = format!(
            "namespace {name:?} uses {percent} % of its quota of {what} ({used} of {quota}){effect}"
        );
        let is_full = percent >= 100 || namespace.rejects_events;
        let audience = Audience::Namespace(name.clone());
        let finding = Finding::new(ProblemCode::NamespaceNearQuota, name, audience, summary);
        let severity = if is_full { Severity::Critical } else { Severity::Warning };
        page.report(finding.severity(severity).with("quota", what));
    }
    Ok(next(listed.next_page_token))
}

pub(super) fn resources(view: &View, from: &[u8], page: &mut Page) -> Result<Next, Error> {
    let page_token = token(from);
    let page_size = OBJECTS_PER_PAGE as u32;
    let listed =
        view.resource_list(&ListResourcesRequest { page_token, page_size, ..Default::default() })?;
    for status in listed.resources {
        let name = &status.resource.unwrap_or_default().name;
        let finding = |code, cause: &str| {
            Finding::new(
                code,
                name,
                (Kind::Resource, name),
                format!("resource {name:?} has {cause}"),
            )
        };
        match status.scan_time.map(LogTime::from_timestamp) {
            None => page.report(
                finding(ProblemCode::ResolverMissing, "no resolver: none has ever scanned it")
                    .since(status.create_time.map(LogTime::from_timestamp)),
            ),
            Some(scanned) if page.is_older(scanned, ResolverState::OVERDUE_AFTER) => page.report(
                finding(
                    ProblemCode::ResolverMissing,
                    "no resolver: its last one stopped reporting",
                )
                .since(scanned),
            ),
            Some(_) => {}
        }
        if let Some(oldest) = status.oldest_time.map(LogTime::from_timestamp) {
            let unfinished = status.unfinished_count;
            let reported = status.reported_count;
            let cause = format!(
                "branches in doubt, which may lock rows: {unfinished} committed but unfinished, \
                 and {reported} reported as prepared"
            );
            let finding = finding(ProblemCode::BranchInDoubt, &cause);
            page.report(finding.since(oldest).after(DOUBT_TIME_MAX));
        }
    }
    Ok(next(listed.next_page_token))
}
