//! The supervisor: starts the nodes, waits for a leader, reports nodes that exit, stops everything.
//!
//! A node that exits is only restarted by the user, with the printed command or from the page of a
//! laboratory; the others keep running. A stop closes the nodes' standard inputs, a second one kills
//! them.

use std::{
    collections::BTreeSet, future::poll_fn, io, path::Path, pin::pin, process::ExitStatus,
    task::Poll,
};

use rustix::process::Signal as Kill;
use tokio::{
    signal::unix::{Signal, SignalKind, signal},
    sync::mpsc,
    time::{Instant, interval, sleep, timeout_at},
};

use crate::local::up::{
    Error, UpOptions,
    directory::{self, Directory},
    members::{self, Members},
    page::{self, Listener, Order, Server},
    screen::{self, Hints, Progress, say},
};
use quorate_harness::node::{
    admin_token,
    certificates::Certificates,
    probe,
    process::{NodeProcess, NodeSpec},
};
use quorate_server::Addresses;
use quorate_storage::DataDir;
use quorate_types::Duration;
#[cfg(feature = "lab")]
use quorate_web::live::Action;

/// The time limit for electing the first leader.
const LEADER_LIMIT: Duration = Duration::from_secs(30);

/// The time limit for the other nodes to become ready after there is a leader.
const FOLLOWERS_LIMIT: Duration = Duration::from_secs(5);

/// The polling interval while the cluster starts.
const PROBE_INTERVAL: Duration = Duration::from_millis(100);

/// How often the members are listed while the cluster runs.
const MEMBERS_INTERVAL: Duration = Duration::from_millis(500);

/// The time limit for stopping; a little more than the limit of each node.
const STOP_LIMIT: Duration = Duration::from_secs(13);

/// The data directory in which the command line looks for a cluster by default.
const DEFAULT_DATA_DIR: &str = "quorate-data";
const DEFAULT_BASE_PORT: u16 = 7400;

/// Runs the cluster until SIGINT, SIGTERM or SIGHUP.
///
/// # Errors
/// The problem and what to do about it, in one line. No process is left running.
pub async fn run(mut options: UpOptions) -> Result<(), Error> {
    options.check()?;
    let mut interrupts = Interrupts::take()?;
    // A new cluster's ports are tried first, so that a conflict leaves no directory behind.
    if options.ephemeral || directory::founders(&options.data_dir).is_none() {
        directory::check_ports(&options.specs(&options.data_dir, false, None))?;
        page::bind(&options).await?;
    }
    let mut directory = Directory::take(&options)?;
    options.auth |= admin_token::file(directory.dir()).exists();
    let ended = run_in(&mut directory, &options, &mut interrupts).await;
    directory.leave();
    ended
}

async fn run_in(
    directory: &mut Directory,
    options: &UpOptions,
    interrupts: &mut Interrupts,
) -> Result<(), Error> {
    let tls = options.tls.then(|| directory.certificates()).transpose()?;
    if options.auth {
        directory.create_token()?;
    }
    let mut specs = options.specs(directory.dir(), !directory.is_founded(), tls.as_ref());
    if directory.is_founded() {
        specs = members::current(directory.dir(), &specs)?;
        let stopped: Vec<_> =
            specs.iter().filter(|spec| !runs_by_hand(spec, options)).cloned().collect();
        if let Some(spec) = stopped.iter().find(|spec| DataDir::is_in_use(&spec.dir)) {
            let what = format!("node {} still runs outside of `up`", spec.id);
            return Err(Error::new(what, how_to_stop(spec)));
        }
        directory::check_ports(&stopped)?;
    }
    let listener = page::bind(options).await?;
    let mut supervisor = Supervisor::start(specs, tls, options)?;
    supervisor.run(options, directory, listener, interrupts).await
}

/// Whether a node that the user started with `--join` is still running, and may stay: without
/// `--expose`, only on loopback.
fn runs_by_hand(spec: &NodeSpec, options: &UpOptions) -> bool {
    let is_local = Addresses::read(&spec.dir).is_ok_and(|bound| bound.client.ip().is_loopback());
    spec.id > u64::from(options.nodes)
        && (is_local || options.expose.is_some())
        && DataDir::is_in_use(&spec.dir)
}

/// Advice on a node that `up` has not started. The lock in its directory has its process id.
fn how_to_stop(spec: &NodeSpec) -> String {
    let pid = std::fs::read_to_string(spec.dir.join("lock")).unwrap_or_default();
    format!("stop it with `kill {}`", pid.trim())
}

/// The signals that stop `up`.
#[derive(Debug)]
struct Interrupts([Signal; 3]);

impl Interrupts {
    fn take() -> Result<Self, Error> {
        let take = |kind| {
            signal(kind).map_err(|error| {
                Error::new(format!("cannot install signal handlers: {error}"), "try again")
            })
        };
        Ok(Self([
            take(SignalKind::interrupt())?,
            take(SignalKind::terminate())?,
            take(SignalKind::hangup())?,
        ]))
    }

    async fn next(&mut self) {
        let [interrupt, terminate, hangup] = &mut self.0;
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
            _ = hangup.recv() => {}
        }
    }
}

/// The nodes; one that has exited has no process.
#[derive(Debug)]
struct Supervisor {
    nodes: Vec<(NodeSpec, Option<NodeProcess>)>,
    tls: Option<Certificates>,
    /// The nodes that the page has killed or paused, and will bring back.
    faulted: BTreeSet<u64>,
    page: Option<Server>,
}

impl Supervisor {
    /// Starts every node, or none.
    fn start(
        specs: Vec<NodeSpec>,
        tls: Option<Certificates>,
        options: &UpOptions,
    ) -> Result<Self, Error> {
        let mut nodes = Vec::new();
        for spec in specs {
            if runs_by_hand(&spec, options) {
                say(format_args!("node {} is already running", spec.id));
                nodes.push((spec, None));
                continue;
            }
            let process = spec.spawn(&options.program).map_err(|error| {
                Error::new(
                    format!("cannot start node {}: {error}", spec.id),
                    format!("check that {} is executable", options.program.display()),
                )
            })?;
            nodes.push((spec, Some(process)));
        }
        Ok(Self { nodes, tls, faulted: BTreeSet::new(), page: None })
    }

    async fn run(
        &mut self,
        options: &UpOptions,
        directory: &mut Directory,
        listener: Listener,
        interrupts: &mut Interrupts,
    ) -> Result<(), Error> {
        let leader = tokio::select! {
            leader = self.wait_for_leader(directory.dir(), options.ephemeral) => leader,
            () = interrupts.next() => {
                self.stop(interrupts).await;
                return Ok(());
            }
        };
        let ready = leader.and_then(|leader| {
            directory.found()?;
            directory.write_endpoints(&self.specs(), self.tls.as_ref())?;
            Ok((
                leader,
                Members::new(directory.dir(), options.nodes, &self.specs(), self.tls.as_ref())?,
            ))
        });
        let (leader, members) = match ready {
            Ok(ready) => ready,
            Err(error) => {
                self.stop(interrupts).await;
                return Err(error);
            }
        };
        let specs = self.specs();
        let ca = options.tls.then(|| directory.ca_file());
        let endpoints = needs_endpoints(options);
        let token = options.auth.then(|| admin_token::file(directory.dir()));
        if let Some(file) = &token {
            members.check_token(file).await;
        }
        let ca = ca.as_deref();
        let token = token.as_deref();
        let hints = Hints { typed_as: &options.typed_as, endpoints, ca, token };
        if let Some(first) = specs.first()
            && options.restore.is_some()
        {
            screen::restore_report(first);
        }
        if let Some(host) = &options.expose {
            screen::warn_of_exposure(host, specs[0].addresses.client.port(), options.auth);
        }
        screen::welcome(&specs, leader, hints, directory.dir(), page::url(&listener));
        let (server, orders) = page::serve(listener, members.client.clone(), options);
        self.page = Some(server);
        self.watch(options, directory, members, orders, interrupts).await
    }

    fn specs(&self) -> Vec<NodeSpec> {
        self.nodes.iter().map(|(spec, _)| spec.clone()).collect()
    }

    /// Waits until there is a leader with followers. Returns an error if a node fails.
    async fn wait_for_leader(&mut self, dir: &Path, is_ephemeral: bool) -> Result<u64, Error> {
        let specs = self.specs();
        let mut progress = Progress::new();
        let led = {
            let mut elected =
                pin!(timeout_at(Instant::now() + LEADER_LIMIT, elected(&specs, &mut progress)));
            tokio::select! {
                led = &mut elected => led.map_err(|_| None),
                died = first_failure(&mut self.nodes) => Err(Some(died)),
            }
        };
        progress.clear();
        let logs = if is_ephemeral {
            "start without --ephemeral to keep the nodes' logs".to_owned()
        } else {
            format!("see {}/node-*/node.log", dir.display())
        };
        led.map_err(|died| match died {
            None => Error::new(format!("no leader after {LEADER_LIMIT:?}"), logs),
            Some((id, how)) => {
                let words = specs.iter().find(|spec| spec.id == id).and_then(NodeSpec::last_words);
                let words = words.map(|words| format!(": {words}")).unwrap_or_default();
                Error::new(
                    format!("node {id} exited during startup ({}){words}", summary(&how)),
                    logs,
                )
            }
        })
    }

    /// Reports nodes that exit and carries out the page's orders, until a signal arrives.
    async fn watch(
        &mut self,
        options: &UpOptions,
        directory: &Directory,
        mut members: Members,
        mut orders: mpsc::Receiver<Order>,
        interrupts: &mut Interrupts,
    ) -> Result<(), Error> {
        // The nodes that this `up` has started, as opposed to those started by hand.
        let mut own = BTreeSet::new();
        loop {
            for (spec, _) in self.nodes.iter().filter(|(_, process)| process.is_some()) {
                own.insert(spec.id);
            }
            let follow = async {
                members.refresh(directory).await;
                sleep(MEMBERS_INTERVAL).await;
            };
            let (id, how) = tokio::select! {
                () = follow => continue,
                died = first_end(&mut self.nodes) => died,
                Some(order) = orders.recv() => match order {
                    #[cfg(feature = "lab")]
                    Order { node, action, done } => {
                        let _gone = done.send(self.obey(node, action, options, &members).await);
                        continue;
                    }
                },
                () = interrupts.next() => {
                    drop(orders);
                    self.stop(interrupts).await;
                    for (spec, _) in &self.nodes {
                        if DataDir::is_in_use(&spec.dir) {
                            own.remove(&spec.id);
                        }
                    }
                    for id in members.ids().filter(|id| !own.contains(id)) {
                        say(format_args!("node {id} was started by hand, so `up` does not stop it"));
                    }
                    return Ok(());
                }
            };
            self.faulted.remove(&id);
            let ended = matches!(&how, Ok(status) if status.success());
            if ended {
                members.refresh(directory).await;
            }
            if members.is_removed(id) {
                continue;
            }
            for (spec, _) in self.nodes.iter_mut().filter(|(spec, _)| spec.id == id) {
                // If its data is lost, it must not create a second cluster.
                spec.bootstrap = false;
                let what = if ended { "stopped" } else { "died" };
                say(format_args!(
                    "node {id} {what} ({}); its log: {}\nto restart it:\n  {}",
                    summary(&how),
                    spec.log().display(),
                    spec.shell_command(&options.typed_as)
                ));
            }
            if self.nodes.iter().all(|(_, process)| process.is_none())
                && self.faulted.is_empty()
                && members.ids().all(|id| own.contains(&id))
            {
                return Err(Error::new(
                    "all nodes have stopped",
                    "run `up` again; the data is kept",
                ));
            }
        }
    }

    /// Begins or ends a fault of a node's process. Idempotent.
    #[cfg(feature = "lab")]
    async fn obey(
        &mut self,
        id: u64,
        action: Action,
        options: &UpOptions,
        members: &Members,
    ) -> Result<(), String> {
        let by_hand = || format!("node {id} was started by hand, so `up` cannot kill or pause it");
        let (spec, slot) =
            self.nodes.iter_mut().find(|node| node.0.id == id).ok_or_else(by_hand)?;
        match (action, slot.as_mut()) {
            (Action::Kill, Some(process)) => {
                process.signal(Kill::KILL);
                let _killed = process.wait().await;
                *slot = None;
                say(format_args!("node {id} was killed from the web page"));
            }
            (Action::Pause, Some(process)) => process.freeze(),
            (Action::Resume, Some(process)) => process.signal(Kill::CONT),
            (Action::Kill | Action::Pause, None) if DataDir::is_in_use(&spec.dir) => {
                return Err(by_hand());
            }
            (Action::Start, None) if members.is_removed(id) || DataDir::is_in_use(&spec.dir) => {}
            (Action::Start, None) => {
                // If its data is lost, it must not create a second cluster.
                spec.bootstrap = false;
                let started = spec.spawn(&options.program);
                *slot = Some(started.map_err(|why| format!("cannot start node {id}: {why}"))?);
                say(format_args!("node {id} was started again"));
            }
            (Action::Kill, None) => {}
            (Action::Pause | Action::Resume, None) | (Action::Start, Some(_)) => return Ok(()),
        }
        match action {
            Action::Kill | Action::Pause => self.faulted.insert(id),
            Action::Resume | Action::Start => self.faulted.remove(&id),
        };
        Ok(())
    }

    /// Stops all nodes and waits for them; kills them on a second signal or after the time limit.
    async fn stop(&mut self, interrupts: &mut Interrupts) {
        say("stopping; press Ctrl-C again to kill the nodes");
        let faulted = self.nodes.iter_mut().filter(|(spec, _)| self.faulted.contains(&spec.id));
        for paused in faulted.filter_map(|(_, process)| process.as_mut()) {
            paused.signal(Kill::CONT);
        }
        if let Some(page) = self.page.take() {
            page.stop().await;
        }
        for (_, process) in &mut self.nodes {
            if let Some(process) = process {
                process.close();
            }
        }
        let deadline = Instant::now() + STOP_LIMIT;
        tokio::select! {
            stopped = timeout_at(deadline, self.all_ended()) => {
                if stopped.is_err() {
                    say(format_args!("killing the nodes that did not stop within {STOP_LIMIT:?}"));
                }
            }
            () = interrupts.next() => say("killing"),
        }
        for (_, process) in &mut self.nodes {
            if let Some(process) = process {
                process.signal(Kill::KILL);
            }
        }
        self.all_ended().await;
    }

    async fn all_ended(&mut self) {
        while self.nodes.iter().any(|(_, process)| process.is_some()) {
            let _ended = first_end(&mut self.nodes).await;
        }
    }
}

/// Waits until there is a leader and all nodes are ready, or the time limit for followers has
/// passed. Returns the leader.
async fn elected(specs: &[NodeSpec], progress: &mut Progress) -> u64 {
    let mut ticks = interval(PROBE_INTERVAL);
    let mut others_by = None;
    loop {
        ticks.tick().await;
        let mut ready = 0;
        let mut leader = None;
        let answers = probe::all(specs.iter().map(|spec| spec.addresses.admin)).await;
        for readiness in answers.into_iter().flatten() {
            ready += usize::from(readiness.ready);
            // The leader may be a member that `up` has not started, and so does not probe.
            let elsewhere =
                readiness.ready && specs.iter().all(|spec| spec.id != readiness.leader_id);
            leader = leader.or((readiness.leads || elsewhere).then_some(readiness.leader_id));
        }
        let of = specs.len();
        let who = if leader.is_some() { "" } else { ", no leader yet" };
        progress.show(format!("starting: {ready} of {of} nodes are ready{who}"));
        if let Some(leader) = leader {
            let late = *others_by.get_or_insert_with(|| Instant::now() + FOLLOWERS_LIMIT);
            if ready == of || Instant::now() > late {
                return leader;
            }
        }
    }
}

/// Waits until a node exits, and removes its process. Never returns if there is none left.
async fn first_end(nodes: &mut [(NodeSpec, Option<NodeProcess>)]) -> (u64, io::Result<ExitStatus>) {
    let (at, how) = {
        let mut waits: Vec<_> = nodes
            .iter_mut()
            .enumerate()
            .filter_map(|(at, (_, process))| Some((at, Box::pin(process.as_mut()?.wait()))))
            .collect();
        poll_fn(|context| {
            for (at, wait) in &mut waits {
                if let Poll::Ready(how) = wait.as_mut().poll(context) {
                    return Poll::Ready((*at, how));
                }
            }
            Poll::Pending
        })
        .await
    };
    nodes[at].1 = None;
    (nodes[at].0.id, how)
}

/// Like `first_end`, but ignores nodes that exit with success, as removed ones do.
async fn first_failure(
    nodes: &mut [(NodeSpec, Option<NodeProcess>)],
) -> (u64, io::Result<ExitStatus>) {
    loop {
        let (id, how) = first_end(nodes).await;
        if !how.as_ref().is_ok_and(ExitStatus::success) {
            return (id, how);
        }
    }
}

/// How a process ended, as text: `exit status: 1`, `signal: 9 (SIGKILL)`.
fn summary(how: &io::Result<ExitStatus>) -> String {
    match how {
        Ok(status) => status.to_string(),
        Err(error) => format!("unknown: {error}"),
    }
}

/// Whether the command line needs `--endpoints` to find this cluster.
fn needs_endpoints(options: &UpOptions) -> bool {
    let default_dir = Path::new(DEFAULT_DATA_DIR);
    let found_by_file = !options.ephemeral
        && options.data_dir.strip_prefix(".").unwrap_or(&options.data_dir) == default_dir;
    let hidden_by_file = default_dir.join("endpoints").exists();
    let found_by_port =
        options.base_port == DEFAULT_BASE_PORT && options.nodes <= 3 && !hidden_by_file;
    // The default ports do not lead to the CA file.
    !found_by_file && (options.tls || !found_by_port)
}
