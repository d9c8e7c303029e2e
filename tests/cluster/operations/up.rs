//! Tests of `quorate up`: it starts a cluster, reports nodes that exit, and leaves nothing behind.

use std::{
    fs,
    path::Path,
    process::{Output, Stdio},
    time::Duration,
};

use rustix::process::{Pid, Signal, kill_process, test_kill_process};
use tempfile::TempDir;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncRead, BufReader, Lines},
    process::{Child, Command},
    time::timeout,
};

use quorate::client::Client;

pub(crate) use crate::ports::free_base_port;
use crate::{LIMIT, PROGRAM, eventually};

/// A running `up` and its directory.
pub(crate) struct Up {
    child: Child,
    pub(crate) pid: Pid,
    out: Lines<BufReader<Box<dyn AsyncRead + Unpin>>>,
    pub(crate) err: Lines<BufReader<Box<dyn AsyncRead + Unpin>>>,
    pub(crate) dir: TempDir,
    pub(crate) base_port: u16,
}

impl Up {
    /// Starts three nodes and waits for the table.
    async fn start() -> Self {
        Self::start_over(tempfile::tempdir().expect("a directory")).await
    }

    /// The same with a directory that may contain a cluster, on its own ports.
    async fn start_over(dir: TempDir) -> Self {
        Self::start_with(dir, &[]).await
    }

    /// The same with additional flags.
    pub(crate) async fn start_with(dir: TempDir, more: &[&str]) -> Self {
        let base_port = free_base_port();
        let mut child = command(dir.path(), base_port, more).spawn().expect("it starts");
        let lines = |pipe: Box<dyn AsyncRead + Unpin>| BufReader::new(pipe).lines();
        let out = lines(Box::new(child.stdout.take().expect("piped")));
        let err = lines(Box::new(child.stderr.take().expect("piped")));
        let pid = Pid::from_raw(child.id().expect("it runs").cast_signed()).expect("an id");
        let mut up = Self { child, pid, out, err, dir, base_port };
        let table = up.say("leader").await;
        assert!(table.contains("127.0.0.1"), "{table}");
        up
    }

    /// The next line of standard output that contains `words`.
    pub(crate) async fn say(&mut self, words: &str) -> String {
        line_with(&mut self.out, words).await
    }

    /// The same for standard error.
    pub(crate) async fn talk(&mut self, words: &str) -> String {
        line_with(&mut self.err, words).await
    }

    /// The process ids of its nodes, from the lock files in their directories.
    pub(crate) fn nodes(&self) -> Vec<Pid> {
        let exists =
            |id: &u16| *id == 1 || self.dir.path().join(format!("quorate-data/node-{id}")).exists();
        (1..=3).filter(exists).map(|id| node_pid(self.dir.path(), id)).collect()
    }

    /// Stops it; returns its nodes and the directory, which is removed when dropped.
    pub(crate) async fn end(mut self, signal: Signal) -> (Vec<Pid>, TempDir) {
        let nodes = self.nodes();
        kill_process(self.pid, signal).expect("it runs");
        timeout(LIMIT, self.child.wait()).await.expect("it ends").expect("its end is seen");
        (nodes, self.dir)
    }
}

async fn line_with(
    lines: &mut Lines<BufReader<Box<dyn AsyncRead + Unpin>>>,
    words: &str,
) -> String {
    let mut seen = Vec::new();
    loop {
        let line = timeout(LIMIT, lines.next_line()).await;
        let line = line.unwrap_or_else(|_| panic!("no line says {words:?}, only {seen:?}"));
        match line.expect("lines are text") {
            Some(line) if line.contains(words) => return line,
            Some(line) => seen.push(line),
            None => panic!("no line said {words:?}, only {seen:?}"),
        }
    }
}

fn command(dir: &Path, base_port: u16, more: &[&str]) -> Command {
    let mut command = Command::new(PROGRAM);
    command
        .arg("up")
        .args(["--base-port", &base_port.to_string()])
        .args(more)
        .current_dir(dir)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true);
    command
}

/// Runs an `up` that must be refused; returns its output.
pub(crate) async fn refused(dir: &Path, base_port: u16, more: &[&str]) -> String {
    let output = timeout(LIMIT, command(dir, base_port, more).output()).await;
    let Output { status, stdout, stderr } = output.expect("it ends").expect("it starts");
    let words = String::from_utf8(stderr).expect("text");
    assert_eq!(status.code(), Some(1), "{words}");
    assert!(stdout.is_empty(), "a refusal is talk, not data");
    assert_eq!(words.lines().count(), 1, "one line names it and the way out: {words}");
    words
}

fn node_pid(dir: &Path, id: u16) -> Pid {
    let lock = dir.join(format!("quorate-data/node-{id}/lock"));
    let text = fs::read_to_string(lock).expect("the node holds its directory");
    Pid::from_raw(text.trim().parse().expect("a process id")).expect("not zero")
}

pub(crate) async fn are_gone(nodes: &[Pid]) {
    eventually("the nodes to be gone", async || {
        nodes.iter().all(|node| test_kill_process(*node).is_err()).then_some(())
    })
    .await;
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn other_ports_over_existing_data_are_fine() {
    let up = Up::start().await;
    let client = |base_port: u16, node: u16| {
        let endpoint = format!("127.0.0.1:{}", base_port + node);
        Client::builder().endpoints([endpoint]).build().expect("an endpoint")
    };
    client(up.base_port, 1).kv().set("a", "1").await.expect("written");
    let (nodes, dir) = up.end(Signal::INT).await;
    are_gone(&nodes).await;

    let up = Up::start_over(dir).await;
    for node in 1..=3 {
        let kv = client(up.base_port, node);
        let value = kv.kv().get("a").await.expect("read").map(|kv| kv.value);
        assert_eq!(value.as_deref(), Some(&b"1"[..]), "node {node}");
        kv.kv().set(format!("b{node}"), "2").await.expect("written at each node");
    }
    up.end(Signal::INT).await;
}

#[tokio::test]
async fn ctrl_c_stops_every_node() {
    let up = Up::start().await;
    let data = up.dir.path().join("quorate-data");
    let ports: Vec<_> = (1..=3).map(|id| format!("127.0.0.1:{}", up.base_port + id)).collect();
    let written =
        eventually("the endpoints", async || fs::read_to_string(data.join("endpoints")).ok()).await;
    assert_eq!(written.trim(), ports.join(","));
    let (nodes, _dir) = up.end(Signal::INT).await;
    are_gone(&nodes).await;
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn up_makes_certificates_that_the_command_line_finds() {
    let run = async |dir: &Path, args: &[&str]| {
        let mut command = Command::new(PROGRAM);
        for variable in ["QUORATE_ENDPOINTS", "QUORATE_CONFIG", "QUORATE_TLS_CA"] {
            command.env_remove(variable);
        }
        command.args(args).current_dir(dir).stdin(Stdio::null()).kill_on_drop(true);
        let output = timeout(LIMIT, command.output()).await.expect("it ends").expect("it starts");
        let text = |bytes| String::from_utf8(bytes).expect("text");
        (output.status.code(), text(output.stdout), text(output.stderr))
    };
    let flags = ["--tls", "--lab"];
    let mut up = Up::start_with(tempfile::tempdir().expect("a directory"), &flags).await;
    let grpcurl = up.say("grpcurl").await;
    let data = up.dir.path().join("quorate-data");
    let ca = fs::canonicalize(data.join("ca.pem")).expect("it lies beside the endpoints");
    assert!(grpcurl.contains(&format!("-cacert {}", ca.display())), "{grpcurl}");
    let put = run(up.dir.path(), &["kv", "put", "a", "1"]).await;
    assert_eq!(put.0, Some(0), "{put:?}");
    let healed = run(up.dir.path(), &["lab", "heal"]).await;
    assert_eq!((healed.0, healed.1.lines().count()), (Some(0), 3), "{healed:?}");
    let peer = format!("127.0.0.1:{}", up.base_port + 14);
    let start = format!("exec {}", run(up.dir.path(), &["cluster", "add", &peer]).await.1);
    let mut shell = Command::new("sh");
    shell.args(["-c", &start]).current_dir(&up.dir).stderr(Stdio::null()).kill_on_drop(true);
    let mut fourth = shell.spawn().expect("a shell");
    let members = run(up.dir.path(), &["cluster", "members", "--until-stable"]).await;
    assert!(members.1.contains("4   voter"), "the printed command has certificates: {members:?}");
    fourth.kill().await.expect("it ran");
    let endpoint = format!("127.0.0.1:{}", up.base_port + 2);
    let blind = run(up.dir.path(), &["--endpoints", &endpoint, "kv", "get", "a"]).await;
    assert_eq!(blind.0, Some(78), "{blind:?}");
    assert!(blind.2.contains("the node requires TLS") && blind.2.contains("--tls-ca"), "{blind:?}");
    let made = fs::read(&ca).expect("it is there");
    let (nodes, dir) = up.end(Signal::INT).await;
    are_gone(&nodes).await;
    assert!(!ca.exists(), "no node uses it any more");

    let plain = Up::start_over(dir).await;
    let got = run(plain.dir.path(), &["kv", "get", "a"]).await;
    assert_eq!(got.1.trim_end(), "1", "the same data without TLS: {got:?}");
    let (nodes, dir) = plain.end(Signal::INT).await;
    are_gone(&nodes).await;

    let again = Up::start_with(dir, &["--tls"]).await;
    eventually("the CA to lie there again", async || ca.exists().then_some(())).await;
    assert_eq!(fs::read(&ca).expect("it is there"), made, "the certificates are used again");
    again.end(Signal::INT).await;
}

#[tokio::test]
async fn a_closed_terminal_stops_every_node() {
    let up = Up::start().await;
    let (nodes, _dir) = up.end(Signal::HUP).await;
    are_gone(&nodes).await;
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn kill_9_leaves_nothing_behind() {
    let up = Up::start().await;
    let (nodes, _dir) = up.end(Signal::KILL).await;
    are_gone(&nodes).await;
}

#[tokio::test]
async fn a_second_ctrl_c_kills() {
    let mut up = Up::start().await;
    let nodes = up.nodes();
    for node in &nodes {
        kill_process(*node, Signal::STOP).expect("it runs");
    }
    kill_process(up.pid, Signal::INT).expect("it runs");
    up.talk("press Ctrl-C again to kill").await;
    kill_process(up.pid, Signal::INT).expect("it runs");
    timeout(Duration::from_secs(10), up.child.wait()).await.expect("no drain").expect("ended");
    are_gone(&nodes).await;
}

#[tokio::test]
async fn a_dead_node_is_announced_with_the_command_that_restarts_it() {
    let mut up = Up::start().await;
    let dead = node_pid(up.dir.path(), 2);
    kill_process(dead, Signal::KILL).expect("it runs");
    let words = up.talk("node 2 died").await;
    assert!(words.contains("SIGKILL"), "{words}");
    let restart = up.talk(" node --id 2 ").await;
    let elsewhere = tempfile::tempdir().expect("a directory");
    let mut again = Command::new("sh")
        .args(["-c", &format!("exec {restart}")])
        .current_dir(&elsewhere)
        .stdin(Stdio::null())
        .stderr(Stdio::null())
        .kill_on_drop(true)
        .spawn()
        .expect("a shell");
    let admin = format!("127.0.0.1:{}", up.base_port + 22).parse().expect("an address");
    eventually("the node to be back", async || {
        crate::page(admin, "/readyz").filter(|(code, _)| *code == 200)
    })
    .await;
    let (nodes, dir) = up.end(Signal::INT).await;
    let by_hand = again.id().map(u32::cast_signed).and_then(Pid::from_raw).expect("it runs on");
    are_gone(&[nodes[0], nodes[2]]).await;
    test_kill_process(by_hand).expect("what a person started is a person's to stop");
    let words = refused(dir.path(), free_base_port(), &[]).await;
    assert!(words.contains("node 2 still runs"), "{words}");
    assert!(words.contains(&format!("`kill {}`", by_hand.as_raw_nonzero())), "{words}");
    again.kill().await.expect("it ran");
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn what_stands_in_the_way_is_named_and_nothing_starts() {
    let up = Up::start().await;
    let (dir, base) = (up.dir.path(), up.base_port);
    let other = tempfile::tempdir().expect("a directory");
    let taken = refused(other.path(), base, &[]).await;
    assert!(taken.contains(&format!("127.0.0.1:{}", base + 1)), "{taken}");
    assert!(taken.contains("--base-port"), "{taken}");
    assert!(!other.path().join("quorate-data").exists(), "nothing was made");

    let used = refused(dir, free_base_port(), &[]).await;
    assert!(used.contains("is in use by another `quorate up`"), "{used}");
    let (_, dir) = up.end(Signal::INT).await;
    let size = refused(dir.path(), free_base_port(), &["--nodes", "5"]).await;
    assert!(size.contains("was created with --nodes 3, not 5"), "{size}");
}

#[tokio::test]
async fn with_dns_it_prints_a_dig_command_that_finds_the_nodes() {
    if !crate::skip::installed("dig") {
        return;
    }
    let mut up = Up::start_with(tempfile::tempdir().expect("a directory"), &["--dns"]).await;
    let line = up.say("dig @").await;
    eventually("dig to find three nodes", async || {
        let dig = Command::new("dig").args(line.split_whitespace().skip(1)).output().await;
        let dig = dig.expect("dig starts");
        String::from_utf8_lossy(&dig.stdout).contains("ANSWER: 3,").then_some(())
    })
    .await;
    up.end(Signal::INT).await;
}
