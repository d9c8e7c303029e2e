//! The order of a run: rounds, in each both systems one after the other, in each all cells.
//!
//! Only one cluster runs at a time: with few cores an idle one would still take some.

use std::{collections::BTreeSet, path::Path, sync::Arc, time::Duration};

use tokio::time::sleep;

use crate::{
    cells,
    cluster::{Cluster, Place, Recipe},
    echo,
    error::Error,
    failover, machine,
    options::{Options, System, Workload},
    profile::{self, Used},
    put_stream,
    report::{Cell, Report},
};
use quorate_harness::load::Measured;

/// A whole run and its report.
pub(crate) async fn run(options: &Options) -> Result<(), Error> {
    let workloads = options.workloads();
    let place = Place::new(&options.dir)?;
    let recipes = options
        .systems
        .iter()
        .map(|system| Recipe::new(*system, options))
        .collect::<Result<Vec<_>, _>>()?;
    let mut about = machine::describe(&place.0);
    for recipe in &recipes {
        about.push(recipe.version()?);
    }
    about.push(shape(options));
    let mut report = Report::new(about);
    let clusters = workloads.iter().any(|w| !matches!(w, Workload::Echo | Workload::Fsync));
    for round in 0..options.rounds {
        reference(options, &workloads, &place.0, &mut report).await?;
        if !clusters {
            continue;
        }
        // Who comes first changes with each round.
        let mut order: Vec<_> = recipes.iter().collect();
        if round % 2 == 1 {
            order.reverse();
        }
        for recipe in order {
            say(&format!("round {} of {}: {}", round + 1, options.rounds, recipe.system.name()));
            let turn = Turn { options, workloads: &workloads, dir: &place.0, recipe, round };
            turn.run(&mut report).await?;
        }
    }
    println!("{}", report.markdown());
    if let Some(file) = &options.json {
        std::fs::write(file, format!("{:#}\n", report.json()))?;
    }
    Ok(())
}

/// What does not depend on the systems: the disk and gRPC alone.
async fn reference(
    options: &Options,
    workloads: &BTreeSet<Workload>,
    dir: &Path,
    report: &mut Report,
) -> Result<(), Error> {
    if workloads.contains(&Workload::Fsync) {
        report.reference(Cell::Fsync, micros(machine::fsync(dir)?));
    }
    if workloads.contains(&Workload::Echo) {
        say("echo");
        let bench = echo::Bench::open(dir, options.connections, options.value_size).await?;
        let bench = Arc::new(bench);
        for clients in options.clients_of(Workload::Echo) {
            let measured = bench.cell(clients, options.times()).await?;
            print(Cell::Rate(Workload::Echo, clients), &measured);
            report.reference(Cell::Rate(Workload::Echo, clients), measured.rate());
        }
        if options.clients.is_empty() {
            report.reference(Cell::EchoStream, bench.stream(options.times()).await?);
        }
    }
    Ok(())
}

/// One system in one round.
struct Turn<'a> {
    options: &'a Options,
    workloads: &'a BTreeSet<Workload>,
    dir: &'a Path,
    recipe: &'a Recipe,
    round: u32,
}

impl Turn<'_> {
    async fn run(&self, report: &mut Report) -> Result<(), Error> {
        let system = self.recipe.system;
        let dir = self.dir.join(format!("{}-{}", system.name(), self.round));
        let mut cluster = Cluster::start(self.recipe, &dir).await?;
        let leader = cluster.wait_until_ready().await?;
        if self.workloads.contains(&Workload::Memory) {
            self.pause(self.options.idle).await;
            self.memory(&cluster, Cell::Idle, report);
        }
        let bench = cells::Bench::open(&cluster, leader, self.options).await?;
        if self.workloads.contains(&Workload::Memory) {
            // Every key is there afterwards, for the reads.
            bench.write(self.options.memory_puts.max(self.options.keys)).await?;
            self.pause(1.0).await;
            self.memory(&cluster, Cell::Loaded, report);
        } else if [Workload::Put, Workload::Get].iter().any(|w| self.workloads.contains(w)) {
            bench.write(self.options.keys).await?;
        }
        self.cells(bench, report).await?;
        if self.workloads.contains(&Workload::PutStream) && system == System::Quorate {
            let (endpoint, options) = (cluster.endpoint(leader), self.options);
            let rate =
                put_stream::measure(endpoint, options.times(), options.value_size, options.keys);
            let (rate, used) = self.watched(cluster.roles(leader), rate).await?;
            say(&format!("  {:24} {rate:8.0}/s", Cell::PutStream.name()));
            report.add(system, Cell::PutStream, rate, None);
            report.add_cost(system, Cell::PutStream, rate, used);
        }
        if self.workloads.contains(&Workload::Failover) {
            let (kills, rounds) = (self.options.kills, self.options.rounds);
            // The first rounds take what does not divide evenly.
            for kill in 0..kills / rounds + u32::from(self.round < kills % rounds) {
                let took = failover::measure(&mut cluster).await?;
                say(&format!("  failover {:2}  {:.0} ms", kill + 1, micros(took) / 1_000.0));
                report.add(system, Cell::Failover, micros(took) / 1_000.0, None);
            }
        }
        Ok(())
    }

    /// Runs a cell, and measures the processor time.
    async fn watched<T>(
        &self,
        roles: [Vec<u32>; 3],
        cell: impl Future<Output = Result<T, Error>>,
    ) -> Result<(T, Used), Error> {
        let profiles = self.options.profile && self.recipe.system == System::Quorate;
        let file = profiles.then(|| self.dir.join("perf.data"));
        let used = profile::watch(roles, self.options.times(), file.as_deref());
        let (measured, used) = tokio::try_join!(cell, used)?;
        Ok((measured, used()?))
    }

    async fn cells(&self, mut bench: cells::Bench, report: &mut Report) -> Result<(), Error> {
        for workload in Workload::LOOPS {
            let is_native = self.recipe.system == System::Quorate && !self.options.etcd_api;
            let is_offered = is_native || !matches!(workload, Workload::Append | Workload::Batch);
            if !is_offered || !self.workloads.contains(&workload) {
                continue;
            }
            for clients in self.options.clients_of(workload) {
                let cell = Cell::Rate(workload, clients);
                bench.prepare(workload, clients).await?;
                let roles = bench.roles.clone();
                let run = bench.cell(workload, clients, self.options.times());
                let ((again, measured), used) = self.watched(roles, run).await?;
                report.add_cost(self.recipe.system, cell, measured.rate(), used);
                bench = again;
                print(cell, &measured);
                report.add(self.recipe.system, cell, measured.rate(), Some(&measured));
            }
        }
        Ok(())
    }

    /// The largest member counts.
    fn memory(&self, cluster: &Cluster, cell: Cell, report: &mut Report) {
        let megabytes =
            |name| cluster.kilobytes(name).into_iter().map(|kb| kb as f64 / 1_000.0 * 1.024);
        let each: Vec<_> = megabytes("VmRSS").map(|mb| format!("{mb:.1}")).collect();
        let own: Vec<_> = megabytes("RssAnon").map(|mb| format!("{mb:.1}")).collect();
        say(&format!("  {}  {} MB (anonymous: {})", cell.name(), each.join(", "), own.join(", ")));
        let largest = megabytes("VmRSS").fold(0.0, f64::max);
        report.add(self.recipe.system, cell, largest, None);
        if cell == Cell::Loaded {
            let largest = megabytes("RssAnon").fold(0.0, f64::max);
            report.add(self.recipe.system, Cell::Anonymous, largest, None);
        }
    }

    async fn pause(&self, seconds: f64) {
        sleep(Duration::from_secs_f64(seconds)).await;
    }
}

fn shape(options: &Options) -> String {
    let Options { rounds, seconds, warm_up, connections, value_size, keys, .. } = options;
    let api = match (options.etcd_api, options.unary) {
        (true, _) => "Quorate is called through etcd's API",
        (false, true) => "Quorate's client sends unary calls",
        (false, false) => "Quorate's client batches calls, and etcd's does not",
    };
    format!(
        "{rounds} rounds, {seconds} s a cell after {warm_up} s of warm-up, {value_size} B values, \
         {keys} keys, connections to each member: {connections}; {api}"
    )
}

fn micros(span: Duration) -> f64 {
    span.as_secs_f64() * 1e6
}

fn print(cell: Cell, measured: &Measured) {
    let [p50_micros, p99_micros] = [0.5, 0.99].map(|at| measured.latencies.value_at_quantile(at));
    let rate = measured.rate();
    let name = cell.name();
    say(&format!("  {name:24} {rate:8.0}/s  p50 {p50_micros} us  p99 {p99_micros} us"));
}

/// Progress, beside the table.
fn say(line: &str) {
    eprintln!("{line}");
}
