//! Starts and ends the faults of the plan. A fault that needs a running process is skipped if
//! there is none, and is not counted.

use prost::Message as _;

use crate::{
    plan::{DiskFault, Fault, LEADER, Rot},
    store::SimStore,
};
use quorate_proto::command::v1::{Command, command};
use quorate_replica::calls::CallKind;
use quorate_state_machine as machine;
use quorate_storage::Disks;
use quorate_store::files::{Fault as FileFault, Files as _};
use quorate_types::{Duration, Incarnation, Instant, LogTime, NodeId};

use super::{World, WorldEvent, node::place, state::Phase};

/// The interval at which the free disk space is checked.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);

impl World {
    pub(super) fn inject(&mut self, at: usize) {
        if self.phase != Phase::Faults {
            return;
        }
        let mut fault = self.plan.faults[at].fault.clone();
        if fault.nodes().contains(&LEADER) {
            let Some(leader) = self.leader() else { return };
            fault = fault.aimed_at(leader as u64 + 1);
            self.plan.faults[at].fault.clone_from(&fault);
        }
        let fired = self.carry_fault_out(&fault);
        if fired {
            self.counts.fault(&fault);
            self.film_fault(at);
            if let Some(span) = fault.lasts_ms() {
                self.after(Duration::from_millis(span), WorldEvent::FaultEnds(at));
            }
        }
    }

    /// Returns whether it had an effect.
    fn carry_fault_out(&mut self, fault: &Fault) -> bool {
        match *fault {
            Fault::Crash { node, for_ms } => {
                let node = index(node);
                let ran = self.crash(node);
                self.start_again(node, for_ms, ran, "loses power")
            }
            Fault::Kill { node, for_ms } => {
                let node = index(node);
                let ran = self.kill_in_write(node);
                self.start_again(node, for_ms, ran, "is killed")
            }
            Fault::Mislead { node, ref others, for_ms } => {
                self.mislead(index(node), others, for_ms)
            }
            Fault::Mount { node, finds, for_ms } => self.mount_wrongly(index(node), finds, for_ms),
            Fault::Wipe { node, for_ms } => self.wipe(index(node), for_ms),
            Fault::BitFlip { node, for_ms } => self.flip_bit(index(node), for_ms),
            Fault::Damage { node, file, how, for_ms } => {
                self.damage(index(node), file, how, for_ms)
            }
            Fault::Rot { node, how, places } => self.rot(index(node), how, places),
            Fault::Alarm { node } => self.raise_alarm(index(node)),
            Fault::Panic { node, .. } => self.plant_panic(index(node)),
            Fault::Pause { node, for_ms } => self.pause_node(index(node), for_ms),
            Fault::Disk { node, kind, after, .. } => self.fail_disk(index(node), kind, after),
            Fault::Stall { node, for_ms } => self.stall_disk(index(node), for_ms),
            Fault::SlowSync { node, sync_ms, .. } => {
                self.nodes[index(node)].slow_sync = Duration::from_millis(sync_ms.into());
                self.note(Some(index(node)), &format!("its syncs take {sync_ms} ms"));
                true
            }
            Fault::SlowApply { node, for_ms } => self.slow_down_applier(index(node), for_ms),
            Fault::Short { node, for_ms } => self.run_low_on_space(index(node), for_ms),
            Fault::Partition { ref side, silent, .. } => self.partition_network(side, silent),
            Fault::OneWay { from, to, .. } => {
                self.cut(index(from), index(to), true);
                self.note(None, &format!("messages from n{from} to n{to} are lost"));
                from != to
            }
            Fault::Break { a, b } => {
                self.break_connection(index(a), index(b));
                true
            }
            Fault::Loss { percent, .. } => add(&mut self.net.loss, percent),
            Fault::Duplicate { percent, .. } => add(&mut self.net.duplicate, percent),
            Fault::Reorder { percent, .. } => add(&mut self.net.reorder, percent),
            Fault::Delay { up_to_ms, .. } => add(&mut self.net.delay_ms, up_to_ms),
            Fault::Jump { node, by_ms } => {
                self.nodes[index(node)].clock.jump(by_ms);
                self.note(Some(index(node)), &format!("its wall clock jumps by {by_ms} ms"));
                true
            }
            Fault::Transfer { to } => {
                let asked = (index(to) + 1) % self.nodes.len();
                let runs = self.nodes[asked].process.is_some();
                let target = Some(NodeId::new(to));
                self.ask(asked, |_| CallKind::Transfer { target });
                runs
            }
            Fault::RepairTime { node } => self.repair_time(index(node)),
        }
    }

    /// When a fault that begins now ends. Events are postponed to this instant, so it must not lie
    /// after the end of all faults.
    fn end_of_fault(&self, for_ms: u64) -> Instant {
        self.now.after(Duration::from_millis(for_ms)).min(self.faults_end())
    }

    fn pause_node(&mut self, node: usize, for_ms: u64) -> bool {
        let until = self.end_of_fault(for_ms);
        let me = &mut self.nodes[node];
        let runs = me.process.is_some() && me.paused_until.is_none();
        if runs {
            me.paused_until = Some(until);
            self.note(Some(node), "is paused");
        }
        runs
    }

    fn fail_disk(&mut self, node: usize, kind: DiskFault, after: u64) -> bool {
        let runs = self.nodes[node].process.is_some();
        if runs {
            let kind = match kind {
                DiskFault::Write => FileFault::Write,
                DiskFault::Sync => FileFault::Sync,
                DiskFault::SyncDirectory => FileFault::SyncDirectory,
                DiskFault::Full => FileFault::Full,
            };
            let me = &mut self.nodes[node];
            let files = if me.state_rng.below(4) == 0 { &me.store.files } else { &me.files };
            files.fail(kind, after);
        }
        runs
    }

    fn stall_disk(&mut self, node: usize, for_ms: u64) -> bool {
        let until = self.end_of_fault(for_ms);
        self.nodes[node].stalled_until = until.max(self.nodes[node].stalled_until);
        self.note(Some(node), "its disk is paused");
        true
    }

    fn slow_down_applier(&mut self, node: usize, for_ms: u64) -> bool {
        let until = self.end_of_fault(for_ms);
        self.nodes[node].slow_until = until.max(self.nodes[node].slow_until);
        true
    }

    fn run_low_on_space(&mut self, node: usize, for_ms: u64) -> bool {
        let until = self.end_of_fault(for_ms);
        self.nodes[node].short_until = until;
        self.note(Some(node), "is low on disk space");
        self.check_disk_space(node);
        let looks = for_ms / 1_000;
        for look in 1..=looks {
            let at = LOOK_INTERVAL * u32::try_from(look).unwrap_or(1);
            self.after(at, WorldEvent::DiskCheck { node });
        }
        true
    }

    fn partition_network(&mut self, side: &[u64], silent: bool) -> bool {
        let cuts = self.cut_side(side, true);
        if !silent {
            for &(a, b) in &cuts {
                self.break_connection(a, b);
            }
        }
        if !cuts.is_empty() {
            self.note(None, &format!("partition: {side:?} and the others"));
        }
        !cuts.is_empty()
    }

    pub(super) fn fault_ends(&mut self, at: usize) {
        if self.phase != Phase::Faults {
            return;
        }
        match self.plan.faults[at].fault.clone() {
            Fault::Pause { node, .. } => {
                let node = index(node);
                if self.nodes[node].paused_until.is_some_and(|until| until <= self.now) {
                    self.resume(node);
                }
            }
            Fault::Disk { node, .. } => {
                let node = index(node);
                self.nodes[node].files.heal();
                self.nodes[node].store.files.heal();
                self.after(Duration::ZERO, WorldEvent::Start { node });
            }
            Fault::SlowSync { node, .. } => self.nodes[index(node)].slow_sync = Duration::ZERO,
            Fault::Panic { node, .. } => self.correct_program(index(node)),
            Fault::Short { node, .. } => self.check_disk_space(index(node)),
            Fault::Partition { side, .. } => {
                self.cut_side(&side, false);
                self.note(None, &format!("partition of {side:?} ends"));
            }
            Fault::OneWay { from, to, .. } => {
                self.cut(index(from), index(to), false);
            }
            Fault::Loss { percent, .. } => remove(&mut self.net.loss, percent),
            Fault::Duplicate { percent, .. } => remove(&mut self.net.duplicate, percent),
            Fault::Reorder { percent, .. } => remove(&mut self.net.reorder, percent),
            Fault::Delay { up_to_ms, .. } => remove(&mut self.net.delay_ms, up_to_ms),
            _ => {}
        }
    }

    /// When all faults end: after those that a plan has for its last millisecond.
    pub(super) fn faults_end(&self) -> Instant {
        Instant::ZERO.after(Duration::from_millis(self.plan.settings.faults_until_ms + 1))
    }

    /// Ends all active faults.
    pub(super) fn end_faults(&mut self) {
        self.mend();
        self.progress = None;
        for node in 0..self.nodes.len() {
            let me = &mut self.nodes[node];
            me.files.heal();
            me.store.files.heal();
            me.stalled_until = Instant::ZERO;
            me.slow_sync = Duration::ZERO;
            me.slow_until = Instant::ZERO;
            me.short_until = Instant::ZERO;
            self.correct_program(node);
            self.resume(node);
            self.check_disk_space(node);
            self.after(Duration::ZERO, WorldEvent::Start { node });
        }
    }

    /// Requests a repair of log time, as `ClusterService.RepairTime` does.
    fn repair_time(&mut self, node: usize) -> bool {
        let Some(process) = self.nodes[node].process.as_deref() else { return false };
        let clock = |id: NodeId| {
            let node = &self.nodes[place(id)];
            node.process.as_ref().map_or(LogTime::ZERO, |_| node.clock.wall(self.now))
        };
        let Ok(Some(repair)) = machine::repair(process.machine.head(), clock) else { return false };
        self.note(Some(node), &format!("log time is repaired: {repair:?}"));
        self.ask(node, |origin| {
            let op = Some(command::Op::SetTimeOffset(repair));
            let command = Command { version: 1, origin: Some(origin), op, ..Default::default() };
            CallKind::Propose { command: command.encode_to_vec().into(), cancellation: None }
        });
        true
    }

    fn resume(&mut self, node: usize) {
        if self.nodes[node].paused_until.take().is_some() {
            self.note(Some(node), "continues");
            self.wake(node, Duration::ZERO);
        }
    }

    pub(super) fn start_again(
        &mut self,
        node: usize,
        for_ms: u64,
        ran: bool,
        message: &str,
    ) -> bool {
        if ran {
            self.note(Some(node), message);
            self.after(Duration::from_millis(for_ms), WorldEvent::Start { node });
        }
        ran
    }

    /// Kills the process, and starts it with a wrong list of members and later with the correct
    /// one.
    fn mislead(&mut self, node: usize, others: &[u64], for_ms: u64) -> bool {
        if self.nodes[node].lost || !self.kill(node) {
            return false;
        }
        self.note(Some(node), &format!("is started as a member beside {others:?}"));
        let started = self.start_misled(node, others);
        self.found = self.found.take().or(started.err());
        self.after(Duration::from_millis(for_ms), WorldEvent::Start { node });
        true
    }

    /// Wipes the disk, once it is registered in the log. Before that, the node could start again as
    /// a new one, but nodes that have met its old disk would refuse it indefinitely.
    fn wipe(&mut self, node: usize, for_ms: u64) -> bool {
        let me = &self.nodes[node];
        let known = me.process.as_ref().is_some_and(|process| process.directory.is_registered());
        if me.lost || !known {
            return false;
        }
        self.crash(node);
        let me = &mut self.nodes[node];
        me.files = quorate_store::files::MemoryFiles::new();
        me.incarnation = super::node::uuid(&mut me.rng);
        me.store = SimStore::new(Incarnation::new(me.incarnation)).into();
        me.cluster = None;
        me.disks = Disks::new();
        me.wiped = true;
        me.lacks_state = false;
        me.log_begun = false;
        me.durable.lost();
        self.start_again(node, for_ms, true, "loses its disk")
    }

    /// Flips a bit in the state, or in the part of the log that is known to be durable.
    fn flip_bit(&mut self, node: usize, for_ms: u64) -> bool {
        // A new cluster needs all its disks until the members know each other.
        if !self.nodes.iter().all(|node| node.lost || node.disks.accepted) {
            return false;
        }
        let me = &mut self.nodes[node];
        let Some(process) = me.process.as_deref() else { return false };
        if me.state_rng.below(3) == 0 {
            me.damaged = true;
            self.kill(node);
            let me = &mut self.nodes[node];
            me.store.rot(Rot::Bit, true, &mut me.state_rng);
            self.counts.count("bit of the state flipped");
            return self.start_again(node, for_ms, true, "a bit of its state flips");
        }
        let proven = process.wal.as_ref().map(quorate_storage::Wal::proven);
        let (sequence, offset) = proven.unwrap_or_default();
        let mut spans: Vec<(String, u64)> = Vec::new();
        for name in me.files.list().unwrap_or_default() {
            let Some(of) = name.strip_suffix(".wal") else { continue };
            let of = u64::from_str_radix(of, 16).unwrap_or(u64::MAX);
            let bytes = me.files.read(&name).map_or(0, |bytes| bytes.len() as u64);
            let below = if of < sequence { bytes } else { offset };
            if of <= sequence && below > 0 {
                spans.push((name, below));
            }
        }
        spans.sort();
        if spans.is_empty() {
            return false;
        }
        let place = usize::try_from(me.rng.below(spans.len() as u64)).expect("a few files");
        let (name, below) = &spans[place];
        let at = me.rng.below(*below);
        let bit = me.rng.below(8);
        me.files.damage(name, at, 1 << bit);
        me.damaged = true;
        self.kill(node);
        self.start_again(node, for_ms, true, "a bit of its log flips")
    }

    /// Cuts or restores the links between one side and the others. Returns the pairs.
    fn cut_side(&mut self, side: &[u64], cut: bool) -> Vec<(usize, usize)> {
        let inside = |node: usize| side.contains(&(node as u64 + 1));
        let nodes = 0..self.nodes.len();
        let pairs: Vec<(usize, usize)> = nodes
            .clone()
            .filter(|&a| inside(a))
            .flat_map(|a| nodes.clone().filter(|&b| !inside(b)).map(move |b| (a, b)))
            .collect();
        for &(a, b) in &pairs {
            self.cut(a, b, cut);
            self.cut(b, a, cut);
        }
        pairs
    }
}

fn index(node: u64) -> usize {
    usize::try_from(node).expect("a few nodes") - 1
}

fn add(of: &mut Vec<u64>, value: u64) -> bool {
    of.push(value);
    true
}

fn remove(of: &mut Vec<u64>, value: u64) {
    if let Some(at) = of.iter().position(|other| *other == value) {
        of.swap_remove(at);
    }
}
