//! Appends and reads events with Quorate, NATS JetStream and UmaDB, in one run on one machine.
//!
//! README.md explains how to run it and what makes the comparison fair.

mod disk;
mod error;
mod load;
mod systems;

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    time::Duration,
};

use crate::error::Error;
use clap::Parser;
use load::{Cell, cells};
use quorate_harness::rounds::{median, ratios};
use systems::{Running, System};

/// Compares event stores.
#[derive(Debug, Parser)]
struct Options {
    /// The program `quorate`, a release build
    #[arg(long, default_value = "../../target/release/quorate")]
    quorate: PathBuf,
    /// The program `nats-server`, version 2.12 or later
    #[arg(long, default_value = "nats-server")]
    nats: PathBuf,
    /// The program `umadb`
    #[arg(long, default_value = "umadb")]
    umadb: PathBuf,
    /// Compare the rates with this other build of `quorate`, and not with the rivals
    #[arg(long, conflicts_with = "only")]
    baseline: Option<PathBuf>,
    /// The number of rounds
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// The seconds of each measurement, after one second of warm-up
    #[arg(long, default_value_t = 3)]
    seconds: u64,
    /// Measure only this part
    #[arg(long, value_parser = ["rates", "disk"])]
    only: Option<String>,
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    let options = Options::parse();
    let programs = [&options.quorate, &options.nats, &options.umadb].map(PathBuf::as_path);
    if let Some(baseline) = &options.baseline {
        let ([_, nats, umadb], other) = (programs, baseline.as_path());
        let pair = |system| [(system, programs), (system, [other, nats, umadb])];
        return compare(&options, [System::Quorate, System::QuorateAlone].map(pair)).await;
    }
    if options.only.as_deref() != Some("disk") {
        let pairs = [[System::Quorate, System::JetStream], [System::QuorateAlone, System::UmaDb]];
        compare(&options, pairs.map(|pair| pair.map(|system| (system, programs)))).await?;
    }
    if options.only.as_deref() != Some("rates") {
        disk::measure(&Running::start(System::QuorateAlone, programs).await?).await?;
    }
    Ok(())
}

/// A system, and the programs that it is started with.
type Contender<'a> = (System, [&'a Path; 3]);

/// Prints the rates of two pairs of systems.
async fn compare(options: &Options, pairs: [[Contender<'_>; 2]; 2]) -> Result<(), Error> {
    let name = |(system, [program, ..]): Contender<'_>| {
        let suffix = if program == options.quorate { "" } else { ", baseline" };
        format!("{}{suffix}", system.name())
    };
    let mut rates = BTreeMap::<(usize, Cell), Vec<f64>>::new();
    let mut order = Vec::from_iter(pairs.into_iter().flatten().enumerate());
    for round in 1..=options.rounds {
        for &(column, contender) in &order {
            let running = Running::start(contender.0, contender.1).await?;
            for cell in cells() {
                let rate =
                    load::measure(&running, cell, Duration::from_secs(options.seconds)).await?;
                eprintln!("round {round}: {}, {cell}: {rate:.0}/s", name(contender));
                rates.entry((column, cell)).or_default().push(rate);
            }
        }
        // Each round begins with another system.
        order.rotate_left(1);
    }
    let heads = pairs.map(|[ours, theirs]| format!("{} | {} | ratio", name(ours), name(theirs)));
    println!("| events/s | {} |", heads.join(" | "));
    println!("|---|--:|--:|--:|--:|--:|--:|");
    for cell in cells() {
        let of = |column| rates[&(column, cell)].as_slice();
        let compare = |ours, theirs| {
            let ratio = median(ratios(of(ours), of(theirs)));
            format!("{:.0} | {:.0} | {ratio:.2}", median(of(ours)), median(of(theirs)))
        };
        println!("| {cell} | {} | {} |", compare(0, 1), compare(2, 3));
    }
    Ok(())
}
