//! The plans of the tests: kept ones, and families. A family is a function from a number to a plan.

use std::{
    fs,
    path::{Path, PathBuf},
};

use quorate_sim::{
    Counts,
    plan::{Damage, DataFile, Fault, LEADER, Plan, Timed, draw},
    run,
    workload::{Expect, Intent},
};
use quorate_state_machine::Limits;

/// The folder of the kept plans.
pub(crate) const FOLDER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../tests/plans");

pub(crate) fn path(name: &str) -> PathBuf {
    Path::new(FOLDER).join(format!("{name}.jsonl"))
}

pub(crate) fn kept(name: &str) -> Plan {
    let text = fs::read(path(name)).expect("the plan exists");
    Plan::read(&text[..]).expect("the plan is valid")
}

/// Three busy nodes with quick disks, correct clocks and no faults. The seed determines the timing.
pub(crate) fn busy(seed: u64, faults_until_ms: u64) -> Plan {
    let mut plan = kept("busy");
    plan.settings.seed = seed;
    plan.settings.faults_until_ms = faults_until_ms;
    plan
}

/// Runs plans until they have reached each of these cases, and checks that they break no rule.
pub(crate) fn hold_and_reach(plans: impl IntoIterator<Item = Plan>, cases: &[&str]) {
    let mut missing = cases.to_vec();
    for plan in plans {
        let counts = holds(&plan);
        missing.retain(|case| !counts.events.contains_key(case));
        if missing.is_empty() {
            return;
        }
    }
    panic!("no plan reaches {missing:?}");
}

/// Runs a plan, and checks that it breaks no rule.
pub(crate) fn holds(plan: &Plan) -> Counts {
    let report = run(plan, false);
    assert_eq!(report.broken, None, "seed {}", plan.settings.seed);
    report.counts
}

/// A drawn plan that meets a condition. Each number has its own range of seeds.
pub(crate) fn drawn(number: u64, condition: impl Fn(&Plan) -> bool) -> Plan {
    let seeds = number * 10_000..(number + 1) * 10_000;
    seeds.map(draw).find(condition).expect("seeds draw such plans")
}

pub(crate) fn has_fault(plan: &Plan, is_wanted: impl Fn(&Fault) -> bool) -> bool {
    plan.faults.iter().any(|timed| is_wanted(&timed.fault))
}

fn has_intent(plan: &Plan, is_wanted: fn(&Intent) -> bool) -> bool {
    plan.intents.iter().any(|planned| is_wanted(&planned.intent))
}

fn has_short_disk(plan: &Plan) -> bool {
    has_fault(plan, |fault| matches!(fault, Fault::Short { .. }))
}

pub(crate) fn has_rot(plan: &Plan) -> bool {
    has_fault(plan, |fault| matches!(fault, Fault::Rot { .. }))
}

fn damages_newest_segment(plan: &Plan, damages: &[Damage]) -> bool {
    has_fault(
        plan,
        |fault| matches!(fault, Fault::Damage { file: DataFile::NewestSegment, how, .. } if damages.contains(how)),
    )
}

/// Defines families of drawn plans by their conditions.
macro_rules! families {
    ($($name:ident: $condition:expr;)*) => {
        $(pub(crate) fn $name(number: u64) -> Plan {
            drawn(number, $condition)
        })*
    };
}

families! {
    alarms: |plan| has_fault(plan, |fault| matches!(fault, Fault::Alarm { .. }));
    append_conditions: |plan| has_intent(plan, |intent| matches!(intent, Intent::Append { expect: Expect::Once, .. }));
    bit_flips: |plan| has_fault(plan, |fault| matches!(fault, Fault::BitFlip { .. }));
    clients: |plan| plan.settings.readers > 0 && plan.settings.founders == 0 && !plan.settings.leases;
    consumers: |plan| has_intent(plan, |intent| matches!(intent, Intent::Consume { .. }));
    contenders: |plan| has_intent(plan, |intent| matches!(intent, Intent::Contend { .. }));
    deletion_limits: |plan| plan.settings.deletion_limits && has_short_disk(plan);
    disk_troubles: |plan| plan.settings.disk_troubles;
    documents: |plan| has_intent(plan, |intent| matches!(intent, Intent::Configure { .. }));
    failing_loads: |plan| plan.settings.failing_loads;
    forgotten_requests: |plan| plan.settings.remembered_requests > 0;
    groups: |plan| plan.settings.groups;
    leases: |plan| plan.settings.leases;
    lost_segments: |plan| damages_newest_segment(plan, &[Damage::Deleted, Damage::Emptied]);
    member_changes: |plan| plan.settings.founders > 0;
    older_logs: |plan| damages_newest_segment(plan, &[Damage::OlderCopy]);
    panics: |plan| has_fault(plan, |fault| matches!(fault, Fault::Panic { .. }));
    probes: |plan| plan.settings.probes;
    queries: |plan| plan.settings.queries;
    rot: has_rot;
    shards: |plan| plan.settings.shards && !plan.settings.failing_loads;
    short_disks: |plan| !plan.settings.event_limits && has_short_disk(plan);
    slow_disks: |plan| plan.settings.sync_us.0 > 100_000;
    small_limits: |plan| plan.settings.command_keys < Limits::default().keys;
    stored_log: |plan| plan.settings.stored_log_bytes > Some(0);
    tenants: |plan| plan.settings.tenants;
    topics: |plan| plan.settings.topics;
    transactions: |plan| plan.settings.transactions;
    truncated_logs: |plan| damages_newest_segment(plan, &[Damage::Truncated]);
    upgrades: |plan| plan.settings.upgrades;
}

/// Each leader is cut off with entries that never commit, and returns just after the next election.
pub(crate) fn cut_off_leaders(number: u64) -> Plan {
    let mut plan = drawn(number, |plan| {
        let settings = &plan.settings;
        settings.nodes == 3
            && settings.retained_log_bytes <= 10
            && settings.stored_log_bytes.is_none()
    });
    let cut = |round: u64| {
        let fault = Fault::Partition { side: vec![LEADER], for_ms: 900 + 60 * round, silent: true };
        Timed { at_ms: 3_000 * round, fault }
    };
    plan.faults = (1..=10).map(cut).collect();
    plan
}

/// A founder is cut off from the start. Drawn plans have no faults in their first second.
pub(crate) fn late_founder(number: u64) -> Plan {
    let mut plan = busy(number, 60_000);
    plan.settings.founders = 5;
    plan.settings.nodes = 9;
    let for_ms = plan.settings.faults_until_ms;
    let fault = Fault::Partition { side: vec![5], for_ms, silent: false };
    plan.faults = vec![Timed { at_ms: 0, fault }];
    plan.intents.truncate(30);
    plan
}

/// One node after another applies late: by more than a TTL, and by less than a client waits.
pub(crate) fn late_appliers(number: u64) -> Plan {
    let mut plan = contenders(number);
    let slow = |turn: u64| Timed {
        at_ms: 2_000 + turn * 2_500,
        fault: Fault::SlowApply { node: 1 + turn % plan.settings.nodes, for_ms: 2_400 },
    };
    plan.faults = (0..10).map(slow).collect();
    plan
}

/// One node after another checks statements against a catalog that is seconds old.
pub(crate) fn stale_catalogs(number: u64) -> Plan {
    let mut plan = busy(number, 60_000);
    plan.settings.queries = true;
    plan.settings.readers = 0;
    plan.intents.clear();
    let slow = |turn: u64| Timed {
        at_ms: 2_000 + turn * 2_500,
        fault: Fault::SlowApply { node: 1 + turn % 3, for_ms: 2_400 },
    };
    plan.faults = (0..23).map(slow).collect();
    plan
}
