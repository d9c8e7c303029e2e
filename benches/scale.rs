//! The ceilings of one cluster: three real nodes with default settings get more writers, watchers,
//! sessions, instances and bytes, step by step. The load runs on the same cores.
//!
//! `cargo bench --bench scale [-- PART...]` takes about ten minutes and 8 GB in `TMPDIR`.
//! `docs/operations/scale.md` explains the results.

#![allow(missing_docs)]
#![expect(clippy::disallowed_methods, reason = "a benchmark reads the clock and waits")]

use std::{
    fs,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use quorate::{
    pb::{
        discovery::v1::{self as discovery, discovery_service_client::DiscoveryServiceClient},
        kv::v1::{self as kv, kv_service_client::KvServiceClient},
        session::v1::{self as session, session_service_client::SessionServiceClient},
    },
    testing::Cluster,
};
use tokio::{
    sync::mpsc,
    task::JoinSet,
    time::{Interval, interval_at, sleep},
};
use tonic::{
    Code,
    transport::{Channel, Endpoint},
};

/// One connection gets at most a quarter of a node's limits.
const CONNECTIONS_PER_NODE: usize = 8;
/// How long a rate is measured.
const RUN: Duration = Duration::from_secs(5);
/// The TTL of sessions and instances; each is renewed three times in it, as the clients do.
const TTL: Duration = Duration::from_secs(10);
/// The tasks that share the renewals.
const RENEWERS: usize = 384;

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let parts: Vec<_> = std::env::args().skip(1).filter(|arg| !arg.starts_with('-')).collect();
    for part in ["writes", "watchers", "sessions", "instances", "bytes"] {
        if !parts.is_empty() && !parts.iter().any(|name| name == part) {
            continue;
        }
        println!("\n{part}");
        let mut cluster = Cluster::processes(env!("CARGO_BIN_EXE_quorate"), 3).await;
        let nodes = Nodes::connect(&cluster).await;
        match part {
            "writes" => writes(&mut cluster, &nodes).await,
            "watchers" => watchers(&cluster, &nodes).await,
            "sessions" => leases(&cluster, &nodes, 25_000, renew_sessions).await,
            "instances" => leases(&cluster, &nodes, 12_500, renew_instances).await,
            _ => bytes(&mut cluster, &nodes).await,
        }
    }
}

/// Connections to all nodes, used in turn.
struct Nodes(Vec<Channel>);

impl Nodes {
    async fn connect(cluster: &Cluster) -> Self {
        let (endpoints, mut channels) = (cluster.endpoints(), Vec::new());
        for address in endpoints.iter().cycle().take(endpoints.len() * CONNECTIONS_PER_NODE) {
            let endpoint = Endpoint::from_shared(format!("http://{address}")).expect("an address");
            let endpoint = endpoint.initial_connection_window_size(16 << 20);
            channels.push(endpoint.connect().await.expect("the node listens"));
        }
        Self(channels)
    }

    fn channel(&self, number: usize) -> Channel {
        self.0[number % self.0.len()].clone()
    }
}

/// The resident memory of the largest node, in MB.
fn memory(cluster: &Cluster) -> u64 {
    let resident = |id| {
        let pid = fs::read_to_string(cluster.data_dir(id).join("lock")).ok()?;
        let status = fs::read_to_string(format!("/proc/{}/status", pid.trim())).ok()?;
        let line = status.lines().find(|line| line.starts_with("VmRSS"))?;
        line.split_whitespace().nth(1)?.parse::<u64>().ok()
    };
    cluster.ids().into_iter().filter_map(resident).max().unwrap_or(0) / 1_000
}

/// Puts new keys until `count` are written or `limit` has passed, and prints the rate.
async fn put(nodes: &Nodes, clients: usize, size: usize, count: u64, limit: Duration) {
    static KEYS: AtomicU64 = AtomicU64::new(0);
    let (start, left, mut tasks) = (Instant::now(), count / clients as u64, JoinSet::new());
    let value = bytes::Bytes::from(vec![7; size]);
    for number in 0..clients {
        let (mut client, value) = (KvServiceClient::new(nodes.channel(number)), value.clone());
        tasks.spawn(async move {
            let (mut latencies, mut refused) = (Vec::new(), 0);
            while start.elapsed() < limit && (latencies.len() as u64) < left {
                let key = format!("key/{:012}", KEYS.fetch_add(1, Relaxed)).into();
                let request = kv::PutRequest { key, value: value.clone(), ..Default::default() };
                let sent = Instant::now();
                if client.put(request).await.is_ok() {
                    latencies.push(sent.elapsed());
                } else {
                    refused += 1;
                    sleep(Duration::from_millis(100)).await;
                }
            }
            (latencies, refused)
        });
    }
    let (latencies, refused): (Vec<_>, Vec<u64>) = tasks.join_all().await.into_iter().unzip();
    let mut latencies = latencies.concat();
    latencies.sort();
    let rate = latencies.len() as f64 / start.elapsed().as_secs_f64();
    println!(
        "{clients:>5} clients, {size:>7} bytes: {rate:>6.0} puts/s, {:>5.1} MB/s, p99 {:>8.1?}, {} failed",
        rate * size as f64 / 1e6,
        latencies[latencies.len() * 99 / 100],
        refused.iter().sum::<u64>(),
    );
}

async fn writes(cluster: &mut Cluster, nodes: &Nodes) {
    for clients in [1, 64, 256, 1_024, 4_096] {
        put(nodes, clients, 256, u64::MAX, RUN).await;
    }
    cluster.add_learner().await;
    cluster.add_learner().await;
    println!("with two learners");
    put(nodes, 256, 256, u64::MAX, RUN).await;
}

/// All watch one key. Measures from a put until the last watcher has it.
async fn watchers(cluster: &Cluster, nodes: &Nodes) {
    let (seen, mut changes) = mpsc::channel(1 << 16);
    let (mut tasks, key) = (JoinSet::new(), || "watched".into());
    for count in [1_000, 4_000, 16_000, 64_000] {
        let mut refusal = None;
        while tasks.len() < count && refusal.is_none() {
            let mut client = KvServiceClient::new(nodes.channel(tasks.len()));
            match client.watch(kv::WatchRequest { key: key(), ..Default::default() }).await {
                Err(status) => refusal = Some(status),
                Ok(stream) => {
                    let (mut stream, seen) = (stream.into_inner(), seen.clone());
                    tasks.spawn(async move {
                        while let Some(response) = stream.message().await.expect("it stays open") {
                            if !response.events.is_empty() {
                                seen.send(()).await.expect("the receiver outlives the tasks");
                            }
                        }
                    });
                }
            }
        }
        let mut times = Vec::new();
        for _ in 0..11 {
            let (mut client, sent) = (KvServiceClient::new(nodes.channel(0)), Instant::now());
            let request = kv::PutRequest { key: key(), ..Default::default() };
            client.put(request).await.expect("watchers do not stop writers");
            for _ in 0..tasks.len() {
                changes.recv().await;
            }
            times.push(sent.elapsed());
        }
        times.sort();
        let (count, memory) = (tasks.len(), memory(cluster));
        println!("{count:>6}: the last has a change after {:>8.1?}, {memory} MB", times[5]);
        if let Some(status) = refusal {
            println!("one more: {}", status.message());
        }
    }
    tasks.shutdown().await;
}

/// What the renewers share.
#[derive(Default)]
struct Leases {
    /// How many each renewer should have.
    wanted: AtomicU64,
    opened: AtomicU64,
    expired: AtomicU64,
    last_error: Mutex<String>,
}

impl Leases {
    /// Whether a renewer with this many needs another.
    fn lacks(&self, count: usize) -> bool {
        (count as u64) < self.wanted.load(Relaxed)
    }

    fn failed(&self, status: &tonic::Status) {
        status.message().clone_into(&mut self.last_error.lock().expect("no holder panics"));
    }
}

/// Doubles the number of sessions or instances, holding each for two TTLs, until some expire
/// or the renewals leave no time to open more.
async fn leases<F>(
    cluster: &Cluster,
    nodes: &Nodes,
    first: u64,
    renewer: fn(usize, Channel, Arc<Leases>) -> F,
) where
    F: Future<Output = ()> + Send + 'static,
{
    let (leases, mut tasks) = (Arc::new(Leases::default()), JoinSet::new());
    for number in 0..RENEWERS {
        tasks.spawn(renewer(number, nodes.channel(number), Arc::clone(&leases)));
    }
    for step in 0..6 {
        let each = (first << step).div_ceil(RENEWERS as u64);
        leases.wanted.store(each, Relaxed);
        let start = Instant::now();
        let is_full = || leases.opened.load(Relaxed) == each * RENEWERS as u64;
        while !is_full() && leases.expired.load(Relaxed) == 0 && start.elapsed() < 6 * TTL {
            sleep(TTL / 100).await;
        }
        sleep(2 * TTL).await;
        let (opened, expired) = (leases.opened.load(Relaxed), leases.expired.load(Relaxed));
        println!("{opened:>7}: {expired} expired, {} MB", memory(cluster));
        if expired > 0 || !is_full() {
            break;
        }
    }
    println!("the last error: {:?}", leases.last_error.lock().expect("no holder panics"));
}

/// The rounds of a renewer. Those of all renewers are spread evenly, as those of real clients are.
fn rounds(number: usize) -> Interval {
    let offset = TTL / 3 * number as u32 / RENEWERS as u32;
    interval_at((Instant::now() + offset).into(), TTL / 3)
}

/// Renews sessions on a stream, and opens more between the rounds.
async fn renew_sessions(number: usize, channel: Channel, leases: Arc<Leases>) {
    let mut client = SessionServiceClient::new(channel);
    let (mut sessions, mut rounds) = (Vec::new(), rounds(number));
    loop {
        let end = rounds.tick().await + TTL / 3;
        let renewing = async {
            let responses = client.keep_alive(tokio_stream::iter(sessions.clone())).await;
            let mut responses = responses?.into_inner();
            while let Some(response) = responses.message().await? {
                leases.expired.fetch_add(response.expired.into(), Relaxed);
            }
            Ok(())
        };
        if let Err(status) = renewing.await {
            leases.failed(&status);
        }
        while leases.lacks(sessions.len()) && Instant::now() < end.into_std() {
            let ttl = TTL.try_into().ok();
            let request = session::OpenSessionRequest { ttl, ..Default::default() };
            match client.open_session(request).await {
                Ok(opened) => {
                    let session_id = opened.into_inner().session_id;
                    sessions.push(session::KeepAliveRequest { session_id, ..Default::default() });
                    leases.opened.fetch_add(1, Relaxed);
                }
                Err(status) => {
                    leases.failed(&status);
                    sleep(TTL / 100).await;
                }
            }
        }
    }
}

/// Renews the instances of one service with a call for each, and registers more between the rounds.
async fn renew_instances(number: usize, channel: Channel, leases: Arc<Leases>) {
    let (mut client, service) = (DiscoveryServiceClient::new(channel), format!("service-{number}"));
    let (mut count, mut rounds) = (0, rounds(number));
    loop {
        let end = rounds.tick().await + TTL / 3;
        for id in 0..count {
            let (service, instance_id) = (service.clone(), id.to_string());
            let request = discovery::RenewRequest { service, instance_id, registration_id: 0 };
            if let Err(status) = client.renew(request).await {
                leases.expired.fetch_add((status.code() == Code::NotFound).into(), Relaxed);
                leases.failed(&status);
            }
        }
        while leases.lacks(count) && Instant::now() < end.into_std() {
            let request = discovery::RegisterRequest {
                service: service.clone(),
                instance_id: count.to_string(),
                address: "127.0.0.1:9000".to_owned(),
                ttl: TTL.try_into().ok(),
                ..Default::default()
            };
            match client.register(request).await {
                Ok(_) => {
                    count += 1;
                    leases.opened.fetch_add(1, Relaxed);
                }
                Err(status) => {
                    leases.failed(&status);
                    sleep(TTL / 100).await;
                }
            }
        }
    }
}

/// Fills the nodes with 1 GiB, and measures what grows with the state: the copy for a new member.
async fn bytes(cluster: &mut Cluster, nodes: &Nodes) {
    for size in [4 << 10, 64 << 10, 1 << 20] {
        put(nodes, 32, size, (1 << 30) / 3 / size as u64, Duration::MAX).await;
    }
    let start = Instant::now();
    cluster.add_learner().await;
    println!("a new member serves after {:.1?}, {} MB", start.elapsed(), memory(cluster));
    put(nodes, 256, 256, u64::MAX, RUN).await;
}
