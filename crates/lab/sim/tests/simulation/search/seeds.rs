//! No sequence of commands violates an invariant of the state machine.
//!
//! By default the seeds are the same in every run. `QUORATE_SEARCH_SECONDS=60` continues from a random
//! seed for that long, and `QUORATE_SEARCH_SEED=7` repeats one.

use std::time::{Duration, Instant};

use quorate_search::{
    Counts, Coverage, Exploration, Failure, Freed, Log, Options, explore, shrink,
};
use quorate_types::{Planted, Planting};

/// Enough for each command to be accepted.
const FIXED_SEEDS: u64 = 52;

/// Random commands of these kinds seldom free anything. `tests/cluster/permissions/rates.rs` has them.
const RARELY_FREEING: [&str; 5] =
    ["settle", "settle_parked", "update_role", "update_user", "write"];

pub(crate) fn number_from(variable: &str) -> Option<u64> {
    let text = std::env::var(variable).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{variable}={text}: not a number")))
}

/// Explores one seed, and panics with a small log if it fails.
fn search(seed: u64) -> Exploration {
    let found = explore(seed, Options::default());
    let Err(failure) = found.result.clone() else { return found };
    let (log, failure) = shrink(found.log, failure);
    panic!(
        "QUORATE_SEARCH_SEED={seed} violates \"{}\" at entry {}: {}\n{log}",
        failure.rule, failure.index, failure.detail
    );
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
#[expect(clippy::disallowed_methods, reason = "the clock only decides how many seeds run")]
fn no_sequence_of_commands_violates_an_invariant_and_each_command_is_accepted() {
    if let Some(seed) = number_from("QUORATE_SEARCH_SEED") {
        search(seed);
        return;
    }
    let start = Instant::now();
    let duration = Duration::from_secs(number_from("QUORATE_SEARCH_SECONDS").unwrap_or(0));
    let first = uuid::Uuid::new_v4().as_u64_pair().1 % (1 << 48);
    let fresh = (first..).take_while(|_| start.elapsed() < duration);
    let (mut counts, mut seeds, mut erasures) = (Counts::default(), 0, 0);
    let (mut tables, mut freed) = (Coverage::default(), Freed::new());
    for seed in (0..FIXED_SEEDS).chain(fresh) {
        let found = search(seed);
        counts.add(&found.counts);
        tables.add(&found.tables);
        for (name, count) in found.freed {
            *freed.entry(name).or_default() += count;
        }
        erasures += found.erasures_checked;
        seeds += 1;
    }
    for (name, (applied, accepted)) in &counts.0 {
        println!("{name:<22} {accepted:>9} of {applied:>9} accepted");
    }
    let (applied, accepted) = counts.total();
    let share = 100 * accepted / applied;
    println!("{seeds} seeds, new ones from {first}: {applied} commands, {share} % accepted");
    println!("{erasures} erasures were followed by a search for the name");
    assert!(erasures > 0);
    freed.retain(|name, count| *count == 0 && !RARELY_FREEING.contains(name));
    assert_eq!(freed, Freed::new(), "a rate would refuse these, because they never free anything");
    assert_eq!(tables.missing(), [""; 0], "correct the declaration, or extend `explore.rs`");
    assert_eq!(
        counts.never_accepted(),
        [""; 0],
        "give their fields values in `requests/values.rs`"
    );
}

#[test]
fn a_few_sequences_of_commands_violate_no_invariant() {
    for seed in 0..2 {
        search(seed);
    }
}

/// The first failure of the seeds from 0 on, after shrinking.
fn first_failure(options: Options) -> (Log, Failure) {
    let options = Options { tries_freeing: false, ..options };
    let mut explorations = (0..1_000).map(|seed| explore(seed, options));
    let found = explorations.find_map(|found| Some((found.log, found.result.err()?)));
    let (log, failure) = found.expect("the search finds the bug");
    shrink(log, failure)
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn a_planted_panic_is_found_and_shrunk_to_a_few_commands() {
    let (log, failure) = first_failure(Options { has_old_bug: true, ..Options::default() });
    assert!(failure.detail.contains("the command CommitQuery"), "{failure:?}");
    let text = log.to_string();
    assert!(log.command_count() <= 12 && text.contains("erase_stream"), "{text}");
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn each_planted_bug_of_a_restore_or_an_archive_is_found() {
    for (bug, rule) in [
        (Planted::RestoreWaitSkipped, "restore-holds-locks"),
        (Planted::RestoreDeletesByAge, "restore-holds-retention"),
        (Planted::RestoreKeepsMembers, "restore-dismisses-members"),
        (Planted::ArchiveBaseReleasedEarly, "archive-holds-log"),
    ] {
        let _planted = Planting::of(bug);
        let options = Options { tries_freeing: false, ..Options::default() };
        let failure = (0..1_000).find_map(|seed| explore(seed, options).result.err());
        assert_eq!(failure.expect("the search finds the bug").rule, rule);
    }
}

/// Its log is not shrunk, which takes long for a rule that is checked at the end.
#[test]
#[ignore = "slow: .ci/slow runs it"]
fn a_binding_that_outlives_its_user_is_found() {
    let _planted = Planting::of(Planted::BindingOutlivesUser);
    let options = Options { tries_freeing: false, ..Options::default() };
    let failure = (0..1_000).find_map(|seed| explore(seed, options).result.err());
    assert_eq!(failure.expect("the search finds the bug").rule, "bindings-name-what-exists");
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn each_invariant_finds_a_planted_bug() {
    for (bug, rule) in [
        (Planted::RequestsLostAtSnapshot, "snapshot-continues"),
        (Planted::ReplacedValueCounted, "counters-equal-rows"),
        (Planted::DeletedRowStaysCounted, "counters-equal-rows"),
        (Planted::ConsumerNotCounted, "counters-equal-rows"),
        (Planted::ErasureKeepsOutcomes, "erased-name-is-gone"),
    ] {
        let _planted = Planting::of(bug);
        let (log, failure) = first_failure(Options::default());
        assert_eq!(failure.rule, rule, "{bug:?}: {failure:?}\n{log}");
    }
}
