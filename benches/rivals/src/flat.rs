//! The cost of a write as the number of keys grows, and as time passes under steady load.
//!
//! The cost is the processor time of all three nodes for one put of a random existing key. It
//! includes compaction and the merges of the store, if the measurement is long enough.

use std::time::Duration;

use crate::{
    cells::Bench,
    cluster::Cluster,
    error::Error,
    options::{Options, Workload},
    plot::{Axis, BLUE, GREEN, Panel, Plot},
    profile, put_stream,
    report::number,
};
use quorate_harness::load::Times;

const CLIENTS: usize = 64;

/// With this many puts, history is full, and each further one is also compacted.
const HISTORY_PUTS: u64 = 200_000;

/// The microseconds per put.
#[derive(Debug)]
pub(crate) struct Cost {
    keys: u64,
    unary: f64,
    streamed: f64,
}

/// Measures at each number of keys, for ten times as long as a cell.
pub(crate) async fn by_size(
    mut cluster: Cluster,
    options: &Options,
    sizes: &[u64],
) -> Result<Vec<Cost>, Error> {
    let times = Times { measured: 10 * options.times().measured, ..options.times() };
    let mut load = Load::open(&mut cluster, options).await?;
    println!("\n{}", head("keys"));
    let mut costs = Vec::new();
    for &keys in sizes {
        load.grow(keys).await?;
        costs.push(load.measure(&keys.to_string(), times, times).await?);
    }
    Ok(costs)
}

/// Measures each minute: 50 seconds of clients, then 10 of a stream.
pub(crate) async fn over_time(
    mut cluster: Cluster,
    options: &Options,
    keys: u64,
    minutes: u32,
) -> Result<Vec<Cost>, Error> {
    let times = |seconds| Times { warm_up: Duration::ZERO, measured: Duration::from_secs(seconds) };
    let mut load = Load::open(&mut cluster, options).await?;
    load.grow(keys).await?;
    println!("\n{}", head("minute"));
    let mut costs = Vec::new();
    for minute in 1..=minutes {
        costs.push(load.measure(&minute.to_string(), times(50), times(10)).await?);
    }
    Ok(costs)
}

fn head(first: &str) -> String {
    format!(
        "| {first} | puts/s, {CLIENTS} clients | us each | puts/s, one stream | us each | resident, MB |\n\
         |--:|--:|--:|--:|--:|--:|"
    )
}

struct Load<'a> {
    cluster: &'a mut Cluster,
    options: &'a Options,
    keys: u64,
    bench: Option<Bench>,
}

impl<'a> Load<'a> {
    async fn open(cluster: &'a mut Cluster, options: &'a Options) -> Result<Self, Error> {
        let leader = cluster.wait_until_ready().await?;
        let bench = Some(Bench::open(cluster, leader, options).await?);
        Ok(Self { cluster, options, keys: 0, bench })
    }

    async fn grow(&mut self, keys: u64) -> Result<(), Error> {
        let leader = self.cluster.wait_until_ready().await?;
        let numbers = (self.keys..keys).chain((0..HISTORY_PUTS).map(move |put| put % keys.max(1)));
        self.keys = keys.max(1);
        put_stream::send(self.cluster.endpoint(leader), self.options.value_size, numbers, drop)
            .await
    }

    /// Measures both kinds of load, and prints the row.
    async fn measure(&mut self, name: &str, unary: Times, stream: Times) -> Result<Cost, Error> {
        let (leader, keys) = (self.cluster.wait_until_ready().await?, self.keys);
        let watch = |times| profile::watch(self.cluster.roles(leader), times, None);
        let cost = |used: profile::Used, rate: f64| (used.total[1] + used.total[2]) * 1e6 / rate;
        let mut bench = self.bench.take().ok_or("a cell has failed")?;
        bench.keys = keys;
        let cell = bench.cell(Workload::Put, CLIENTS, unary);
        let ((bench, puts), used) = tokio::try_join!(cell, watch(unary))?;
        let (unary, endpoint) = (cost(used()?, puts.rate()), self.cluster.endpoint(leader));
        let cell = put_stream::measure(endpoint, stream, self.options.value_size, keys);
        let (rate, used) = tokio::try_join!(cell, watch(stream))?;
        let streamed = cost(used()?, rate);
        let resident = self.cluster.kilobytes("VmRSS").into_iter().max().unwrap_or(0) as f64;
        let row = [puts.rate(), unary, rate, streamed, resident * 1.024e-3].map(number);
        println!("| {name} | {} |", row.join(" | "));
        self.bench = Some(bench);
        Ok(Cost { keys, unary, streamed })
    }
}

/// Both series as SVG.
pub(crate) fn chart(sizes: &[Cost], minutes: &[Cost]) -> String {
    let panel = |title: String, costs: &[Cost]| {
        let line = |of: fn(&Cost) -> f64| costs.iter().map(of).collect();
        Panel { title, lines: vec![line(|cost| cost.unary), line(|cost| cost.streamed)] }
    };
    let label = |(at, cost): (usize, &Cost)| {
        ((at as f64 + 0.5) / sizes.len() as f64, cost.keys.to_string())
    };
    let by_size = Axis { unit: "keys", labels: sizes.iter().enumerate().map(label).collect() };
    let keys = minutes.first().map_or(0, |cost| cost.keys);
    let plot = Plot {
        title: "Processor time of three nodes for one put",
        unit: "microseconds",
        lines: &[("64 clients", BLUE), ("one stream", GREEN)],
        marks: &[],
        seconds: 0.0,
    };
    let panels = [
        panel("by the number of keys".to_owned(), sizes),
        panel(format!("under steady load on {keys} keys"), minutes),
    ];
    plot.draw_over(&panels, &[by_size, Axis::up_to(minutes.len() as f64, "minutes")])
}
