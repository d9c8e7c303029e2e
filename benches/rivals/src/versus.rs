//! Compares builds of Quorate, to decide whether a change is worth keeping.
//!
//! The speed of a shared machine drifts by tens of percent within a minute. So all clusters run at
//! once, and get their load in turn, for a fraction of a second each.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use crate::{
    cells::Bench,
    cluster::{Cluster, Recipe},
    error::Error,
    options::{Options, Workload},
    report::Cell,
};
use quorate_harness::{
    load::Times,
    rounds::{median, ratios},
};

const SLICE: Times =
    Times { warm_up: Duration::from_millis(50), measured: Duration::from_millis(200) };
const SLICES_PER_ROUND: u32 = 10;

/// Prints the rates of the recipe's program, and the median ratio of each other program to it.
pub(crate) async fn run(
    recipe: &Recipe,
    others: &[PathBuf],
    options: &Options,
    dir: &Path,
) -> Result<(), Error> {
    let (mut clusters, mut benches) = (Vec::new(), Vec::new());
    for program in [&recipe.program].into_iter().chain(others) {
        let recipe = Recipe { program: program.clone(), ..recipe.clone() };
        let mut cluster = Cluster::start(&recipe, &dir.join(clusters.len().to_string())).await?;
        let leader = cluster.wait_until_ready().await?;
        let bench = Bench::open(&cluster, leader, options).await?;
        bench.write(options.memory_puts.max(options.keys)).await?;
        clusters.push(cluster);
        benches.push(bench);
    }
    let names = Vec::from_iter(others.iter().map(|program| program.display().to_string()));
    println!("\nRatios are medians of the turns, with their quartiles.");
    println!("\n| | rate | {} |\n|---|--:|{}", names.join(" | "), "--:|".repeat(names.len()));
    let closed = [Workload::Put, Workload::Get, Workload::Lock, Workload::Handover];
    for workload in closed.into_iter().filter(|workload| options.workloads().contains(workload)) {
        for clients in options.clients_of(workload) {
            let rates = in_turns(&mut benches, workload, clients, options).await?;
            let ratios = Vec::from_iter(rates[1..].iter().map(|other| ratio(other, &rates[0])));
            let name = Cell::Rate(workload, clients).name();
            println!("| {name} | {:.0} | {} |", median(&rates[0]), ratios.join(" | "));
        }
    }
    Ok(())
}

/// The median and the quartiles of the ratios of `rates` to `base`, turn by turn.
pub(crate) fn ratio(rates: &[f64], base: &[f64]) -> String {
    let mut ratios = ratios(rates, base);
    ratios.sort_by(f64::total_cmp);
    let quarter = ratios.len() / 4;
    let (low, high) = (ratios[quarter], ratios[ratios.len() - 1 - quarter]);
    format!("{:.2} ({low:.2} to {high:.2})", median(&ratios))
}

/// The rates of each bench, turn by turn.
pub(crate) async fn in_turns(
    benches: &mut Vec<Bench>,
    workload: Workload,
    clients: usize,
    options: &Options,
) -> Result<Vec<Vec<f64>>, Error> {
    let mut rates = vec![Vec::new(); benches.len()];
    for _ in 0..options.rounds * SLICES_PER_ROUND {
        for rates in &mut rates {
            let (bench, measured) = benches.remove(0).cell(workload, clients, SLICE).await?;
            benches.push(bench);
            rates.push(measured.rate());
        }
    }
    Ok(rates)
}
