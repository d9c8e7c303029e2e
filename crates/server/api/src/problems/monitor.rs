//! The problems that a node finds in its own metrics: rates, trends, and work that is overdue.
//!
//! The node reports them in its status, so that every member lists them. This file has no clock and no task,
//! and its memory ends with the process.

use std::collections::BTreeMap;

use super::{
    cluster::{has_alarm, node_problem, rounded},
    window::Window,
};
use quorate_metrics::{Limit, Reading, SLOW_SYNC};
use quorate_proto::cluster::v1::{Alarm, NodeStatus, Problem, ProblemCode as Code};
use quorate_replica::MonitorReport;
use quorate_types::{Duration, Instant, LogTime};

/// The window for syncs. It has three probes of the data directory, so an idle node notices a slow disk too.
const SYNC_WINDOW: Duration = Duration::from_secs(35);
/// Fewer slow syncs in the window are outliers.
const SLOW_SYNCS_MIN: u64 = 3;
/// So many slow syncs are a problem even among many fast ones.
const SLOW_SYNCS_MANY: u64 = 10;

/// The window for calls that were rejected or have failed.
const CALL_WINDOW: Duration = Duration::from_secs(60);

const ELECTION_WINDOW: Duration = Duration::from_secs(15 * 60);
const ELECTIONS_MAX: u64 = 5;

/// The window for the trend of free disk space, and the part of it that a forecast needs.
const SPACE_WINDOW: Duration = Duration::from_secs(6 * 3_600);
const SPACE_WINDOW_MIN: Duration = Duration::from_secs(3_600);
/// A disk that will be full sooner is a problem.
const SPACE_HORIZON: Duration = Duration::from_secs(24 * 3_600);

/// The most restarts and repairs among the recent ones that are no problem.
const RESTARTS_MAX: u64 = 3;
const REPAIRS_MAX: u64 = 2;

/// The share of its limit above which an index is nearly full, in percent.
const INDEX_PERCENT_MAX: u64 = 80;

/// A scrub is overdue after so many of its intervals.
const SCRUB_INTERVALS_MAX: u32 = 3;

/// A backup further in the future has its time from a wrong clock.
const BACKUP_LEAD_MAX: Duration = Duration::from_secs(60);

/// When regular work is overdue. Zero means never.
#[derive(Clone, Copy, Debug)]
pub struct MonitorOptions {
    /// The interval between scrubs.
    pub scrub_interval: Duration,
    /// The longest time without a backup.
    pub backup_max_age: Duration,
}

/// What a node knows at one time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Observation<'a> {
    /// The monotonic time, which is zero at the node's start.
    pub(crate) now: Instant,
    pub(crate) time_of_day: LogTime,
    pub(crate) metrics: Reading,
    pub(crate) own: &'a NodeStatus,
    /// The statuses of all members, including this one.
    pub(crate) nodes: &'a [NodeStatus],
}

/// The recent history of a node's metrics.
#[derive(Debug)]
pub(crate) struct Monitor {
    options: MonitorOptions,
    syncs: Window,
    slow_syncs: Window,
    /// For each of [`Limit::ALL`].
    overload_refusals: [Window; Limit::ALL.len()],
    internal_errors: Window,
    free_space: Window,
    scrubs: Window,
    terms: Window,
    elections: Window,
    /// The unplanned elections of all members that this node has heard of.
    election_count: u64,
    /// The last count of each member, which begins at zero again when it restarts.
    elections_by_member: BTreeMap<u64, u64>,
    backup_time: Option<LogTime>,
}

impl Monitor {
    pub(crate) fn new(options: MonitorOptions) -> Self {
        Self {
            options,
            syncs: Window::new(SYNC_WINDOW),
            slow_syncs: Window::new(SYNC_WINDOW),
            overload_refusals: Limit::ALL.map(|_| Window::new(CALL_WINDOW)),
            internal_errors: Window::new(CALL_WINDOW),
            free_space: Window::new(SPACE_WINDOW),
            scrubs: Window::new(options.scrub_interval.saturating_mul(SCRUB_INTERVALS_MAX)),
            terms: Window::new(ELECTION_WINDOW),
            elections: Window::new(ELECTION_WINDOW),
            election_count: 0,
            elections_by_member: BTreeMap::new(),
            backup_time: None,
        }
    }

    /// Records an observation, and returns what the node's status should report.
    pub(crate) fn check(&mut self, seen: &Observation<'_>) -> MonitorReport {
        let found = [
            self.slow_disk(seen),
            self.overloaded(seen),
            self.internal_errors(seen),
            self.frequent_elections(seen),
            self.disk_filling_up(seen),
            self.scrub_overdue(seen),
            self.backup_overdue(seen),
            restarting(seen),
            repeated_repairs(seen),
            index_nearly_full(seen),
            issuer_failing(seen),
        ];
        let problems = found.into_iter().flatten().collect();
        MonitorReport { problems, backup_time: self.backup_time }
    }

    fn slow_disk(&mut self, seen: &Observation<'_>) -> Option<Problem> {
        let all = self.syncs.record(seen.now, seen.metrics.syncs).increase();
        let slow = self.slow_syncs.record(seen.now, seen.metrics.slow_syncs).increase();
        let is_slow = slow >= SLOW_SYNCS_MANY || (slow >= SLOW_SYNCS_MIN && 2 * slow >= all);
        is_slow.then(|| {
            let text =
                format!("has a slow disk: {slow} of its last {all} syncs took over {SLOW_SYNC:?}");
            node_problem(seen.own, Code::SlowDisk, &text)
        })
    }

    fn overloaded(&mut self, seen: &Observation<'_>) -> Option<Problem> {
        let mut reached = Vec::new();
        for (limit, window) in Limit::ALL.into_iter().zip(&mut self.overload_refusals) {
            let total = seen.metrics.overload_refusals[limit as usize];
            if let count @ 1.. = window.record(seen.now, total).increase() {
                reached.push(format!(
                    "{count} at its limit of {} ({})",
                    limit.unit(),
                    limit.flag()
                ));
            }
        }
        (!reached.is_empty()).then(|| {
            let text = format!("has refused calls in the last minute: {}", reached.join(", "));
            node_problem(seen.own, Code::Overloaded, &text)
        })
    }

    fn internal_errors(&mut self, seen: &Observation<'_>) -> Option<Problem> {
        let count = self.internal_errors.record(seen.now, seen.metrics.internal_errors).increase();
        (count > 0).then(|| {
            let text = format!("fails calls with internal errors: {count} in the last minute");
            node_problem(seen.own, Code::InternalErrors, &text)
        })
    }

    fn frequent_elections(&mut self, seen: &Observation<'_>) -> Option<Problem> {
        self.elections_by_member.retain(|id, _| seen.nodes.iter().any(|node| node.node_id == *id));
        for node in seen.nodes.iter().filter(|node| node.reachable) {
            let count = node.unplanned_elections;
            if let Some(before) = self.elections_by_member.insert(node.node_id, count) {
                self.election_count += count.saturating_sub(before);
            }
        }
        let started = self.elections.record(seen.now, self.election_count).increase();
        // The candidates of one term take part in one election.
        let count = started.min(self.terms.record(seen.now, seen.own.term).increase());
        (count > ELECTIONS_MAX).then(|| {
            let span = rounded(ELECTION_WINDOW);
            let summary = format!("the cluster had {count} unplanned elections in the last {span}");
            Problem::new(Code::FrequentElections, "", summary)
        })
    }

    fn disk_filling_up(&mut self, seen: &Observation<'_>) -> Option<Problem> {
        let own = seen.own;
        // The node has not measured its disk yet.
        if own.disk_free_bytes == 0 {
            return None;
        }
        let change = self.free_space.record(seen.now, own.disk_free_bytes);
        let is_short = has_alarm(own, Alarm::NoSpace) || has_alarm(own, Alarm::NoSpaceForEvents);
        if is_short || change.duration < SPACE_WINDOW_MIN {
            return None;
        }
        let bytes_per_second = change.decrease() / change.duration.as_secs();
        let usable = own.disk_free_bytes.saturating_sub(own.disk_min_free_bytes);
        let left = Duration::from_secs(usable.checked_div(bytes_per_second)?);
        (left < SPACE_HORIZON).then(|| {
            let text =
                format!("will run out of disk space in {} at its recent rate", rounded(left));
            node_problem(own, Code::DiskFillingUp, &text)
        })
    }

    fn scrub_overdue(&mut self, seen: &Observation<'_>) -> Option<Problem> {
        let limit = self.options.scrub_interval.saturating_mul(SCRUB_INTERVALS_MAX);
        if limit.is_zero() {
            return None;
        }
        let change = self.scrubs.record(seen.now, seen.metrics.scrubs);
        (change.duration >= limit && change.increase() == 0).then(|| {
            let text = format!("has not been compared by a scrub for more than {}", rounded(limit));
            node_problem(seen.own, Code::ScrubOverdue, &text)
        })
    }

    /// Each node adopts the newest time that it hears, so the loss of the node that sent the backup
    /// changes nothing.
    fn backup_overdue(&mut self, seen: &Observation<'_>) -> Option<Problem> {
        let heard = seen.nodes.iter().filter_map(|node| node.backup_time);
        let mut times = Vec::from_iter(heard.map(LogTime::from_timestamp));
        times.extend(self.backup_time);
        if seen.metrics.backup_seconds > 0 {
            times.push(LogTime::ZERO.after(Duration::from_secs(seen.metrics.backup_seconds)));
        }
        let latest = seen.time_of_day.after(BACKUP_LEAD_MAX);
        self.backup_time = times.into_iter().filter(|time| *time <= latest).max();
        let age = match self.backup_time {
            Some(time) => seen.time_of_day.since(time),
            None => seen.now.since(Instant::ZERO),
        };
        let limit = self.options.backup_max_age;
        (!limit.is_zero() && age > limit).then(|| {
            let summary = format!("no node has sent a backup for more than {}", rounded(limit));
            Problem::new(Code::BackupOverdue, "", summary)
        })
    }
}

fn restarting(seen: &Observation<'_>) -> Option<Problem> {
    let count = seen.metrics.recent_restarts;
    (count > RESTARTS_MAX).then(|| {
        node_problem(
            seen.own,
            Code::NodeRestarting,
            &format!("has restarted {count} times in 30 minutes"),
        )
    })
}

fn repeated_repairs(seen: &Observation<'_>) -> Option<Problem> {
    let count = seen.metrics.recent_repairs;
    (count > REPAIRS_MAX).then(|| {
        let text = format!("has needed {count} repairs in 7 days: replace its disk");
        node_problem(seen.own, Code::RepeatedRepairs, &text)
    })
}

fn index_nearly_full(seen: &Observation<'_>) -> Option<Problem> {
    let Reading { index_bytes, index_limit_bytes, .. } = seen.metrics;
    let percent = index_bytes.saturating_mul(100).checked_div(index_limit_bytes)?;
    (percent > INDEX_PERCENT_MAX && !has_alarm(seen.own, Alarm::IndexFull)).then(|| {
        let text = format!("has an index of keys that takes {percent} % of index_memory");
        node_problem(seen.own, Code::IndexNearlyFull, &text)
    })
}

/// Any user sees the problems of the cluster, so the summary names no issuer.
fn issuer_failing(seen: &Observation<'_>) -> Option<Problem> {
    let count = seen.metrics.failing_issuers;
    (count > 0).then(|| {
        let summary = format!(
            "the cluster cannot fetch the keys of {count} of its issuers: see `quorate issuer list`"
        );
        Problem::new(Code::IssuerFailing, "", summary)
    })
}

#[cfg(test)]
mod tests;
