//! Executes the jobs of repairs like the applier and the repair thread, and checks them (decision 59).
//!
//! After the faults, a scrub shows each member its damage, and all of it must be repaired. A run may end
//! without that only if a quorum cannot read a row, and no other member can provide it.

use std::{collections::BTreeSet, sync::Arc};

use crate::invariants::Broken;
use quorate_proto::raft::v1::{RepairRequest, repair_request::Content};
use quorate_raft::{Entry, HardState, RoleKind, quorum};
use quorate_replica::{
    repair::{HoldJob, RepairEvent, RepairJobs, Resume, WorkerJob},
    replica::Event,
    threads::complete::load,
};
use quorate_state_machine::View;
use quorate_store::{Store as _, StoreError};
use quorate_types::{Duration, KeyRange, LogIndex, NodeId};

use super::{
    World, WorldEvent,
    links::Cargo,
    node::{ApplyJob, Boot, Node, Process, place},
    state::Phase,
};

/// The time limit for all repairs after the faults.
const REPAIRS: Duration = Duration::from_secs(55);
/// The bytes that a step of the scrub verifies.
const SCRUB_BYTES: u64 = 1 << 20;

/// What a turn with only the events of repairs must not change.
#[derive(Clone, Copy, Debug)]
pub(super) struct Promised {
    hard: HardState,
    last: LogIndex,
}

impl Process {
    /// Adds the events for what the store has found since the last turn.
    pub(super) fn collect_damage(&mut self, events: &mut Vec<Event>) {
        let rewritten = self.store.take_rewritten().into_iter();
        events.extend(rewritten.map(|_| Event::Repair(RepairEvent::Rewritten)));
        let damage = self.store.damage();
        if damage != self.repairs.damage {
            self.repairs.damage.clone_from(&damage);
            events.push(Event::Repair(RepairEvent::Damage(damage)));
        }
    }

    /// Whether no snapshot can be made of the state.
    pub(super) fn is_state_damaged(&self) -> bool {
        self.replica.is_state_damaged() || !self.store.damage().is_empty()
    }

    fn is_well(&self) -> bool {
        !self.is_state_damaged() && !self.repairs.hold.is_on()
    }

    /// The indexes of the retained bases to which the log reaches back.
    fn bases(&self) -> Vec<LogIndex> {
        let heads = self.store.retained().into_iter().flat_map(|base| View::new(base as _).head());
        heads
            .map(|head| head.index)
            .filter(|at| self.replica.raft().stored().origin <= *at)
            .collect()
    }

    /// The term, vote and log before a turn, if all its events are those of repairs.
    pub(super) fn promised(&self, events: &[Event]) -> Option<Promised> {
        let raft = self.replica.raft();
        let status = self.replica.status();
        let is_repair = |event: &Event| match event {
            Event::Installed(snapshot) => {
                snapshot.from.is_zero() && snapshot.index <= status.commit
            }
            event => matches!(event, Event::Repair(_) | Event::Loaded(_)),
        };
        let is_quiet = !events.is_empty() && events.iter().all(is_repair);
        is_quiet.then(|| Promised { hard: raft.hard_state(), last: status.last })
    }

    /// Checks that after such a turn. A timeout may have begun an election in it.
    pub(super) fn check_promised(&self, before: Promised) -> Result<(), Broken> {
        let hard = self.replica.raft().hard_state();
        let status = self.replica.status();
        let is_kept = (hard.term, hard.vote) == (before.hard.term, before.hard.vote);
        if status.last >= before.last && (is_kept || status.role != RoleKind::Follower) {
            return Ok(());
        }
        let id = self.directory.node_id;
        let last = status.last;
        let message = format!("n{id} had {before:?}, and has {hard:?} and {last:?} after a repair");
        Err(Broken::new("repair-keeps-the-log", message))
    }
}

impl World {
    /// Delivers an event of repairs. Without damage or purges it waits for the next turn, which saves time.
    pub(super) fn give_repair(&mut self, node: usize, event: RepairEvent) {
        match self.nodes[node].process.as_deref_mut() {
            Some(process) if !self.needs_repairs => process.inbox.push_back(Event::Repair(event)),
            _ => self.give(node, Event::Repair(event)),
        }
    }

    /// Checks that a member gives up its older states only when a quorum can no longer stop before the
    /// one that it retains.
    pub(super) fn check_retained(&self, node: usize, jobs: &RepairJobs) -> Result<(), Broken> {
        let process = self.nodes[node].process.as_deref().expect("it took a turn");
        for job in &jobs.work {
            let (WorkerJob::Retain(index) | WorkerJob::DropBefore(index)) = job else { continue };
            let persisted = |id: NodeId| self.nodes[place(id)].persisted;
            let reached = quorum::reached(&process.replica.status().membership, persisted);
            if reached.is_some_and(|reached| reached < *index) {
                let message = format!("n{} retains {index:?}; a quorum has {reached:?}", node + 1);
                return Err(Broken::new("retained-behind-a-quorum", message));
            }
        }
        Ok(())
    }

    /// Starts the jobs of a turn.
    pub(super) fn carry_repairs_out(&mut self, node: usize, jobs: RepairJobs) {
        let process = self.nodes[node].process.as_deref_mut().expect("it took a turn");
        process.jobs.extend(jobs.applier.into_iter().map(ApplyJob::Hold));
        process.jobs.extend(jobs.snapshots.into_iter().map(ApplyJob::SendForRepair));
        process.repairs.work.extend(jobs.work);
        if let Some(status) = jobs.status {
            if !status.lost.is_empty() {
                self.counts.count("lost rows named");
            }
            self.trace_line(|| format!("n{}: its repair is now {:?}", node + 1, status.text));
        }
        for (to, message) in jobs.messages {
            if self.needs_repairs {
                self.send(node, place(to), Cargo::Repair(message));
            }
        }
        if let Some(kind) = jobs.completed {
            self.counts.count(match kind {
                "rows" => "repairs by rows",
                "snapshot" => "repairs by snapshot",
                _ => "repairs without a peer",
            });
            self.note(Some(node), "has repaired its state");
        }
        self.start_repair_job(node);
    }

    /// Delivers a message of repairs.
    pub(super) fn repair_message(&mut self, from: usize, to: usize, message: RepairRequest) {
        let line = |text: String| format!("n{} -> n{}: {text}", from + 1, to + 1);
        match &message.content {
            Some(Content::Fetch(fetch)) => self.trace_line(|| line(format!("{fetch:?}"))),
            Some(Content::Page(page)) => {
                let index = page.index;
                let outcome = page.outcome();
                let parts = page.parts.len();
                self.trace_line(|| line(format!("rows at {index}: {outcome:?}, {parts} parts")));
                let process = self.nodes[to].process.as_deref_mut().expect("it has arrived");
                process.repairs.sources.extend((parts > 0).then_some(from));
            }
            Some(Content::Signal(_)) | None => {}
        }
        let from = NodeId::new(from as u64 + 1);
        self.give_repair(to, RepairEvent::Message { from, message });
    }

    /// Starts the next job of the repair thread if that is idle. Some take longer than a fetch waits.
    fn start_repair_job(&mut self, node: usize) {
        let me = &mut self.nodes[node];
        let Some(Process { repairs, boot, .. }) = me.process.as_deref_mut() else { return };
        if repairs.work.is_empty() || core::mem::replace(&mut repairs.is_working, true) {
            return;
        }
        let boot = Boot { node, count: *boot };
        let longest = if me.repair_rng.below(50) == 0 { 1_000_000 } else { 5_000 };
        let span = Duration::from_micros(50 + me.repair_rng.below(longest));
        let at = self.now.after(span).max(me.stalled_until);
        self.at(at, WorldEvent::RepairJob { boot });
    }

    /// Completes a job of the repair thread.
    pub(super) fn repair_job_done(&mut self, boot: Boot) {
        if self.defer(boot, WorldEvent::RepairJob { boot }) {
            return;
        }
        let Some(process) = self.nodes[boot.node].running(boot.count) else { return };
        process.repairs.is_working = false;
        let Some(job) = process.repairs.work.pop_front() else { return };
        let applied = process.machine.head().index.value();
        match &job {
            WorkerJob::Serve { fetch, .. } if fetch.index < applied => {
                self.counts.count("rows of an earlier index read");
            }
            WorkerJob::Patch(..) => self.counts.count("bases patched"),
            _ => {}
        }
        let log = process.wal.as_ref().expect("a process has its log").reader();
        match process.repairs.worker.execute(job, &|range, bytes| log.read(range, bytes).ok()) {
            Ok(Some(event)) => {
                if matches!(event, RepairEvent::Rebuilt { has_repaired: true }) {
                    self.counts.count("blocks rebuilt");
                }
                if matches!(event, RepairEvent::Bases { .. }) && self.needs_repairs {
                    self.trace_line(|| format!("n{}: {event:?}", boot.node + 1));
                }
                self.give_repair(boot.node, event);
            }
            Ok(None) => {}
            Err(error) => self.state_failed(boot.node, &error),
        }
        self.start_repair_job(boot.node);
    }

    /// The entries up to the next anchor, unless the applier is stopped.
    pub(super) fn next_run(&mut self, node: usize, mut entries: Vec<Entry>) -> Option<Vec<Entry>> {
        let process = self.nodes[node].process.as_deref_mut().expect("it runs");
        if !process.held.is_empty() {
            process.held.append(&mut entries);
            return None;
        }
        if process.repairs.hold.is_on() {
            process.repairs.kept.append(&mut entries);
            return None;
        }
        let (run, base) = process.repairs.hold.next_run(process.machine.head(), &entries);
        let later = entries.split_off(run.len());
        process.apply_first(later);
        base.into_iter().for_each(|event| self.give_repair(node, event));
        Some(entries)
    }

    /// The applier has met damage.
    pub(super) fn stick(&mut self, node: usize, needs_reload: bool) {
        let process = self.nodes[node].process.as_deref_mut().expect("it runs");
        let event = process.repairs.hold.stick(needs_reload);
        let index = process.feed.head().index;
        process.repairs.is_stuck = true;
        let running = self.nodes.iter().filter_map(|node| node.process.as_deref());
        let stuck = running.filter(|process| process.repairs.is_stuck);
        let indexes: BTreeSet<_> = stuck.map(|process| process.feed.head().index).collect();
        self.counts.count("appliers stopped by damage");
        if indexes.len() >= 3 {
            self.counts.count("appliers stopped at three indexes");
        }
        self.trace_line(|| format!("n{}: meets damage after {index:?}", node + 1));
        self.give_repair(node, event);
    }

    /// The result of a read for the replica; `None` if the rows are damaged.
    pub(super) fn unless_damaged<T>(
        &mut self,
        node: usize,
        read: Result<T, StoreError>,
    ) -> Option<T> {
        if let Err(StoreError::Damaged(_)) = read {
            self.stick(node, true);
            return None;
        }
        Some(read.expect("memory is readable"))
    }

    /// Executes a job of the applier for a repair.
    pub(super) fn hold_or_resume(&mut self, node: usize, job: HoldJob) -> Result<(), Broken> {
        if let HoldJob::Resume(resume) = job {
            return self.store_rows(node, &resume);
        }
        let process = self.nodes[node].process.as_deref_mut().expect("it runs");
        let event = process.repairs.hold.pause(&process.machine);
        process.repairs.sources.clear();
        self.give_repair(node, event);
        Ok(())
    }

    fn store_rows(&mut self, node: usize, resume: &Resume) -> Result<(), Broken> {
        let process = self.nodes[node].process.as_deref_mut().expect("it runs");
        if let Err(error) = process.repairs.hold.resume(&process.machine, resume) {
            self.state_failed(node, &error);
            return Ok(());
        }
        if let Some(what) = process.store.take_wrong_repair() {
            let message = format!("n{} at {:?} {what}", node + 1, process.machine.head().index);
            return Err(Broken::new("repaired-rows-are-true", message));
        }
        if process.repairs.sources.len() > 1 && resume.parts.len() > 1 {
            self.counts.count("rows from several peers");
        }
        process.jobs.push_front(ApplyJob::ReportResumed);
        process.apply_kept();
        if process.repairs.hold.take_reload() {
            let read = load(&mut process.machine, &process.directory);
            if let Some((loaded, _)) = self.unless_damaged(node, read) {
                self.counts.count("reloads after a repair");
                self.give(node, Event::Loaded(loaded));
            }
        }
        Ok(())
    }

    /// After the faults: whether all damage is repaired. It ends a run in which that is impossible.
    pub(super) fn is_repaired(&mut self, waited: Duration) -> Result<bool, Broken> {
        (0..self.nodes.len()).for_each(|node| self.scrub(node));
        let is_well = |node: &Node| match &node.process {
            Some(process) => process.is_well(),
            None => node.lost,
        };
        if self.nodes.iter().all(is_well) || !self.has_damage {
            return Ok(true);
        }
        if waited <= REPAIRS {
            return Ok(false);
        }
        if let Some(excuse) = self.excuse() {
            self.counts.count(excuse);
            self.phase = Phase::Over;
            return Ok(false);
        }
        let damaged = self.nodes.iter().zip(1..).filter(|(node, _)| !is_well(node));
        let damaged = damaged.map(|(node, id)| format!("n{id} in {:?}", node.store.unreadable()));
        let what = format!("the repair of {}", Vec::from_iter(damaged).join(" and "));
        Err(Broken::new("damage-is-repaired", self.does_not_heal(&what).message))
    }

    /// Verifies the whole file of a damaged state, once in each process.
    fn scrub(&mut self, node: usize) {
        let Some(process) = self.nodes[node].process.as_deref_mut() else { return };
        if !process.store.was_damaged()
            || core::mem::replace(&mut process.repairs.is_scrubbed, true)
        {
            return;
        }
        let store = Arc::clone(&process.store);
        let mut next = Some(0);
        while let Some(from) = next {
            match store.verify(from, SCRUB_BYTES) {
                Ok(position) => next = position,
                Err(error) => return self.state_failed(node, &error),
            }
        }
        self.wake(node, Duration::ZERO);
    }

    /// Why a row that is unreadable on a quorum of the voters cannot be repaired. A lost disk or state has no rows.
    fn excuse(&self) -> Option<&'static str> {
        let unreadable = Vec::from_iter(self.nodes.iter().map(|node| node.store.unreadable()));
        let (_, membership) = self.checks.newest_membership();
        let is_quorum = |counts: &dyn Fn(NodeId) -> bool| {
            quorum::vote_result(membership, |id| Some(counts(id))) == quorum::VoteResult::Won
        };
        let running = |id: NodeId| {
            let node = &self.nodes[place(id)];
            if node.wiped || node.lost { None } else { node.process.as_deref() }
        };
        let members = membership.members().into_iter();
        let members = Vec::from_iter(members.filter_map(|id| Some((id, running(id)?))));
        let log_start =
            members.iter().map(|(_, member)| member.replica.raft().stored().origin).max();
        // After a snapshot, a member's rows count as a copy only from the next anchor on.
        let is_new = |id: NodeId| {
            let installed = self.nodes[place(id)].installed;
            installed.is_some()
                && running(id).is_some_and(|member| member.bases() == installed.as_slice())
        };
        // A member has no row of a base that a fault has destroyed, while another still replays from it.
        let has_lost_base = |id: NodeId| {
            let own = running(id).map(Process::bases).unwrap_or_default();
            let mut oldest =
                members.iter().filter_map(|(_, other)| other.bases().into_iter().min());
            oldest.any(|base| {
                self.nodes[place(id)].destroyed_bases.contains(&base) && !own.contains(&base)
            })
        };
        // Ranges that have a common key also have the start of one of them in common.
        unreadable.iter().flatten().find_map(|KeyRange { start, .. }| {
            let lacks = |id: NodeId| {
                let node = &self.nodes[place(id)];
                let ranges = &unreadable[place(id)];
                node.lost || node.lacks_state || ranges.iter().any(|range| range.contains(start))
            };
            is_quorum(&|id| lacks(id) || is_new(id) || has_lost_base(id)).then_some(())?;
            // A member that needs a snapshot has only rows of an index that no other can use.
            let mut copies = members.clone();
            copies.retain(|(id, member)| {
                (member.is_well() || !lacks(*id)) && Some(member.replica.status().last) >= log_start
            });
            let lacking = members.iter().filter(|(id, member)| lacks(*id) && !member.is_well());
            let bases = Vec::from_iter(lacking.flat_map(|(_, member)| member.bases()));
            let can_serve = |(_, member): &(NodeId, &Process)| {
                member.is_well() || member.bases().iter().any(|base| bases.contains(base))
            };
            if copies.is_empty() {
                Some("ended without a copy of a row")
            } else if !is_quorum(&|id| running(id).is_some()) {
                Some("ended without a quorum")
            } else {
                (!copies.iter().any(can_serve)).then_some("ended without a common base")
            }
        })
    }
}
