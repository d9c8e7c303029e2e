//! What a member receives after it was away during steady writes, and how long it takes to catch up
//! while they continue. Three real processes; `TMPDIR` selects the disk. The writes replace random
//! keys. The exit code is 1 if a write failed or the states differ.
//!
//! `cargo bench --bench catch_up -- --help`

#![allow(missing_docs)]

use std::{
    fs,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    process::ExitCode,
    time::Duration,
};

use clap::Parser;
use quorate::{
    client::Client,
    pb::cluster::v1::{StateHashRequest, StatusRequest},
    testing::Cluster,
};
use quorate_harness::http::Request;
use quorate_types::Rng;
use tokio::{
    task::JoinSet,
    time::{Instant, interval, sleep_until},
};
use tokio_util::sync::CancellationToken;

const WRITERS: u32 = 32;
/// The time limit for each condition.
const LIMIT: Duration = Duration::from_secs(1_800);

#[derive(Clone, Debug, Parser)]
struct Options {
    /// The program to measure
    #[arg(long, default_value = env!("CARGO_BIN_EXE_quorate"))]
    program: PathBuf,
    /// Size of all values in MB
    #[arg(long, default_value_t = 2_000)]
    state_mb: u64,
    /// Size of a value in bytes
    #[arg(long, default_value_t = 1_000)]
    value_bytes: usize,
    /// How long the member is away
    #[arg(long, default_value_t = 600)]
    away_seconds: u64,
    /// Writes per second
    #[arg(long, default_value_t = 1_000)]
    rate: u32,
    /// A setting of all nodes in TOML, such as retained_log_bytes=25165824; repeatable
    #[arg(long)]
    setting: Vec<String>,
    /// Passed by cargo
    #[arg(long, hide = true)]
    bench: bool,
}

impl Options {
    const fn keys(&self) -> u64 {
        self.state_mb * 1_000_000 / self.value_bytes as u64
    }

    fn row(&self, number: u64) -> (String, Vec<u8>) {
        (format!("key/{number:012}"), vec![number as u8; self.value_bytes])
    }
}

#[tokio::main]
async fn main() -> ExitCode {
    let options = Options::parse();
    println!("{options:?}");
    let builder = Cluster::builder(3).program(&options.program);
    let mut cluster = builder.settings(options.setting.join("\n")).start().await;
    let stream = cluster.client().with_timeout(LIMIT).kv().put_stream();
    for (key, value) in (0..options.keys()).map(|number| options.row(number)) {
        stream.send(key, value).await.expect("the state is filled");
    }
    stream.finish().await.expect("the state is filled");
    let leader = cluster.wait_for_leader().await;
    let away = leader % 3 + 1;
    level(&cluster, away, leader).await;
    cluster.kill(away).await;
    let disk = disk_bytes(cluster.data_dir(away));
    println!("filled {} keys; node {away} is killed", options.keys());

    let (stop, mut writers, began) = (CancellationToken::new(), JoinSet::new(), Instant::now());
    let client = cluster.client();
    for seed in 0..WRITERS {
        writers.spawn(write(client.clone(), options.clone(), seed, stop.clone()));
    }
    sleep_until(began + Duration::from_secs(options.away_seconds)).await;
    let restarted = Instant::now();
    cluster.restart(away).await;
    let peak = level(&cluster, away, leader).await;
    println!("caught up after {:.1?}", restarted.elapsed());
    print_metrics(&cluster, away);
    println!("its directory: {} MB before, at most {} MB", disk / 1_000_000, peak / 1_000_000);

    stop.cancel();
    let writes = writers.join_all().await.concat();
    let failed = writes.iter().filter(|latency| latency.is_none()).count();
    let slowest = writes.iter().flatten().max().copied().unwrap_or_default();
    let rate = writes.len() as f64 / began.elapsed().as_secs_f64();
    println!("{} writes, {rate:.0}/s, {failed} failed, slowest {slowest:.0?}", writes.len());
    let equal = hashes_are_equal(&cluster).await;
    println!("equal hashes: {equal}");
    if equal && failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Returns the latency of each write; `None` if it failed.
async fn write(
    client: Client,
    options: Options,
    seed: u32,
    stop: CancellationToken,
) -> Vec<Option<Duration>> {
    let (mut rng, mut writes) = (Rng::new(seed.into()), Vec::new());
    let mut ticks = interval(Duration::from_secs(1) * WRITERS / options.rate);
    while stop.run_until_cancelled(ticks.tick()).await.is_some() {
        let ((key, value), sent) = (options.row(rng.below(options.keys())), Instant::now());
        let written = client.kv().set(key, value).await;
        writes.push(written.inspect_err(|error| eprintln!("{error}")).ok().map(|_| sent.elapsed()));
    }
    writes
}

/// Waits until a node has applied what another had applied 200 ms earlier. Returns the largest size
/// of its directory meanwhile.
async fn level(cluster: &Cluster, node: u64, other: u64) -> u64 {
    let applied = async |id| {
        let status = cluster.client_at(id).cluster().status(StatusRequest { local: true }).await;
        Some(status.ok()?.nodes.first()?.applied_index)
    };
    let (began, mut peak) = (Instant::now(), 0);
    loop {
        let goal = applied(other).await;
        let asked = Instant::now();
        sleep_until(asked + Duration::from_millis(200)).await;
        peak = peak.max(disk_bytes(cluster.data_dir(node)));
        if goal.is_some() && applied(node).await >= goal {
            return peak;
        }
        assert!(began.elapsed() < LIMIT, "node {node} did not catch up");
    }
}

async fn hashes_are_equal(cluster: &Cluster) -> bool {
    let hash = async |id| {
        let node = cluster.client_at(id).with_timeout(LIMIT).cluster();
        node.state_hash(StateHashRequest::default()).await.expect("the node answers")
    };
    let began = Instant::now();
    loop {
        let hashes: [_; 3] = tokio::join!(hash(1), hash(2), hash(3)).into();
        if hashes.iter().all(|hash| hash.applied_index == hashes[0].applied_index) {
            return hashes.iter().all(|hash| hash.full_hash == hashes[0].full_hash);
        }
        assert!(began.elapsed() < LIMIT, "the nodes are never at one index: {hashes:?}");
    }
}

fn print_metrics(cluster: &Cluster, node: u64) {
    let page = Request::new("GET /metrics").fetch_blocking(cluster.admin_address(node));
    let page = page.expect("the node runs").body;
    for (what, metric) in [
        ("bytes as log", "quorate_log_received_bytes_total "),
        ("bytes as snapshot", "quorate_snapshot_received_bytes_total "),
        ("snapshots", "quorate_snapshot_installed_total "),
        ("peak memory, bytes", "process_resident_memory_max_bytes "),
    ] {
        let value = page.lines().find_map(|line| line.strip_prefix(metric));
        println!("{what:<20}{:>14}", value.unwrap_or("unknown"));
    }
}

/// The allocated size of a file or a directory.
fn disk_bytes(path: &Path) -> u64 {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| disk_bytes(&entry.path())).sum(),
        Err(_) => fs::metadata(path).map_or(0, |file| file.blocks() * 512),
    }
}
