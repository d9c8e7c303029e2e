//! A jump of all clocks: log time does not follow, as long as one node keeps running.

use crate::plans;
use quorate_sim::{
    plan::{Fault, LEADER, Plan, Timed},
    run,
};

/// All clocks jump by a day. Then the leader crashes, and later two nodes at once.
pub(crate) fn all_jump(seed: u64) -> Plan {
    let mut plan = plans::busy(seed, 14_000);
    let jump = |node| Timed { at_ms: 3_000, fault: Fault::Jump { node, by_ms: 86_400_000 } };
    let crash = |(at_ms, node)| Timed { at_ms, fault: Fault::Crash { node, for_ms: 1_000 } };
    let crashes = [(4_000, LEADER), (8_000, 1), (8_000, 2), (12_000, 3)];
    plan.faults = (1..=3).map(jump).chain(crashes.map(crash)).collect();
    plan
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn log_time_ignores_a_jump_of_all_clocks_while_one_node_after_another_restarts() {
    for seed in 0..3 {
        assert_eq!(run(&all_jump(seed), false).broken, None, "seed {seed}");
    }
}
