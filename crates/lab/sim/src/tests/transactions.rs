//! The sweep finds each planted bug in transactions and sagas. Without a bug, the same seeds hold, and
//! reach each case of the models.

use super::planted::finds_among;
use crate::{
    Counts,
    plan::{TRANSACTIONS_FROM, draw},
    run,
};
use quorate_types::Planted;

/// The number of seeds; one in nine has transactions.
const SWEEP: u64 = 108;

fn has_transactions(seed: u64) -> bool {
    draw(seed).settings.transactions
}

macro_rules! planted {
    ($($name:ident: $bug:ident by $($rule:literal)|+;)*) => {
        $(
            #[test]
            fn $name() {
                let rules = [$($rule),+];
                finds_among(Planted::$bug, TRANSACTIONS_FROM, SWEEP, &rules, has_transactions);
            }
        )*
    };
}

planted! {
    a_commit_without_its_session: CommitWithoutSession by "decision-never-changes";
    a_dropped_commit_that_counts_as_aborted: ForgottenCommitRolledBack by "decision-never-changes";
    a_failed_comparison_that_is_only_refused: FailedConditionRefused by "decision-of-the-model" | "branch-follows-decision" | "outcome-is-true";
    verdicts_of_a_node_that_is_behind: StaleResolve by "verdict-is-current" | "decision-never-changes";
    an_unlisted_branch_that_commits: UnlistedBranchCommitted by "branch-follows-decision";
    an_unknown_xid_that_finishes_a_branch: UnknownXidFinishes by "decision-is-kept";
    a_scan_that_precedes_the_read_of_decisions: ScanBeforeRead by "decision-is-kept";
    an_id_whose_cluster_is_ignored: ClusterIdIgnored by "no-presumption";
    an_unknown_step_that_is_not_compensated: UnknownStepNotCompensated by "saga-is-atomic";
    a_cancellation_that_skips_the_step_in_flight: CancelSkipsStepInFlight by "saga-is-atomic";
    a_cancellation_after_the_last_action: CancelAfterLastAction by "cancel-is-in-time";
    a_cancellation_without_a_comparison: CancelWithoutComparison by "cancel-is-in-time" | "saga-is-atomic";
    an_empty_compensation_that_is_forgotten: EmptyCompensationForgotten by "no-action-after-compensation";
}

const REACHED: [&str; 27] = [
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

#[test]
fn transactions_and_sagas_hold_if_nothing_is_planted_and_reach_each_case() {
    let mut counts = Counts::default();
    let seeds = TRANSACTIONS_FROM..TRANSACTIONS_FROM + SWEEP;
    for seed in seeds.filter(|&seed| has_transactions(seed)) {
        let report = run(&draw(seed), false);
        assert_eq!(report.broken, None, "seed {seed}");
        counts.add(&report.counts);
    }
    let missing: Vec<_> =
        REACHED.iter().filter(|event| !counts.events.contains_key(*event)).collect();
    assert!(missing.is_empty(), "{missing:?} are not in {:?}", counts.events);
}

#[test]
fn sweeps_have_transactions_except_for_the_seeds_of_older_tests() {
    assert!((20_000_000..20_000_027).any(has_transactions));
    assert!(!(TRANSACTIONS_FROM - 27..TRANSACTIONS_FROM).any(has_transactions));
}
