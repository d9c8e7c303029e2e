//! A cluster for tests, with methods to break and inspect it.

mod adapters;
mod backup;
mod builder;
mod environment;
mod members;

pub use builder::ClusterBuilder;

use std::{
    collections::BTreeMap,
    env, fs, io,
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::atomic::{AtomicU32, Ordering},
};

use rustix::process::Signal;
use tokio::{
    task::JoinSet,
    time::{Instant, interval, timeout},
};

#[cfg(feature = "server")]
use crate::in_process::InProcess;
use crate::{
    addresses,
    node::{
        admin_token,
        certificates::Certificates,
        probe,
        process::{NodeProcess, NodeSpec},
    },
};
use quorate_addresses::{Addresses, Readiness};
use quorate_client as client;
use quorate_client::{Client, Error, Tls, Token};
use quorate_proto::lab::v1::{LinkFault, ListLinkFaultsResponse};
use quorate_runtime::private;
#[cfg(feature = "server")]
use quorate_server::Settings;
use quorate_types::Duration;

/// The time limit for every wait; ten times what a slow machine needs.
const LIMIT: Duration = Duration::from_secs(30);

/// The time limit for clearing a node's link faults.
const HEAL_LIMIT: Duration = Duration::from_secs(5);

/// The polling interval of waits.
const LOOK_INTERVAL: Duration = Duration::from_millis(50);

/// Counts the directories of this process.
static DIRECTORIES: AtomicU32 = AtomicU32::new(0);

/// A cluster for a test. Dropping it kills the nodes and removes their directories. If the test is
/// failing, the directories are kept and their path is printed.
#[derive(Debug)]
pub struct Cluster {
    dir: PathBuf,
    /// Whether the cluster has created `dir`, and so removes it.
    owns_dir: bool,
    program: Option<PathBuf>,
    /// The settings of nodes inside this process.
    #[cfg(feature = "server")]
    settings: Settings,
    nodes: BTreeMap<u64, Member>,
    tls: Option<Certificates>,
}

#[derive(Debug)]
struct Member {
    spec: NodeSpec,
    state: State,
}

#[derive(Debug)]
#[cfg_attr(not(feature = "server"), expect(clippy::large_enum_variant, reason = "a few nodes"))]
enum State {
    Down,
    #[cfg(feature = "server")]
    InProcess(InProcess),
    Process {
        process: NodeProcess,
        paused: bool,
    },
}

/// The maximum number of nodes: with more, the port ranges would overlap.
const NODES_MAX: u8 = 9;

impl ClusterBuilder {
    /// Starts the nodes and waits until there is a leader and all are ready.
    ///
    /// # Panics
    /// If the settings are invalid, a node cannot start, or there is no leader in time.
    pub async fn start(self) -> Cluster {
        assert!((1..=NODES_MAX).contains(&self.nodes), "a cluster has 1 to {NODES_MAX} nodes");
        Cluster::begin(self).await
    }
}

impl Cluster {
    /// Starts nodes inside this process and waits until there is a leader and all are ready.
    ///
    /// # Panics
    /// If that does not happen in time.
    #[cfg(feature = "server")]
    pub async fn start(nodes: u8) -> Self {
        Self::builder(nodes).start().await
    }

    /// Starts a cluster with one process per node, of the binary at `program`. In tests of the
    /// package that builds it, use `env!("CARGO_BIN_EXE_quorate")`.
    ///
    /// # Panics
    /// If that does not happen in time.
    pub async fn processes(program: impl Into<PathBuf>, nodes: u8) -> Self {
        Self::builder(nodes).program(program).start().await
    }

    /// Configures a cluster in more detail; 1 to 9 nodes.
    #[must_use]
    pub const fn builder(nodes: u8) -> ClusterBuilder {
        ClusterBuilder::new(nodes)
    }

    async fn begin(builder: ClusterBuilder) -> Self {
        let dir = builder.dir.clone().unwrap_or_else(fresh_dir);
        private::create_dir_all(&dir).expect("the cluster's directory can be created");
        let mut flags = builder.flags.clone();
        if builder.program.is_some() && !builder.settings.is_empty() {
            let file = dir.join("settings.toml");
            let text = format!("[node]\n{}", builder.settings);
            fs::write(&file, text).expect("the cluster's directory can be written");
            flags.extend(["--config".to_owned(), file.display().to_string()]);
        }
        if builder.program.is_some() && builder.lab {
            flags.push("--lab".to_owned());
        }
        if builder.auth {
            admin_token::create(&dir).expect("the cluster's directory can be written");
            flags.extend(admin_token::flag(&dir));
        }
        let reserved = addresses::reserve(builder.nodes);
        let host = reserved[0].client.ip().to_string();
        let tls = builder.tls.then(|| Certificates::in_dir(&dir, builder.nodes, &[&host]));
        let tls = tls.transpose().expect("the cluster's directory can be written");
        let members: Vec<_> = (1..).zip(&reserved).map(|(id, a)| (id, a.peer)).collect();
        let nodes = (1..).zip(reserved).map(|(id, all)| {
            let on = all.adapters().filter(|(adapter, _)| builder.adapters.contains(adapter));
            let addresses = Addresses::new(all.client, all.peer, all.admin).with(on);
            let dir = dir.join(format!("node-{id}"));
            let members = members.clone();
            let flags = flags.clone();
            let restore = builder.restore.clone();
            let tls = tls.as_ref().map(|tls| tls.of_node(id));
            let spec = NodeSpec {
                id,
                dir,
                addresses,
                members,
                exposed_as: None,
                join: Vec::new(),
                bootstrap: true,
                restore,
                tls,
                flags,
            };
            (id, Member { spec, state: State::Down })
        });
        let mut cluster = Self {
            nodes: nodes.collect(),
            #[cfg(feature = "server")]
            settings: builder.parsed_settings(&dir),
            owns_dir: builder.dir.is_none(),
            dir,
            program: builder.program,
            tls,
        };
        for id in cluster.ids() {
            cluster.restart(id).await;
        }
        cluster.wait_until_ready().await;
        for member in cluster.nodes.values_mut() {
            // A node that lost its directory must not create another cluster.
            member.spec.bootstrap = false;
        }
        cluster
    }

    /// The nodes' ids in ascending order, running or not.
    #[must_use]
    pub fn ids(&self) -> Vec<u64> {
        self.nodes.keys().copied().collect()
    }

    /// The client addresses of the nodes, ordered by id.
    #[must_use]
    pub fn endpoints(&self) -> Vec<String> {
        self.nodes.values().map(|member| member.spec.addresses.client.to_string()).collect()
    }

    /// The client address of a node.
    ///
    /// # Panics
    /// If there is no such node; this applies to all methods with an id.
    #[must_use]
    pub fn endpoint(&self, id: u64) -> String {
        self.member(id).spec.addresses.client.to_string()
    }

    /// The peer address of a node.
    #[must_use]
    pub fn peer_address(&self, id: u64) -> SocketAddr {
        self.member(id).spec.addresses.peer
    }

    /// The address of a node's health checks and metrics.
    #[must_use]
    pub fn admin_address(&self, id: u64) -> SocketAddr {
        self.member(id).spec.addresses.admin
    }

    /// A node's data directory.
    #[must_use]
    pub fn data_dir(&self, id: u64) -> &Path {
        &self.member(id).spec.dir
    }

    /// The CA that clients trust, in PEM.
    ///
    /// # Panics
    /// If the cluster was not built with [`ClusterBuilder::tls`].
    #[must_use]
    pub fn ca_file(&self) -> PathBuf {
        self.tls.as_ref().expect("the cluster was built without TLS").ca()
    }

    /// The file with the administrator's token; it exists with [`ClusterBuilder::auth`].
    #[must_use]
    pub fn token_file(&self) -> PathBuf {
        admin_token::file(&self.dir)
    }

    /// The log of a node; empty for nodes inside this process, which use its subscriber.
    #[must_use]
    pub fn log(&self, id: u64) -> String {
        fs::read_to_string(self.member(id).spec.log()).unwrap_or_default()
    }

    /// A client with the addresses of all nodes, which also finds others in the registry.
    #[must_use]
    pub fn client(&self) -> Client {
        self.dialling(self.endpoints()).build().expect("the addresses are well formed")
    }

    /// Like [`Cluster::client`], with this token, or without one.
    #[must_use]
    pub fn client_as(&self, token: Option<Token>) -> Client {
        let mut builder = self.anonymous(self.endpoints());
        if let Some(token) = token {
            builder = builder.token(token);
        }
        builder.build().expect("the addresses are well formed")
    }

    /// A client with the address of one node, which learns other addresses only from refusals.
    #[must_use]
    pub fn client_at(&self, id: u64) -> Client {
        let builder = self.dialling(vec![self.endpoint(id)]).discover(false);
        builder.build().expect("the addresses are well formed")
    }

    /// Whether a node is running; also true if it is paused.
    #[must_use]
    pub fn is_running(&self, id: u64) -> bool {
        !matches!(self.member(id).state, State::Down)
    }

    /// The id of a node's process; `None` if it is stopped or runs inside this process.
    #[must_use]
    pub fn pid(&self, id: u64) -> Option<u32> {
        let State::Process { process, .. } = &self.member(id).state else { return None };
        Some(process.id())
    }

    /// Whether a node is paused.
    #[must_use]
    pub fn is_paused(&self, id: u64) -> bool {
        matches!(self.member(id).state, State::Process { paused: true, .. })
    }

    /// Kills a node: with SIGKILL if it is a process; otherwise all its tasks are dropped
    /// immediately. Does nothing if it is stopped.
    pub async fn kill(&mut self, id: u64) {
        let state = std::mem::replace(&mut self.member_mut(id).state, State::Down);
        if let State::Process { mut process, .. } = state {
            process.signal(Signal::KILL);
            ended(id, &mut process).await;
        }
    }

    /// Drains a node as SIGTERM does, and waits until it has ended: it reports itself as draining,
    /// transfers leadership, completes its requests and removes its registration.
    pub async fn stop(&mut self, id: u64) {
        stop(id, std::mem::replace(&mut self.member_mut(id).state, State::Down)).await;
    }

    /// Drains all nodes at the same time, as SIGTERM to each of them does, and waits until they
    /// have ended.
    pub async fn stop_all(&mut self) {
        let nodes = self.nodes.iter_mut();
        let running =
            nodes.map(|(id, node)| (*id, std::mem::replace(&mut node.state, State::Down)));
        let stopping: JoinSet<()> = running.map(|(id, state)| stop(id, state)).collect();
        stopping.join_all().await;
    }

    /// Starts a stopped node with its existing data. Returns once it was started, before it is
    /// ready; see [`Cluster::wait_until_ready`]. A running node is killed first.
    ///
    /// # Panics
    /// If it cannot be started.
    pub async fn restart(&mut self, id: u64) {
        self.kill(id).await;
        let spec = self.member(id).spec.clone();
        let started = match &self.program {
            Some(program) => spec
                .spawn(program)
                .map(|process| State::Process { process, paused: false })
                .map_err(|error| format!("{}: {error}", program.display())),
            #[cfg(feature = "server")]
            None => InProcess::start(&spec, &self.settings).await.map(State::InProcess),
            #[cfg(not(feature = "server"))]
            None => Err("name a program, or enable the feature `server`".to_owned()),
        };
        let state = started.unwrap_or_else(|error| panic!("cannot start node {id}: {error}"));
        self.member_mut(id).state = state;
    }

    /// Like [`Cluster::restart`], but this one start runs `program` with additional flags, as in an
    /// upgrade.
    ///
    /// # Panics
    /// If it cannot be started.
    pub async fn restart_as(&mut self, id: u64, program: impl AsRef<Path>, flags: &[&str]) {
        self.kill(id).await;
        let mut spec = self.member(id).spec.clone();
        spec.flags.extend(flags.iter().map(|flag| (*flag).to_owned()));
        let process = spec.spawn(program.as_ref()).expect("the program can be started");
        self.member_mut(id).state = State::Process { process, paused: false };
    }

    /// Starts a node with its existing data but another address for clients, and returns that
    /// address; its peer address stays the same. From now on, [`Cluster::endpoint`] and
    /// [`Cluster::endpoints`] return the new address; existing clients know the old one. A running
    /// node is killed first; call [`Cluster::stop`] before to drain it.
    ///
    /// # Panics
    /// If it cannot be started.
    pub async fn restart_elsewhere(&mut self, id: u64) -> String {
        let taken: Vec<_> = self.nodes.values().map(|member| member.spec.addresses).collect();
        let addresses = &mut self.member_mut(id).spec.addresses;
        addresses.client = addresses::elsewhere(addresses.client, &taken);
        self.restart(id).await;
        self.endpoint(id)
    }

    /// Suspends a process (SIGSTOP) without notice. When this returns, none of its threads is
    /// running.
    ///
    /// # Panics
    /// If the node is not a process: this process cannot be suspended partially.
    pub fn pause(&mut self, id: u64) {
        self.signal_pause(id, true);
    }

    /// Resumes a paused process (SIGCONT).
    ///
    /// # Panics
    /// As [`Cluster::pause`].
    pub fn resume(&mut self, id: u64) {
        self.signal_pause(id, false);
    }

    /// Breaks a node's link to a peer in one direction for `lease`, and returns the fault's number
    /// at the node. The cluster must be built with [`ClusterBuilder::lab`].
    ///
    /// # Errors
    /// If the node does not respond or rejects the fault.
    pub async fn break_link(
        &self,
        id: u64,
        fault: LinkFault,
        lease: Duration,
    ) -> Result<u64, Error> {
        Ok(self.client_at(id).lab().add_link_fault(fault, lease).await?.fault_id)
    }

    /// Removes all link faults from all running nodes that respond. Faults of other nodes end with
    /// their leases.
    pub async fn heal_links(&self) {
        for id in self.ids() {
            if self.is_running(id) && !self.is_paused(id) {
                let client = self.client_at(id).with_timeout(HEAL_LIMIT);
                let _asleep = client.lab().clear_link_faults(&[]).await;
            }
        }
    }

    /// The link faults of a node, and their effects since it started.
    ///
    /// # Errors
    /// If the node does not respond.
    pub async fn link_faults(&self, id: u64) -> Result<ListLinkFaultsResponse, Error> {
        self.client_at(id).lab().link_faults().await
    }

    /// Waits until there is a leader that a majority of all nodes follows in its term. Returns its
    /// id.
    ///
    /// # Panics
    /// If there is none within 30 seconds.
    pub async fn wait_for_leader(&mut self) -> u64 {
        self.wait("a leader", |answers| leader_of(&answers)).await
    }

    /// Waits until all nodes that are running and not paused are ready.
    ///
    /// # Panics
    /// If they are not ready within 30 seconds.
    pub async fn wait_until_ready(&mut self) {
        let is_active = |id: &u64| self.is_running(*id) && !self.is_paused(*id);
        let asked: Vec<bool> = self.nodes.keys().map(is_active).collect();
        self.wait("all nodes to be ready", |answers| {
            let mut both = asked.iter().zip(answers);
            let ready = |answer: Option<Readiness>| answer.is_some_and(|answer| answer.ready);
            both.all(|(asked, answer)| !asked || ready(answer)).then_some(())
        })
        .await;
    }

    async fn wait<T>(
        &mut self,
        what: &str,
        done: impl Fn(Vec<Option<Readiness>>) -> Option<T>,
    ) -> T {
        let give_up = Instant::now() + LIMIT;
        let mut ticks = interval(LOOK_INTERVAL);
        loop {
            ticks.tick().await;
            let admins = self.nodes.values().map(|member| member.spec.addresses.admin);
            let answers = probe::all(admins).await;
            if let Some(done) = done(answers.clone()) {
                return done;
            }
            self.check_processes(what).await;
            assert!(Instant::now() < give_up, "waited {LIMIT:?} for {what}: {answers:#?}");
        }
    }

    /// Panics if a process has exited unexpectedly, instead of waiting for it.
    async fn check_processes(&mut self, what: &str) {
        for (id, member) in &mut self.nodes {
            let State::Process { process, .. } = &mut member.state else { continue };
            if let Ok(how) = timeout(Duration::ZERO, process.wait()).await {
                member.state = State::Down;
                let words = member.spec.last_words().unwrap_or_default();
                panic!("waiting for {what}: node {id} exited unexpectedly ({how:?}): {words}");
            }
        }
    }

    fn signal_pause(&mut self, id: u64, pause: bool) {
        let State::Process { process, paused } = &mut self.member_mut(id).state else {
            panic!("node {id} does not run as a process");
        };
        if pause {
            process.freeze();
        } else {
            process.signal(Signal::CONT);
        }
        *paused = pause;
    }

    fn dialling(&self, endpoints: Vec<String>) -> client::ClientBuilder {
        let builder = self.anonymous(endpoints);
        let file = self.token_file();
        if file.exists() { builder.token_file(file) } else { builder }
    }

    fn anonymous(&self, endpoints: Vec<String>) -> client::ClientBuilder {
        let mut builder = Client::builder().endpoints(endpoints);
        if let Some(tls) = &self.tls {
            builder = builder.tls(Tls::trusting(fs::read(tls.ca()).expect("it was made")));
        }
        builder
    }

    fn member(&self, id: u64) -> &Member {
        self.nodes.get(&id).unwrap_or_else(|| panic!("there is no node {id}"))
    }

    fn member_mut(&mut self, id: u64) -> &mut Member {
        self.nodes.get_mut(&id).unwrap_or_else(|| panic!("there is no node {id}"))
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for (_, mut member) in std::mem::take(&mut self.nodes) {
            if let State::Process { process, .. } = &mut member.state {
                process.kill_and_reap();
            }
        }
        if std::thread::panicking() {
            eprintln!("the cluster's data and logs are kept in {}", self.dir.display());
        } else if self.owns_dir {
            // Tasks of killed nodes may still write; the remaining files are in a temporary
            // directory.
            let _left = fs::remove_dir_all(&self.dir);
        }
    }
}

/// The leader in the newest term, if a majority follows it.
fn leader_of(answers: &[Option<Readiness>]) -> Option<u64> {
    let known = || answers.iter().flatten();
    let term = known().map(|answer| answer.term).max()?;
    let leader = known().find(|answer| answer.term == term && answer.leads)?.node_id;
    let followers =
        known().filter(|answer| answer.term == term && answer.leader_id == leader).count();
    (followers > answers.len() / 2).then_some(leader)
}

/// Drains a running node, and waits until it has ended.
async fn stop(id: u64, state: State) {
    match state {
        State::Down => {}
        #[cfg(feature = "server")]
        State::InProcess(node) => node.stop().await,
        State::Process { mut process, .. } => {
            process.signal(Signal::CONT);
            process.signal(Signal::TERM);
            ended(id, &mut process).await;
        }
    }
}

async fn ended(id: u64, process: &mut NodeProcess) {
    let how = timeout(LIMIT, process.wait()).await;
    assert!(how.is_ok(), "node {id} did not stop within {LIMIT:?}");
}

fn fresh_dir() -> PathBuf {
    let parent = env::temp_dir();
    loop {
        let number = DIRECTORIES.fetch_add(1, Ordering::Relaxed);
        let dir = parent.join(format!("quorate-test-{}-{number}", std::process::id()));
        match private::create_dir(&dir) {
            Ok(()) => return dir,
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            Err(error) => panic!("cannot create {}: {error}", dir.display()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(node_id: u64, leader_id: u64, term: u64) -> Option<Readiness> {
        let leads = node_id == leader_id;
        Some(Readiness { node_id, leader_id, term, leads, ..Readiness::default() })
    }

    #[test]
    fn a_leader_needs_the_newest_term_and_a_majority() {
        assert_eq!(leader_of(&[answer(1, 2, 5), answer(2, 2, 5), None]), Some(2));
        let alone = [answer(1, 1, 5), None, None];
        assert_eq!(leader_of(&alone), None, "there is no follower");
        let old = [answer(1, 1, 5), answer(2, 1, 5), answer(3, 0, 6)];
        assert_eq!(leader_of(&old), None, "a newer term has begun");
        let dead = [None, answer(2, 1, 5), answer(3, 1, 5)];
        assert_eq!(leader_of(&dead), None, "the leader does not answer");
        assert_eq!(leader_of(&[]), None);
    }
}
