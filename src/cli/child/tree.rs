//! The processes of CMD: its descendants, except daemons, which have started a session of their own.
//!
//! On Linux this process adopts orphans, so `/proc` shows all of them as its descendants. Other
//! systems use `lineage`. Without a listing, only CMD's first process is known, and its process
//! group if it has its own.

use std::{collections::BTreeMap, fs, thread};

use nix::{
    errno::Errno,
    sys::signal::{Signal, kill, killpg},
    unistd::{Pid, getpgrp, getpid, getsid},
};
use rustix::process::{WaitOptions, wait};

use super::{
    lineage::{Lineage, Process},
    messages::{Status, now},
};
use quorate_types::Duration;

/// Positions in proc_pid_stat(5), counted from the field after the process's name.
const STAT_PARENT: usize = 1;
const STAT_GROUP: usize = 2;
const STAT_SESSION: usize = 3;
const STAT_THREADS: usize = 17;

/// How often processes that are being stopped are checked for their end.
const STOP_INTERVAL: Duration = Duration::from_millis(20);

/// How much earlier SIGKILL is due if `ps` must run first.
const LISTING_TIME: Duration = Duration::from_millis(200);

/// The processes of one CMD.
#[derive(Debug, Default)]
pub(super) struct Tree {
    /// CMD's first process, until it has ended.
    running: Option<Pid>,
    /// Like `running`, but kept after CMD's end. A session that CMD starts is no daemon's.
    command: Option<Pid>,
    /// The process group that it started in.
    group: Option<Pid>,
    /// Children that this process had before, such as those of a shell that it replaced.
    foreign: Vec<Pid>,
    /// `None` on Linux.
    lineage: Option<Lineage>,
    pub(super) status: Option<Status>,
}

/// Which processes get a signal.
#[derive(Clone, Copy, Debug)]
pub(super) struct Receivers {
    /// The processes in the process group that CMD started in.
    pub(super) group: bool,
    /// The processes that have left that group. CMD's first one gets the signal even without this.
    pub(super) others: bool,
}

impl Tree {
    /// Makes this process the parent of orphans. Its present children are not part of the tree.
    /// With `shares_group`, CMD will run in the group of this process.
    pub(super) fn new(shares_group: bool) -> Self {
        if !quorate_runtime::is_linux() {
            return Self { lineage: Some(Lineage::new(shares_group)), ..Self::default() };
        }
        #[cfg(target_os = "linux")]
        let _ = nix::sys::prctl::set_child_subreaper(true);
        let own = getpid();
        let children = processes().into_iter().flatten().filter(|process| process.parent == own);
        Self { foreign: children.map(|process| process.pid).collect(), ..Self::default() }
    }

    pub(super) fn started(&mut self, command: Pid, group: Pid) {
        self.running = Some(command);
        self.command = Some(command);
        self.group = Some(group);
        if let Some(lineage) = &mut self.lineage {
            lineage.started(command, group);
        }
    }

    /// Collects the children that have ended, and returns whether no process of CMD is left.
    pub(super) fn has_ended(&mut self) -> bool {
        let has_children = self.reap();
        match &self.lineage {
            None if !has_children => return true,
            Some(lineage) if lineage.is_known_to_run() => return false,
            // The listing updates the lineage, which must see a child before it becomes an orphan.
            Some(_) if self.running.is_some() => drop(self.members()),
            _ => {}
        }
        // A watchdog may have collected it before it died.
        if self.running.is_some_and(|pid| kill(pid, None) != Err(Errno::ESRCH)) {
            return false;
        }
        // A listing misses a process that replaces itself by a child meanwhile; the next has it.
        (0..2).all(|_| match (self.members(), self.own_group().map(|group| killpg(group, None))) {
            // `/proc` may hide the processes of other users.
            (_, Some(Err(Errno::EPERM))) | (None, Some(Ok(()))) => false,
            (members, _) => members.is_none_or(|members| members.is_empty()),
        })
    }

    /// Returns whether children are left.
    fn reap(&mut self) -> bool {
        loop {
            let (pid, status) = match wait(WaitOptions::NOHANG) {
                Ok(Some(ended)) => ended,
                Ok(None) => return true,
                Err(_) => return false,
            };
            if self.running.take_if(|own| own.as_raw() == pid.as_raw_nonzero().get()).is_some() {
                self.status = Some(match status.terminating_signal() {
                    Some(signal) => Status::Killed(signal as u8),
                    None => Status::Exited(status.exit_status().unwrap_or(1) as u8),
                });
            }
        }
    }

    /// Sends a signal. Parents get it first, so that no script continues after its killed child.
    pub(super) fn signal(&mut self, signal: Signal, to: Receivers) {
        // A process may have ended just now; the signal then has no receiver.
        let Some(members) = self.members() else {
            let _ = match (self.own_group(), self.running) {
                (Some(group), _) if to.group => killpg(group, signal),
                (None, Some(command)) if to.group => kill(command, signal),
                _ => Ok(()),
            };
            return;
        };
        // Once a group is empty, its id may be used again.
        let group =
            self.own_group().filter(|group| members.iter().any(|member| member.group == *group));
        if let Some(group) = group
            && to.group
        {
            let _ = killpg(group, signal);
        }
        for member in members {
            let receives = if Some(member.group) == self.group {
                to.group && group.is_none()
            } else {
                to.others || Some(member.pid) == self.running
            };
            if receives {
                let _ = kill(member.pid, signal);
            }
        }
    }

    /// Sends a signal to CMD's first process; after its end, to all that are left.
    pub(super) fn notify(&mut self, signal: Signal) {
        match self.running {
            Some(command) => {
                let _ = kill(command, signal);
            }
            None => self.signal(signal, Receivers { group: true, others: true }),
        }
    }

    /// Sends SIGTERM, and SIGKILL after `grace`. Blocks until all processes have ended.
    pub(super) fn stop(&mut self, grace: Duration) {
        let all = Receivers { group: true, others: true };
        let early =
            if self.lineage.is_some() { LISTING_TIME.min(grace / 2) } else { Duration::ZERO };
        let kill_at = now() + grace - early;
        self.signal(Signal::SIGTERM, all);
        self.signal(Signal::SIGCONT, all);
        while !self.has_ended() {
            let left = kill_at.saturating_sub(now());
            if left.is_zero() {
                self.signal(Signal::SIGKILL, all);
            }
            thread::sleep(if left.is_zero() { STOP_INTERVAL } else { left.min(STOP_INTERVAL) });
        }
    }

    /// The group, unless it also contains the caller of `quorate`.
    fn own_group(&self) -> Option<Pid> {
        self.group.filter(|group| *group != getpgrp())
    }

    /// Parents come before their children. `None` without a listing.
    fn members(&mut self) -> Option<Vec<Process>> {
        if let Some(lineage) = &mut self.lineage {
            return lineage.members(self.command?, self.group?);
        }
        let mut children = BTreeMap::<_, Vec<_>>::new();
        for process in processes()?.filter(|process| !self.foreign.contains(&process.pid)) {
            children.entry(process.parent).or_default().push(process);
        }
        let mut found = children.remove(&getpid()).unwrap_or_default();
        let mut next = 0;
        while let Some(parent) = found.get(next) {
            found.extend(children.remove(&parent.pid).unwrap_or_default());
            next += 1;
        }
        let sessions = [getsid(None).ok(), self.command];
        found.retain(|process| sessions.contains(&Some(process.session)));
        Some(found)
    }
}

/// All processes; `None` if there is no `/proc` of this process's namespace.
fn processes() -> Option<impl Iterator<Item = Process>> {
    let read = |name: &str| parse(&fs::read(format!("/proc/{name}/stat")).ok()?);
    read("self").filter(|own| own.pid == getpid())?;
    Some(fs::read_dir("/proc").ok()?.filter_map(move |entry| {
        let name = entry.ok()?.file_name();
        read(name.to_str().filter(|name| name.starts_with(|c: char| c.is_ascii_digit()))?)
    }))
}

/// Parses proc_pid_stat(5). The name in parentheses may contain any byte.
fn parse(stat: &[u8]) -> Option<Process> {
    let stat = String::from_utf8_lossy(stat);
    let (pid, rest) = stat.split_once(" (")?;
    let fields: Vec<_> = rest.rsplit_once(") ")?.1.split(' ').collect();
    // A process whose first thread has ended looks like a zombie.
    let state = *fields.first()?;
    let threads = *fields.get(STAT_THREADS)?;
    if matches!(state, "Z" | "X") && matches!(threads, "0" | "1") {
        return None;
    }
    let id = |text: &str| text.parse().ok().map(Pid::from_raw);
    Some(Process {
        pid: id(pid)?,
        parent: id(fields[STAT_PARENT])?,
        group: id(fields[STAT_GROUP])?,
        session: id(fields[STAT_SESSION])?,
    })
}
