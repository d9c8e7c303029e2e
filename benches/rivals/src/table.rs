//! Measures the table of aims: Quorate against an earlier build, JetStream and etcd.
//!
//! Two clusters run at once, and get their load in the short turns of `versus`. Each run starts
//! new ones. A missed aim is no failure.

use std::{path::Path, time::Duration};

use tokio::time::sleep;

use crate::{
    cells::Bench,
    cluster::{Api, Cluster, Recipe},
    error::Error,
    options::{
        Options, System,
        Workload::{self, Append, Get, Lock, Put},
    },
    versus::{Samples, in_turns, ratio, start},
};
use quorate_harness::rounds::median;

/// The pause between the last write and the measurement of memory.
const SETTLING: Duration = Duration::from_secs(1);

/// What is compared in some rows, and their aim.
struct Aim {
    name: &'static str,
    wanted: &'static str,
    figure: fn(&Samples) -> &[f64],
    cells: &'static [(Workload, usize)],
}

const COST: Aim = Aim {
    name: "processor time of client and nodes against the baseline",
    wanted: "at most 0.5",
    figure: |samples| &samples.cost,
    cells: &[(Put, 64), (Put, 256), (Append, 64), (Append, 256)],
};

const APPENDS: Aim = Aim {
    name: "rate against JetStream",
    wanted: "2",
    figure: |samples| &samples.rate,
    cells: &[(Append, 16), (Append, 64)],
};

const MANY_CLIENTS: Aim = Aim {
    name: "native rate against etcd",
    wanted: "3",
    figure: |samples| &samples.rate,
    cells: &[(Put, 256), (Get, 256)],
};

const ONE_WRITER: Aim = Aim { wanted: "1.4", cells: &[(Put, 1)], ..MANY_CLIENTS };

const ETCD_API: Aim = Aim {
    name: "processor time of the servers through etcd's API, against etcd",
    wanted: "at most 0.45",
    figure: |samples| &samples.servers,
    cells: &[(Put, 64), (Put, 256), (Get, 64), (Get, 256), (Lock, 64), (Lock, 256)],
};

/// A row of the table, with the figure of one run.
struct Row {
    name: String,
    wanted: &'static str,
    figure: String,
}

/// Prints the table, with a column for each run.
pub(crate) async fn run(
    quorate: &Recipe,
    baseline: Option<&Path>,
    runs: u32,
    options: &Options,
    dir: &Path,
) -> Result<(), Error> {
    let program = baseline.unwrap_or(&quorate.program).to_owned();
    let before = Recipe { program, api: Api::Client { batching: false }, ..quorate.clone() };
    let (nats, etcd) =
        (Recipe::new(System::JetStream, options)?, Recipe::new(System::Etcd, options)?);
    println!("* {}\n* {}", nats.version()?, etcd.version()?);
    let name = baseline.map_or("the same program".into(), Path::to_string_lossy);
    println!("* The baseline is {name}, with unary calls.");
    if options.unary {
        println!("* Quorate's client sends unary calls.");
    } else {
        println!("* Quorate's native client batches calls, and etcd's does not.");
    }
    let (turns, times) = options.turns();
    println!("* A ratio is the median of {turns} turns of {:?}, with quartiles.", times.measured);
    let mut columns = Vec::new();
    for _ in 0..runs {
        let mut run = Run { options, dir, rows: Vec::new() };
        run.against(quorate, &before, &COST).await?;
        run.against(quorate, &nats, &APPENDS).await?;
        run.against_etcd(quorate, &etcd).await?;
        columns.push(run.rows);
    }
    let heads = Vec::from_iter((1..=runs).map(|run| format!("run {run}"))).join(" | ");
    println!("\n| Same run, three nodes, synced disks | aim | {heads} |");
    println!("|---|--:|{}", "--:|".repeat(columns.len()));
    for (at, Row { name, wanted, .. }) in columns[0].iter().enumerate() {
        let figures = Vec::from_iter(columns.iter().map(|rows| rows[at].figure.as_str()));
        println!("| {name} | {wanted} | {} |", figures.join(" | "));
    }
    Ok(())
}

struct Run<'a> {
    options: &'a Options,
    dir: &'a Path,
    rows: Vec<Row>,
}

impl Run<'_> {
    async fn against(&mut self, ours: &Recipe, theirs: &Recipe, aim: &Aim) -> Result<(), Error> {
        let (_ours, own) = start(ours, self.options, &self.dir.join("ours")).await?;
        let (_theirs, other) = start(theirs, self.options, &self.dir.join("theirs")).await?;
        if theirs.system == System::Quorate {
            own.write(self.options.keys).await?;
            other.write(self.options.keys).await?;
        }
        self.compare(&mut vec![own, other], aim).await
    }

    /// Each API gets a new cluster of Quorate, so that its memory follows the same writes.
    async fn against_etcd(&mut self, quorate: &Recipe, etcd: &Recipe) -> Result<(), Error> {
        let (_etcd, other, theirs) = self.filled(etcd, "theirs").await?;
        let (native, own, natively) = self.filled(quorate, "native").await?;
        let mut benches = vec![own, other];
        self.compare(&mut benches, &MANY_CLIENTS).await?;
        self.compare(&mut benches, &ONE_WRITER).await?;
        benches.remove(0);
        drop(native);

        let recipe = Recipe { api: Api::Etcd, ..quorate.clone() };
        let (_adapter, own, adapted) = self.filled(&recipe, "adapter").await?;
        benches[0].spread_changes();
        benches.insert(0, own);
        self.compare(&mut benches, &ETCD_API).await?;

        let puts = self.puts();
        for (api, ours) in [("natively", natively), ("through etcd's API", adapted)] {
            let name = format!("anonymous memory against etcd: {puts} puts {api}");
            let figure = format!("{:.2} ({ours:.0} and {theirs:.0} MB)", ours / theirs);
            eprintln!("{name}: {figure}");
            self.rows.push(Row { name, wanted: "at most 1", figure });
        }
        Ok(())
    }

    fn puts(&self) -> u64 {
        self.options.memory_puts.max(self.options.keys)
    }

    /// A new cluster after the puts, and the anonymous memory of its largest member in MB.
    async fn filled(&self, recipe: &Recipe, name: &str) -> Result<(Cluster, Bench, f64), Error> {
        let (cluster, bench) = start(recipe, self.options, &self.dir.join(name)).await?;
        bench.write(self.puts()).await?;
        sleep(SETTLING).await;
        let largest = cluster.kilobytes("RssAnon").into_iter().max();
        let largest = largest.ok_or("the kernel does not report RssAnon")?;
        Ok((cluster, bench, largest as f64 * 1.024e-3))
    }

    /// Adds the rows of an aim: the figure of the first bench divided by that of the second.
    async fn compare(&mut self, benches: &mut Vec<Bench>, aim: &Aim) -> Result<(), Error> {
        for &(workload, clients) in aim.cells {
            let samples = in_turns(benches, workload, clients, self.options).await?;
            let [ours, theirs] = [0, 1].map(|at| (aim.figure)(&samples[at]));
            let operation = format!("{workload:?}").to_lowercase();
            let name = format!("{}: {operation}, {clients} at once", aim.name);
            let figure = ratio(ours, theirs);
            eprintln!("{name}: {figure}; {:.0} and {:.0}", median(ours), median(theirs));
            self.rows.push(Row { name, wanted: aim.wanted, figure });
        }
        Ok(())
    }
}
