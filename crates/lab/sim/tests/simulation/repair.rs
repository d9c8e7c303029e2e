//! Several members are damaged at once and repair each other.

use crate::plans::{self, hold_and_reach};
use quorate_sim::{
    plan::{Damage, DataFile, Fault, Plan, Rot, Timed},
    run,
};

/// When the damage of a short plan occurs.
const AT_MS: u64 = 4_000;

/// A short plan of three busy nodes without faults.
fn short(seed: u64) -> Plan {
    let mut plan = plans::busy(seed, 6_000);
    let settings = &mut plan.settings;
    (settings.retained_log_bytes, settings.stored_log_bytes) = (4_000, Some(1 << 30));
    (settings.retained_revisions, settings.readers) = (10, 0);
    plan.intents.truncate(100);
    plan
}

/// All lose power one after the other, and their states are damaged while they are down. They restart
/// without a network, so each applies its log up to its own damage.
fn damaged_while_down(mut plan: Plan, places: u8) -> Plan {
    for node in 1..=plan.settings.nodes {
        let at_ms = AT_MS - 900 + 300 * node;
        let faults = [
            Fault::Crash { node, for_ms: 700 },
            Fault::Rot { node, how: Rot::Byte, places },
            Fault::Partition { side: vec![node], for_ms: 1_500, silent: false },
        ];
        plan.faults.extend(faults.map(|fault| Timed { at_ms, fault }));
    }
    plan
}

pub(crate) fn all_damaged(seed: u64) -> Plan {
    damaged_while_down(short(seed), 4)
}

/// Each of two members has only one source, so a replay that fails cannot be avoided.
pub(crate) fn both_damaged(seed: u64) -> Plan {
    let mut plan = short(seed);
    (plan.settings.nodes, plan.settings.retained_log_bytes) = (2, 1_000);
    damaged_while_down(plan, 6)
}

/// The member that stops first has given up its base.
pub(crate) fn without_a_common_base(seed: u64) -> Plan {
    let mut plan = short(seed);
    (plan.settings.nodes, plan.settings.retained_log_bytes) = (2, 1_000);
    // The disk is too full for a base, but the puts continue.
    plan.settings.event_limits = true;
    plan.faults.push(Timed { at_ms: AT_MS - 1_000, fault: Fault::Short { node: 1, for_ms: 900 } });
    damaged_while_down(plan, 8)
}

fn damaged_while_running(seed: u64, places: u8) -> Plan {
    let rot = |node| Fault::Rot { node, how: Rot::Byte, places };
    let faults = (1..=3).map(|node| Timed { at_ms: AT_MS, fault: rot(node) }).collect();
    Plan { faults, ..short(seed) }
}

/// The damaged ranges of all three overlap in pairs.
pub(crate) fn overlapping(seed: u64) -> Plan {
    damaged_while_running(seed, 30)
}

/// A member loses the end of its log.
pub(crate) fn log_cut_off(seed: u64) -> Plan {
    let file = DataFile::NewestSegment;
    let fault = Fault::Damage { node: 1, file, how: Damage::Truncated, for_ms: 100 };
    Plan { faults: vec![Timed { at_ms: AT_MS, fault }], ..short(seed) }
}

/// A drawn plan with erasures, cut off after its first damage.
pub(crate) fn with_erasures(number: u64) -> Plan {
    let mut plan = plans::drawn(number, |plan| plan.settings.topics && plans::has_rot(plan));
    plan.settings.faults_until_ms = 13_000;
    plan.faults.retain(|timed| timed.at_ms < 13_000);
    plan
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn members_that_are_all_damaged_repair_each_other_at_their_own_indexes() {
    let cases = [
        "appliers stopped at three indexes",
        "rows of an earlier index read",
        "bases patched",
        "reloads after a repair",
        "repairs by rows",
    ];
    hold_and_reach((0..60).map(all_damaged), &cases);
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn ranges_that_overlap_are_put_together_from_several_peers() {
    hold_and_reach((1..30).map(overlapping), &["rows from several peers"]);
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn damage_among_all_other_faults_is_repaired() {
    let cases = ["ended in a repair", "repairs by rows", "repairs by snapshot"];
    hold_and_reach((0..30).map(plans::rot), &cases);
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn a_purge_leaves_each_member_a_base() {
    let mut plan = with_erasures(0);
    plan.faults.clear();
    plan.settings.nodes = 3;
    plan.settings.founders = 0;
    let report = run(&plan, false);
    let count = |name: &str| report.counts.events.get(name).copied().unwrap_or(0);
    assert_eq!((&report.broken, count("purges that leave no base")), (&None, 0));
    assert!(count("purges of a store") >= 3);
}

/// A second member joins by a snapshot. Both are killed just after that, and damaged while they are down.
#[test]
#[ignore = "slow: .ci/slow runs it"]
fn a_member_shares_a_base_with_the_others_soon_after_a_snapshot() {
    let report = run(&plans::kept("damage-after-snapshot"), false);
    let has = |start: &str| report.counts.events.keys().any(|name| name.starts_with(start));
    assert_eq!(report.broken, None);
    assert!(has("snapshots installed") && has("repairs by rows") && !has("ended without"));
}

/// A short disk and restarts leave two members without a common base. Then both stop at damage.
#[test]
#[ignore = "slow: .ci/slow runs it"]
fn a_member_rebuilds_a_block_from_one_that_is_stuck_at_another_index() {
    hold_and_reach([plans::kept("no-common-base")], &["blocks rebuilt"]);
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn rows_that_no_member_can_read_are_named_and_not_invented() {
    let cases = ["lost rows named", "ended without a copy of a row"];
    hold_and_reach((0..12).map(|seed| damaged_while_running(seed, 100)), &cases);
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn a_deleted_state_is_no_copy_of_a_row() {
    hold_and_reach([plans::kept("lost-state-and-lost-rows")], &["ended without a copy of a row"]);
}
