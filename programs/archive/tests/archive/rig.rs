//! One real node, a directory for its archive, and the two programs.

use std::{
    env, fs,
    path::PathBuf,
    process::{self, Child, Command, Output, Stdio},
    sync::atomic::{AtomicU8, Ordering},
    thread::sleep,
    time::{Duration, Instant},
};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;

const WAIT_TIMEOUT: Duration = Duration::from_secs(90);

/// A process that is killed when this is dropped.
pub struct Running(Child);

impl Running {
    pub fn spawn(command: &mut Command) -> Self {
        Self::with_output(command, Stdio::null())
    }

    pub fn with_output(command: &mut Command, output: impl Into<Stdio>) -> Self {
        Self(command.stdout(output).spawn().expect("the program starts"))
    }

    /// Sends SIGTERM, and expects success.
    pub fn stop(mut self) {
        kill_process(Pid::from_child(&self.0), Signal::TERM).expect("it runs");
        assert_eq!(self.exit_code(), Some(0));
    }

    /// Waits for its end.
    pub fn exit_code(&mut self) -> Option<i32> {
        eventually("the end of a process", || self.0.try_wait().expect("it is our child")).code()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ended = self.0.kill().and_then(|()| self.0.wait());
    }
}

pub struct Rig {
    node: Option<Running>,
    /// A loopback address that no other test uses.
    host: String,
    dir: TempDir,
    token: Option<String>,
}

impl Rig {
    /// Starts a node with its data in `node`. The archive is `archive`.
    pub fn start() -> Self {
        static RIGS: AtomicU8 = AtomicU8::new(1);
        let [.., high, low] = process::id().to_be_bytes();
        let host = format!("127.{high}.{low}.{}", RIGS.fetch_add(1, Ordering::Relaxed));
        let dir = TempDir::new().expect("a directory");
        let mut rig = Self { node: None, host, dir, token: None };
        rig.start_node("node", &[]);
        rig
    }

    /// Kills the node, and starts one at its address with this data directory.
    pub fn start_node(&mut self, data_dir: &str, flags: &[&str]) {
        self.kill_node();
        let host = &self.host;
        let line = format!(
            "node --id 1 --data-dir {data_dir} --listen {host}:7401 --peer-listen {host}:7411 \
             --admin-listen {host}:7421 --bootstrap --initial-cluster 1={host}:7411 --log-level error"
        );
        self.node = Some(Running::spawn(self.quorate(&line).args(flags)));
        eventually("the node", || self.quorate("kv list").output().ok().filter(is_success));
    }

    /// Makes all later commands use a token.
    pub fn use_token(&mut self, token: &str) {
        self.token = Some(token.to_owned());
    }

    pub fn kill_node(&mut self) {
        self.node = None;
    }

    /// A path in the directory in which all commands run.
    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// `quorate` with these words.
    pub fn quorate(&self, line: &str) -> Command {
        let program = env::var("QUORATE_PROGRAM").expect("QUORATE_PROGRAM is the path of quorate");
        self.command(&program, line)
    }

    /// `quorate-archive` with these words; it needs no `--to` or `--from`.
    pub fn archive(&self, line: &str) -> Command {
        self.command(env!("CARGO_BIN_EXE_quorate-archive"), line)
    }

    fn command(&self, program: &str, line: &str) -> Command {
        let mut command = Command::new(program);
        command.args(line.split_whitespace()).current_dir(self.dir.path()).stdin(Stdio::null());
        command.env("QUORATE_ENDPOINTS", format!("{}:7401", self.host));
        command.envs(self.token.iter().map(|token| ("QUORATE_TOKEN", token)));
        command.env("QUORATE_ARCHIVE", self.path("archive"));
        command
    }

    /// Starts `run` with these flags, and waits until the archive has the present.
    pub fn archiver(&self, flags: &str) -> Running {
        let running = Running::spawn(&mut self.archive(&format!("run {flags}")));
        self.wait_archived();
        running
    }

    /// The node's applied index.
    pub fn index(&self) -> u64 {
        json(&mut self.quorate("cluster hash"))["appliedIndex"].as_u64().expect("an index")
    }

    /// Waits until the archive can restore what the node has now. Returns that index.
    pub fn wait_archived(&self) -> u64 {
        let index = self.index();
        eventually("the archive", || {
            let status = self.archive("status -o json").output().ok()?.stdout;
            let status: Value = serde_json::from_slice(&status).ok()?;
            let end = status["ranges"].as_array()?.last()?["until"]["index"].as_u64()?;
            (end >= index).then_some(index)
        })
    }

    /// The files below a folder, sorted.
    pub fn files(&self, folder: &str) -> Vec<PathBuf> {
        let (mut files, mut unvisited) = (Vec::new(), vec![self.path(folder)]);
        while let Some(path) = unvisited.pop() {
            match fs::read_dir(&path) {
                Ok(children) => unvisited.extend(children.flatten().map(|child| child.path())),
                Err(_) => files.extend(path.is_file().then_some(path)),
            }
        }
        files.sort();
        files
    }
}

fn is_success(output: &Output) -> bool {
    output.status.success()
}

/// Runs a command that must succeed, and returns its standard output.
pub fn succeed(command: &mut Command) -> String {
    let output = command.output().expect("the program starts");
    assert!(is_success(&output), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Like [`succeed`], with `-o json`.
pub fn json(command: &mut Command) -> Value {
    serde_json::from_str(&succeed(command.args(["-o", "json"]))).expect("it prints JSON")
}

/// Runs a command that must fail with this exit code, and returns its standard error.
pub fn fail(command: &mut Command, code: i32) -> String {
    let output = command.output().expect("the program starts");
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(code), "{command:?}: {text}");
    text
}

/// Waits until `find` returns something.
#[expect(clippy::disallowed_methods, reason = "it polls real processes until a deadline")]
pub fn eventually<T>(what: &str, mut find: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        if let Some(found) = find() {
            return found;
        }
        assert!(Instant::now() < deadline, "waited in vain for {what}");
        // The pause between two polls.
        sleep(Duration::from_millis(100));
    }
}
