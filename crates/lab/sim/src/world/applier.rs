//! Simulates the applier thread: it applies runs of entries, sends and installs snapshots in the
//! order of its jobs, and completes the calls of its node.

use std::sync::{Arc, PoisonError};

use crate::{
    invariants::{Broken, Checks, Probed},
    store::SimStore,
};
use quorate_proto::command::v1::{Outcome, command};
use quorate_raft::{Entry, SendSnapshot};
use quorate_replica::{
    replica::{Event, Installed},
    threads::complete::{Callers, Learned, complete, feed_head, learn},
};
use quorate_state_machine::{
    ApplyError, Delta, DeltaWriter, Head, Machine, SnapshotError, SnapshotLoader, SnapshotWriter,
    View, is_delta,
};
use quorate_store::Store;
use quorate_types::{Duration, NodeId};

use super::{
    World, WorldEvent,
    links::Transfer,
    node::{ApplyJob, Boot, place},
};

/// The maximum number of entries per batch of the store.
const ENTRIES_PER_BATCH: usize = 1_024;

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
                if process.held.is_empty() {
                    self.apply(node, &entries)?;
                } else {
                    process.held.append(&mut entries);
                }
            }
            Some(ApplyJob::Send(send)) => self.send_snapshot(node, send),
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
            self.plan.settings.probes.then(|| Probed::of(&View::new(process.store.snapshot())));
        let applied = match process.machine.apply(run) {
            Err(error @ ApplyError::Unknown { .. }) => {
                return self.too_old(node, &error.to_string());
            }
            Err(ApplyError::Failed(failure)) => {
                self.stop_applying(node, failure, rest);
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
        // Only a panic ends a simulated run early; the next one reports it.
        let done = entries.partition_point(|entry| entry.index <= applied.head.index);
        let (entries, left) = entries.split_at(done);
        if !left.is_empty() {
            process.jobs.push_front(ApplyJob::Apply(left.to_vec()));
        }
        if let Some(probed) = probed {
            probed.check(&before, entries, &applied, &View::new(process.store.snapshot()))?;
        }
        Checks::within_limits(entries, &applied, self.plan.settings.machine().limits)?;
        let (head, hash) = (applied.head.clone(), process.store.hash());
        let view = View::new(process.store.snapshot());
        self.checks.like_shadows(node, &before, &applied, &view)?;
        self.checks.applied(node, &head, hash)?;
        self.checks.locks.changed(entries, &applied, &view)?;
        crate::invariants::check_deletions(entries, &applied, &view)?;
        crate::invariants::check_documents(&applied, &view)?;
        let retained = self.plan.settings.retained_revisions;
        crate::invariants::check_revisions(&before, &applied, &view, retained)?;
        self.checks.members_changed(&applied, &view)?;
        let members = applied.members_changed || head.membership != before.membership;
        self.checks.appended_once(&applied)?;
        self.readers.replay.add(&crate::invariants::recorded::recorded(&applied));
        self.checks.groups.check(&before, entries, &applied, &view)?;
        self.promises.applied(self.now, entries, &applied)?;
        let mut reported = Reported::default();
        reported.waiting.extend(process.pending.keys().chain(&process.of_tenants));
        let own = (NodeId::new(node as u64 + 1), process.name);
        let mut report = complete(applied, &before, &process.feed, own, &mut reported);
        let learned =
            members.then(|| learn(&view, &process.directory).expect("memory is readable"));
        if let Some(Learned::Members { registered, .. }) = learned {
            report.roster = Some(process.directory.roster());
            (report.founded, report.registered) = (true, registered);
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
        self.trace_line(|| format!("n{}: applied through {:?}", node + 1, head.index));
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

    fn send_snapshot(&mut self, node: usize, send: SendSnapshot) {
        let process = self.nodes[node].process.as_deref_mut().expect("it runs");
        let reader = process.store.snapshot();
        let head = View::new(Arc::clone(&reader)).head().expect("memory is readable");
        let receiver = self.nodes.get(place(send.to)).and_then(|node| node.process.as_deref());
        let chunks = match receiver.filter(|_| self.plan.settings.deltas) {
            Some(receiver)
                if (1..head.index.value()).contains(&receiver.machine.head().index.value()) =>
            {
                self.counts.count("incremental snapshots sent");
                let writer = DeltaWriter::new(reader, head.index.value());
                writer.chunks_for(receiver.store.as_ref()).expect("memory is readable")
            }
            _ => SnapshotWriter::new(reader)
                .map(|chunk| chunk.expect("memory is readable"))
                .collect(),
        };
        let transfer = Transfer {
            from: node,
            term: send.term,
            index: head.index,
            last_term: head.term,
            chunks,
        };
        self.counts.count("snapshots sent");
        self.transfer(place(send.to), transfer);
    }

    /// Handles a complete snapshot: it is loaded next to the current state, and waits for its turn.
    pub(super) fn snapshot_arrived(
        &mut self,
        node: usize,
        transfer: Transfer,
    ) -> Result<(), Broken> {
        let Some(process) = self.nodes[node].process.as_deref_mut() else {
            return Ok(());
        };
        if transfer.index <= process.feed.head().index {
            self.transfer_ends(node, &transfer, true);
            return Ok(());
        }
        let loaded = load(&transfer, &process.store);
        if matches!(loaded, Err(SnapshotError::BaseChanged)) {
            self.transfer_ends(node, &transfer, false);
            return Ok(());
        }
        let (head, store) = loaded.map_err(|error| {
            Broken::new("snapshot-loads", format!("a snapshot cannot be loaded: {error}"))
        })?;
        if (head.index, head.term) != (transfer.index, transfer.last_term) {
            let message = format!("a snapshot of {:?} holds {:?}", transfer.index, head.index);
            return Err(Broken::new("snapshot-loads", message));
        }
        store.persist().expect("its disk is new");
        process.jobs.push_back(ApplyJob::Install(Box::new(transfer), store));
        self.work(node);
        Ok(())
    }

    fn install(
        &mut self,
        node: usize,
        transfer: Transfer,
        store: Arc<SimStore>,
    ) -> Result<(), Broken> {
        let config = self.nodes[node].machine(&self.plan.settings);
        let process = self.nodes[node].process.as_deref_mut().expect("it runs");
        if transfer.index <= process.machine.head().index {
            self.transfer_ends(node, &transfer, true);
            return Ok(());
        }
        // The new state replaces the old one durably.
        process.store = Arc::clone(&store);
        *process.current.lock().unwrap_or_else(PoisonError::into_inner) = Arc::clone(&store);
        let shared: Arc<dyn Store> = Arc::clone(&store) as Arc<dyn Store>;
        process.machine = match Machine::open(shared, config) {
            Ok(machine) => machine,
            Err(error) => return self.too_old(node, error.message()),
        };
        if !process.held.is_empty() {
            self.counts.count("snapshots that end a panic");
            process.jobs.push_front(ApplyJob::Apply(core::mem::take(&mut process.held)));
            process.stopped_since = None;
        }
        let head = process.machine.head().clone();
        process.feed.installed(feed_head(&head));
        let view = View::new(store.snapshot());
        let learned = learn(&view, &process.directory).expect("memory is readable");
        let (founded, registered) = match learned {
            Learned::Members { registered, .. } => (true, registered),
            Learned::Nothing | Learned::Foreign(_) => (false, false),
        };
        let id = NodeId::new(node as u64 + 1);
        let installed = Installed {
            from: NodeId::new(transfer.from as u64 + 1),
            term: transfer.term,
            index: head.index,
            last_term: head.term,
            time: head.time,
            membership: head.membership.clone(),
            roster: process.directory.roster(),
            sessions: view.sessions().expect("memory is readable"),
            waiting: view.waiting_calls(id, process.name).expect("memory is readable"),
            founded,
            registered,
            next_timer: process.machine.next_timer(),
            feature_level: process.machine.feature_level(),
            time_offset: head.time_offset,
        };
        let cluster = process.directory.cluster_id();
        self.nodes[node].cluster = cluster;
        self.nodes[node].store = Arc::clone(&store);
        self.checks.like_models(node, &view)?;
        self.checks.applied(node, &head, store.hash())?;
        self.counts.count("snapshots installed");
        self.note(Some(node), &format!("installs a snapshot at {:?}", head.index));
        self.give(node, Event::Installed(installed));
        self.transfer_ends(node, &transfer, true);
        self.serve_reads(node);
        Ok(())
    }

    /// Whether this node would refuse a command because of too little disk space.
    pub(super) fn refuses_for_space(&self, node: usize, op: &command::Op) -> bool {
        self.now < self.nodes[node].short_until && quorate_state_machine::policy(op).needs_space()
    }
}

/// The state that results from a snapshot at a node with the state `old`.
fn load(transfer: &Transfer, old: &SimStore) -> Result<(Head, Arc<SimStore>), SnapshotError> {
    if is_delta(&transfer.chunks[0]) {
        let mut delta = Delta::open(transfer.chunks.clone())?;
        let (head, store) = (delta.verify(old.snapshot())?, old.fork()?);
        delta.merge(&store, || {})?;
        return Ok((head, Arc::new(store)));
    }
    let store = Arc::new(SimStore::default());
    let mut loader = SnapshotLoader::new(store.as_ref());
    transfer.chunks.iter().try_for_each(|chunk| loader.feed(chunk))?;
    Ok((loader.finish()?, store))
}
