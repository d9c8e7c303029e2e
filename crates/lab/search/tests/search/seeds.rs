//! No sequence of commands violates an invariant of the state machine.
//!
//! By default the seeds are the same in every run. `QUORATE_SEARCH_SECONDS=60` continues from a random
//! seed for that long, and `QUORATE_SEARCH_SEED=7` repeats one.

use std::time::{Duration, Instant};

use quorate_search::{Counts, explore, shrink};
use quorate_state_machine::FEATURE_LEVEL;

/// Enough for each command to be accepted.
const FIXED_SEEDS: u64 = 40;

fn number_from(variable: &str) -> Option<u64> {
    let text = std::env::var(variable).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{variable}={text}: not a number")))
}

/// Explores one seed, and panics with a small log if it fails.
fn search(seed: u64) -> Counts {
    let found = explore(seed, FEATURE_LEVEL);
    let Err(failure) = found.result else { return found.counts };
    let (log, failure) = shrink(found.log, failure);
    panic!(
        "QUORATE_SEARCH_SEED={seed} violates \"{}\" at entry {}: {}\n{log}",
        failure.rule, failure.index, failure.detail
    );
}

#[test]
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
    let (mut counts, mut seeds) = (Counts::default(), 0);
    for seed in (0..FIXED_SEEDS).chain(fresh) {
        counts.add(&search(seed));
        seeds += 1;
    }
    for (name, (applied, accepted)) in &counts.0 {
        println!("{name:<22} {accepted:>9} of {applied:>9} accepted");
    }
    let (applied, accepted) = counts.total();
    let share = 100 * accepted / applied;
    println!("{seeds} seeds, new ones from {first}: {applied} commands, {share} % accepted");
    assert_eq!(
        counts.never_accepted(),
        [""; 0],
        "give their fields values in `requests/values.rs`"
    );
}

#[test]
#[ignore = "scratch"]
fn scratch() {
    let mut counts = Counts::default();
    let mut seen = std::collections::BTreeMap::<String, u64>::new();
    let first = number_from("F").unwrap_or(0);
    for seed in first..first + number_from("N").unwrap() {
        let found = explore(seed, FEATURE_LEVEL);
        counts.add(&found.counts);
        if let Err(failure) = found.result {
            let key: String =
                failure.detail.chars().filter(|c| !c.is_ascii_digit()).take(50).collect();
            let count = seen.entry(key).or_default();
            *count += 1;
            if *count == 1 {
                let (log, failure) = shrink(found.log, failure);
                println!("SEED {seed} {failure:?}\n{log}");
            }
        }
    }
    for (name, (applied, accepted)) in &counts.0 {
        print!("{name} {accepted}/{applied}; ");
    }
    println!("\n{:?} {seen:#?}", counts.total());
}
