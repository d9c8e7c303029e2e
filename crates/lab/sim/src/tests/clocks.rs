//! A jump of all clocks: log time does not follow, as long as one node keeps running.

use crate::{
    plan::{Fault, LEADER, Plan, Timed, draw},
    run,
};
use quorate_types::{Planted, Planting};

/// All clocks jump by a day. Then the leader crashes, and later two nodes at once.
fn plan(seed: u64) -> Plan {
    let mut plan = draw(0);
    let settings = &mut plan.settings;
    (settings.seed, settings.nodes, settings.faults_until_ms) = (seed, 3, 14_000);
    (settings.sync_us, settings.drift_ppm, settings.skew_ms) = ((500, 2_000), vec![], vec![]);
    let jump = |node| Timed { at_ms: 3_000, fault: Fault::Jump { node, by_ms: 86_400_000 } };
    let crash = |(at_ms, node)| Timed { at_ms, fault: Fault::Crash { node, for_ms: 1_000 } };
    let crashes = [(4_000, LEADER), (8_000, 1), (8_000, 2), (12_000, 3)];
    plan.faults = (1..=3).map(jump).chain(crashes.map(crash)).collect();
    plan
}

#[test]
fn log_time_ignores_a_jump_of_all_clocks_while_one_node_after_another_restarts() {
    for seed in 0..3 {
        assert_eq!(run(&plan(seed), false).broken, None, "seed {seed}");
    }
}

#[test]
fn log_time_that_follows_a_jump_is_found() {
    let _planting = Planting::of(Planted::FollowsClockJump);
    let broken = run(&plan(0), false).broken.expect("the bug is found");
    assert_eq!(broken.rule, "log-time-does-not-leap");
}
