//! Three nodes as processes of the program `quorate`. `QUORATE_PROGRAM` is its path.

use std::{
    env,
    ffi::OsStr,
    net::{Ipv4Addr, SocketAddr, TcpListener},
    path::{Path, PathBuf},
    process,
};

use serde_json::Value;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    process::Command,
};

use super::process::{Process, eventually};
use crate::Result;

/// The longest response of `/readyz` that is read, in bytes.
const READINESS_BYTES_MAX: u64 = 64 * 1024;

struct Node {
    client: SocketAddr,
    peer: SocketAddr,
    admin: SocketAddr,
    /// `None` while it is killed.
    process: Option<Process>,
    is_frozen: bool,
}

/// A cluster whose nodes keep their addresses. A node is named by its id, 1 to 3.
pub(crate) struct Cluster {
    nodes: Vec<Node>,
    folder: PathBuf,
    /// The backup that the nodes were last restored from.
    backup: Option<PathBuf>,
}

impl Cluster {
    /// Starts the nodes with their data and logs in `folder`, without waiting for them.
    pub(crate) fn start(folder: &Path) -> Result<Self> {
        // No other program uses this address, so a port stays free while its node is down.
        let [_, a, b, c] = process::id().to_be_bytes();
        let host = Ipv4Addr::new(127, a + 1, b, c);
        // All listeners are open at once, so that their ports differ.
        let mut listeners = Vec::new();
        let mut address = || -> Result<SocketAddr> {
            let listener = TcpListener::bind((host, 0))?;
            let address = listener.local_addr()?;
            listeners.push(listener);
            Ok(address)
        };
        let mut nodes = Vec::new();
        for _ in 0..3 {
            let (client, peer, admin) = (address()?, address()?, address()?);
            nodes.push(Node { client, peer, admin, process: None, is_frozen: false });
        }
        drop(listeners);
        let mut cluster = Self { nodes, folder: folder.to_owned(), backup: None };
        cluster.heal()?;
        Ok(cluster)
    }

    /// The nodes' addresses for clients.
    pub(crate) fn endpoints(&self) -> Vec<String> {
        self.nodes.iter().map(|node| node.client.to_string()).collect()
    }

    /// A command that finds this cluster, and inherits no other settings of Quorate.
    pub(crate) fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new(program);
        for (name, _) in env::vars_os() {
            if name.as_encoded_bytes().starts_with(b"QUORATE_") {
                command.env_remove(name);
            }
        }
        command.env("QUORATE_ENDPOINTS", self.endpoints().join(","));
        command
    }

    /// The command `quorate` with these words, which are separated by spaces.
    pub(crate) fn quorate(&self, words: &str) -> Command {
        let mut command = self.command(env::var_os("QUORATE_PROGRAM").unwrap_or("quorate".into()));
        command.args(words.split(' '));
        command
    }

    /// Waits until all nodes that are neither killed nor frozen are ready and follow one of them.
    pub(crate) async fn leader(&self) -> Result<usize> {
        eventually(async || {
            let mut active = Vec::new();
            for (id, node) in (1..).zip(&self.nodes) {
                if node.process.is_some() && !node.is_frozen {
                    active.push((id, leader_of(node.admin).await?));
                }
            }
            let (_, leader) = *active.first().ok_or("no node runs")?;
            let is_agreed = active.iter().all(|&(_, other)| other == leader);
            if is_agreed && active.contains(&(leader, leader)) {
                return Ok(leader);
            }
            Err(format!("the nodes and their leaders are {active:?}").into())
        })
        .await
    }

    /// Sends SIGKILL to a node.
    pub(crate) async fn kill(&mut self, id: usize) -> Result<()> {
        self.nodes[id - 1].process.take().ok_or("the node is killed already")?.kill().await
    }

    /// Sends SIGSTOP to a node.
    pub(crate) fn freeze(&mut self, id: usize) -> Result<()> {
        let node = &mut self.nodes[id - 1];
        node.is_frozen = true;
        node.process.as_ref().ok_or("the node is killed")?.freeze()
    }

    /// Continues frozen nodes and starts killed ones. It fails if a node has ended by itself.
    pub(crate) fn heal(&mut self) -> Result<()> {
        for id in 1..=self.nodes.len() {
            if self.nodes[id - 1].process.is_none() {
                self.nodes[id - 1].process = Some(self.start_node(id)?);
            }
            let node = &mut self.nodes[id - 1];
            let process = node.process.as_mut().expect("it was just started");
            process.check_running().map_err(|error| format!("node {id}: {error}"))?;
            process.thaw()?;
            node.is_frozen = false;
        }
        Ok(())
    }

    /// Kills all nodes, and starts them from a backup with empty data directories.
    pub(crate) async fn restore(&mut self, backup: &Path) -> Result<()> {
        for id in 1..=self.nodes.len() {
            self.kill(id).await?;
            std::fs::remove_dir_all(self.folder.join(format!("node{id}")))?;
        }
        self.backup = Some(backup.to_owned());
        self.heal()?;
        self.leader().await.map(drop)
    }

    fn start_node(&self, id: usize) -> Result<Process> {
        let Node { client, peer, admin, .. } = &self.nodes[id - 1];
        let members = (1..).zip(&self.nodes).map(|(id, node)| format!("{id}={}", node.peer));
        let members = members.collect::<Vec<_>>().join(",");
        let mut command = self.quorate(&format!(
            "node --id {id} --listen {client} --peer-listen {peer} --admin-listen {admin} \
             --initial-cluster {members}"
        ));
        command.arg("--data-dir").arg(self.folder.join(format!("node{id}")));
        match &self.backup {
            Some(backup) => command.arg("--restore").arg(backup),
            None => command.arg("--bootstrap"),
        };
        Process::start(&mut command, &self.folder.join(format!("node{id}.log")))
    }
}

/// The leader that a node follows. It fails unless the node is ready.
async fn leader_of(admin: SocketAddr) -> Result<usize> {
    let mut connection = TcpStream::connect(admin).await?;
    let request = format!("GET /readyz HTTP/1.1\r\nHost: {admin}\r\nConnection: close\r\n\r\n");
    connection.write_all(request.as_bytes()).await?;
    let mut response = String::new();
    connection.take(READINESS_BYTES_MAX).read_to_string(&mut response).await?;
    let (_, body) = response.split_once("\r\n\r\n").ok_or("/readyz has no body")?;
    let readiness: Value = serde_json::from_str(body)?;
    match readiness["leader_id"].as_u64() {
        Some(leader) if readiness["ready"] == true => Ok(usize::try_from(leader)?),
        _ => Err(format!("the node at {admin} is not ready: {}", readiness["reason"]).into()),
    }
}
