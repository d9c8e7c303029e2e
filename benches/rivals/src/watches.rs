//! What idle watches cost the writers, and how far apart the watchers of one key get a change.

use std::time::Duration;

use bytes::Bytes;
use tokio::{
    sync::mpsc,
    task::JoinSet,
    time::{Instant, sleep, timeout},
};
use tonic::Streaming;

use crate::{
    cells::{Bench, key},
    cluster::{Cluster, MEMBERS},
    connection::channel,
    error::Error,
    options::{Options, Workload},
    pb::kv::{WatchRequest, WatchResponse, kv_service_client::KvServiceClient},
};
use quorate_harness::rounds::{ends, median};

/// How many watches share a connection.
const WATCHES_PER_CONNECTION: usize = 100;
/// How many changes the watchers of one key get.
const CHANGES: usize = 200;
/// The longest wait for one of them.
const LIMIT: Duration = Duration::from_secs(10);

pub(crate) async fn run(
    mut cluster: Cluster,
    options: &Options,
    idle: usize,
    watchers: usize,
) -> Result<(), Error> {
    let leader = cluster.wait_until_ready().await?;
    let mut bench = Bench::open(&cluster, leader, options).await?;
    let mut ratios = Vec::new();
    for round in 0..3 * options.rounds {
        let mut rates = [0.0; 2];
        // Which comes first changes with each round.
        for watched in [round % 2, 1 - round % 2] {
            let _tasks = follow(&cluster, idle * watched as usize, idle_range, |_| {}).await?;
            let (again, measured) = bench.cell(Workload::Put, 64, options.times()).await?;
            (bench, rates[watched as usize]) = (again, measured.rate());
        }
        eprintln!("puts/s without and with idle watches: {rates:.0?}");
        ratios.push(rates[1] / rates[0]);
    }
    let (ratio, (least, most)) = (median(&ratios), ends(&ratios));
    println!(
        "\nPuts by 64 clients with {idle} idle watches: {ratio:.3} ({least:.2}..{most:.2}) of those without."
    );

    let (sender, mut arrivals) = mpsc::unbounded_channel();
    let arrived = move |at| sender.send(at).unwrap_or_default();
    let _tasks = follow(&cluster, watchers, |_| ("hot".into(), Bytes::new()), arrived).await?;
    let writer = cluster.connect(leader).await?;
    let (mut spreads, mut delays) = (Vec::new(), Vec::new());
    for _ in 0..CHANGES {
        sleep(Duration::from_millis(20)).await;
        let (sent, mut times) = (Instant::now(), Vec::new());
        writer.put("hot".into(), vec![b'x'; options.value_size].into()).await?;
        while times.len() < watchers {
            let at: Instant = timeout(LIMIT, arrivals.recv()).await?.ok_or("a watch has ended")?;
            times.push((at - sent).as_secs_f64() * 1e3);
        }
        let (first, last) = ends(&times);
        spreads.push(last - first);
        delays.push(last);
    }
    for (what, mut times) in [("the first watcher", spreads), ("sending the put", delays)] {
        times.sort_by(f64::total_cmp);
        let [median, p99, most] =
            [CHANGES / 2, CHANGES * 99 / 100 - 1, CHANGES - 1].map(|at| times[at]);
        println!(
            "From {what} to the last of {watchers}: median {median:.1} ms, p99 {p99:.1} ms, at most {most:.1} ms."
        );
    }
    Ok(())
}

/// Keys and prefixes in turn, which lie between the keys that are written.
fn idle_range(number: usize) -> (Bytes, Bytes) {
    let after = |byte| Bytes::from([&key(number as u64)[..], &[byte]].concat());
    (after(b'/'), if number.is_multiple_of(2) { Bytes::new() } else { after(b'0') })
}

/// Opens watches on all members. They report the time of each change, and end with the result.
async fn follow(
    cluster: &Cluster,
    count: usize,
    range: impl Fn(usize) -> (Bytes, Bytes),
    arrived: impl Fn(Instant) + Clone + Send + 'static,
) -> Result<JoinSet<()>, Error> {
    let mut tasks = JoinSet::new();
    for (turn, first) in (0..count).step_by(WATCHES_PER_CONNECTION).enumerate() {
        let mut client = KvServiceClient::new(channel(cluster.endpoint(turn % MEMBERS)).await?);
        for (key, range_end) in (first..count).take(WATCHES_PER_CONNECTION).map(&range) {
            let request = WatchRequest { key, range_end, ..WatchRequest::default() };
            let mut watch: Streaming<WatchResponse> = client.watch(request).await?.into_inner();
            let arrived = arrived.clone();
            tasks.spawn(async move {
                while let Ok(Some(response)) = watch.message().await {
                    response.events.iter().for_each(|_| arrived(Instant::now()));
                }
            });
        }
    }
    Ok(tasks)
}
