//! Complete nodes and clients in turmoil: the assembled server with its services and layers, the
//! transport between nodes and the client library, over a simulated network and in simulated time.
//!
//! Only the sockets, the clock, random numbers and threads differ from a release build
//! (`crates/base/runtime`, `stepped.rs` of `quorate-replica`). The same seed gives the same run.

mod archives;
mod calls;
mod clocks;
mod guards;
mod outages;
mod peers;
mod seeds;
mod streams;
mod sweep;

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    future::Future,
    path::{Path, PathBuf},
    pin::Pin,
    rc::Rc,
    thread,
    time::UNIX_EPOCH,
};

use tempfile::TempDir;
use tokio::{
    sync::Notify,
    time::{Instant, sleep_until, timeout},
};

use crate::server::{Config, Scope, Server, ValidConfig};
use quorate_client::Client;
use quorate_proto::cluster::v1::{NodeStatus, Role, StatusRequest};
use quorate_storage::free_bytes;
use quorate_types::{Duration, Rng};

/// The maximum simulated time of a run.
const RUN_MAX: Duration = Duration::from_secs(600);

/// The time limit for conditions, in simulated time.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// The minimum latency of messages, and the default maximum.
const LATENCY_MIN: Duration = Duration::from_millis(1);
const LATENCY_MAX: Duration = Duration::from_millis(10);

/// What the wall clocks show at the start, since the Unix epoch.
const START: Duration = Duration::from_secs(1_800_000_000);

const CLIENT_PORT: u16 = 7401;
const PEER_PORT: u16 = 7402;
const ADMIN_PORT: u16 = 7403;

/// An operation on a host, executed between two steps.
#[derive(Clone, Copy, Debug)]
enum Order {
    Crash(u64),
    Restart(u64),
}

/// The cluster from a scenario's perspective. The scenario runs on its own host, `client`.
#[derive(Clone)]
pub(super) struct World(Rc<Inner>);

struct Inner {
    nodes: u64,
    orders: RefCell<Vec<Order>>,
    dir: PathBuf,
    stops: BTreeMap<u64, Notify>,
    /// The nodes that have ended, by themselves or on request.
    gone: RefCell<BTreeSet<u64>>,
    trace: RefCell<Vec<String>>,
}

/// Prints the trace if the run fails.
struct Report(World);

impl Drop for Report {
    fn drop(&mut self) {
        if thread::panicking() {
            println!("{}", self.0.0.trace.borrow().join("\n"));
        }
    }
}

/// The options of a run.
struct Setup<'a> {
    seed: u64,
    nodes: u64,
    /// The maximum latency of messages.
    latency_max: Duration,
    settings: &'a dyn Fn(&mut Config),
}

impl Setup<'_> {
    const fn new(seed: u64, nodes: u64) -> Self {
        Self { seed, nodes, latency_max: LATENCY_MAX, settings: &|_| {} }
    }
}

/// The program of an additional host.
type Beside = (String, Pin<Box<dyn Future<Output = ()>>>);

/// Runs a scenario with a new cluster until it ends; returns its trace.
///
/// # Panics
/// If the scenario or a node panics, or the scenario does not end.
fn simulate<Fut>(setup: Setup<'_>, scenario: impl FnOnce(World) -> Fut) -> Vec<String>
where
    Fut: Future<Output = ()> + 'static,
{
    simulate_beside(setup, |_| Vec::new(), scenario)
}

/// Like `simulate`, with additional hosts for clients that faults can affect separately.
fn simulate_beside<Fut>(
    setup: Setup<'_>,
    beside: impl FnOnce(&World) -> Vec<Beside>,
    scenario: impl FnOnce(World) -> Fut,
) -> Vec<String>
where
    Fut: Future<Output = ()> + 'static,
{
    let Setup { seed, nodes, latency_max, settings } = setup;
    quorate_runtime::simulated::seed(Some(seed));
    let dir = scratch();
    let world = World(Rc::new(Inner {
        nodes,
        orders: RefCell::default(),
        dir: dir.path().to_owned(),
        gone: RefCell::default(),
        stops: (1..=nodes).map(|id| (id, Notify::new())).collect(),
        trace: RefCell::default(),
    }));
    let _report = Report(world.clone());
    let mut sim = turmoil::Builder::new()
        .rng_seed(seed)
        .epoch(UNIX_EPOCH + START)
        .simulation_duration(RUN_MAX)
        .min_message_latency(LATENCY_MIN)
        .max_message_latency(latency_max)
        .build();
    for id in 1..=nodes {
        let world = world.clone();
        let config = config(id, nodes, dir.path(), settings);
        sim.host(name(id), move || serve(id, config.clone(), world.clone()));
    }
    let mut hosts = Vec::from_iter(world.ids().map(name));
    hosts.push("client".to_owned());
    for (name, work) in beside(&world) {
        hosts.push(name.clone());
        sim.client(name, async move {
            work.await;
            Ok(())
        });
    }
    let scenario = scenario(world.clone());
    sim.client("client", async move {
        scenario.await;
        Ok(())
    });
    let hosts = Vec::from_iter(hosts.into_iter().map(|host| sim.lookup(host)));
    let links = (0..nodes as usize).flat_map(|a| (a + 1..hosts.len()).map(move |b| (a, b)));
    let links = Vec::from_iter(links.map(|(a, b)| (hosts[a], hosts[b])));
    let mut rng = Rng::new(seed).stream("latencies");
    loop {
        // turmoil would draw a latency for each message. But the order in which a host sends within
        // a step is not the seed's: tokio wakes the readers of a `watch`, and drops the tasks of a
        // crashed host, in an order of its own.
        for &(a, b) in &links {
            sim.set_link_latency(a, b, latency(&mut rng, latency_max));
        }
        let finished = sim.step().unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        for order in world.0.orders.take() {
            match order {
                Order::Crash(id) => sim.crash(name(id)),
                Order::Restart(id) => sim.bounce(name(id)),
            }
        }
        if finished {
            break;
        }
    }
    drop(sim);
    quorate_runtime::simulated::seed(None);
    world.0.trace.take()
}

/// Whole milliseconds up to `max`, usually few.
fn latency(rng: &mut Rng, max: Duration) -> Duration {
    let choices = (max - LATENCY_MIN).as_millis() as u64 + 1;
    let bound = 1 + rng.below(choices);
    LATENCY_MIN + Duration::from_millis(rng.below(bound))
}

/// Runs a node until it is stopped. A crash drops this future.
async fn serve(id: u64, config: ValidConfig, world: World) -> turmoil::Result {
    world.0.gone.borrow_mut().remove(&id);
    let mut server = match Server::start(config).await {
        Err(error @ crate::server::Error::Refused(_)) => {
            world.note(format!("node {id} ended: {error}"));
            world.0.gone.borrow_mut().insert(id);
            return Ok(());
        }
        started => started.map_err(|error| format!("node {id}: {error}"))?,
    };
    tokio::select! {
        biased;
        () = world.0.stops[&id].notified() => {
            let in_order = server.stop(Scope::Node).await;
            world.note(format!("node {id} stopped, in order: {in_order}"));
        }
        error = server.failed() => world.note(format!("node {id} ended: {error}")),
    }
    world.0.gone.borrow_mut().insert(id);
    Ok(())
}

fn config(id: u64, nodes: u64, dir: &Path, settings: &dyn Fn(&mut Config)) -> ValidConfig {
    let members: Vec<_> = (1..=nodes).map(|id| format!("{id}={}:{PEER_PORT}", name(id))).collect();
    let mut config = Config {
        id,
        data_dir: dir.join(name(id)),
        listen: format!("0.0.0.0:{CLIENT_PORT}"),
        peer_listen: format!("0.0.0.0:{PEER_PORT}"),
        admin_listen: format!("127.0.0.1:{ADMIN_PORT}"),
        advertise: endpoint(id),
        bootstrap: true,
        initial_cluster: members.join(","),
        insecure_listen: true,
        ..Config::default()
    };
    settings(&mut config);
    config.validate().expect("the settings fit")
}

/// Creates a real directory for the data, in memory if possible: after a crash, a node finds what
/// it had written.
fn scratch() -> TempDir {
    let memory = PathBuf::from("/dev/shm");
    // In a container it may have only 64 MiB, less than a node's log needs.
    let has_capacity = free_bytes(&memory).is_ok_and(|free| free > 1 << 30);
    let dir = if has_capacity { TempDir::new_in(memory) } else { TempDir::new() };
    dir.expect("there is room for a directory")
}

fn name(id: u64) -> String {
    format!("node-{id}")
}

fn endpoint(id: u64) -> String {
    format!("{}:{CLIENT_PORT}", name(id))
}

/// The simulated time since the start.
fn now() -> Duration {
    turmoil::sim_elapsed().expect("a scenario is simulated")
}

async fn pause(span: Duration) {
    sleep_until(Instant::now() + span).await;
}

/// Waits for a future for at most [`WAIT_TIMEOUT`].
async fn soon<T>(what: &str, coming: impl Future<Output = T>) -> T {
    timeout(WAIT_TIMEOUT, coming).await.unwrap_or_else(|_| panic!("{what}: not in time"))
}

impl World {
    fn ids(&self) -> impl Iterator<Item = u64> + use<> {
        1..=self.0.nodes
    }

    /// A client with the addresses of all nodes.
    fn client(&self) -> Client {
        self.client_of(self.ids())
    }

    /// A client with the addresses of some nodes, in this order.
    fn client_of(&self, ids: impl IntoIterator<Item = u64>) -> Client {
        Client::builder()
            .endpoints(ids.into_iter().map(endpoint))
            .discover(false)
            .build()
            .expect("it is complete")
    }

    /// Adds a line to the trace, with the time.
    fn note(&self, line: impl Into<String>) {
        let at = turmoil::sim_elapsed().unwrap_or_default().as_millis();
        self.0.trace.borrow_mut().push(format!("{at} ms: {}", line.into()));
    }

    /// Crashes a node, and closes its connections.
    async fn crash(&self, id: u64) {
        self.order(Order::Crash(id)).await;
    }

    /// Starts a crashed node.
    async fn restart(&self, id: u64) {
        self.order(Order::Restart(id)).await;
    }

    /// Drains and stops a node.
    fn stop(&self, id: u64) {
        self.0.stops[&id].notify_one();
    }

    /// Waits until a node has ended.
    async fn gone(&self, id: u64) {
        while !self.0.gone.borrow().contains(&id) {
            pause(Duration::from_millis(10)).await;
        }
    }

    fn data_dir(&self, id: u64) -> PathBuf {
        self.0.dir.join(name(id))
    }

    async fn order(&self, order: Order) {
        self.note(format!("{order:?}"));
        self.0.orders.borrow_mut().push(order);
        // The operation is executed before the next step.
        pause(Duration::from_millis(2)).await;
    }

    /// Drops all messages between two hosts, in both directions.
    fn cut(&self, a: &str, b: &str) {
        self.note(format!("cut {a} {b}"));
        turmoil::partition(a, b);
    }

    fn mend(&self, a: &str, b: &str) {
        self.note(format!("mend {a} {b}"));
        turmoil::repair(a, b);
    }

    /// Disconnects a node from its peers, but not from clients.
    fn isolate(&self, id: u64) {
        for other in self.ids().filter(|other| *other != id) {
            self.cut(&name(id), &name(other));
        }
    }

    fn rejoin(&self, id: u64) {
        for other in self.ids().filter(|other| *other != id) {
            self.mend(&name(id), &name(other));
        }
    }

    /// The status of a node as reported by itself.
    async fn status(&self, id: u64) -> Option<NodeStatus> {
        let client = self.client_of([id]).with_timeout(Duration::from_millis(500));
        let status = client.cluster().status(StatusRequest::default()).await.ok()?;
        status.nodes.into_iter().find(|node| node.node_id == id)
    }

    /// Waits for a leader that the others follow; nodes in `besides` do not count.
    async fn leader(&self, besides: &[u64]) -> u64 {
        let looking = async {
            loop {
                let mut leaders = Vec::new();
                for id in self.ids().filter(|id| !besides.contains(id)) {
                    let status = self.status(id).await;
                    leaders.push(status.map(|status| (status.leader_id, status.role())));
                }
                if let Some(leader) = agreed(&leaders)
                    && !besides.contains(&leader)
                {
                    return leader;
                }
                pause(Duration::from_millis(50)).await;
            }
        };
        soon("a leader", looking).await
    }

    /// Waits until all nodes have applied the same entries and have equal states, and notes the hash.
    async fn converge(&self) {
        let looking = async {
            loop {
                let mut hashes = Vec::new();
                for id in self.ids() {
                    let client = self.client_of([id]).with_timeout(Duration::from_secs(1));
                    let hash = client.cluster().state_hash(Default::default()).await;
                    hashes.push(hash.map(|hash| (hash.applied_index, hash.full_hash)).ok());
                }
                if hashes[0].is_some() && hashes.iter().all(|hash| *hash == hashes[0]) {
                    return self.note(format!("index and hash: {:?}", hashes[0]));
                }
                pause(Duration::from_millis(50)).await;
            }
        };
        soon("equal states", looking).await;
    }
}

/// The leader, if all nodes agree on it and it is one of them.
fn agreed(leaders: &[Option<(u64, Role)>]) -> Option<u64> {
    let (first, _) = (*leaders.first()?)?;
    let same = leaders.iter().all(|leader| leader.is_some_and(|(id, _)| id == first));
    let leads = leaders.iter().flatten().any(|(_, role)| *role == Role::Leader);
    (first != 0 && same && leads).then_some(first)
}
