//! The side of `quorate`: starts the watchdog, and sends it signals and the lock's deadline.
//!
//! With a controlling terminal, CMD stays in this process's group, so that job control and reads
//! of the terminal work as without `quorate`. Otherwise it gets a group of its own.

use std::{
    ffi::OsString,
    fs::File,
    future::pending,
    io,
    net::Shutdown,
    os::{
        fd::{AsRawFd as _, RawFd},
        unix::net::UnixStream,
    },
};

use nix::{
    errno::Errno,
    sys::{
        signal::{SigSet, Signal, kill},
        wait::waitpid,
    },
    unistd::Pid,
};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader},
    task::spawn_blocking,
    time::{Instant, MissedTickBehavior, interval},
};

use super::{
    messages::{Order, Report, Start, Status, line, now},
    signals::{FORWARDED, Signals},
    spawn::{Spawn, own_program},
    tree::Tree,
    watchdog::NAME,
};
use crate::cli::{Error, output::show::say};
use quorate_client::LockGuard;
use quorate_types::Duration;

/// The exit code of a command that was not found.
const NOT_FOUND: u8 = 127;

/// The exit code of a command that could not be run.
const NOT_RUN: u8 = 126;

/// The time between SIGTERM and SIGKILL: a fifth of the TTL, at most [`GRACE_MAX`].
const GRACE_SHARE: u32 = 5;
const GRACE_MAX: Duration = Duration::from_secs(5);

/// How often the watchdog gets the lock's deadline within one grace period, and the shortest pause.
const DEADLINES_PER_GRACE: u32 = 5;
const DEADLINE_INTERVAL_MIN: Duration = Duration::from_millis(10);

/// A command to run.
#[derive(Debug)]
pub(crate) struct Job<'a> {
    pub(crate) command: &'a [OsString],
    pub(crate) environment: [(&'a str, String); 2],
    /// The TTL of the lock or registration.
    pub(crate) ttl: Duration,
    /// The command is stopped if this lock is lost, or early enough to end before it expires.
    pub(crate) lock: Option<&'a LockGuard>,
}

/// The end of all processes of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ending {
    /// It ended without being stopped, or could not start.
    Ended(Status),
    /// It was stopped because of its lock.
    Stopped,
}

/// The watchdog of this process. Dropping it stops its command, and blocks until that has ended.
#[derive(Debug)]
pub(crate) struct Watchdog {
    pid: Pid,
    socket: UnixStream,
    /// The number of the watchdog's copy of this process's standard input.
    input: RawFd,
    blocked: SigSet,
    shares_group: bool,
    /// For stopping the command if the watchdog dies.
    tree: Tree,
}

impl Status {
    /// The exit code as shells report it: 128 plus the number of a signal.
    pub(crate) const fn code(self) -> u8 {
        match self {
            Self::Exited(code) => code,
            Self::Killed(signal) => 128 + signal,
        }
    }

    /// Returns the exit code, or dies of SIGINT if the command did so at a terminal: a shell ends
    /// its loop or script after Ctrl-C only then.
    pub(crate) fn propagate(self) -> u8 {
        // The first process of a container cannot kill itself.
        if self == Self::Killed(Signal::SIGINT as u8) && has_terminal() && std::process::id() != 1 {
            let _ = signal_hook::low_level::emulate_default_handler(Signal::SIGINT as i32);
        }
        self.code()
    }
}

impl Watchdog {
    /// Starts the watchdog. Call this before any signal handler is installed, so that the command
    /// inherits the ignored signals.
    pub(crate) fn start() -> Result<Self, Error> {
        Self::spawn()
            .map_err(|error| Error::failed(format!("cannot start the watchdog process: {error}")))
    }

    fn spawn() -> io::Result<Self> {
        let (socket, theirs) = UnixStream::pair()?;
        let input = rustix::io::dup(io::stdin())?;
        let blocked = SigSet::thread_get_mask()?;
        let shares_group = has_terminal();
        let tree = Tree::new();
        let pid = Spawn {
            program: own_program()?.as_os_str(),
            arguments: &[NAME, "watchdog"].map(OsString::from),
            environment: &[],
            input: theirs.as_raw_fd(),
            blocked: SigSet::all(),
            group: (!shares_group).then_some(Pid::from_raw(0)),
        }
        .start()?;
        Ok(Self { pid, socket, input: input.as_raw_fd(), blocked, shares_group, tree })
    }

    /// Runs a command until all of its processes have ended. They have also ended after an error.
    pub(crate) async fn run(mut self, job: Job<'_>) -> Result<Ending, Error> {
        let grace = (job.ttl / GRACE_SHARE).min(GRACE_MAX);
        let signals = Signals::of(&FORWARDED)?;
        let error = match self.follow(&job, grace, signals).await {
            Ok(ending) => return Ok(ending),
            Err(error) => error,
        };
        // Its children become those of this process.
        let _ = kill(self.pid, Signal::SIGKILL);
        let _ = waitpid(self.pid, None);
        let mut tree = std::mem::take(&mut self.tree);
        let _ = spawn_blocking(move || tree.stop(grace)).await;
        let name = job.command[0].to_string_lossy();
        Err(Error::failed(format!("stopped {name:?} because the watchdog process failed: {error}")))
    }

    async fn follow(
        &mut self,
        job: &Job<'_>,
        grace: Duration,
        mut signals: Signals,
    ) -> io::Result<Ending> {
        self.socket.set_nonblocking(true)?;
        let mut socket = tokio::net::UnixStream::from_std(self.socket.try_clone()?)?;
        let (reports, mut orders) = socket.split();
        let mut reports = BufReader::new(reports).lines();
        orders.write_all(&line(&self.first_message(job, grace))).await?;
        let mut ticks = interval((grace / DEADLINES_PER_GRACE).max(DEADLINE_INTERVAL_MIN));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let name = job.command[0].to_string_lossy();
        let mut held = job.lock;
        loop {
            let mut loss = None;
            let order = tokio::select! {
                biased;
                report = reports.next_line() => {
                    let report = report?.ok_or_else(|| io::Error::other("it was killed"))?;
                    match serde_json::from_str(&report)? {
                        Report::Overdue => {
                            report_loss(held.take(), "it was not renewed in time");
                        }
                        report => {
                            if let Some(ending) = self.take(report, &name) {
                                return Ok(ending);
                            }
                        }
                    }
                    continue;
                }
                reason = lost(held) => {
                    loss = Some(reason);
                    Order::Stop
                }
                _ = ticks.tick(), if held.is_some() => {
                    Order::Deadline(deadline(held.expect("the branch is enabled"), grace))
                }
                signal = signals.next() => Order::Forward(signal as i32),
            };
            // If the watchdog has ended, its last report or the end of the socket follows.
            let _ = orders.write_all(&line(&order)).await;
            if let Some(reason) = loss {
                let _ = kill(self.pid, Signal::SIGCONT);
                report_loss(held.take(), &reason);
            }
        }
    }

    fn first_message(&self, job: &Job<'_>, grace: Duration) -> Start {
        Start {
            command: job.command.to_vec(),
            environment: job.environment.clone().map(|(name, value)| (name.into(), value)).into(),
            input: self.input,
            blocked: self.blocked.iter().map(|signal| signal as i32).collect(),
            shares_group: self.shares_group,
            grace,
            deadline: job.lock.map(|lock| deadline(lock, grace)),
        }
    }

    /// Returns the ending if the report about the command `name` is the last one.
    fn take(&mut self, report: Report, name: &str) -> Option<Ending> {
        match report {
            Report::Started { command, group } => {
                self.tree.started(Pid::from_raw(command), Pid::from_raw(group));
            }
            Report::Lingering => {
                let text = format!("{name:?} has ended; waiting for the processes that it started");
                // A full pipe must not delay the deadlines.
                spawn_blocking(move || say(&text));
            }
            Report::Overdue => {}
            Report::NotStarted { errno } => {
                say(&format!("error: cannot run {name}: {}", io::Error::from_raw_os_error(errno)));
                let code = if errno == Errno::ENOENT as i32 { NOT_FOUND } else { NOT_RUN };
                return Some(Ending::Ended(Status::Exited(code)));
            }
            Report::Ended(status) => return Some(Ending::Ended(status)),
            Report::Stopped => return Some(Ending::Stopped),
        }
        None
    }
}

impl Drop for Watchdog {
    fn drop(&mut self) {
        let _ = self.socket.shutdown(Shutdown::Both);
        let _ = waitpid(self.pid, None);
    }
}

fn has_terminal() -> bool {
    File::open("/dev/tty").is_ok()
}

/// When to stop a command so that SIGKILL ends it before the lock can have a new holder.
fn deadline(lock: &LockGuard, grace: Duration) -> Duration {
    // In this order, a pause between the two readings makes the deadline earlier.
    let at = now();
    (at + lock.valid_until().saturating_duration_since(Instant::now())).saturating_sub(grace)
}

async fn lost(lock: Option<&LockGuard>) -> String {
    match lock {
        Some(lock) => lock.lost().await.to_string(),
        None => pending().await,
    }
}

fn report_loss(lock: Option<&LockGuard>, reason: &str) {
    if let Some(lock) = lock {
        say(&format!("lock {:?} was lost: {reason}", lock.name()));
    }
}
