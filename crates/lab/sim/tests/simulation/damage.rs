//! The matrix of damage: each file, each kind of damage, on the leader and on another member.

use crate::plans;
use quorate_sim::{
    plan::{Damage, DataFile, Fault, Mounted, Plan, Timed, damage_episode},
    run,
};
use quorate_types::Rng;

/// A short plan of three busy nodes with one episode of damage.
fn plan(seed: u64, case: (DataFile, Damage), leader: bool) -> Plan {
    let mut plan = plans::busy(seed, 8_000);
    let settings = &mut plan.settings;
    // Spares need a log that is cut early; full segments and a whole history need a long one.
    settings.retained_log_bytes = if case.0 == DataFile::Spare { 1_000 } else { 1 << 20 };
    settings.segment_bytes = if case.0 == DataFile::NewestSegment { 32_768 } else { 8_192 };
    plan.intents.truncate(100);
    let (file, how) = case;
    plan.faults = damage_episode(&plan.settings, 5_000, file, how, leader, &mut Rng::new(seed));
    plan
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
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

#[test]
fn a_member_refuses_wrong_files_and_returns_with_its_own() {
    let mut plan = plans::busy(0, 4_000);
    plan.intents.truncate(30);
    for (node, finds) in (1..).zip([Mounted::NoLog, Mounted::OtherLog, Mounted::OtherState]) {
        plan.faults.push(Timed { at_ms: 3_000, fault: Fault::Mount { node, finds, for_ms: 100 } });
    }
    let outcome = run(&plan, false);
    assert_eq!(outcome.broken, None);
    assert_eq!(outcome.counts.faults.get("mount"), Some(&3));
}

/// A member gets an older log. Any later election would free it, so the leader stays.
pub(crate) fn older_log_under_one_leader(seed: u64) -> Plan {
    let mut plan = plan(seed, (DataFile::NewestSegment, Damage::OlderCopy), false);
    plan.faults.retain(|timed| matches!(timed.fault, Fault::Damage { .. }));
    plan
}

/// Node 3 misses the registrations, and then meets only the wiped disk of node 2.
pub(crate) fn unknown_wiped_disk(seed: u64) -> Plan {
    let mut plan = plan(seed, (DataFile::State, Damage::Deleted), false);
    plan.settings.faults_until_ms = 12_000;
    plan.faults = vec![
        Timed { at_ms: 0, fault: Fault::Partition { side: vec![3], for_ms: 5_000, silent: false } },
        Timed { at_ms: 4_000, fault: Fault::Kill { node: 1, for_ms: 7_000 } },
        Timed { at_ms: 4_000, fault: Fault::Wipe { node: 2, for_ms: 500 } },
    ];
    plan
}
