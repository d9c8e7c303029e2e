//! The sweep finds each planted bug in leases, nested transactions, whole ranges and the retention.
//! Without a bug, the same seeds hold, and reach each case of the model.

use super::planted::finds_among;
use crate::{
    Counts,
    plan::{LEASES_FROM, draw},
    run,
};
use quorate_types::Planted;

/// The number of seeds; one in thirteen has leases.
const SWEEP: u64 = 39;

fn has_leases(seed: u64) -> bool {
    draw(seed).settings.leases
}

macro_rules! planted {
    ($($name:ident: $bug:ident by $($rule:literal)|+;)*) => {
        $(
            #[test]
            fn $name() {
                finds_among(Planted::$bug, LEASES_FROM, SWEEP, &[$($rule),+], has_leases);
            }
        )*
    };
}

planted! {
    a_lease_that_ends_in_steps: LeaseEndsInSteps by "lease-ends-at-once";
    a_lease_id_that_survives_its_lease: LeaseIdSurvives by "lease-ids";
    a_nested_comparison_that_sees_writes: NestedCompareSeesWrites by "keys-of-the-model";
    a_large_result_without_its_own_writes: OutlineMissesWrites by "keys-of-the-model";
    a_kept_value_that_is_lost: KeptValueLost by "keys-of-the-model";
    a_limit_that_applies_before_the_sort: SortBeforeLimitSkipped by "keys-of-the-model";
    a_deletion_that_is_swept_at_the_compact_revision: DeletionSweptAtCompactRevision by "oldest-history-is-whole";
    a_retention_that_keeps_too_little: RetentionTooShort by "retention-holds";
    a_skip_that_keeps_the_history: SkipKeepsHistory by "skip-discards-history";
}

const REACHED: [&str; 13] = [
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

#[test]
fn leases_hold_if_nothing_is_planted_and_reach_each_case_of_the_model() {
    let mut counts = Counts::default();
    for seed in (LEASES_FROM..LEASES_FROM + SWEEP).filter(|&seed| has_leases(seed)) {
        let report = run(&draw(seed), false);
        assert_eq!(report.broken, None, "seed {seed}");
        counts.add(&report.counts);
    }
    let missing: Vec<_> =
        REACHED.iter().filter(|event| !counts.events.contains_key(*event)).collect();
    assert!(missing.is_empty(), "{missing:?}");
}

#[test]
fn sweeps_have_leases_except_for_the_seeds_of_older_tests() {
    assert!((20_000_000..20_000_026).any(has_leases));
    assert!(!(1_100..LEASES_FROM).chain(2_000..2_100).any(has_leases));
}
