//! The matrix of damage: each file, each kind of damage, on the leader and on another member.

use crate::{
    plan::{
        Damage, DataFile, Plan,
        damage::{episode, has_damage},
        draw,
    },
    run,
    tests::planted::finds_among,
};
use quorate_types::{Planted, Rng};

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

fn finds(bug: Planted, seeds: u64, rules: &[&str]) {
    finds_among(bug, 200, seeds, rules, |seed| has_damage(&draw(seed).settings));
}

#[test]
fn a_short_segment_that_is_accepted() {
    finds(Planted::ShortSegmentAccepted, 800, &["durable-is-kept"]);
}

#[test]
fn a_lost_segment_that_is_accepted() {
    finds(Planted::LostSegmentAccepted, 800, &["durable-is-kept"]);
}

#[test]
fn a_member_that_never_gets_its_lost_entries() {
    finds(Planted::MatchedNeverLowered, 800, &["heals"]);
}

#[test]
fn a_vote_of_a_log_that_has_lost_its_end() {
    finds(Planted::UnverifiedVoteTrusted, 800, &["leader-completeness", "election-safety"]);
}

#[test]
fn a_damaged_leader_that_stays() {
    finds(Planted::DamagedLeaderStays, 80, &["damaged-leader-hands-over"]);
}
