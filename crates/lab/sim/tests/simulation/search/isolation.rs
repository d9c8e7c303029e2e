//! A tenant inside its quota and its shares is never refused because of what others did, and keeps all
//! that it has. The variables are those of `seeds.rs`.

use std::time::{Duration, Instant};

use super::seeds::number_from;
use quorate_search::{attack, shrink};
use quorate_types::{Planted, Planting};

const FIXED_SEEDS: u64 = 4;

#[test]
#[ignore = "slow: .ci/slow runs it"]
#[expect(clippy::disallowed_methods, reason = "the clock only decides how many seeds run")]
fn no_sequence_of_hostile_commands_changes_what_another_tenant_has_or_gets() {
    let start = Instant::now();
    let duration = Duration::from_secs(number_from("QUORATE_SEARCH_SECONDS").unwrap_or(0));
    let first = uuid::Uuid::new_v4().as_u64_pair().1 % (1 << 48);
    let fresh = (first..).take_while(|_| start.elapsed() < duration);
    let fixed = number_from("QUORATE_SEARCH_SEED").map_or(0..FIXED_SEEDS, |seed| seed..seed + 1);
    for seed in fixed.chain(fresh) {
        let (log, Err(failure)) = attack(seed) else { continue };
        println!("QUORATE_SEARCH_SEED={seed} fails, and is shrunk now: {failure:?}");
        let (log, failure) = shrink(log, failure);
        panic!(
            "QUORATE_SEARCH_SEED={seed} violates \"{}\" at entry {}: {}\n{log}",
            failure.rule, failure.index, failure.detail
        );
    }
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn the_search_finds_each_planted_way_to_hurt_another_tenant() {
    for (bug, rule, detail) in [
        (Planted::ForeignTransactionAborted, "others-keep-their-outcomes", "STATE_ABORTED"),
        (Planted::ErasuresWithoutShare, "others-keep-their-rows", "of Erasure "),
        (Planted::ForeignAuditEventEdited, "others-keep-their-rows", "of Event "),
        (Planted::DecisionsWithoutShare, "others-keep-their-rows", "of Decision "),
        (Planted::NoticesWithoutShare, "others-keep-their-rows", "of Notice "),
        (Planted::PutStreamsWithoutShare, "others-keep-their-rows", "of PutStream "),
        (Planted::UsersWithoutShare, "others-keep-their-outcomes", "the list of users"),
        (Planted::ForeignQueryPaused, "others-keep-their-rows", "of Query "),
    ] {
        let _planted = Planting::of(bug);
        let failure = (0..FIXED_SEEDS).find_map(|seed| attack(seed).1.err());
        let failure = failure.unwrap_or_else(|| panic!("{bug:?} is not found"));
        assert!(failure.rule == rule && failure.detail.contains(detail), "{bug:?}: {failure:?}");
    }
}
