//! Throughput and latency by the figure that one chooses: capacity of the channel between a producer
//! and a consumer, permits for each core, number of tasks. Prints the tables of README.md and
//! draws its plots.
//!
//! `cargo bench --bench tuning`, about 5 minutes; or `cargo bench --bench tuning -- --rounds 1 --only
//! channel --svg docs/figures`. `--only` is one of channel, permits, tasks; a figure is the median of
//! `--rounds` runs.

#![allow(missing_docs)]
#![expect(clippy::disallowed_methods, reason = "a benchmark reads the clock and waits")]

mod channel;
mod options;
mod permits;
#[path = "../plot.rs"]
#[expect(dead_code, reason = "other benchmarks use the rest")]
mod plot;
#[path = "../rounds.rs"]
#[allow(dead_code, reason = "the other benchmarks compare two things")]
mod rounds;
mod tasks;
mod work;

use crate::options::{Options, cores};
use work::Work;

fn main() {
    let options = Options::read();
    let work = Work::calibrated();
    println!("{} cores; each figure the median of {}", cores(), options.rounds);
    if options.wants("channel") {
        channel::measure(&options, work);
    }
    if options.wants("permits") {
        permits::measure(&options, work);
    }
    if options.wants("tasks") {
        tasks::measure(&options, work);
    }
}
