//! `quorate watchdog`: the parent of CMD. It stops CMD if `quorate` dies or misses a deadline.
//!
//! It is a process because a thread would survive neither SIGKILL nor SIGSTOP. It starts with all
//! signals blocked and handles none of the forwarded ones before CMD starts, so CMD inherits the
//! ignored signals of the caller. It never prints, and never talks to the cluster.

use std::{
    collections::BTreeMap,
    ffi::OsString,
    fs::{self, File},
    io::{self, BufRead as _, BufReader, Write as _},
    os::{
        fd::{AsFd as _, AsRawFd as _},
        unix::{net::UnixStream, process::CommandExt as _},
    },
    process::{Command, Stdio},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
        mpsc::{Receiver, sync_channel},
    },
    thread,
};

use nix::{
    errno::Errno,
    sys::{
        signal::{SigSet, Signal, kill},
        wait::{WaitStatus, waitpid},
    },
    unistd::{Pid, close, getpgrp, getpid},
};

use super::{
    messages::{Order, Report, Start, Status, line, now},
    signals::FORWARDED,
    spawn::{Spawn, own_program},
    tree::{Receivers, Tree},
};
use quorate_runtime::is_linux;
use quorate_types::Duration;

/// The process name, so that `pkill quorate` does not kill the watchdog too.
pub(super) const NAME: &str = "cmd-watchdog";

/// How often signals and processes are checked if nothing else happens.
const LOOK_INTERVAL: Duration = Duration::from_millis(200);

/// The time for `quorate` to report a signal that the watchdog received too.
const REPORT_LIMIT: Duration = Duration::from_secs(1);

/// How long other processes may outlive CMD before that is reported.
const LINGER_LIMIT: Duration = Duration::from_secs(1);

/// The most events that wait for the main thread.
const EVENTS_MAX: usize = 64;

/// Marks the end of the pending signals, which the system returns in the order of their numbers.
const MARKER: Signal = Signal::SIGVTALRM;

/// On macOS these have the highest numbers, so no marker can follow them. Handlers set their flags.
const AFTER_MARKER: [Signal; 2] = [Signal::SIGUSR1, Signal::SIGUSR2];
static FLAGS: OnceLock<[(Signal, Arc<AtomicBool>); 2]> = OnceLock::new();

enum Event {
    Order(Order),
    ChildEnded,
}

struct Watch {
    socket: UnixStream,
    start: Start,
    tree: Tree,
    /// The signals that this process received and `quorate` has not reported, with their times.
    received: BTreeMap<Signal, Duration>,
    /// Whether CMD got a signal that asks it to end.
    is_interrupted: bool,
    /// Which processes have not got SIGTERM.
    unterminated: Receivers,
}

/// The watchdog process. Its standard input is the socket to `quorate`.
pub(crate) fn run() -> io::Result<()> {
    #[cfg(target_os = "linux")]
    let _ = nix::sys::prctl::set_name(&std::ffi::CString::new(NAME)?);
    let socket = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    let mut lines = BufReader::new(socket.try_clone()?).lines().map_while(Result::ok);
    let Some(first) = lines.next() else { return Ok(()) };
    let start: Start = serde_json::from_str(&first)?;
    let tree = Tree::new(start.shares_group);
    if !is_linux() {
        // macOS discards a SIGCHLD that has no handler, even if a thread waits for it.
        flag(Signal::SIGCHLD);
    }
    let (orders, events) = sync_channel(EVENTS_MAX);
    let children = orders.clone();
    thread::Builder::new().spawn(move || {
        // The kernel closes the socket however `quorate` ends.
        for order in lines.map_while(|line| serde_json::from_str(&line).ok()).chain([Order::Stop]) {
            let _ = orders.send(Event::Order(order));
        }
    })?;
    thread::Builder::new().spawn(move || {
        while SigSet::from(Signal::SIGCHLD).wait().is_ok() {
            let _ = children.try_send(Event::ChildEnded);
        }
    })?;
    let mut watch = Watch {
        socket,
        start,
        tree,
        received: BTreeMap::new(),
        is_interrupted: false,
        unterminated: Receivers { group: true, others: true },
    };
    let last = if watch.check_overdue() {
        Report::Stopped
    } else {
        match watch.spawn() {
            Ok(()) => watch.follow(&events),
            Err(error) => not_started(&error),
        }
    };
    watch.report(&last);
    Ok(())
}

impl Watch {
    fn spawn(&mut self) -> io::Result<()> {
        let start = &self.start;
        // Another process founds the group: as its leader, a CMD such as `setsid PROGRAM` would
        // fork and exit. The founder keeps the group until it is collected.
        let mut founder = None;
        if !start.shares_group {
            let mut command = Command::new(own_program()?);
            command.arg("--version").stdout(Stdio::null()).process_group(0);
            founder.insert(command.spawn()?).kill()?;
        }
        let group = founder.as_ref().map(|founder| Pid::from_raw(founder.id().cast_signed()));
        // Discards the signals from before the start of CMD, which it has not received.
        take_pending();
        let started = Spawn {
            program: &start.command[0],
            arguments: &start.command,
            environment: &start.environment,
            input: start.input,
            errors: None,
            blocked: start.blocked.iter().filter_map(|&raw| Signal::try_from(raw).ok()).collect(),
            restored: start.reload.and_then(|raw| Signal::try_from(raw).ok()),
            group,
        }
        .start();
        if !start.may_restart {
            let _ = close(start.input);
        }
        if let Some(mut founder) = founder {
            let _ = founder.wait();
        }
        let command = started?;
        let group = group.unwrap_or_else(getpgrp);
        self.tree.started(command, group);
        if !is_linux() {
            FLAGS.get_or_init(|| AFTER_MARKER.map(|signal| (signal, flag(signal))));
        }
        self.report(&Report::Started { command: command.as_raw(), group: group.as_raw() });
        Ok(())
    }

    fn restart(&mut self) -> io::Result<()> {
        self.tree.stop(self.start.grace);
        self.tree = Tree::new(self.start.shares_group);
        self.received.clear();
        self.is_interrupted = false;
        self.unterminated = Receivers { group: true, others: true };
        self.spawn()
    }

    /// Carries out orders until all processes have ended, and returns the final report.
    fn follow(&mut self, events: &Receiver<Event>) -> Report {
        let mut ended_at = None;
        let mut is_reported = false;
        loop {
            let left = self.start.deadline.map_or(LOOK_INTERVAL, |at| at.saturating_sub(now()));
            let first = events.recv_timeout(left.min(LOOK_INTERVAL)).ok();
            let mut must_stop = false;
            let mut must_restart = false;
            for event in first.into_iter().chain(events.try_iter().take(EVENTS_MAX)) {
                match event {
                    Event::Order(Order::Deadline { at, grace }) => {
                        self.start.deadline = Some(at);
                        self.start.grace = grace;
                    }
                    Event::Order(Order::Forward(signal)) => self.forward(signal),
                    Event::Order(Order::Notify(signal)) => {
                        if let Ok(signal) = Signal::try_from(signal) {
                            self.tree.notify(signal);
                        }
                    }
                    Event::Order(Order::Restart) => must_restart = true,
                    Event::Order(Order::Stop) => must_stop = true,
                    Event::ChildEnded => {}
                }
            }
            if self.tree.has_ended() {
                return Report::Ended(self.tree.status.expect("CMD is a child of this process"));
            }
            // Only a status from before the SIGTERM is CMD's own.
            let own = if self.start.stops_leftovers { self.tree.status } else { None };
            if must_stop || self.check_overdue() || (own.is_some() && is_reported) {
                self.tree.stop(self.start.grace);
                return own.map_or(Report::Stopped, Report::Ended);
            }
            if must_restart {
                if let Err(error) = self.restart() {
                    return not_started(&error);
                }
                ended_at = None;
                is_reported = false;
            }
            self.forward_unreported();
            let Some(status) = self.tree.status else { continue };
            let lingered = now().saturating_sub(*ended_at.get_or_insert_with(now));
            if lingered >= LINGER_LIMIT && !is_reported {
                is_reported = true;
                self.report(&Report::Lingering);
            }
            // The background processes of a script ignore SIGINT, and would keep the lock.
            let is_aborted = self.is_interrupted || matches!(status, Status::Killed(_));
            let to = self.unterminated;
            if is_aborted && lingered >= self.start.grace && (to.group || to.others) {
                self.send(Signal::SIGTERM, to);
            }
        }
    }

    /// Whether the deadline has passed; that is then reported.
    fn check_overdue(&self) -> bool {
        let is_overdue = self.start.deadline.is_some_and(|deadline| deadline <= now());
        if is_overdue {
            self.report(&Report::Overdue);
        }
        is_overdue
    }

    /// Forwards a signal that `quorate` received. In a shared group, a signal that this process
    /// received too was sent to the whole group, as the terminal does, so CMD has it already.
    fn forward(&mut self, signal: i32) {
        let Ok(signal) = Signal::try_from(signal) else { return };
        self.receive();
        let group_has_it = self.received.remove(&signal).is_some() && self.start.shares_group;
        self.unterminated.group &= signal != Signal::SIGTERM;
        self.send(signal, self.receivers(!group_has_it));
    }

    /// Forwards the signals that only this process received, for example from `kill $PPID`.
    fn forward_unreported(&mut self) {
        self.receive();
        let is_due = |_: &Signal, at: &mut Duration| *at + REPORT_LIMIT <= now();
        for (signal, _) in self.received.extract_if(.., is_due).collect::<Vec<_>>() {
            self.send(signal, self.receivers(true));
        }
    }

    fn receive(&mut self) {
        self.received.extend(take_pending().into_iter().map(|signal| (signal, now())));
    }

    /// While CMD runs, it is responsible for the groups that it has created.
    const fn receivers(&self, group: bool) -> Receivers {
        Receivers { group, others: self.tree.status.is_some() }
    }

    fn send(&mut self, signal: Signal, to: Receivers) {
        use Signal::{SIGCONT, SIGHUP, SIGINT, SIGQUIT, SIGTERM};
        // Under `nohup`, a hang-up must not reach a CMD that no longer ignores it.
        if signal == SIGHUP && self.start.reload == Some(SIGHUP as i32) && is_ignored(SIGHUP) {
            return;
        }
        self.tree.signal(signal, to);
        if matches!(signal, SIGHUP | SIGINT | SIGQUIT | SIGTERM) {
            // A stopped process would not act on it.
            self.tree.signal(SIGCONT, to);
            self.is_interrupted |= !is_ignored(signal);
        }
        if signal == SIGTERM {
            self.unterminated.group &= !to.group;
            self.unterminated.others &= !to.others;
        }
    }

    fn report(&self, report: &Report) {
        // If `quorate` is gone, the order to stop follows.
        let _ = (&self.socket).write_all(&line(report));
    }
}

fn not_started(error: &io::Error) -> Report {
    Report::NotStarted { errno: error.raw_os_error().unwrap_or(Errno::EIO as i32) }
}

/// Takes the forwarded signals that this process has received.
fn take_pending() -> Vec<Signal> {
    kill(getpid(), MARKER).expect("a process may signal itself");
    let mut signals: SigSet = FORWARDED.into_iter().chain([MARKER]).collect();
    let mut received = Vec::new();
    for (signal, flag) in FLAGS.get().into_iter().flatten() {
        signals.remove(*signal);
        // The handler of a pending signal runs before the call that unblocks it returns.
        let only = SigSet::from(*signal);
        let _ = only.thread_unblock().and_then(|()| only.thread_block());
        received.extend(flag.swap(false, Ordering::SeqCst).then_some(*signal));
    }
    received.extend(std::iter::from_fn(|| signals.wait().ok().filter(|signal| *signal != MARKER)));
    received
}

/// Installs a handler that sets the returned flag.
fn flag(signal: Signal) -> Arc<AtomicBool> {
    let flag = Arc::default();
    signal_hook::flag::register(signal as i32, Arc::clone(&flag)).expect("it can be handled");
    flag
}

/// Whether the caller of `quorate` ignored a signal, as `nohup` does.
pub(super) fn is_ignored(signal: Signal) -> bool {
    if !is_linux() {
        return shell_ignores(signal).unwrap_or(false);
    }
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = mask.and_then(|mask| u128::from_str_radix(mask.trim(), 16).ok());
    mask.is_some_and(|mask| mask >> (signal as i32 - 1) & 1 == 1)
}

/// A shell cannot trap a signal that it has inherited as ignored (POSIX, `trap`).
fn shell_ignores(signal: Signal) -> io::Result<bool> {
    let script = format!("trap 'exit 1' {0}; kill -{0} $$; exit 0", signal as i32);
    let input = File::open("/dev/null")?;
    let shell = Spawn {
        program: "/bin/sh".as_ref(),
        arguments: &["sh", "-c", &script].map(OsString::from),
        environment: &[],
        input: input.as_raw_fd(),
        errors: None,
        blocked: SigSet::empty(),
        restored: None,
        group: Some(Pid::from_raw(0)),
    }
    .start()?;
    Ok(matches!(waitpid(shell, None)?, WaitStatus::Exited(_, 0)))
}
