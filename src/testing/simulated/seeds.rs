//! Runs a test with a range of seeds: `QUORATE_TURMOIL_SEEDS` of them, from `QUORATE_TURMOIL_SEED` on.
//!
//! If only the first seed is set, that one runs alone and prints its trace.

use std::{
    env,
    panic::{AssertUnwindSafe, catch_unwind},
    thread,
};

use xxhash_rust::xxh3::xxh3_64;

/// Runs each seed, also after a failure, and prints a digest of its trace. Returns their number.
///
/// # Panics
/// If a seed has failed, with the commands that replay the failures.
pub(super) fn run_each(default_count: u64, mut run: impl FnMut(u64) -> Vec<String>) -> u64 {
    let number = |name: &str| env::var(name).ok().map(|text| text.parse::<u64>().expect(name));
    let first = number("QUORATE_TURMOIL_SEED");
    let count = number("QUORATE_TURMOIL_SEEDS").or(first.map(|_| 1)).unwrap_or(default_count);
    let test = thread::current().name().unwrap_or_default().to_owned();
    let mut replays = Vec::new();
    for seed in (first.unwrap_or(1)..).take(count as usize) {
        let Ok(trace) = catch_unwind(AssertUnwindSafe(|| run(seed).join("\n"))) else {
            let replay =
                format!("QUORATE_TURMOIL_SEED={seed} bash .ci/slow --lib {test} -- --nocapture");
            println!("seed {seed} failed: {replay}");
            replays.push(replay);
            continue;
        };
        if count == 1 {
            println!("{trace}");
        }
        println!("seed {seed}: trace {:016x}", xxh3_64(trace.as_bytes()));
    }
    assert!(replays.is_empty(), "these commands replay the failures:\n{}", replays.join("\n"));
    count
}
