//! Simulates the applier thread: it applies runs of entries, sends and installs snapshots in the
//! order of its jobs, and completes the calls of its node.

use std::sync::{Arc, PoisonError};

use crate::{
    invariants::{Broken, Checks, Probed},
    store::SimStore,
};
use quorate_proto::command::v1::Outcome;
use quorate_raft::{Entry, RoleKind, SendSnapshot};
use quorate_replica::{
    SnapshotOffer,
    replica::{Event, Installed, Loaded},
    threads::complete::{self, Callers, ENTRIES_PER_BATCH, Learned, complete, feed_head, learn},
};
use quorate_state_machine::{
    Applied, ApplyError, Head, Machine, SnapshotError, SnapshotLoader, SnapshotWriter, View,
};
use quorate_store::{Store, StoreError};
use quorate_types::{Duration, Incarnation, LogIndex, NodeId};

use super::{
    World, WorldEvent,
    links::Transfer,
    node::{ApplyJob, Boot, Process, place},
};

/// The outcomes of a run of entries for the calls of a process.
#[derive(Debug, Default)]
struct Reported {
    /// The calls that wait for an outcome.
    waiting: std::collections::BTreeSet<u64>,
    outcomes: Vec<(u64, Outcome)>,
    refused: Option<String>,
}

impl Callers for Reported {
    fn settle(&mut self, sequence: u64, outcome: Outcome) -> bool {
        self.outcomes.push((sequence, outcome));
        self.waiting.contains(&sequence)
    }

    fn park(&mut self, _: u64) {}

    fn refused_identity(&mut self, message: &str) {
        self.refused = Some(message.to_owned());
    }
}

impl World {
    /// Starts the applier's next job if it is idle.
    pub(super) fn work(&mut self, node: usize) {
        let (from, to) = self.plan.settings.apply_us;
        let me = &mut self.nodes[node];
        let Some(process) = me.process.as_deref_mut() else { return };
        if process.applying || process.jobs.is_empty() {
            return;
        }
        process.applying = true;
        let boot = Boot { node, count: process.boot };
        let span = Duration::from_micros(from + me.apply_rng.below(to - from + 1));
        let at = self.now.after(span).max(me.slow_until);
        self.at(at, WorldEvent::Applied { boot });
    }

    /// Completes a job of the applier.
    pub(super) fn applier_done(&mut self, boot: Boot) -> Result<(), Broken> {
        if self.defer(boot, WorldEvent::Applied { boot }) {
            return Ok(());
        }
        let node = boot.node;
        let Some(process) = self.nodes[node].running(boot.count) else { return Ok(()) };
        process.applying = false;
        match process.jobs.pop_front() {
            Some(ApplyJob::Apply(mut entries)) => {
                while entries.len() < ENTRIES_PER_BATCH
                    && let Some(ApplyJob::Apply(more)) = process.jobs.front_mut()
                {
                    entries.append(more);
                    process.jobs.pop_front();
                }
                if let Some(run) = self.next_run(node, entries) {
                    self.apply(node, &run)?;
                }
            }
            Some(ApplyJob::Send(send)) => self.send_snapshot(node, send, false),
            Some(ApplyJob::SendForRepair(send)) => self.send_snapshot(node, send, true),
            Some(ApplyJob::Hold(job)) => self.hold_or_resume(node, job)?,
            Some(ApplyJob::ReportResumed) => {
                let event = process.repairs.hold.resumed();
                self.give_repair(node, event);
            }
            Some(ApplyJob::Install(transfer, store)) => self.install(node, *transfer, store)?,
            None => {}
        }
        self.notice_purge(node);
        self.work(node);
        Ok(())
    }

    fn apply(&mut self, node: usize, run: &[Entry]) -> Result<(), Broken> {
        let (entries, rest) = self.split_at_panic(node, run);
        let lines = self.checks.tenants.as_mut().map(|tenants| tenants.follow(entries));
        for line in lines.transpose()?.into_iter().flatten() {
            self.trace_line(|| line);
        }
        let seen = self.checks.leases.as_mut().map(|leases| leases.follow(entries));
        seen.transpose()?.into_iter().flatten().for_each(|what| self.counts.count(what));
        self.checks.ledger.as_mut().map_or(Ok(()), |ledger| ledger.follow(entries))?;
        self.follow_shards(entries)?;
        self.follow_topics(entries)?;
        let process = self.nodes[node].process.as_deref_mut().expect("it runs");
        let before = process.machine.head().clone();
        let probed =
            self.plan.settings.probes.then(|| Probed::of(&View::new(process.store.readable())));
        let applied = match process.machine.apply(run) {
            Err(error @ ApplyError::Unknown { .. }) => {
                return self.too_old(node, &error.to_string());
            }
            Err(ApplyError::Failed(failure)) => {
                self.stop_applying(node, failure, rest);
                return Ok(());
            }
            Err(ApplyError::Store(StoreError::Damaged(_))) => {
                process.repairs.kept = run.to_vec();
                self.stick(node, false);
                return Ok(());
            }
            applied => applied.map_err(|error| {
                Broken::new("state-store", format!("node {} cannot apply: {error}", node + 1))
            })?,
        };
        if let Some(fatal) = rest.first() {
            if applied.head.index >= fatal.index {
                let message =
                    format!("n{} has passed {:?}, in which it panics", node + 1, fatal.index);
                return Err(Broken::new("no-entry-skipped", message));
            }
            process.jobs.push_front(ApplyJob::Apply(rest.to_vec()));
        }
        // Only a panic or damage ends a simulated run early; the next one reports it.
        let done = entries.partition_point(|entry| entry.index <= applied.head.index);
        let (entries, left) = entries.split_at(done);
        process.apply_first(left.to_vec());
        if let Some(probed) = probed {
            probed.check(&before, entries, &applied, &View::new(process.store.readable()))?;
        }
        Checks::within_limits(entries, &applied, self.plan.settings.machine().limits)?;
        let head = applied.head.clone();
        let hash = process.store.hash();
        let view = View::new(process.store.readable());
        if let Some(progress) = &mut self.progress
            && process.replica.status().role == RoleKind::Leader
        {
            progress.leader_applied(entries);
        }
        self.checks.like_shadows(node, &before, &applied, &view)?;
        self.checks.applied(node, &head, hash)?;
        self.checks.locks.changed(entries, &applied, &view)?;
        crate::invariants::check_deletions(entries, &applied, &view)?;
        crate::invariants::check_documents(&applied, &view)?;
        let retained = self.plan.settings.retained_revisions;
        crate::invariants::check_revisions(&before, &applied, &view, retained)?;
        self.checks.members_changed(&applied, &view)?;
        self.checks.appended_once(&applied)?;
        self.readers.replay.add(&crate::invariants::recorded::recorded(&applied));
        self.checks.groups.check(&before, entries, &applied, &view)?;
        self.promises.applied(self.now, entries, &applied)?;
        self.report_applied(node, applied, &before)
    }

    /// Completes the calls of a run of entries, and notifies the replica.
    fn report_applied(
        &mut self,
        node: usize,
        applied: Applied,
        before: &Head,
    ) -> Result<(), Broken> {
        let process = self.nodes[node].process.as_deref_mut().expect("it runs");
        let index = applied.head.index;
        let members = applied.members_changed || applied.head.membership != before.membership;
        let mut reported = Reported::default();
        reported.waiting.extend(process.pending.keys().chain(&process.of_tenants));
        let own = (NodeId::new(node as u64 + 1), process.name);
        let mut report = complete(applied, before, &process.feed, own, &mut reported);
        let read = members.then(|| learn(&View::new(process.store.snapshot()), &process.directory));
        let learned = read.and_then(|read| self.unless_damaged(node, read));
        let process = self.nodes[node].process.as_deref_mut().expect("it runs");
        if let Some(Learned::Members { registered, .. }) = learned {
            report.roster = Some(process.directory.roster());
            report.founded = true;
            report.registered = registered;
        }
        let cluster = process.directory.cluster_id();
        for (sequence, outcome) in &reported.outcomes {
            process.owners.answered(*sequence, outcome);
            if !process.answered.insert(*sequence) {
                let message = format!("call {sequence} of node {} was answered twice", node + 1);
                return Err(Broken::new("one-outcome", message));
            }
        }
        self.nodes[node].cluster = cluster;
        if let Some(Learned::Foreign(message)) = learned {
            return Err(Broken::new("one-cluster", message));
        }
        self.trace_line(|| format!("n{}: applied through {index:?}", node + 1));
        self.give(node, Event::Applied(report));
        for (sequence, outcome) in reported.outcomes {
            self.settled(node, sequence, outcome);
        }
        self.serve_reads(node);
        if let Some(message) = reported.refused {
            self.counts.count("disk refused by the log");
            self.die(node, &format!("stops: {message}"));
            self.lose(node);
        }
        Ok(())
    }

    fn send_snapshot(&mut self, node: usize, send: SendSnapshot, is_repair: bool) {
        let process = self.nodes[node].process.as_deref().expect("it runs");
        let Head { index, term: last_term, .. } = *process.machine.head();
        let writer = SnapshotWriter::new(process.store.snapshot());
        let chunks =
            if process.is_state_damaged() { None } else { writer.map(Result::ok).collect() };
        let Some(chunks) = chunks else {
            assert!(process.store.was_damaged(), "an intact state is readable");
            self.counts.count("snapshots that meet damage");
            return self.give(node, Event::SnapshotSent { peer: send.to, installed: None });
        };
        let transfer =
            Transfer { from: node, term: send.term, index, last_term, is_repair, chunks };
        self.counts.count("snapshots sent");
        self.transfer(place(send.to), transfer);
    }

    /// Handles a complete snapshot: it is loaded next to the current state, and waits for its turn.
    pub(super) fn snapshot_arrived(
        &mut self,
        node: usize,
        transfer: Transfer,
    ) -> Result<(), Broken> {
        let Some(process) = self.nodes[node].process.as_deref() else { return Ok(()) };
        if !needs(process, &transfer) {
            self.transfer_ends(node, &transfer, !transfer.is_repair);
            return Ok(());
        }
        if self.plan.settings.tight_disks && self.may_give_up_state(node, &transfer) {
            self.give_up_state(node);
            return Ok(());
        }
        let (head, store) = load(&transfer, self.nodes[node].store.owner).map_err(|error| {
            Broken::new("snapshot-loads", format!("a snapshot cannot be loaded: {error}"))
        })?;
        if (head.index, head.term) != (transfer.index, transfer.last_term) {
            let message = format!("a snapshot of {:?} holds {:?}", transfer.index, head.index);
            return Err(Broken::new("snapshot-loads", message));
        }
        store.persist().expect("its disk is new");
        let process = self.nodes[node].process.as_deref_mut().expect("it runs");
        process.jobs.push_back(ApplyJob::Install(Box::new(transfer), store));
        self.work(node);
        Ok(())
    }

    fn may_give_up_state(&self, node: usize, transfer: &Transfer) -> bool {
        let process = self.nodes[node].process.as_deref().expect("it runs");
        let sender = self.nodes[transfer.from].process.as_deref();
        let offer = SnapshotOffer {
            from: NodeId::new(if transfer.is_repair { 0 } else { transfer.from as u64 + 1 }),
            term: transfer.term,
            index: transfer.index,
            last_term: transfer.last_term,
            stored_bytes: 0,
            is_awaited: !sender
                .is_some_and(|sender| sender.replica.raft().has_quorum_without_snapshots()),
        };
        offer.permits_giving_up(process.replica.status())
    }

    /// Stops a node and deletes its state. Its next start finds the state lost.
    fn give_up_state(&mut self, node: usize) {
        self.die(node, "gives up its state");
        self.counts.count("states given up");
        let me = &mut self.nodes[node];
        me.store = Arc::new(SimStore::new(me.store.owner));
        me.evicted = LogIndex::ZERO;
        me.has_given_up_state = true;
        self.after(Duration::ZERO, WorldEvent::Start { node });
    }

    fn install(
        &mut self,
        node: usize,
        transfer: Transfer,
        store: Arc<SimStore>,
    ) -> Result<(), Broken> {
        let config = self.nodes[node].machine(&self.plan.settings);
        let process = self.nodes[node].process.as_deref_mut().expect("it runs");
        if !needs(process, &transfer) {
            self.transfer_ends(node, &transfer, !transfer.is_repair);
            return Ok(());
        }
        process.repairs.hold.before_install();
        // The new state replaces the old one durably.
        process.store = Arc::clone(&store);
        *process.current.lock().unwrap_or_else(PoisonError::into_inner) = Arc::clone(&store);
        let shared: Arc<dyn Store> = Arc::clone(&store) as Arc<dyn Store>;
        process.machine = match Machine::open(shared, config) {
            Ok(machine) => machine,
            Err(error) => return self.too_old(node, error.message()),
        };
        let events = process.repairs.hold.installed(Arc::clone(process.machine.store()));
        process.inbox.extend(events.map(Event::Repair));
        process.apply_kept();
        if !process.held.is_empty() {
            self.counts.count("snapshots that end a panic");
            process.jobs.push_front(ApplyJob::Apply(core::mem::take(&mut process.held)));
            process.stopped_since = None;
        }
        let head = process.machine.head().clone();
        process.feed.installed(feed_head(&head));
        let view = View::new(store.snapshot());
        let loaded = complete::load(&mut process.machine, &process.directory);
        let (Loaded { roster, sessions, founded, registered, next_timer }, _) =
            loaded.expect("the new disk is intact");
        let id = NodeId::new(node as u64 + 1);
        let installed = Installed {
            from: NodeId::new(if transfer.is_repair { 0 } else { transfer.from as u64 + 1 }),
            term: transfer.term,
            index: head.index,
            last_term: head.term,
            time: head.time,
            membership: head.membership.clone(),
            roster,
            sessions,
            waiting: view.waiting_calls(id, process.name).expect("memory is readable"),
            founded,
            registered,
            next_timer,
            feature_level: process.machine.feature_level(),
            time_offset: head.time_offset,
        };
        let cluster = process.directory.cluster_id();
        self.nodes[node].cluster = cluster;
        self.nodes[node].store = Arc::clone(&store);
        self.nodes[node].persisted = self.nodes[node].persisted.max(head.index);
        self.checks.like_models(node, &view)?;
        self.checks.applied(node, &head, store.hash())?;
        self.nodes[node].installed = Some(head.index);
        self.counts.count("snapshots installed");
        self.note(Some(node), &format!("installs a snapshot at {:?}", head.index));
        self.give(node, Event::Installed(installed));
        self.transfer_ends(node, &transfer, true);
        self.serve_reads(node);
        Ok(())
    }
}

/// Whether a snapshot is to be installed. It never moves the state back.
fn needs(process: &Process, transfer: &Transfer) -> bool {
    let applied = process.machine.head().index;
    if transfer.is_repair {
        transfer.index >= applied && process.replica.wants_snapshot()
    } else {
        transfer.index > applied
    }
}

/// The state in a snapshot.
fn load(transfer: &Transfer, owner: Incarnation) -> Result<(Head, Arc<SimStore>), SnapshotError> {
    let store = Arc::new(SimStore::new(owner));
    let mut loader = SnapshotLoader::new(store.as_ref());
    transfer.chunks.iter().try_for_each(|chunk| loader.feed(chunk))?;
    Ok((loader.finish()?, store))
}
