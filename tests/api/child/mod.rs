//! Searches the behaviour of `-- CMD`: each command that takes one, with and without a terminal.
//!
//! A trial runs in a session and a directory of its own. Its scripts report through files, and end
//! when the file `run` is gone, so also when the directory is removed after a failure.
#![cfg(target_os = "linux")]

mod endings;
mod signals;
mod terminal;

use std::{
    fs::{self, File},
    io::Write as _,
    os::{fd::OwnedFd, unix::process::ExitStatusExt as _},
    process::{ExitStatus, Stdio},
};

use futures_util::{StreamExt as _, stream};
use nix::{
    fcntl::{OFlag, open},
    pty::{posix_openpt, ptsname_r, unlockpt},
    sys::{
        signal::{Signal, kill},
        stat::Mode,
    },
    unistd::Pid,
};
use quorate::{
    client::Client,
    pb::{discovery::v1::ResolveRequest, lock::v1::DescribeRequest},
    testing::Cluster,
};
use tempfile::TempDir;
use tokio::{
    process::{Child, Command},
    time::timeout,
};

use crate::{LIMIT, PROGRAM, eventually};

/// Runs until the file `run` is gone.
const LOOP: &str = "while [ -e run ]; do sleep 0.1; done";

/// The variable that makes `quorate` follow processes and signals as it does on macOS.
const PORTABLE: &str = "QUORATE_TEST_PORTABLE=1";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Wrapper {
    Lock,
    Elect,
    Register,
}

const WRAPPERS: [Wrapper; 3] = [Wrapper::Lock, Wrapper::Elect, Wrapper::Register];

/// Tries each case with each wrapper, a few at a time, at one node.
async fn search<C: Copy + std::fmt::Debug>(
    cases: impl IntoIterator<Item = C>,
    test: impl AsyncFn(Trial, C),
) {
    let cluster = Cluster::processes(PROGRAM, 1).await;
    let trials = cases.into_iter().flat_map(|case| WRAPPERS.map(|wrapper| (wrapper, case)));
    let run = |(index, (wrapper, case))| {
        let trial = Trial {
            what: format!("{wrapper:?}, {case:?}"),
            name: format!("trial-{index}"),
            wrapper,
            client: cluster.client(),
            endpoint: cluster.endpoint(1),
            dir: tempfile::tempdir().expect("a directory"),
            process: None,
            keys: None,
        };
        trial.write("run", "");
        test(trial, case)
    };
    stream::iter(trials.enumerate()).map(run).buffer_unordered(8).count().await;
}

struct Trial {
    what: String,
    /// Of the lock, election or service.
    name: String,
    wrapper: Wrapper,
    client: Client,
    endpoint: String,
    dir: TempDir,
    process: Option<Child>,
    /// The master of the terminal.
    keys: Option<File>,
}

impl Trial {
    /// The command line up to CMD, for a shell.
    fn quorate(&self, ttl: &str) -> String {
        let command = match self.wrapper {
            Wrapper::Lock => "lock acquire",
            Wrapper::Elect => "elect",
            Wrapper::Register => "service register --address h:1 --drain 0s",
        };
        let Self { endpoint, name, .. } = self;
        format!("'{PROGRAM}' --endpoints {endpoint} {command} {name} --ttl {ttl} --")
    }

    /// Starts a command line as the leader of a session. Without a terminal, or after `2>>log`,
    /// its errors are in the file `log`.
    fn start(&mut self, has_terminal: bool, line: &str) {
        let mut command = Command::new("setsid");
        command.env_clear().env("PATH", std::env::var_os("PATH").expect("it is set"));
        command.current_dir(self.dir.path()).kill_on_drop(true);
        if has_terminal {
            // Not `openpty`: other children would inherit the master, and prevent a hang-up.
            let flags = OFlag::O_RDWR | OFlag::O_NOCTTY | OFlag::O_CLOEXEC;
            let master = posix_openpt(flags).expect("a terminal");
            unlockpt(&master).expect("it is new");
            let path = ptsname_r(&master).expect("it has a device");
            let device = || open(path.as_str(), flags, Mode::empty()).expect("a descriptor");
            command.arg("--ctty").stdin(device()).stdout(device()).stderr(device());
            self.keys = Some(OwnedFd::from(master).into());
        } else {
            let log = File::create(self.dir.path().join("log")).expect("a file");
            command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
        }
        let script = format!("ulimit -c 0; exec env --default-signal {line}");
        self.process = Some(command.args(["sh", "-c", &script]).spawn().expect("it starts"));
    }

    fn pid(&self) -> Pid {
        Pid::from_raw(self.process.as_ref().and_then(Child::id).expect("it runs").cast_signed())
    }

    fn press(&self, keys: &str) {
        self.keys.as_ref().expect("a terminal").write_all(keys.as_bytes()).expect("it is open");
    }

    fn write(&self, file: &str, text: &str) {
        fs::write(self.dir.path().join(file), text).expect("written");
    }

    fn read(&self, file: &str) -> String {
        fs::read_to_string(self.dir.path().join(file)).unwrap_or_default()
    }

    /// Ends the scripts.
    fn finish(&self) {
        fs::remove_file(self.dir.path().join("run")).expect("it is there");
    }

    async fn until(&self, what: &str, done: impl Fn() -> bool) {
        eventually(&format!("{what} ({})", self.what), async || done().then_some(())).await;
    }

    /// Waits until a file contains a text.
    async fn shows(&self, file: &str, text: &str) {
        self.until(&format!("{text:?} in {file}"), || self.read(file).contains(text)).await;
    }

    /// Waits for the process id in a file.
    async fn pid_in(&self, file: &str) -> Pid {
        self.shows(file, "\n").await;
        Pid::from_raw(self.read(file).trim().parse().expect("a process id"))
    }

    async fn status(&mut self) -> ExitStatus {
        let status = timeout(LIMIT, self.process.as_mut().expect("it was started").wait()).await;
        status.unwrap_or_else(|_| panic!("no end ({})", self.what)).expect("it is a child")
    }

    /// The exit code as a shell reports it.
    async fn code(&mut self) -> i32 {
        let status = self.status().await;
        status.code().or(status.signal().map(|signal| 128 + signal)).expect("it has ended")
    }

    fn lock(&self) -> String {
        let prefix = if self.wrapper == Wrapper::Elect { "election/" } else { "" };
        format!("{prefix}{}", self.name)
    }

    /// Whether the lock is held, or the instance registered.
    async fn is_held(&self) -> bool {
        if self.wrapper == Wrapper::Register {
            let request = ResolveRequest { service: self.name.clone(), ..Default::default() };
            let found = self.client.discovery().resolve(request).await.expect("an answer");
            return !found.instances.is_empty();
        }
        let request = DescribeRequest { name: self.lock(), ..Default::default() };
        let found = self.client.locks().describe(request).await.expect("an answer");
        found.lock.is_some_and(|lock| lock.holder.is_some())
    }

    async fn is_released(&self) {
        let what = format!("the release ({})", self.what);
        eventually(&what, async || (!self.is_held().await).then_some(())).await;
    }
}

impl Drop for Trial {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("in flight: {}: {:?}", self.what, self.read("log"));
        }
    }
}

/// The state of a process as `ps` shows it; `None` if it has ended.
fn state(pid: Pid) -> Option<char> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    stat.rsplit_once(") ")?.1.chars().next().filter(|state| !matches!(state, 'Z' | 'X'))
}

fn send(pid: Pid, signal: Signal) {
    kill(pid, signal).expect("it runs");
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn the_reconnect_timeout_limits_a_wait_and_is_named_in_the_error() {
    let mut cluster = Cluster::processes(PROGRAM, 1).await;
    let cli = crate::cli::Cli::of(&cluster);
    let _held = cluster.client().locks().lock("election/e").await.expect("it is free");
    let waiter = cli.start(&["elect", "e", "--timeout=3s", "--reconnect-timeout=4s", "--", "true"]);
    // Only a call that has waited for a second counts as established.
    let mut since = None;
    eventually("an established wait", async || {
        let described = cli.json(&["lock", "describe", "election/e"]).await;
        (described["lock"]["waiterCount"] == "1").then_some(())?;
        (since.get_or_insert_with(tokio::time::Instant::now).elapsed().as_secs() >= 1).then_some(())
    })
    .await;
    cluster.kill(1).await;
    let (code, errors) = waiter.end().await;
    assert!(code == 68 && errors.contains("no response within 4s"), "{code}: {errors}");
}
