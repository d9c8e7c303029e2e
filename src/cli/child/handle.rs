//! The side of `quorate`: starts the watchdog, and sends it orders and the lock's deadline.
//!
//! With a controlling terminal, CMD stays in this process's group, so that job control and reads
//! of the terminal work as without `quorate`. Otherwise it gets a group of its own.

use std::{
    convert::Infallible,
    ffi::OsString,
    fs::File,
    future::pending,
    io,
    net::Shutdown,
    os::{
        fd::{AsRawFd as _, OwnedFd, RawFd},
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
use rustix::process::{WaitOptions, wait};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader},
    sync::mpsc::Receiver,
    task::spawn_blocking,
    time::{Instant, MissedTickBehavior, interval},
};

use super::{
    messages::{Order, Report, Start, Status, deadline, line},
    orders::Orders,
    signals::Signals,
    spawn::{NOT_FOUND, NOT_RUN, Spawn, own_program},
    tree::Tree,
    watchdog::{NAME, is_ignored},
};
use crate::cli::{Error, output::say};
use quorate_client::LockGuard;
use quorate_types::Duration;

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
    pub(crate) environment: &'a [(&'a str, String)],
    /// The time between SIGTERM and SIGKILL.
    pub(crate) grace: Duration,
    /// The command is stopped early enough to have ended by then; see [`Orders::end_by`].
    pub(crate) end: Option<Instant>,
    /// The command is stopped if this lock is lost, or early enough to end before it expires.
    pub(crate) lock: Option<&'a LockGuard>,
}

/// How a command differs from one that the caller's shell runs.
#[derive(Debug, Default)]
pub(crate) struct Setup {
    /// Replaces standard input.
    pub(crate) input: Option<OwnedFd>,
    /// Replaces standard error.
    pub(crate) errors: Option<OwnedFd>,
    /// Gives it a process group of its own even at a terminal. Ctrl-C then reaches only this
    /// process, and the command cannot read the terminal.
    pub(crate) own_group: bool,
    pub(crate) may_restart: bool,
    /// The signal that makes it reload. It starts with that signal neither ignored nor blocked, since
    /// a shell could not trap it otherwise.
    pub(crate) reload: Option<Signal>,
    /// Stops the processes that outlive it, instead of waiting for them. Its own status counts.
    pub(crate) stops_leftovers: bool,
}

/// The end of all processes of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ending {
    /// CMD ended without being stopped.
    Ended(Status),
    /// CMD could not start; the status is that of a shell.
    NotStarted(Status),
    /// CMD was stopped because of its lock, its deadline or an order.
    Stopped,
}

/// The watchdog of one command. Dropping it stops its command, and blocks until that has ended.
#[derive(Debug)]
pub(crate) struct Watchdog {
    pid: Pid,
    socket: UnixStream,
    /// The number of the watchdog's copy of this process's standard input.
    input: RawFd,
    blocked: SigSet,
    reload: Option<Signal>,
    shares_group: bool,
    may_restart: bool,
    stops_leftovers: bool,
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
    pub(crate) fn start(setup: Setup) -> Result<Self, Error> {
        Self::spawn(setup)
            .map_err(|error| Error::failed(format!("cannot start the watchdog process: {error}")))
    }

    fn spawn(setup: Setup) -> io::Result<Self> {
        let (socket, theirs) = UnixStream::pair()?;
        let input = setup.input.map_or_else(|| rustix::io::dup(io::stdin()), rustix::io::dup)?;
        let mut blocked = SigSet::thread_get_mask()?;
        if let Some(signal) = setup.reload {
            blocked.remove(signal);
        }
        // A shell sends its hang-up to the whole job, and `nohup` cannot protect a CMD that reloads on it.
        let is_exposed = setup.reload == Some(Signal::SIGHUP) && is_ignored(Signal::SIGHUP);
        let shares_group = !setup.own_group && !is_exposed && has_terminal();
        let tree = Tree::new(shares_group);
        let pid = Spawn {
            program: own_program()?.as_os_str(),
            arguments: &[NAME, "watchdog"].map(OsString::from),
            environment: &[],
            input: theirs.as_raw_fd(),
            errors: setup.errors.as_ref().map(|errors| errors.as_raw_fd()),
            blocked: SigSet::all(),
            restored: None,
            group: (!shares_group).then_some(Pid::from_raw(0)),
        }
        .start()?;
        Ok(Self {
            pid,
            socket,
            input: input.as_raw_fd(),
            blocked,
            reload: setup.reload,
            shares_group,
            may_restart: setup.may_restart,
            stops_leftovers: setup.stops_leftovers,
            tree,
        })
    }

    /// Runs a command until all of its processes have ended. They have also ended after an error.
    /// The command gets the signals of this process.
    pub(crate) async fn run(self, job: Job<'_>) -> Result<Ending, Error> {
        let mut signals = Signals::forwarded()?;
        self.direct(job, async |orders: Orders| orders.forward_all(&mut signals).await).await
    }

    /// Like [`Watchdog::run`], but the command gets only the orders of `director`.
    pub(crate) async fn direct(
        mut self,
        job: Job<'_>,
        director: impl AsyncFnOnce(Orders) -> Infallible,
    ) -> Result<Ending, Error> {
        let grace = job.grace;
        let (orders, given) = Orders::new();
        let followed = tokio::select! {
            followed = self.follow(&job, given) => followed,
            never = director(orders) => match never {},
        };
        let error = match followed {
            Ok(ending) => return Ok(ending),
            Err(error) => error,
        };
        // On Linux its children become those of this process.
        let _ = kill(self.pid, Signal::SIGKILL);
        let _ = waitpid(self.pid, None);
        let mut tree = std::mem::take(&mut self.tree);
        let _ = spawn_blocking(move || tree.stop(grace)).await;
        let name = job.command[0].to_string_lossy();
        Err(Error::failed(format!("stopped {name:?} because the watchdog process failed: {error}")))
    }

    async fn follow(&mut self, job: &Job<'_>, mut given: Receiver<Order>) -> io::Result<Ending> {
        let grace = job.grace;
        self.socket.set_nonblocking(true)?;
        let mut socket = tokio::net::UnixStream::from_std(self.socket.try_clone()?)?;
        let (reports, mut orders) = socket.split();
        let mut reports = BufReader::new(reports).lines();
        orders.write_all(&line(&self.first_message(job))).await?;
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
                            let last = held.and_then(LockGuard::renewal_error);
                            let reason = quorate_client::LostReason::Lapsed { last };
                            report_loss(held.take(), &reason.to_string());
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
                    let end = held.expect("the branch is enabled").valid_until();
                    Order::end_by(end, grace)
                }
                Some(order) = given.recv() => order,
            };
            // If the watchdog has ended, its last report or the end of the socket follows.
            let _ = orders.write_all(&line(&order)).await;
            if matches!(order, Order::Stop) {
                let _ = kill(self.pid, Signal::SIGCONT);
            }
            if let Some(reason) = loss {
                report_loss(held.take(), &reason);
            }
        }
    }

    fn first_message(&self, job: &Job<'_>) -> Start {
        let variables = job.environment.iter().cloned();
        let end = job.lock.map(LockGuard::valid_until).or(job.end);
        Start {
            command: job.command.to_vec(),
            environment: variables.map(|(name, value)| (name.to_owned(), value)).collect(),
            input: self.input,
            blocked: self.blocked.iter().map(|signal| signal as i32).collect(),
            reload: self.reload.map(|signal| signal as i32),
            shares_group: self.shares_group,
            may_restart: self.may_restart,
            stops_leftovers: self.stops_leftovers,
            grace: job.grace,
            deadline: end.map(|end| deadline(end, job.grace)),
        }
    }

    /// Returns the ending if the report about the command `name` is the last one.
    fn take(&mut self, report: Report, name: &str) -> Option<Ending> {
        match report {
            Report::Started { command, group } => {
                self.tree.started(Pid::from_raw(command), Pid::from_raw(group));
            }
            Report::Lingering => {
                let action = if self.stops_leftovers { "stopping" } else { "waiting for" };
                let text = format!("{name:?} has ended; {action} the processes that it started");
                // A full pipe must not delay the deadlines.
                spawn_blocking(move || say(&text));
            }
            Report::Overdue => {}
            Report::NotStarted { errno } => {
                say(&format!("error: cannot run {name}: {}", io::Error::from_raw_os_error(errno)));
                let code = if errno == Errno::ENOENT as i32 { NOT_FOUND } else { NOT_RUN };
                return Some(Ending::NotStarted(Status::Exited(code)));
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
        // The daemons of earlier commands are children of this process, and would stay as zombies.
        while let Ok(Some(_)) = wait(WaitOptions::NOHANG) {}
    }
}

/// The time between SIGTERM and SIGKILL for a command that holds something with this TTL.
pub(crate) fn grace(ttl: Duration) -> Duration {
    (ttl / GRACE_SHARE).min(GRACE_MAX)
}

fn has_terminal() -> bool {
    File::open("/dev/tty").is_ok()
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
