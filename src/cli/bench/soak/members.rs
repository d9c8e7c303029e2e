//! The nodes of a soak test: child processes that are killed, restarted and monitored. The
//! schedule is in `run`.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

use rustix::process::Signal;
use tokio::time::{Instant, interval, timeout};

use crate::{
    cli::Error,
    local::{
        probe,
        process::{NodeProcess, NodeSpec},
    },
    testing::addresses,
};
use quorate_types::Duration;

/// The time limit for the whole cluster to become ready.
const READY_LIMIT: Duration = Duration::from_secs(30);

/// The time limit for a killed process to exit.
const END_LIMIT: Duration = Duration::from_secs(10);

const LOOK_INTERVAL: Duration = Duration::from_millis(50);

/// The nodes. Dropping them kills them and deletes their data, unless [`Members::keep`] was called.
#[derive(Debug)]
pub(super) struct Members {
    dir: PathBuf,
    program: PathBuf,
    nodes: BTreeMap<u64, Member>,
    keep: bool,
}

#[derive(Debug)]
struct Member {
    spec: NodeSpec,
    process: Option<NodeProcess>,
}

impl Members {
    /// Starts nodes with empty data directories below `dir` and waits until all are ready.
    pub(super) async fn start(dir: PathBuf, nodes: u8) -> Result<Self, Error> {
        fs::create_dir(&dir)
            .map_err(|why| Error::failed(format!("cannot create {}: {why}", dir.display())))?;
        let program = std::env::current_exe()
            .map_err(|why| Error::failed(format!("cannot find the path of this program: {why}")))?;
        let reserved = addresses::reserve(nodes);
        let members: Vec<_> = (1..).zip(&reserved).map(|(id, a)| (id, a.peer)).collect();
        let nodes = (1..).zip(reserved).map(|(id, addresses)| {
            let dir = dir.join(format!("node-{id}"));
            let (members, flags) = (members.clone(), Vec::new());
            let spec = NodeSpec {
                id,
                dir,
                addresses,
                members,
                join: Vec::new(),
                bootstrap: true,
                restore: None,
                tls: None,
                flags,
            };
            (id, Member { spec, process: None })
        });
        let mut members = Self { nodes: nodes.collect(), dir, program, keep: false };
        members.start_all()?;
        members.wait_until_ready().await?;
        Ok(members)
    }

    /// Starts every stopped node.
    pub(super) fn start_all(&mut self) -> Result<(), Error> {
        for (id, member) in &mut self.nodes {
            if member.process.is_none() {
                let started = member.spec.spawn(&self.program);
                let why = |error| Error::failed(format!("cannot start node {id}: {error}"));
                member.process = Some(started.map_err(why)?);
            }
        }
        Ok(())
    }

    /// The nodes' client addresses.
    pub(super) fn endpoints(&self) -> Vec<String> {
        self.nodes.values().map(|member| member.spec.addresses.client.to_string()).collect()
    }

    /// Kills a node with SIGKILL and waits until it has exited. Does nothing if it is stopped.
    pub(super) async fn kill(&mut self, id: u64) {
        let process = self.nodes.get_mut(&id).and_then(|member| member.process.take());
        if let Some(mut process) = process {
            process.signal(Signal::KILL);
            // SIGKILL cannot be ignored; dropping the handle reaps the process if this timed out.
            let _gone = timeout(END_LIMIT, process.wait()).await;
        }
    }

    /// Whether every node is running and ready.
    pub(super) async fn are_ready(&self) -> bool {
        let admins = self.nodes.values().map(|member| member.spec.addresses.admin);
        let answers = probe::all(admins).await;
        answers.iter().all(|answer| answer.as_ref().is_some_and(|answer| answer.ready))
    }

    /// Waits until all nodes are ready.
    pub(super) async fn wait_until_ready(&mut self) -> Result<(), Error> {
        let give_up = Instant::now() + READY_LIMIT;
        let mut ticks = interval(LOOK_INTERVAL);
        while !self.are_ready().await {
            self.check_processes().await?;
            if Instant::now() > give_up {
                return Err(Error::failed(format!(
                    "the nodes are not ready after {READY_LIMIT:?}"
                )));
            }
            ticks.tick().await;
        }
        Ok(())
    }

    /// Returns an error if a node exited without having been killed.
    pub(super) async fn check_processes(&mut self) -> Result<(), Error> {
        for (id, member) in &mut self.nodes {
            let Some(process) = &mut member.process else { continue };
            if timeout(Duration::ZERO, process.wait()).await.is_ok() {
                let words = member.spec.last_words().unwrap_or_default();
                return Err(Error::failed(format!("node {id} exited unexpectedly: {words}")));
            }
        }
        Ok(())
    }

    /// The resident memory of each running node, in kilobytes; empty if the system does not report
    /// it.
    pub(super) fn resident_kilobytes(&self) -> Vec<(u64, u64)> {
        let running =
            self.nodes.iter().filter_map(|(id, member)| Some((id, member.process.as_ref()?)));
        running.filter_map(|(id, process)| Some((*id, resident(process)?))).collect()
    }

    /// The size of the nodes' data on disk, in bytes.
    pub(super) fn disk_bytes(&self) -> u64 {
        bytes_below(&self.dir)
    }

    /// Keeps the data and returns its path.
    pub(super) fn keep(&mut self) -> &Path {
        self.keep = true;
        &self.dir
    }
}

impl Drop for Members {
    fn drop(&mut self) {
        for member in self.nodes.values_mut() {
            if let Some(process) = &mut member.process {
                process.kill_and_reap();
            }
        }
        if !self.keep {
            let _left = fs::remove_dir_all(&self.dir);
        }
    }
}

fn resident(process: &NodeProcess) -> Option<u64> {
    let status = fs::read_to_string(format!("/proc/{}/status", process.id())).ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    line.trim().strip_suffix("kB")?.trim().parse().ok()
}

fn bytes_below(dir: &Path) -> u64 {
    let Ok(entries) = fs::read_dir(dir) else { return 0 };
    let of = |entry: fs::DirEntry| match entry.metadata() {
        Ok(found) if found.is_dir() => bytes_below(&entry.path()),
        Ok(found) => found.len(),
        Err(_) => 0,
    };
    entries.flatten().map(of).sum()
}
