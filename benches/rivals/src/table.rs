//! Measures the README's figures: Quorate against etcd and JetStream, in the steady state.
//!
//! Two clusters run at once, and get their load in the turns of `versus`. Each run starts new
//! ones. A missed aim is no failure.

use std::{collections::BTreeMap, fs, path::Path, time::Duration};

use tokio::time::sleep;

use crate::{
    cells::Bench,
    cluster::{Cluster, Recipe},
    error::Error,
    options::{
        Options, System,
        Workload::{self, Append, Get, Lock, Put},
    },
    versus::{in_turns, ratio, start},
};
use quorate_harness::rounds::{median, ratios};

/// The number of writes before the first turn. A node remembers 500,000 request ids, and from then
/// on each write also forgets one.
const STEADY_WRITES: u64 = 600_000;

/// The pause between the last write and the measurement of memory.
const SETTLING: Duration = Duration::from_secs(1);

/// The workload, its number of clients, and the aim for the ratio of the rates.
type Cell = (Workload, usize, &'static str);

const AGAINST_ETCD: &[Cell] =
    &[(Put, 1, ""), (Put, 256, "3"), (Get, 1, ""), (Get, 256, "3"), (Lock, 1, ""), (Lock, 64, "")];

const AGAINST_JETSTREAM: &[Cell] = &[(Append, 1, ""), (Append, 64, "1.3")];

/// A row of the table, with the figure of one run.
struct Row {
    name: String,
    aim: &'static str,
    figure: String,
}

/// Prints the table, with a column for each run. `json` gets the ratio of the rates in each turn.
pub(crate) async fn run(
    quorate: &Recipe,
    runs: u32,
    json: Option<&Path>,
    options: &Options,
    dir: &Path,
) -> Result<(), Error> {
    let (nats, etcd) =
        (Recipe::new(System::JetStream, options)?, Recipe::new(System::Etcd, options)?);
    println!("* {}\n* {}", nats.version()?, etcd.version()?);
    if options.unary {
        println!("* Quorate's client sends unary calls.");
    } else {
        println!("* Quorate's native client batches calls, and etcd's does not.");
    }
    let (turns, times) = options.turns();
    println!("* Each cluster takes {STEADY_WRITES} writes first.");
    println!("* A ratio is the median of {turns} turns of {:?}, with quartiles.", times.measured);
    let mut table = Table { options, dir, columns: Vec::new(), ratios: BTreeMap::new() };
    for _ in 0..runs {
        table.add_run(quorate, &etcd, &nats).await?;
    }
    table.print();
    if let Some(file) = json {
        fs::write(file, serde_json::to_string_pretty(&table.ratios)?)?;
    }
    Ok(())
}

struct Table<'a> {
    options: &'a Options,
    dir: &'a Path,
    /// One for each run.
    columns: Vec<Vec<Row>>,
    /// For each cell, the ratios of the rates in all turns of all runs.
    ratios: BTreeMap<String, Vec<f64>>,
}

impl Table<'_> {
    async fn add_run(
        &mut self,
        quorate: &Recipe,
        etcd: &Recipe,
        nats: &Recipe,
    ) -> Result<(), Error> {
        self.columns.push(Vec::new());
        let (rival, other, theirs) = self.steady_keys(etcd).await?;
        let (_quorate, own, ours) = self.steady_keys(quorate).await?;
        let mut benches = vec![own, other];
        self.compare(&mut benches, System::Etcd, AGAINST_ETCD).await?;
        drop(rival);

        let (_rival, other) = start(nats, self.options, &self.dir.join("nats")).await?;
        other.append(STEADY_WRITES).await?;
        benches[1] = other;
        self.compare(&mut benches, System::JetStream, AGAINST_JETSTREAM).await?;

        let name = format!("anonymous memory after {} puts against etcd", self.options.memory_puts);
        self.add_row(
            name,
            "at most 1",
            format!("{:.2} ({ours:.0} and {theirs:.0} MB)", ours / theirs),
        );
        Ok(())
    }

    /// A new cluster after all puts, and the anonymous memory of its largest member in MB after the
    /// first of them.
    async fn steady_keys(&self, recipe: &Recipe) -> Result<(Cluster, Bench, f64), Error> {
        let dir = self.dir.join(recipe.system.name());
        let (cluster, bench) = start(recipe, self.options, &dir).await?;
        bench.write(self.options.memory_puts).await?;
        sleep(SETTLING).await;
        let largest = cluster.kilobytes("RssAnon").into_iter().max();
        let largest = largest.ok_or("the kernel does not report RssAnon")?;
        let rest = STEADY_WRITES.saturating_sub(self.options.memory_puts);
        bench.write(rest.max(self.options.keys)).await?;
        Ok((cluster, bench, largest as f64 * 1.024e-3))
    }

    /// Adds two rows for each cell: the figures of the first bench divided by those of the second.
    async fn compare(
        &mut self,
        benches: &mut Vec<Bench>,
        rival: System,
        cells: &[Cell],
    ) -> Result<(), Error> {
        for &(workload, clients, aim) in cells {
            let samples = in_turns(benches, workload, clients, self.options).await?;
            let ours = &samples[0];
            let theirs = &samples[1];
            let cell = format!("{workload:?}, {clients} at once").to_lowercase();
            for (figure, aim, ours, theirs) in [
                ("rate", aim, &ours.rate, &theirs.rate),
                ("99th percentile in us", "", &ours.p99, &theirs.p99),
            ] {
                let both = format!("{:.0} and {:.0}", median(ours), median(theirs));
                let name = format!("{cell}: {figure} against {}", rival.name());
                self.add_row(name, aim, format!("{}; {both}", ratio(ours, theirs)));
            }
            self.ratios.entry(cell).or_default().extend(ratios(&ours.rate, &theirs.rate));
        }
        Ok(())
    }

    fn add_row(&mut self, name: String, aim: &'static str, figure: String) {
        eprintln!("{name}: {figure}");
        self.columns.last_mut().expect("a run has begun").push(Row { name, aim, figure });
    }

    fn print(&self) {
        let heads = Vec::from_iter((1..=self.columns.len()).map(|run| format!("run {run}")));
        println!("\n| Same run, three nodes, synced disks | aim | {} |", heads.join(" | "));
        println!("|---|--:|{}", "--:|".repeat(heads.len()));
        for (at, Row { name, aim, .. }) in self.columns[0].iter().enumerate() {
            let figures = Vec::from_iter(self.columns.iter().map(|rows| rows[at].figure.as_str()));
            println!("| {name} | {aim} | {} |", figures.join(" | "));
        }
    }
}
