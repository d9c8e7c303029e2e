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
    if options.only.as_deref() != Some("disk") {
        compare(&options, programs).await?;
    }
    if options.only.as_deref() != Some("rates") {
        disk::measure(&Running::start(System::QuorateAlone, programs).await?).await?;
    }
    Ok(())
}

/// Prints the rates of all systems.
async fn compare(options: &Options, programs: [&Path; 3]) -> Result<(), Error> {
    let mut rates = BTreeMap::<(System, Cell), Vec<f64>>::new();
    for round in 0..options.rounds {
        // Each round begins with another system.
        let mut order = System::ALL;
        order.rotate_left(round % System::ALL.len());
        for system in order {
            let running = Running::start(system, programs).await?;
            for cell in cells() {
                let rate =
                    load::measure(&running, cell, Duration::from_secs(options.seconds)).await?;
                eprintln!("round {}: {}, {cell}: {rate:.0}/s", round + 1, system.name());
                rates.entry((system, cell)).or_default().push(rate);
            }
        }
    }
    println!(
        "| events/s | Quorate, 3 nodes | JetStream, 3 servers | ratio | Quorate, 1 node | UmaDB | ratio |"
    );
    println!("|---|--:|--:|--:|--:|--:|--:|");
    for cell in cells() {
        let of = |system| rates[&(system, cell)].as_slice();
        let compare = |ours, theirs| {
            let ratio = median(ratios(of(ours), of(theirs)));
            format!("{:.0} | {:.0} | {ratio:.2}", median(of(ours)), median(of(theirs)))
        };
        let three = compare(System::Quorate, System::JetStream);
        println!("| {cell} | {three} | {} |", compare(System::QuorateAlone, System::UmaDb));
    }
    Ok(())
}
