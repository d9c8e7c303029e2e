//! Follows the processes of CMD on systems that have neither `/proc` nor the adoption of orphans.
//!
//! It lists all processes with `ps`, and remembers which are CMD's. An orphan that no listing has
//! shown before is CMD's if it is in one of CMD's process groups. So it misses a process that
//! starts, gets a new group and loses its parent, all between two listings.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::read_to_string,
    os::unix::process::CommandExt as _,
    process::{Command, Stdio},
};

use nix::{
    errno::Errno,
    sys::signal::kill,
    unistd::{Pid, getpgrp, getpid, getsid},
};

use super::messages::now;
use quorate_types::Duration;

/// How often the processes are listed while CMD runs.
const LISTING_INTERVAL: Duration = Duration::from_secs(1);

/// A process that is no zombie.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Process {
    pub(super) pid: Pid,
    pub(super) parent: Pid,
    pub(super) group: Pid,
    pub(super) session: Pid,
}

/// What the last listing has shown.
#[derive(Debug, Default)]
pub(super) struct Lineage {
    members: BTreeSet<Pid>,
    /// The groups that have only processes of CMD.
    groups: BTreeSet<Pid>,
    /// The other processes of the session.
    foreign: BTreeSet<Pid>,
    listed_at: Duration,
}

impl Lineage {
    /// Call it before CMD starts. With `shares_group`, CMD will run in the group of this process.
    pub(super) fn new(shares_group: bool) -> Self {
        let present = shares_group.then(processes).flatten().unwrap_or_default();
        Self { foreign: present.iter().map(|process| process.pid).collect(), ..Self::default() }
    }

    pub(super) fn started(&mut self, command: Pid, group: Pid) {
        self.members.insert(command);
        self.groups.extend((group != getpgrp()).then_some(group));
        self.listed_at = now();
    }

    /// Whether a process of a recent listing still exists, so that no new listing is needed.
    pub(super) fn is_known_to_run(&self) -> bool {
        now() < self.listed_at + LISTING_INTERVAL
            && self.members.iter().any(|pid| kill(*pid, None) != Err(Errno::ESRCH))
    }

    /// Lists the processes of the CMD that started as `command` in `group`. Parents come before
    /// their children. `None` if `ps` fails.
    pub(super) fn members(&mut self, command: Pid, group: Pid) -> Option<Vec<Process>> {
        let all = processes();
        self.listed_at = now();
        let sessions = [getsid(None).ok()?, command];
        let mut all = all?;
        all.retain(|process| sessions.contains(&process.session));
        Some(self.select(&all, getpgrp(), group))
    }

    /// `all` has no daemons, and so lacks the process that adopts orphans.
    fn select(&mut self, all: &[Process], callers: Pid, group: Pid) -> Vec<Process> {
        let by_pid: BTreeMap<_, _> = all.iter().map(|process| (process.pid, process)).collect();
        let is_root = |process: &Process| {
            // Without an earlier listing, even `quorate` would seem new.
            let is_new = !self.foreign.is_empty() && !self.foreign.contains(&process.pid);
            let is_new_orphan = is_new && !by_pid.contains_key(&process.parent);
            self.members.contains(&process.pid)
                || self.groups.contains(&process.group)
                || (is_new_orphan && process.group == group)
        };
        // A listing is not atomic, so a reused id could close a cycle.
        let ancestors = |process: &Process| {
            let parent = |child: &Process| by_pid.get(&child.parent).map(|parent| **parent);
            std::iter::successors(Some(*process), parent).take(all.len())
        };
        let (mut members, others): (Vec<Process>, Vec<Process>) =
            all.iter().partition(|process| ancestors(process).any(|ancestor| is_root(&ancestor)));
        members.sort_by_cached_key(|member| ancestors(member).count());
        self.members = members.iter().map(|member| member.pid).collect();
        self.foreign = others.iter().map(|other| other.pid).collect();
        self.groups = members.iter().map(|member| member.group).collect();
        // An empty group of CMD's own stays, because a listing can miss a process that forks and exits.
        self.groups.insert(group);
        self.groups.retain(|own| *own != callers && others.iter().all(|other| other.group != *own));
        members
    }
}

/// All processes, with the options of POSIX. `ps` on macOS cannot show sessions.
fn processes() -> Option<Vec<Process>> {
    let mut ps = Command::new("/bin/ps");
    ps.args(["-A", "-o", "pid=", "-o", "ppid=", "-o", "pgid=", "-o", "stat="]).env_clear();
    // In a group of its own, it gets no signal from the terminal.
    ps.process_group(0).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut ps = ps.spawn().ok()?;
    let text = ps.stdout.take().map(read_to_string);
    // There is no status if the caller ignores SIGCHLD.
    if ps.wait().is_ok_and(|status| !status.success()) {
        return None;
    }
    let parse = |line: &str| {
        let mut fields = line.split_whitespace();
        let mut id = || fields.next()?.parse().ok().map(Pid::from_raw);
        let pid = id()?;
        let parent = id()?;
        let group = id()?;
        // For `getsid`, 0 is this process; on macOS it is also the kernel's id.
        if fields.next()?.starts_with('Z') || pid.as_raw() == 0 {
            return None;
        }
        Some(Process { pid, parent, group, session: getsid(Some(pid)).ok()? })
    };
    let all: Vec<_> = text?.ok()?.lines().filter_map(parse).collect();
    all.iter().any(|process| process.pid == getpid()).then_some(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each process is its id, its parent and its group. The caller's group is 10, and CMD shares it.
    fn select(lineage: &mut Lineage, all: &[[i32; 3]]) -> Vec<i32> {
        let process = |ids: &[i32; 3]| {
            let [pid, parent, group] = ids.map(Pid::from_raw);
            Process { pid, parent, group, session: Pid::from_raw(5) }
        };
        let (all, group) = (all.iter().map(process).collect::<Vec<_>>(), Pid::from_raw(10));
        lineage.select(&all, group, group).iter().map(|member| member.pid.as_raw()).collect()
    }

    #[test]
    fn orphans_are_followed_and_the_neighbours_in_a_pipeline_are_not() {
        let members = [Pid::from_raw(20)].into();
        let mut lineage = Lineage { members, ..Lineage::default() };
        let (shell, quorate, pager) = ([5, 1, 5], [10, 5, 10], [11, 5, 10]);
        let first = [shell, quorate, pager, [12, 11, 10], [19, 20, 19], [20, 10, 10]];
        assert_eq!(select(&mut lineage, &first), [20, 19], "parents come first");
        // The pager and CMD have ended. 21 and 22 are new orphans in CMD's groups, and 23 in another.
        let second = [shell, quorate, [12, 1, 10], [21, 1, 19], [22, 1, 10], [23, 1, 23]];
        assert_eq!(select(&mut lineage, &second), [21, 22]);
    }
}
