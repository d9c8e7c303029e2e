//! The sweep finds each planted bug in shards. Without a bug, the same seeds hold, and reach each case
//! of the rules S1 to S10.

use super::planted::finds_among;
use crate::{
    Counts,
    plan::{FAILING_LOADS_FROM, SHARDS_FROM, draw},
    run,
};
use quorate_types::{Duration, Planted};

/// The number of seeds; one in nine has shards.
const SWEEP: u64 = 108;

fn has_shards(seed: u64) -> bool {
    draw(seed).settings.shards
}

/// The number of seeds for failing loads; two in 27 have them.
const LOADS_SWEEP: u64 = 108;

fn has_failing_loads(seed: u64) -> bool {
    draw(seed).settings.failing_loads
}

macro_rules! planted {
    ($first:ident, $seeds:ident, $runs:ident; $($name:ident: $bug:ident by $($rule:literal)|+;)*) => {
        $(
            #[test]
            fn $name() {
                finds_among(Planted::$bug, $first, $seeds, &[$($rule),+], $runs);
            }
        )*
    };
}

planted! {
    SHARDS_FROM, SWEEP, has_shards;
    a_shard_that_is_granted_before_its_release: ShardGrantedWhenReady by "shard-hand-over";
    a_time_out_that_leaves_the_lock_of_a_shard: ShardTimeoutWithoutBreak by "shard-one-owner" | "shard-hand-over";
    a_release_of_a_shard_with_an_old_token: ShardReleaseIgnoresToken by "shard-hand-over";
    shards_that_all_move_at_once: ShardMovesNotLimited by "shard-moves-max";
    shares_that_ignore_the_weights: ShardWeightsIgnored by "shard-balance" | "shard-moves-needed";
    shares_that_ignore_the_owners: ShardOwnersForgotten by "shard-moves-needed";
    shards_that_do_not_wait_for_a_restart: ShardGraceIgnored by "shard-grace" | "shard-moves-needed";
    shards_that_follow_a_failing_fleet: ShardsFollowFailingFleet by "shard-critical";
    a_shard_that_is_served_past_the_deadline: ShardServedPastDeadline by "shard-served-once";
}

planted! {
    FAILING_LOADS_FROM, LOADS_SWEEP, has_failing_loads;
    a_failed_load_that_ends_its_grant: ShardFailureEndsGrant by "shard-hand-over";
    a_shard_that_stays_after_a_failed_load: ShardFailedLoadStays by "shard-loads-served";
    a_member_that_is_excluded_without_proof: ShardFailureExcludesAtOnce by "shard-exclusion";
    an_excluded_member_that_gets_shards: ShardExclusionIgnored by "shard-exclusion";
}

const REACHED: [&str; 26] = [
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

#[test]
fn shards_hold_if_nothing_is_planted_and_reach_each_case() {
    hold((SHARDS_FROM..SHARDS_FROM + SWEEP).filter(|&seed| has_shards(seed)), &REACHED);
}

#[test]
fn shards_with_failing_loads_hold_if_nothing_is_planted_and_reach_each_case() {
    let seeds = FAILING_LOADS_FROM..FAILING_LOADS_FROM + LOADS_SWEEP;
    let reached = [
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
    hold(seeds.filter(|&seed| has_failing_loads(seed)), &reached);
}

/// One of its shards has failed eight times when the faults stop, so it waits for 128 s and 256 s.
#[test]
fn a_shard_is_served_after_a_backoff_of_minutes() {
    let report = run(&draw(1_006_175), false);
    assert_eq!(report.broken, None);
    assert!(report.simulated > Duration::from_secs(128 + 256), "{:?}", report.simulated);
}

/// A failure from before the repair once kept a member from its exclusion, and a pinned shard moving.
#[test]
fn shards_settle_after_a_repair_of_log_time() {
    assert_eq!(run(&draw(1_004_879), false).broken, None);
}

fn hold(seeds: impl Iterator<Item = u64>, reached: &[&str]) {
    let mut counts = Counts::default();
    for seed in seeds {
        let report = run(&draw(seed), false);
        assert_eq!(report.broken, None, "seed {seed}");
        counts.add(&report.counts);
    }
    let missing: Vec<_> =
        reached.iter().filter(|event| !counts.events.contains_key(*event)).collect();
    assert!(missing.is_empty(), "{missing:?} are not in {:?}", counts.events);
}

#[test]
fn sweeps_have_shards_except_for_the_seeds_of_older_tests() {
    assert!((20_000_000..20_000_027).any(has_shards));
    assert!(!(SHARDS_FROM - 27..SHARDS_FROM).any(has_shards));
}
