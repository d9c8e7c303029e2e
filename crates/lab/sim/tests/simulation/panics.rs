//! An entry that panics on one member or on all: none skips it, and all continue after the correction.

use crate::plans::{self, holds};
use quorate_sim::{
    Counts,
    plan::{Fault, LEADER, Plan, Timed},
};

/// Three busy nodes, of which these cannot apply an entry for twelve seconds.
fn plan(seed: u64, nodes: &[u64], retained_log_bytes: u64) -> Plan {
    let mut plan = plans::busy(seed, 16_000);
    let settings = &mut plan.settings;
    settings.retained_log_bytes = retained_log_bytes;
    let panic = |&node| Timed { at_ms: 3_000, fault: Fault::Panic { node, for_ms: 12_000 } };
    plan.faults = nodes.iter().map(panic).collect();
    plan
}

/// With so much log, no member needs a snapshot.
const WHOLE_LOG: u64 = 1 << 20;

pub(crate) fn on_all(seed: u64) -> Plan {
    plan(seed, &[1, 2, 3], WHOLE_LOG)
}

pub(crate) fn on_one(seed: u64) -> Plan {
    plan(seed, &[2], WHOLE_LOG)
}

pub(crate) fn on_the_leader(seed: u64) -> Plan {
    plan(seed, &[LEADER], WHOLE_LOG)
}

fn count(counts: &Counts, event: &str) -> u64 {
    counts.events.get(event).copied().unwrap_or(0)
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn members_that_have_all_stopped_keep_one_leader_and_continue_after_the_correction() {
    for seed in 0..3 {
        let counts = holds(&on_all(seed));
        assert_eq!(count(&counts, "stopped at an entry"), 3);
        // At the start, before the others have reported their failure, and after the correction.
        assert!(count(&counts, "leaders elected") <= 3, "{counts:?}");
    }
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn a_leader_that_has_stopped_hands_over_once() {
    for seed in 0..3 {
        let counts = holds(&on_the_leader(seed));
        assert_eq!(
            ["stopped at an entry", "leaders elected"].map(|event| count(&counts, event)),
            [1, 2]
        );
    }
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn a_member_that_has_stopped_continues_after_a_snapshot() {
    let mut plan = plan(0, &[2], 1_000);
    // The leader cuts its log meanwhile.
    plan.faults.push(Timed { at_ms: 5_000, fault: Fault::Kill { node: 2, for_ms: 5_000 } });
    assert_eq!(count(&holds(&plan), "snapshots that end a panic"), 1);
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn panics_among_other_faults_break_no_rule() {
    let plans = (0..8).map(plans::panics);
    let stops: u64 = plans.map(|plan| count(&holds(&plan), "stopped at an entry")).sum();
    assert!(stops > 10, "{stops}");
}
