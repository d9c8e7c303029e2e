//! The problems of the cluster, as a pure function of the statuses of its members.
//!
//! It needs no quorum and no state, so every node computes the same list from the same statuses.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use quorate_proto::cluster::v1::{
    Alarm, FailingLink, ListProblemsResponse, Member, MemberState, NodeStatus, Problem,
    ProblemCode as Code, Role, Severity,
};
use quorate_types::{Duration, LogTime};

/// A larger difference between two clocks is a problem, as it is in the leader's log.
const CLOCK_DEVIATION_MAX: Duration = Duration::from_secs(5);

/// How long before its expiry a certificate is a problem.
const CERTIFICATE_WARNING: Duration = Duration::from_secs(14 * 86_400);

/// How long before its expiry that problem is critical.
const CERTIFICATE_CRITICAL: Duration = Duration::from_secs(2 * 86_400);

/// The problems that these statuses show, in the order of the list and without their times.
pub(crate) fn cluster_problems(
    nodes: &[NodeStatus],
    members: &[Member],
    now: LogTime,
) -> ListProblemsResponse {
    let voters = members.iter().filter(|member| member.state() == MemberState::Voter);
    let voters = Vec::from_iter(voters.map(|member| member.node_id));
    let (up, down): (Vec<_>, Vec<_>) = nodes.iter().partition(|node| node.reachable);
    let term = up.iter().map(|node| node.term).max();
    let leader = up.iter().find(|node| node.role() == Role::Leader && Some(node.term) == term);
    let mut found = Vec::from_iter(match leader {
        None => Some(Problem::new(Code::NoLeader, "", "the cluster has no leader")),
        Some(leader) if leader.cannot_commit => {
            let summary = format!("node {} {}", leader.node_id, leader.problem);
            Some(Problem::new(Code::NoCommits, "", summary))
        }
        Some(_) => quorum_at_risk(&up, &voters),
    });
    for node in down {
        found
            .push(node_problem(node, Code::NodeDown, "does not answer").with("error", &node.error));
    }
    for node in &up {
        found.extend(not_ready(node, leader.is_some()));
        found.extend(node.alarms().filter_map(|alarm| of_alarm(node, alarm)));
        found.extend(shortage(node, &up, &voters));
        found.extend(
            [damage(node), disk_filling_up(node), certificate_expiring(node, now)]
                .into_iter()
                .flatten(),
        );
    }
    found.extend(
        up.iter().max_by_key(|node| node.applied_index).and_then(|node| restore_hold(node)),
    );
    found.extend(reported(&up));
    found.extend(mixed_versions(&up));
    found.extend(members.iter().filter_map(unfinished_replacement));
    found.extend(links(&up, nodes));
    found.extend(clocks(&up, now));
    let mut problems = merged(found);
    sort(&mut problems);
    ListProblemsResponse { problems, ..Default::default() }
}

/// Puts problems into the order of the list.
pub(crate) fn sort(problems: &mut [Problem]) {
    problems.sort_by_cached_key(|problem| {
        (problem.scope, Reverse(problem.severity), problem.code, problem.object.clone())
    });
}

/// Joins the problems that have the same code and object.
fn merged(found: Vec<Problem>) -> Vec<Problem> {
    let mut all = BTreeMap::<_, Problem>::new();
    for problem in found {
        all.entry((problem.code, problem.object.clone()))
            .and_modify(|first| {
                first.summary = format!("{}; {}", first.summary, problem.summary);
                first.severity = first.severity.max(problem.severity);
            })
            .or_insert(problem);
    }
    all.into_values().collect()
}

/// A problem of a node; the text follows the node's name.
pub(super) fn node_problem(node: &NodeStatus, code: Code, text: &str) -> Problem {
    node_problem_with_summary(node, code, format!("node {} {text}", node.node_id))
}

fn node_problem_with_summary(node: &NodeStatus, code: Code, summary: String) -> Problem {
    Problem::new(code, node.node_id.to_string(), summary).with("address", &node.client_address)
}

pub(super) fn has_alarm(node: &NodeStatus, alarm: Alarm) -> bool {
    node.alarms.contains(&alarm.into())
}

/// The forecast for a cluster that works. A single voter gets none, because it would never end. With
/// less than a quorum, the problems of the voters say what has stopped.
fn quorum_at_risk(up: &[&NodeStatus], voters: &[u64]) -> Option<Problem> {
    let works = |node: &NodeStatus| {
        node.problem.is_empty()
            && node.catch_up_needs_bytes == 0
            && !has_alarm(node, Alarm::CannotStore)
            && !has_alarm(node, Alarm::NoSpace)
    };
    let working = up.iter().filter(|node| voters.contains(&node.node_id) && works(node)).count();
    let all = voters.len();
    let needed = voters.len() / 2 + 1;
    (all > 1 && working == needed).then(|| {
        let summary = format!(
            "one more failure stops the cluster: {working} of {all} voters work, and it needs {needed}"
        );
        Problem::new(Code::QuorumAtRisk, "", summary)
    })
}

/// What a restore holds back, according to the node with the newest state.
fn restore_hold(node: &NodeStatus) -> Option<Problem> {
    let locks = node.restore_lock_wait.map(|wait| {
        let left = rounded(Duration::try_from(wait).unwrap_or_default());
        format!("grants no lock, leadership or shard for another {left}")
    });
    let retention = node
        .restore_holds_retention
        .then(|| "deletes nothing by age until `quorate restore release --retention`".to_owned());
    let severity = if retention.is_some() { Severity::Warning } else { Severity::Notice };
    let held = Vec::from_iter(locks.into_iter().chain(retention)).join(", and ");
    let summary = format!("the restored cluster {held}: see `quorate restore status`");
    (!held.is_empty()).then(|| Problem::new(Code::RestoreHold, "", summary).with_severity(severity))
}

fn not_ready(node: &NodeStatus, is_led: bool) -> Option<Problem> {
    if node.cannot_apply {
        return Some(node_problem(node, Code::ApplyFailed, &node.problem));
    }
    // Without a leader no node can serve, and that is reported once.
    (is_led && !node.problem.is_empty() && !node.cannot_commit)
        .then(|| node_problem(node, Code::NodeNotReady, &node.problem))
}

fn of_alarm(node: &NodeStatus, alarm: Alarm) -> Option<Problem> {
    let id = node.node_id;
    Some(match alarm {
        Alarm::IndexFull => node_problem(
            node,
            Code::IndexFull,
            "rejects new keys, because its index has reached index_memory",
        ),
        Alarm::CannotStore => node_problem(
            node,
            Code::CannotStore,
            &format!("cannot store: {}", node.storage_problem),
        ),
        Alarm::SettingsInvalid => {
            let why = match &*node.settings_problem {
                "" => "see `quorate node --check` there",
                mistake => mistake,
            };
            node_problem(node, Code::SettingsInvalid, &format!("would not start again: {why}"))
        }
        Alarm::RowsSaved => node_problem(
            node,
            Code::RowsSaved,
            "was outvoted, and has saved the rows that differed: examine and remove the files in \
             saved-rows/ of its data directory",
        ),
        Alarm::DataLost => node_problem(node, Code::DataLost, &node.repair),
        Alarm::LogTimeAhead => {
            let summary = format!(
                "log time is ahead at node {id}: correct the clocks, then run `quorate cluster \
                 repair-time`"
            );
            node_problem_with_summary(node, Code::ClockWrong, summary)
        }
        Alarm::ClockJump => {
            let jump = node.clock_jump.and_then(|jump| Duration::try_from(jump).ok());
            let summary = format!(
                "the clocks have jumped ahead by {}: correct them, or run `quorate cluster \
                 repair-time --accept-jump`",
                rounded(jump.unwrap_or_default())
            );
            Problem::new(Code::ClockJump, "", summary)
        }
        Alarm::NoSpace | Alarm::NoSpaceForEvents | Alarm::StateDiffers | Alarm::Unspecified => {
            return None;
        }
    })
}

/// A node's lack of disk space. The cluster rejects writes only if no quorum of voters has space.
fn shortage(node: &NodeStatus, up: &[&NodeStatus], voters: &[u64]) -> Option<Problem> {
    let is_short = |node: &NodeStatus| has_alarm(node, Alarm::NoSpace);
    let is_short_for_events =
        |node: &NodeStatus| is_short(node) || has_alarm(node, Alarm::NoSpaceForEvents);
    let stops_quorum = |lacks_space: &dyn Fn(&NodeStatus) -> bool| {
        let fit = up.iter().filter(|other| voters.contains(&other.node_id) && !lacks_space(other));
        voters.contains(&node.node_id) && fit.count() <= voters.len() / 2
    };
    let free = node.disk_free_bytes >> 20;
    let mut problem = if is_short(node) {
        let needed = node.disk_min_free_bytes.max(node.catch_up_needs_bytes).div_ceil(1 << 20);
        let text =
            format!("has too little disk space: {free} MiB are free, and it needs {needed} MiB");
        node_problem(node, Code::DiskFull, &text)
    } else if is_short_for_events(node) {
        let text = format!("has too little disk space for events: {free} MiB are free");
        node_problem(node, Code::DiskRejectsEvents, &text)
    } else {
        return None;
    };
    let rejected = if is_short(node) && stops_quorum(&is_short) {
        "writes"
    } else if stops_quorum(&is_short_for_events) {
        "appends"
    } else {
        return Some(problem);
    };
    problem.summary =
        format!("{}; no quorum has space, so {rejected} are rejected", problem.summary);
    Some(problem.with_severity(Severity::Critical))
}

/// The problems that the nodes have found themselves. Several may report the same one of the cluster.
fn reported(up: &[&NodeStatus]) -> Vec<Problem> {
    let all = up.iter().flat_map(|node| &node.own_problems);
    let distinct =
        BTreeMap::from_iter(all.map(|problem| ((problem.code, &problem.object), problem)));
    distinct.into_values().cloned().collect()
}

fn mixed_versions(up: &[&NodeStatus]) -> Option<Problem> {
    let program = |node: &NodeStatus| {
        format!("{} with feature level {}", node.version, node.supported_feature_level)
    };
    let programs = BTreeSet::from_iter(up.iter().map(|node| program(node)));
    (programs.len() > 1).then(|| {
        let summary =
            format!("the nodes run different versions: {}", Vec::from_iter(programs).join(", "));
        Problem::new(Code::MixedVersions, "", summary)
    })
}

/// The problem of the member that this one should replace, until it has taken the vote.
fn unfinished_replacement(successor: &Member) -> Option<Problem> {
    let Member { node_id, replaces, peer_address, .. } = successor;
    let (state, severity) = match successor.state() {
        _ if *replaces == 0 => return None,
        MemberState::Reserved => ("has not started", Severity::Warning),
        MemberState::CatchingUp => ("is catching up", Severity::Notice),
        _ => return None,
    };
    let summary = format!("node {node_id} at {peer_address} replaces node {replaces}, and {state}");
    let problem = Problem::new(Code::ReplacementUnfinished, replaces.to_string(), summary);
    Some(problem.with_severity(severity).with("successor", node_id))
}

fn damage(node: &NodeStatus) -> Option<Problem> {
    if !node.state_difference.is_empty() {
        let summary = format!("node {}: {}", node.node_id, node.state_difference);
        return Some(node_problem_with_summary(node, Code::NodeDamaged, summary));
    }
    (!node.repair.is_empty() && !has_alarm(node, Alarm::DataLost)).then(|| {
        node_problem(node, Code::NodeDamaged, &node.repair).with_severity(Severity::Notice)
    })
}

fn disk_filling_up(node: &NodeStatus) -> Option<Problem> {
    let free = node.disk_free_bytes;
    let reserved = node.disk_events_min_free_bytes;
    let is_near =
        reserved > 0 && (1..reserved.saturating_add(node.disk_min_free_bytes)).contains(&free);
    let is_short = has_alarm(node, Alarm::NoSpace) || has_alarm(node, Alarm::NoSpaceForEvents);
    (is_near && !is_short).then(|| {
        let text = format!(
            "has {} MiB of free disk space, and events must leave {} MiB",
            free >> 20,
            reserved >> 20
        );
        node_problem(node, Code::DiskFillingUp, &text)
    })
}

fn certificate_expiring(node: &NodeStatus, now: LogTime) -> Option<Problem> {
    let expiry = node.certificate_expiry?;
    let left = LogTime::from_timestamp(expiry).since(now);
    let verb = if left.is_zero() { "has expired" } else { "expires" };
    let text = format!("has a certificate in {} that {verb} at {expiry}", node.certificate_file);
    let severity = if left < CERTIFICATE_CRITICAL { Severity::Critical } else { Severity::Warning };
    (left < CERTIFICATE_WARNING)
        .then(|| node_problem(node, Code::CertificateExpiring, &text).with_severity(severity))
}

/// The failing links, without those to a node that is simply down or was removed.
fn links(up: &[&NodeStatus], all: &[NodeStatus]) -> Vec<Problem> {
    // A node that is behind still dials members that were removed.
    let is_member = |id| all.iter().any(|node| node.node_id == id);
    let mut found = Vec::new();
    for node in up {
        for link in node.failing_links.iter().filter(|link| is_member(link.node_id)) {
            found.extend(link_problem(node.node_id, link, up));
        }
    }
    found
}

fn link_problem(from: u64, link: &FailingLink, up: &[&NodeStatus]) -> Option<Problem> {
    let FailingLink { node_id: to, reason, .. } = link;
    let object = format!("{}-{}", from.min(*to), from.max(*to));
    let problem = |severity, summary: String| {
        Some(Problem::new(Code::LinkFailing, object, summary).with_severity(severity))
    };
    if link.connected {
        let summary =
            format!("node {from} is connected to node {to}, but cannot dial its address: {reason}");
        return problem(Severity::Notice, summary);
    }
    let mutual = format!("nodes {from} and {to} cannot reach each other: {reason}");
    let Some(peer) = up.iter().find(|peer| peer.node_id == *to) else {
        // The peer's status is missing if the broken link is that of the node that has asked for it.
        let is_peer_running = up.iter().any(|third| is_connected(third, *to));
        return if is_peer_running { problem(Severity::Warning, mutual) } else { None };
    };
    if is_connected(peer, from) {
        problem(Severity::Notice, format!("node {from} has no connection to node {to}: {reason}"))
    } else if from < *to {
        problem(Severity::Warning, mutual)
    } else {
        // The peer's side of the link reports it.
        None
    }
}

fn is_connected(node: &NodeStatus, peer: u64) -> bool {
    node.failing_links.iter().all(|link| link.node_id != peer || link.connected)
}

/// The clocks that are far from the middle one. Of two middle ones, that nearer to `now` counts.
fn clocks(up: &[&NodeStatus], now: LogTime) -> Vec<Problem> {
    let apart = |a: LogTime, b: LogTime| a.since(b).max(b.since(a));
    let clock = |node: &NodeStatus| node.clock.map(LogTime::from_timestamp);
    let all = BTreeSet::from_iter(up.iter().filter_map(|node| Some((clock(node)?, node.node_id))));
    let middle = all.iter().skip(all.len().saturating_sub(1) / 2).take(2 - all.len() % 2);
    let Some(&(middle, other)) = middle.min_by_key(|(clock, _)| apart(*clock, now)) else {
        return Vec::new();
    };
    let wrong = up.iter().filter_map(|node| {
        let clock = clock(node).filter(|clock| apart(*clock, middle) > CLOCK_DEVIATION_MAX)?;
        let side = if clock > middle { "ahead of" } else { "behind" };
        let id = node.node_id;
        let span = rounded(apart(clock, middle));
        let summary = format!("the clock of node {id} is {span} {side} that of node {other}");
        Some(node_problem_with_summary(node, Code::ClockWrong, summary))
    });
    wrong.collect()
}

/// A span in its largest unit of which it has at least two.
pub(super) fn rounded(span: Duration) -> String {
    let units = [(86_400, 'd'), (3_600, 'h'), (60, 'm')];
    let unit = units.into_iter().find(|(seconds, _)| span.as_secs() >= 2 * seconds);
    let (seconds, unit) = unit.unwrap_or((1, 's'));
    format!("{:.0}{unit}", span.div_duration_f64(Duration::from_secs(seconds)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: LogTime = LogTime::from_millis(1_000_000_000);

    fn after(seconds: u64) -> prost_types::Timestamp {
        NOW.after(Duration::from_secs(seconds)).to_timestamp()
    }

    /// The list for three voters, of which the first leads, after a change.
    fn list(change: impl FnOnce(&mut [NodeStatus; 3])) -> ListProblemsResponse {
        let mut nodes = [1, 2, 3].map(|node_id| NodeStatus {
            node_id,
            reachable: true,
            role: if node_id == 1 { Role::Leader } else { Role::Follower }.into(),
            clock: Some(after(0)),
            ..Default::default()
        });
        change(&mut nodes);
        let voter =
            |node_id| Member { node_id, state: MemberState::Voter.into(), ..Default::default() };
        cluster_problems(&nodes, &[1, 2, 3].map(voter), NOW)
    }

    fn shown(change: impl FnOnce(&mut [NodeStatus; 3])) -> String {
        let show = |problem: &Problem| {
            format!("{} {}({})", problem.severity().name(), problem.code().name(), problem.object)
        };
        Vec::from_iter(list(change).problems.iter().map(show)).join(", ")
    }

    #[test]
    fn the_loss_of_members_is_a_forecast_and_then_an_outage() {
        assert_eq!(list(|_| {}), ListProblemsResponse::default());
        let risk = "notice quorum_at_risk()";
        assert_eq!(shown(|all| all[1].reachable = false), format!("warning node_down(2), {risk}"));
        let behind = shown(|all| all[2].problem = "is far behind".into());
        assert_eq!(behind, format!("warning node_not_ready(3), {risk}"));
        let stalled = shown(|all| (all[0].cannot_commit, all[0].problem) = (true, "waits".into()));
        assert_eq!(stalled, "critical no_commits()");
        let deposed = shown(|all| {
            (all[1].term, all[1].problem) = (1, "knows no leader".into());
            all[2].cannot_apply = true;
        });
        assert_eq!(deposed, "critical no_leader(), critical apply_failed(3)");
    }

    #[test]
    fn a_link_is_a_warning_only_if_both_directions_fail_between_running_nodes() {
        let link =
            |node_id, connected| vec![FailingLink { node_id, connected, reason: "x".into() }];
        let both = |connected| {
            shown(|all| {
                all[1].failing_links = link(3, connected);
                all[2].failing_links = link(2, connected);
            })
        };
        assert_eq!(both(true), "notice link_failing(2-3)");
        assert_eq!(both(false), "warning link_failing(2-3)");
        let silent = |of_the_leader| {
            shown(|all| {
                (all[0].failing_links, all[1].failing_links) = (of_the_leader, link(3, false));
                all[2].reachable = false;
            })
        };
        assert!(!silent(link(3, false)).contains("link"), "the node is down");
        assert!(silent(Vec::new()).contains("warning link_failing(2-3)"), "the leader reaches it");
        assert_eq!(shown(|all| all[1].failing_links = link(9, false)), "", "node 9 is no member");
    }

    #[test]
    fn the_wrong_clock_is_named_also_among_two() {
        for is_third_up in [true, false] {
            let list =
                list(|all| (all[0].clock, all[2].reachable) = (Some(after(3_600)), is_third_up));
            let mut wrong = list.problems.iter().filter(|found| found.code() == Code::ClockWrong);
            let summary = &wrong.next().expect("one is wrong").summary;
            assert!(summary.starts_with("the clock of node 1 is 60m ahead"), "{summary}");
            assert_eq!(wrong.next(), None);
        }
    }

    #[test]
    fn a_certificate_is_a_problem_from_two_weeks_before_its_expiry() {
        let left = |days: u64| shown(|all| all[0].certificate_expiry = Some(after(days * 86_400)));
        let expected = ["", "warning certificate_expiring(1)", "critical certificate_expiring(1)"];
        assert_eq!([14, 13, 1].map(left), expected);
    }

    #[test]
    fn a_short_disk_is_critical_only_if_no_quorum_has_space() {
        let with = |alarms: [Option<Alarm>; 3]| {
            let mut list = list(|all| {
                for (node, alarm) in all.iter_mut().zip(alarms) {
                    node.alarms.extend(alarm.map(i32::from));
                }
            });
            let first = list.problems.remove(0);
            (first.severity(), first.summary.split_once("; ").map(|(_, effect)| effect.to_owned()))
        };
        let rejected = |what| {
            (Severity::Critical, Some(format!("no quorum has space, so {what} are rejected")))
        };
        let full = Some(Alarm::NoSpace);
        let nearly_full = Some(Alarm::NoSpaceForEvents);
        assert_eq!(with([full, None, None]), (Severity::Warning, None));
        assert_eq!(with([nearly_full, None, None]), (Severity::Warning, None));
        assert_eq!(with([full, nearly_full, None]), rejected("appends"));
        assert_eq!(with([full, full, None]), rejected("writes"));
        let all_full =
            shown(|all| all.iter_mut().for_each(|node| node.push_alarms(Alarm::NoSpace)));
        assert!(!all_full.contains("quorum_at_risk"), "{all_full}");
    }

    #[test]
    fn a_problem_of_the_cluster_that_several_nodes_report_is_listed_once() {
        let overdue = Problem::new(Code::BackupOverdue, "", "no backup");
        let list =
            list(|all| all.iter_mut().for_each(|node| node.own_problems.push(overdue.clone())));
        assert_eq!(list.problems, [overdue]);
    }

    #[test]
    fn each_alarm_is_listed_and_a_repair_is_only_a_notice() {
        for alarm in (1..1000).filter_map(|number| Alarm::try_from(number).ok()) {
            let list = list(|all| {
                all[1].alarms = vec![alarm.into()];
                all[1].state_difference = "differs".repeat((alarm == Alarm::StateDiffers).into());
            });
            let is_urgent = |problem: &Problem| problem.severity() > Severity::Notice;
            assert!(list.problems.iter().any(is_urgent), "{alarm:?}");
        }
        assert_eq!(shown(|all| all[1].repair = "repairs".into()), "notice node_damaged(2)");
    }
}
