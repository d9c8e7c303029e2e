//! The plans of each workload break no rule, and reach each case of its model.

use crate::plans::{self, hold_and_reach, holds};
use quorate_sim::run;
use quorate_types::Duration;

/// The number of plans within which a workload must reach its cases.
const PLANS_MAX: u64 = 40;

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn leases_hold_if_nothing_is_planted_and_reach_each_case_of_the_model() {
    let cases = [
        "compactions by age",
        "compactions by count",
        "large leases ended",
        "lease ids refused as in use",
        "leases expired",
        "leases revoked",
        "nested transactions",
        "puts that found no key to keep",
        "puts that found no lease",
        "ranges outside the history",
        "retries of the model's commands",
        "skips of revisions",
        "snapshots installed",
    ];
    hold_and_reach((0..PLANS_MAX).map(plans::leases), &cases);
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn transactions_and_sagas_hold_if_nothing_is_planted_and_reach_each_case() {
    let cases = [
        "SagaCancelled",
        "SagaCompensated",
        "SagaCompleted",
        "SagaRetried",
        "StepConfirmed",
        "aborts on request",
        "aborts that came too late",
        "branches committed by resolvers",
        "branches left to an operator",
        "branches rolled back by resolvers",
        "calls refused by the barrier",
        "cancellations that came too late",
        "commits",
        "commits repeated",
        "commits that aborted",
        "commits without a session",
        "databases killed",
        "deletions of resources",
        "finishes",
        "late prepares",
        "reports",
        "resources registered",
        "unknown XIDs of prepared branches",
        "verdicts after a restore",
        "verdicts of dropped commits",
        "writes",
        "writes with a failed comparison",
    ];
    hold_and_reach((0..PLANS_MAX).map(plans::transactions), &cases);
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn topics_hold_if_nothing_is_planted_and_reach_each_case() {
    let cases = [
        "Kafka groups deleted",
        "Kafka groups saved",
        "batches appended",
        "batches fenced off",
        "batches out of sequence",
        "batches repeated",
        "commits fenced off",
        "coordinators fenced off",
        "events compacted",
        "events redacted",
        "names erased",
        "offsets committed",
        "offsets deleted",
        "payloads erased",
        "records deleted",
        "snapshots installed",
        "tombstones removed",
        "topics changed",
        "topics deleted",
        "topics grown",
        "topics recreated",
    ];
    hold_and_reach((0..PLANS_MAX).map(plans::topics), &cases);
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn shards_hold_if_nothing_is_planted_and_reach_each_case() {
    let cases = [
        "shard balances checked",
        "shard calls served after a break",
        "shard decisions that were needed",
        "shard members back within the grace",
        "shard members joined",
        "shard members past their deadline",
        "shard moves at the limit",
        "shard moves cancelled",
        "shard moves to a pin",
        "shard reports ignored",
        "shard sets changed",
        "shard sets created",
        "shard sets deleted",
        "shard sets in use",
        "shard writes accepted",
        "shard writes fenced off",
        "shards broken by a time-out",
        "shards broken by an operator",
        "shards kept by a failing fleet",
        "shards of closed sessions",
        "shards of expired sessions",
        "shards prepared",
        "shards prepared late",
        "shards released",
        "shards taken after the critical grace",
        "shards taken after the restart grace",
    ];
    hold_and_reach((0..PLANS_MAX).map(plans::shards), &cases);
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn shards_with_failing_loads_hold_if_nothing_is_planted_and_reach_each_case() {
    let cases = [
        "shard loads failed",
        "shard loads that succeeded later",
        "shard loads timed out",
        "shard members excluded",
        "shard members rehabilitated",
        "shard sets with a poisoned shard",
        "shard sets with lasting defects",
        "shard sets with mended defects",
        "shards moved on",
    ];
    hold_and_reach((0..PLANS_MAX).map(plans::failing_loads), &cases);
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn reads_from_disk_hold_if_nothing_is_planted() {
    let cases = ["entries read from disk"];
    hold_and_reach((0..PLANS_MAX).map(plans::stored_log), &cases);
}

/// Its set settles more than 20 s after the faults stop, which is five times the usual wait.
#[test]
#[ignore = "slow: .ci/slow runs it"]
fn a_shard_is_served_after_a_long_backoff() {
    let report = run(&plans::kept("long-shard-backoff"), false);
    assert_eq!(report.broken, None);
    assert!(report.simulated > Duration::from_secs(55), "{:?}", report.simulated);
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn a_query_survives_ten_kills_of_its_owner_with_each_result_once() {
    for number in 0..2 {
        let mut plan =
            plans::drawn(number, |plan| plan.settings.queries && plan.settings.nodes == 3);
        plan.faults.clear();
        plan.settings.owner_kills = 10;
        plan.settings.faults_until_ms = 140_000;
        assert_eq!(holds(&plan).events["owners of queries killed"], 10);
    }
}
