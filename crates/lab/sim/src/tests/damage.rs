//! The matrix of damage: each file, each kind of damage, on the leader and on another member.

use crate::{
    plan::{Damage, DataFile, Fault, Plan, Timed, damage::episode, draw},
    run,
    tests::planted::finds_among,
};
use quorate_types::{Planted, Planting, Rng};

/// A short plan of three busy nodes with one episode of damage.
fn plan(seed: u64, case: (DataFile, Damage), leader: bool) -> Plan {
    let mut plan = draw(0);
    let settings = &mut plan.settings;
    (settings.seed, settings.nodes, settings.faults_until_ms) = (seed, 3, 8_000);
    (settings.sync_us, settings.drift_ppm, settings.skew_ms) = ((500, 2_000), vec![], vec![]);
    // Spares need a log that is cut early; full segments and a whole history need a long one.
    settings.retained_log_bytes = if case.0 == DataFile::Spare { 1_000 } else { 1 << 20 };
    settings.segment_bytes = if case.0 == DataFile::NewestSegment { 32_768 } else { 8_192 };
    plan.intents.truncate(100);
    plan.faults = episode(&plan.settings, 5_000, case, leader, &mut Rng::new(seed));
    plan
}

#[test]
fn no_damage_of_one_file_loses_a_write_or_leaves_a_member_stuck() {
    for file in DataFile::ALL {
        for (how, leader) in Damage::ALL.into_iter().flat_map(|how| [(how, true), (how, false)]) {
            let case = format!("{file:?} {how:?}, on the leader: {leader}");
            // In some runs the node has no such file at that time.
            let took_effect = (0..20).any(|seed| {
                let outcome = run(&plan(seed, (file, how), leader), false);
                assert_eq!(outcome.broken, None, "{case}, seed {seed}");
                outcome.counts.faults.contains_key("damage")
            });
            assert!(took_effect, "{case}");
        }
    }
}

/// Sweeps the drawn plans that have a fault with which the bug can show.
fn finds(bug: Planted, seeds: u64, rules: &[&str], shows: fn(&Fault) -> bool) {
    let runs = |seed| draw(seed).faults.iter().any(|timed| shows(&timed.fault));
    finds_among(bug, 200, seeds, rules, runs);
}

fn is_newest_segment(fault: &Fault, damages: &[Damage]) -> bool {
    matches!(fault, Fault::Damage { file: DataFile::NewestSegment, how, .. } if damages.contains(how))
}

#[test]
fn a_short_segment_that_is_accepted() {
    let shows = |fault: &Fault| is_newest_segment(fault, &[Damage::Truncated]);
    finds(Planted::ShortSegmentAccepted, 800, &["durable-is-kept"], shows);
}

#[test]
fn a_lost_segment_that_is_accepted() {
    let shows = |fault: &Fault| is_newest_segment(fault, &[Damage::Deleted, Damage::Emptied]);
    finds(Planted::LostSegmentAccepted, 80, &["durable-is-kept"], shows);
}

#[test]
fn a_vote_of_a_log_that_has_lost_its_end() {
    let rules = ["leader-completeness", "election-safety", "log-matching"];
    let shows = |fault: &Fault| is_newest_segment(fault, &[Damage::OlderCopy]);
    finds(Planted::UnverifiedVoteTrusted, 80, &rules, shows);
}

#[test]
fn a_damaged_leader_that_stays() {
    let shows = |fault: &Fault| matches!(fault, Fault::Alarm { .. });
    finds(Planted::DamagedLeaderStays, 80, &["damaged-leader-hands-over"], shows);
}

/// Checks that a bug breaks one of the rules with some timing of a plan, and that nothing else does.
pub(super) fn finds_in(bug: Planted, rules: &[&str], plan: impl Fn(u64) -> Plan) {
    let broken = |seed| run(&plan(seed), false).broken;
    let planting = Planting::of(bug);
    let found = (0..40).find_map(|seed| Some((seed, broken(seed)?)));
    drop(planting);
    let (seed, found) = found.unwrap_or_else(|| panic!("{bug:?} was not found"));
    println!("| `{bug:?}` | `{}` | {seed} |", found.rule);
    assert!(rules.contains(&found.rule.as_str()), "{found}");
    assert_eq!(broken(seed), None);
}

#[test]
fn a_member_that_never_gets_its_lost_entries() {
    // Any later election would free the member, so the leader of this plan stays.
    finds_in(Planted::MatchedNeverLowered, &["heals", "serves-again"], |seed| {
        let mut plan = plan(seed, (DataFile::NewestSegment, Damage::OlderCopy), false);
        plan.faults.retain(|timed| matches!(timed.fault, Fault::Damage { .. }));
        plan
    });
}

#[test]
fn a_disk_that_members_know_only_from_the_log() {
    // Node 3 misses the registrations, and then meets only the wiped disk of node 2.
    let rules = ["votes-are-durable", "election-safety", "leader-completeness", "log-matching"];
    finds_in(Planted::DiskUnknownUntilRegistered, &rules, |seed| {
        let mut plan = plan(seed, (DataFile::State, Damage::Deleted), false);
        plan.settings.faults_until_ms = 12_000;
        plan.faults = vec![
            Timed {
                at_ms: 0,
                fault: Fault::Partition { side: vec![3], for_ms: 5_000, silent: false },
            },
            Timed { at_ms: 4_000, fault: Fault::Kill { node: 1, for_ms: 7_000 } },
            Timed { at_ms: 4_000, fault: Fault::Wipe { node: 2, for_ms: 500 } },
        ];
        plan
    });
}
