//! Compares variants of Quorate, to decide whether a change is worth keeping.
//!
//! The speed of a shared machine drifts by tens of percent within a minute. So all clusters run at
//! once, and get their load in turn, for a fraction of a second each.

use std::path::Path;

use crate::{
    cells::Bench,
    cluster::{Api, Cluster, Recipe},
    error::Error,
    options::{Options, System, Variant, Workload},
    profile,
    report::{Cell, number},
};
use quorate_harness::rounds::{median, ratios};

/// What one contestant did in a cell, turn by turn.
#[derive(Clone, Debug, Default)]
pub(crate) struct Samples {
    /// Operations per second.
    pub(crate) rate: Vec<f64>,
    /// The microseconds of processor time per operation, of the client and all servers.
    pub(crate) cost: Vec<f64>,
    /// The client's part of them.
    pub(crate) client: Vec<f64>,
    /// The servers' part of them.
    pub(crate) servers: Vec<f64>,
    /// The 99th percentile of the latency, in microseconds.
    pub(crate) p99: Vec<f64>,
}

/// Prints the figures of the first variant, and the ratios of each other variant to them.
pub(crate) async fn run(variants: &[Variant], options: &Options, dir: &Path) -> Result<(), Error> {
    let default = [Workload::Put, Workload::Get, Workload::Append];
    let workloads = if options.only.is_empty() { &default[..] } else { &options.only };
    let (mut clusters, mut benches) = (Vec::new(), Vec::new());
    for variant in variants {
        let mut recipe = match &variant.program {
            Some(program) => Recipe::of_program(System::Quorate, program.clone(), options),
            None => Recipe::new(System::Quorate, options)?,
        };
        recipe.environment.clone_from(&variant.environment);
        recipe.api = variant.batching.map_or(recipe.api, |batching| Api::Client { batching });
        let (cluster, bench) =
            start(&recipe, options, &dir.join(clusters.len().to_string())).await?;
        bench.write(options.memory_puts.max(options.keys)).await?;
        clusters.push(cluster);
        benches.push(bench);
    }
    println!("\nRatios are medians of the turns, with their quartiles.\n");
    println!("| | variant | rate | us per operation | of the client | of the nodes | p99, us |");
    println!("|---|---|--:|--:|--:|--:|--:|");
    for &workload in workloads {
        for clients in options.clients_of(workload) {
            let samples = in_turns(&mut benches, workload, clients, options).await?;
            let columns = Vec::from_iter(
                samples
                    .iter()
                    .map(|own| [&own.rate, &own.cost, &own.client, &own.servers, &own.p99]),
            );
            let figures = columns[0].map(|figures| number(median(figures))).join(" | ");
            let name = Cell::Rate(workload, clients).name();
            println!("| {name} | {} | {figures} |", variants[0].name);
            for (variant, own) in variants.iter().zip(&columns).skip(1) {
                let ratios = [0, 1, 2, 3, 4].map(|at| ratio(own[at], columns[0][at]));
                println!("| | {} | {} |", variant.name, ratios.join(" | "));
            }
        }
    }
    Ok(())
}

/// Starts a cluster in `dir`, and connects to it.
pub(crate) async fn start(
    recipe: &Recipe,
    options: &Options,
    dir: &Path,
) -> Result<(Cluster, Bench), Error> {
    let mut cluster = Cluster::start(recipe, dir).await?;
    let leader = cluster.wait_until_ready().await?;
    let bench = Bench::open(&cluster, leader, options).await?;
    Ok((cluster, bench))
}

/// The median and the quartiles of the ratios of `rates` to `base`, turn by turn.
pub(crate) fn ratio(rates: &[f64], base: &[f64]) -> String {
    let mut ratios = ratios(rates, base);
    ratios.sort_by(f64::total_cmp);
    let quarter = ratios.len() / 4;
    let (low, high) = (ratios[quarter], ratios[ratios.len() - 1 - quarter]);
    format!("{:.2} ({low:.2} to {high:.2})", median(&ratios))
}

/// Measures one cell with each bench. Each turn begins with another one.
pub(crate) async fn in_turns(
    benches: &mut Vec<Bench>,
    workload: Workload,
    clients: usize,
    options: &Options,
) -> Result<Vec<Samples>, Error> {
    let (turns, times) = options.turns();
    let count = benches.len();
    let mut samples = vec![Samples::default(); count];
    for at in (0..turns).flat_map(|turn| (turn..turn + count).map(move |at| at % count)) {
        let mut bench = benches.remove(at);
        bench.prepare(workload, clients).await?;
        let used = profile::watch(bench.roles.clone(), times, None);
        let ((bench, measured), used) =
            tokio::try_join!(bench.cell(workload, clients, times), used)?;
        benches.insert(at, bench);
        let [client, leader, followers] = used()?.total.map(|used| used * 1e6 / measured.rate());
        samples[at].rate.push(measured.rate());
        samples[at].cost.push(client + leader + followers);
        samples[at].client.push(client);
        samples[at].servers.push(leader + followers);
        samples[at].p99.push(measured.latencies.value_at_quantile(0.99) as f64);
    }
    Ok(samples)
}
