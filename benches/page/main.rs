//! What the web page costs under load: its frames per second in Chromium without a GPU, and the
//! processor time of the nodes with the page closed and open. Linux only; needs `chromedriver`.
//!
//! `cargo bench --bench page -- --help`

#![allow(missing_docs)]
#![expect(clippy::disallowed_methods, reason = "measures real processes for a fixed time")]

#[path = "../../tests/cluster/skip.rs"]
mod skip;
#[path = "../../tests/cluster/browser/webdriver.rs"]
#[expect(dead_code, reason = "the tests use the rest")]
mod webdriver;

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    thread,
    time::{Duration, Instant},
};

use clap::{Parser, value_parser};
use quorate::{client::Client, pb::kv::v1::RangeRequest};
use rustix::process::{Pid, Signal, kill_process};
use tokio::{runtime::Runtime, sync::Semaphore, time::interval};
use webdriver::{Browser, http, until};

/// The most operations in flight. Further ones are skipped, which the reported rate shows.
const IN_FLIGHT: usize = 512;

/// The pause between opening or closing the page and the measurement.
const SETTLE: Duration = Duration::from_secs(5);

/// The server continues to sample for this long after the last page was closed.
const LINGER: Duration = Duration::from_secs(30);

/// The operations that have succeeded.
static DONE: AtomicU64 = AtomicU64::new(0);

#[derive(Debug, Parser)]
struct Options {
    /// The program to measure
    #[arg(long, default_value = env!("CARGO_BIN_EXE_quorate"))]
    program: PathBuf,
    /// Operations per second
    #[arg(long, default_value_t = 10_000)]
    rate: u32,
    /// Percentage of them that are writes; the others are stale reads
    #[arg(long, default_value_t = 100, value_parser = value_parser!(u64).range(..=100))]
    writes: u64,
    /// Number of nodes
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u16).range(2..=9))]
    nodes: u16,
    /// Length of each measurement
    #[arg(long, default_value_t = 15, value_parser = value_parser!(u64).range(2..=60))]
    seconds: u64,
    /// How often the page is closed and opened
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u32).range(1..))]
    rounds: u32,
    /// Use `quorate lab` and its checked workload, which samples even while the page is closed
    #[arg(long)]
    lab: bool,
    /// Port of the page; the nodes use the next 30
    #[arg(long, default_value_t = 17_400)]
    base_port: u16,
    /// Passed by cargo
    #[arg(long, hide = true)]
    bench: bool,
}

/// The process that serves the page and supervises the nodes.
struct Server(Child);

impl Drop for Server {
    fn drop(&mut self) {
        let _ = kill_process(Pid::from_child(&self.0), Signal::TERM);
        let _ = self.0.wait();
    }
}

fn main() {
    let options = Options::parse();
    println!("{options:?}");
    let Options { rate, nodes, seconds, rounds, lab, base_port, .. } = options;
    let browser = Browser::start().expect("chromedriver is installed");
    let kind = if lab { format!("lab --no-open --rate {rate}") } else { "up --ephemeral".into() };
    let line = format!("{kind} --nodes {nodes} --base-port {base_port}");
    let child = Command::new(&options.program).args(line.split(' ')).stdout(Stdio::null()).spawn();
    let server = Server(child.expect("the program starts"));
    until("the page", || http(base_port, "GET", "/api/info", "").map_err(|why| why.to_string()));
    let runtime = Runtime::new().expect("a runtime");
    if !lab {
        let endpoints = (1..=nodes).map(|node| format!("127.0.0.1:{}", base_port + node));
        let _entered = runtime.enter();
        let client = Client::builder().endpoints(endpoints).build().expect("valid addresses");
        runtime.spawn(load(client, rate, options.writes));
    }

    println!("Processor time in % of a core: the page's server, then each node.");
    let mut extra = vec![0.0; usize::from(nodes) + 1];
    for round in 0..rounds {
        browser.open("data:,");
        if round > 0 && !lab {
            thread::sleep(LINGER);
        }
        let closed = measure("closed", &server, || {
            thread::sleep(Duration::from_secs(seconds));
            String::new()
        });
        browser.open(&format!("http://127.0.0.1:{base_port}/#cluster"));
        browser.sees("[data-node][data-role=leader]", "");
        let open = measure("open", &server, || {
            let count = include_str!("frames.js");
            let report = browser.run(&format!("const count = {count} return count({seconds})"));
            report.as_str().expect("a text").to_owned()
        });
        for (mean, (open, closed)) in extra.iter_mut().zip(open.iter().zip(closed)) {
            *mean += (open - closed) / f64::from(rounds);
        }
    }
    println!("extra  {extra:+5.1?}");
}

/// Starts `rate` operations per second, in a hundred bursts.
async fn load(client: Client, rate: u32, writes: u64) {
    let permits = Arc::new(Semaphore::new(IN_FLIGHT));
    let mut ticks = interval(Duration::from_millis(10));
    for tick in 0..u64::MAX {
        ticks.tick().await;
        for number in tick * u64::from(rate) / 100..(tick + 1) * u64::from(rate) / 100 {
            let Ok(permit) = Arc::clone(&permits).try_acquire_owned() else { break };
            let client = client.clone();
            tokio::spawn(async move {
                let key = format!("key/{}", number % 9_999);
                let is_ok = if number % 100 < writes {
                    client.kv().set(key, "value").await.is_ok()
                } else {
                    let read = RangeRequest { key: key.into(), stale: true, ..Default::default() };
                    client.kv().range(read).await.is_ok()
                };
                DONE.fetch_add(is_ok.into(), Relaxed);
                drop(permit);
            });
        }
    }
}

/// Prints and returns the percentage of a core that the server and each node use during `work`.
fn measure(name: &str, server: &Server, work: impl FnOnce() -> String) -> Vec<f64> {
    thread::sleep(SETTLE);
    DONE.store(0, Relaxed);
    let before = processor_ticks(server);
    let began = Instant::now();
    let report = work();
    let seconds = began.elapsed().as_secs_f64();
    let after = processor_ticks(server);
    assert_eq!(before.len(), after.len(), "a node has ended");
    let used = after.iter().zip(before).map(|(after, before)| (after - before) as f64 / seconds);
    let used: Vec<f64> = used.collect();
    let rate = DONE.load(Relaxed) as f64 / seconds;
    println!("{name:6} {used:5.1?}  {rate:5.0} own ops/s  {report}");
    used
}

/// The processor time of the server and then of its children, in hundredths of a second.
fn processor_ticks(server: &Server) -> Vec<u64> {
    let id = server.0.id();
    let (_, own) = parent_and_ticks(Path::new(&format!("/proc/{id}"))).expect("the server runs");
    let processes = fs::read_dir("/proc").expect("Linux").flatten();
    let children = processes
        .filter_map(|process| parent_and_ticks(&process.path()))
        .filter_map(|(parent, ticks)| (parent == u64::from(id)).then_some(ticks));
    [own].into_iter().chain(children).collect()
}

fn parent_and_ticks(process: &Path) -> Option<(u64, u64)> {
    let stat = fs::read_to_string(process.join("stat")).ok()?;
    // The numbers of the fields are those of proc(5). The second is a name in parentheses.
    let rest = stat.rsplit_once(") ")?.1;
    let field = |number: usize| rest.split(' ').nth(number - 3)?.parse::<u64>().ok();
    Some((field(4)?, field(14)? + field(15)?))
}
