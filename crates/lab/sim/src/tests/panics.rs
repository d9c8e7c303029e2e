//! An entry that panics on one member or on all: none skips it, and all continue after the correction.

use crate::{
    Counts,
    plan::{Fault, LEADER, Plan, Timed, draw, panics::PANICS_FROM},
    run,
};
use quorate_types::{Planted, Planting};

/// Three busy nodes, of which these cannot apply an entry for twelve seconds.
fn plan(seed: u64, nodes: &[u64], retained_log_bytes: u64) -> Plan {
    let mut plan = draw(0);
    let settings = &mut plan.settings;
    (settings.seed, settings.nodes, settings.faults_until_ms) = (seed, 3, 16_000);
    (settings.sync_us, settings.drift_ppm, settings.skew_ms) = ((500, 2_000), vec![], vec![]);
    settings.retained_log_bytes = retained_log_bytes;
    let panic = |&node| Timed { at_ms: 3_000, fault: Fault::Panic { node, for_ms: 12_000 } };
    plan.faults = nodes.iter().map(panic).collect();
    plan
}

/// With so much log, no member needs a snapshot.
const WHOLE_LOG: u64 = 1 << 20;

fn counts(plan: &Plan) -> Counts {
    let report = run(plan, false);
    assert_eq!(report.broken, None, "seed {}", plan.settings.seed);
    report.counts
}

fn count(counts: &Counts, event: &str) -> u64 {
    counts.events.get(event).copied().unwrap_or(0)
}

#[test]
fn members_that_have_all_stopped_keep_one_leader_and_continue_after_the_correction() {
    for seed in 0..3 {
        let counts = counts(&plan(seed, &[1, 2, 3], WHOLE_LOG));
        assert_eq!(count(&counts, "stopped at an entry"), 3);
        // At the start, before the others have reported their failure, and after the correction.
        assert!(count(&counts, "leaders elected") <= 3, "{counts:?}");
    }
}

#[test]
fn a_leader_that_has_stopped_hands_over_once() {
    for seed in 0..3 {
        let counts = counts(&plan(seed, &[LEADER], WHOLE_LOG));
        assert_eq!(
            ["stopped at an entry", "leaders elected"].map(|event| count(&counts, event)),
            [1, 2]
        );
    }
}

#[test]
fn a_member_that_has_stopped_continues_after_a_snapshot() {
    let mut plan = plan(0, &[2], 1_000);
    // The leader cuts its log meanwhile.
    plan.faults.push(Timed { at_ms: 5_000, fault: Fault::Kill { node: 2, for_ms: 5_000 } });
    assert_eq!(count(&counts(&plan), "snapshots that end a panic"), 1);
}

#[test]
fn panics_among_other_faults_break_no_rule() {
    let has_panics = |plan: &Plan| {
        plan.faults.iter().any(|planned| matches!(planned.fault, Fault::Panic { .. }))
    };
    let plans = (PANICS_FROM..PANICS_FROM + 56).map(draw).filter(has_panics);
    let stops: u64 = plans.map(|plan| count(&counts(&plan), "stopped at an entry")).sum();
    assert!(stops > 10, "{stops}");
}

#[test]
fn a_member_that_skips_the_entry_keeps_leading_or_keeps_its_calls_is_found() {
    for (bug, nodes, rule) in [
        (Planted::UnknownCommandSkipped, &[1, 2, 3][..], "no-entry-skipped"),
        (Planted::UnknownCommandSkipped, &[2], "no-entry-skipped"),
        (Planted::DamagedLeaderStays, &[LEADER], "stopped-leader-hands-over"),
        (Planted::WaitersOutliveLeader, &[1, 2, 3], "stopped-member-refuses"),
    ] {
        let _planting = Planting::of(bug);
        let found = (0..3).find_map(|seed| run(&plan(seed, nodes, WHOLE_LOG), false).broken);
        assert_eq!(found.map(|broken| broken.rule).as_deref(), Some(rule), "{bug:?}");
    }
}
