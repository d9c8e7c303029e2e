//! A cluster of three processes that is asked for twice what it can do: what is answered in time,
//! what is refused, and whether sessions live through it.
//!
//! A closed loop finds the peak, then an open loop sends at twice that rate, whatever
//! comes back, with a deadline on each call and nothing retried, while sessions are kept alive
//! beside it. Nodes and load have cores of their own where `taskset` is there, as told at the top
//! of the output, with how late the load itself was.
//!
//! `cargo bench --bench overload`, or `-- --seconds 10 --deadline-ms 1000 --times 2`.
//! `QUORATE_PROGRAM` selects another build of the nodes.

#![allow(missing_docs)]
#![expect(clippy::disallowed_methods, reason = "a benchmark reads the clock and waits")]

mod load;
mod pinned;
mod sessions;

use std::{path::Path, sync::Arc, time::Duration};

use quorate::testing::Cluster;
use quorate_harness::http::Request;

use crate::{
    load::{Counts, Op, Target},
    pinned::Halves,
    sessions::Kept,
};

/// Concurrent calls in the closed loops; the best result is the peak.
const CALLERS: [usize; 3] = [32, 96, 256];

/// Sessions that are kept alive, and as many locks.
const KEPT: usize = 60;

struct Options {
    seconds: u64,
    deadline: Duration,
    times: f64,
}

impl Options {
    fn parse() -> Self {
        let mut options = Self { seconds: 10, deadline: Duration::from_secs(1), times: 2.0 };
        let mut args = std::env::args().skip(1);
        while let Some(flag) = args.next() {
            let mut value = || args.next().unwrap_or_else(|| panic!("{flag} wants a value"));
            match flag.as_str() {
                "--seconds" => options.seconds = value().parse().expect("a number of seconds"),
                "--deadline-ms" => {
                    let millis = value().parse().expect("a number of milliseconds");
                    options.deadline = Duration::from_millis(millis);
                }
                "--times" => options.times = value().parse().expect("a factor"),
                // From cargo.
                "--bench" => {}
                flag => panic!("there is no flag {flag}"),
            }
        }
        options
    }
}

fn main() {
    let options = Options::parse();
    let halves = Halves::take();
    tokio::runtime::Runtime::new().expect("it starts").block_on(measure(options, halves.as_ref()));
}

async fn measure(options: Options, halves: Option<&Halves>) {
    let places =
        halves.map_or_else(|| "nodes and load share the cores".to_owned(), Halves::to_string);
    let program = std::env::var_os("QUORATE_PROGRAM");
    let program = program.as_ref().map_or(Path::new(env!("CARGO_BIN_EXE_quorate")), Path::new);
    let program = halves.map_or_else(|| program.to_owned(), |halves| halves.of_nodes(program));
    let Options { deadline, .. } = options;
    println!(
        "{places}; {} % lists, {} % puts, {} % reads, {} % locks; \
         {KEPT} sessions and {KEPT} locks; a deadline of {deadline:?}",
        Op::Lists.percent(),
        Op::Puts.percent(),
        Op::Gets.percent(),
        Op::Locks.percent(),
    );
    println!(
        "{:>7} {:>9} {:>9} {:>7} {:>8} {:>8} {:>8} {:>8} {:>8} {:>9} {:>6}",
        "peak/s",
        "offered/s",
        "in time/s",
        "share",
        "p50 ms",
        "p99 ms",
        "refused",
        "late",
        "failed",
        "expired",
        "lost"
    );
    run(&program, &options).await;
}

async fn run(program: &Path, options: &Options) {
    let Options { seconds, deadline, times } = *options;
    let settings = "slow_request = '0'";
    let mut cluster = Cluster::builder(3).program(program).settings(settings).start().await;
    cluster.wait_until_ready().await;
    let target = Arc::new(Target::connect(&cluster.endpoints()).await);
    target.fill().await;
    let mut peak = 0.0_f64;
    for callers in CALLERS {
        let span = Duration::from_secs(seconds.div_ceil(2).max(3));
        let outcome = load::closed(&target, callers, span, deadline).await;
        peak = peak.max(outcome.good_per_second());
    }
    let rate = peak * times;
    let sessions = Kept::sessions(&cluster.endpoints(), KEPT).await;
    let locks = Kept::locks(&cluster.endpoints(), KEPT).await;
    let outcome =
        load::open(&target, rate / Op::calls_each(), Duration::from_secs(seconds), deadline).await;
    let gauges = gauges(&cluster).await;
    let (sessions, locks) = tokio::join!(sessions.close(), locks.close());
    let Counts { refused, late, failed, .. } = outcome.total();
    let (expired, lost) = (sessions.expired, locks.expired);
    println!(
        "{peak:>7.0} {rate:>9.0} {:>9.0} {:>6.0}% {:>8.1} {:>8.1} {refused:>8} {late:>8} {failed:>8} {expired:>9} {lost:>6}",
        outcome.good_per_second(),
        100.0 * outcome.good_per_second() / peak,
        outcome.percentile_ms(50.0),
        outcome.percentile_ms(99.0),
    );
    for op in Op::ALL {
        let of = outcome.of(op);
        println!(
            "          {:<8} in time {:>7}, refused {:>7}, late {:>7}, failed {:>5}",
            op.name(),
            of.good,
            of.refused,
            of.late,
            of.failed
        );
    }
    for (second, of) in outcome.by_second().iter().enumerate() {
        let Counts { good, refused, late, failed } = of;
        println!("          second {second:>2}: {good:>6} {refused:>6} {late:>6} {failed:>6}");
    }
    let (median, worst) = outcome.behind_ms();
    println!("          the load was {median:.1} ms late, {worst:.1} ms in the worst hundredth");
    for (what, of) in [("sessions", sessions), ("locks", locks)] {
        println!(
            "          {what}: {} renewals, the slowest {:.0} ms, {} refused",
            of.renewals,
            of.slowest.as_secs_f64() * 1e3,
            of.refused
        );
    }
    println!("          at the end {gauges}");
}

/// How the nodes' protection stands.
async fn gauges(cluster: &Cluster) -> String {
    let mut reported = Vec::new();
    for id in cluster.ids() {
        let page = Request::new("GET /metrics").fetch(cluster.admin_address(id)).await;
        let page = page.map(|page| page.body).unwrap_or_default();
        let gauge = |name: &str| {
            let row = page.lines().find_map(|line| line.strip_prefix(name));
            row.map_or("?", str::trim).to_owned()
        };
        let limit = gauge("quorate_overload_limit ");
        reported.push(format!(
            "node {id}: {} of {limit}, {} waiting",
            gauge("quorate_overload_in_flight "),
            gauge("quorate_overload_waiting ")
        ));
    }
    reported.join("; ")
}
