//! The thread that owns the state machine. It applies committed entries, completes the calls of
//! this node and publishes the changes. At an entry that cannot be applied it stops applying, but still
//! sends and installs snapshots. At damaged rows it waits for their repair, and continues there.

use std::sync::{Arc, mpsc::Receiver};

use tokio::sync::oneshot;

use crate::{
    SnapshotSource, Transport,
    calls::pending::{CallResult, StageTimes},
    repair::{Hold, HoldJob, RepairEvent},
    replica::{Event, Loaded},
    threads::{
        complete::{Callers, ENTRIES_PER_BATCH, Learned, complete, feed_head, learn, load},
        shared::{ApplierJob, NodeShared, Prepared},
    },
};
use quorate_proto::command::v1::Outcome;
use quorate_raft::{Entry, SendSnapshot};
use quorate_state_machine::{
    ApplyError, ApplyFailure, Head, Machine, MachineConfig, SnapshotWriter, View, is_outline,
};
use quorate_storage::{LOST_MEMBER, LoadedState, Step, reached, with_advice};
use quorate_store::StoreError;
use quorate_types::Instant;

/// The state machine and its dependencies.
pub(crate) struct Applier {
    pub(crate) machine: Machine,
    pub(crate) config: MachineConfig,
    pub(crate) shared: Arc<NodeShared>,
    pub(crate) transport: Arc<dyn Transport>,
    /// The last [`Event::PurgeDue`].
    pub(crate) purge_due: Option<u64>,
    pub(crate) hold: Hold,
    /// The entry that cannot be applied yet, and the few batches that the core has handed out after it.
    /// A snapshot may end among them.
    pub(crate) held: Vec<Entry>,
}

impl Applier {
    /// Runs until the driver stops or the store fails.
    pub(crate) fn run(mut self, jobs: &Receiver<ApplierJob>) {
        let mut next = jobs.recv().ok();
        while let Some(job) = next.take() {
            if !self.execute(job, jobs, &mut next) {
                return;
            }
            if next.is_none() {
                next = jobs.recv().ok();
            }
        }
    }

    /// Handles a job, together with following jobs of the same kind; `next` is then the first job
    /// of another kind. `false` ends the thread.
    pub(crate) fn execute(
        &mut self,
        job: ApplierJob,
        jobs: &Receiver<ApplierJob>,
        next: &mut Option<ApplierJob>,
    ) -> bool {
        let done = match job {
            ApplierJob::Apply(mut entries, committed) => {
                *next = gather(&mut entries, jobs);
                self.apply(&entries, committed)
            }
            ApplierJob::Install(prepared, reply) => {
                self.install(*prepared, reply).map_err(Into::into).and_then(|()| self.resume())
            }
            ApplierJob::Send(send) => {
                self.send_snapshot(send, false);
                Ok(())
            }
            ApplierJob::SendForRepair(send) => {
                self.send_snapshot(send, true);
                Ok(())
            }
            ApplierJob::Hold(job) => self.hold_or_resume(job),
            ApplierJob::Stop => return false,
        };
        if let Err(error) = done {
            let error = match error {
                ApplyError::Store(error) => ApplyError::Store(with_advice(error)),
                other => other,
            };
            self.shared.fail(error.to_string());
            return false;
        }
        true
    }

    fn apply(&mut self, mut entries: &[Entry], committed: Instant) -> Result<(), ApplyError> {
        while !entries.is_empty() && self.held.is_empty() && !self.hold.is_on() {
            match self.apply_run(entries, committed) {
                Err(ApplyError::Failed(failure)) => {
                    self.report(failure);
                    break;
                }
                Err(ApplyError::Store(StoreError::Damaged(_))) => {
                    self.shared.send(Event::Repair(self.hold.stick(false)));
                }
                rest => entries = rest?,
            }
        }
        self.held.extend_from_slice(entries);
        Ok(())
    }

    fn report(&self, failure: ApplyFailure) {
        let ApplyFailure { index, ref work, ref location, .. } = failure;
        tracing::error!(index = index.value(), %work, location, "cannot apply an entry: applying nothing further");
        self.shared.apply_failure.store(Some(Arc::new(failure)));
        self.shared.send(Event::ApplyFailed(index));
    }

    fn notify(&self, events: impl IntoIterator<Item = RepairEvent>) {
        events.into_iter().for_each(|event| self.shared.send(Event::Repair(event)));
    }

    /// The result of a read for the replica; `None` if the rows are damaged. The applier then waits
    /// for their repair, and reads everything again.
    fn unless_damaged<T>(&mut self, read: Result<T, StoreError>) -> Result<Option<T>, StoreError> {
        if let Err(StoreError::Damaged(_)) = read {
            self.shared.send(Event::Repair(self.hold.stick(true)));
            return Ok(None);
        }
        read.map(Some)
    }

    /// Reads what the replica needs of the state; `None` if that is damaged.
    pub(crate) fn load(&mut self) -> Result<Option<Loaded>, StoreError> {
        let read = load(&mut self.machine, &self.shared.directory);
        let Some((loaded, learned)) = self.unless_damaged(read)? else { return Ok(None) };
        self.record(learned)?;
        self.notify_archives()?;
        Ok(Some(loaded))
    }

    /// Notifies the replica of the log that archives need.
    fn notify_archives(&mut self) -> Result<(), StoreError> {
        let read = View::new(self.machine.store().snapshot()).archives();
        if let Some(records) = self.unless_damaged(read)? {
            self.shared.send(Event::Archives(records));
        }
        Ok(())
    }

    fn hold_or_resume(&mut self, job: HoldJob) -> Result<(), ApplyError> {
        let HoldJob::Resume(resume) = job else {
            self.shared.send(Event::Repair(self.hold.pause(&self.machine)));
            return Ok(());
        };
        self.hold.resume(&self.machine, &resume)?;
        if self.hold.take_reload()
            && let Some(loaded) = self.load()?
        {
            self.shared.send(Event::Loaded(loaded));
            self.notify_purge_due()?;
        }
        self.resume()?;
        self.notify([self.hold.resumed()]);
        Ok(())
    }

    /// Applies the held entries if a snapshot or a repair has ended the failure.
    fn resume(&mut self) -> Result<(), ApplyError> {
        if self.shared.apply_failure.load().is_some() {
            return Ok(());
        }
        let held = core::mem::take(&mut self.held);
        self.apply(&held, self.shared.clock.now())
    }

    /// Applies as many entries as fit into one batch of the store, and returns the rest.
    fn apply_run<'e>(
        &mut self,
        entries: &'e [Entry],
        committed: Instant,
    ) -> Result<&'e [Entry], ApplyError> {
        let before = self.machine.head().clone();
        let (run, base) = self.hold.next_run(&before, self.shared.scrub.until_marker(entries));
        self.notify(base);
        let applied = self.machine.apply(run)?;
        self.shared.reached_level(applied.feature_level);
        self.shared.set_restore_holds(self.machine.restore_holds());
        let through = applied.head.index;
        let (entries, rest) =
            entries.split_at(entries.partition_point(|entry| entry.index <= through));
        assert!(!entries.is_empty(), "a run takes at least one entry");
        let settled = self.shared.clock.now();
        self.shared.scrub.applied(settled, entries, &self.machine);
        self.shared.metrics.record_applied(entries.len(), settled.since(committed));
        for (_, outcome) in &applied.outcomes {
            self.shared.full_namespaces.observe(settled, outcome);
        }
        let marks = StageTimes { committed, settled, ..StageTimes::default() };
        let members = applied.members_changed || applied.head.membership != before.membership;
        let archives_changed = applied.archives_changed;
        let own_id = self.shared.directory.node_id;
        let boot = self.shared.boot;
        let mut callers = PendingCallers { shared: &self.shared, marks };
        let mut report =
            complete(applied, &before, &self.shared.feed, (own_id, boot), &mut callers);
        if members {
            let read = learn(&View::new(self.machine.store().snapshot()), &self.shared.directory);
            if let Some(learned) = self.unless_damaged(read)? {
                (report.founded, report.registered) = learned.founded_and_registered();
                report.roster = Some(self.shared.directory.roster());
                self.record(learned)?;
            }
        }
        if archives_changed {
            self.notify_archives()?;
        }
        self.shared.send(Event::Applied(report));
        if self.machine.store().needs_persist() {
            self.shared.send(Event::PersistNeeded);
        }
        self.notify_purge_due()?;
        Ok(rest)
    }

    /// Notifies the replica if the state requires from this member another purge.
    pub(crate) fn notify_purge_due(&mut self) -> Result<(), StoreError> {
        let view = View::new(self.machine.store().snapshot());
        let due = view.purge_due(self.shared.directory.node_id.value());
        if let Some(due) = self.unless_damaged(due)?
            && core::mem::replace(&mut self.purge_due, due) != due
        {
            self.shared.send(Event::PurgeDue(due));
        }
        Ok(())
    }

    /// Updates the identity with the cluster in the state.
    fn record(&self, learned: Learned) -> Result<(), StoreError> {
        match learned {
            Learned::Foreign(message) => self.shared.fail(message),
            Learned::Members { founded_now: Some(cluster_id), .. } => {
                let stored = self.shared.data.set_cluster_id(cluster_id);
                stored.map_err(|error| StoreError::Failed(error.to_string()))?;
                tracing::info!(cluster = %cluster_id, "the cluster is founded");
            }
            Learned::Members { .. } | Learned::Nothing => {}
        }
        Ok(())
    }

    fn install(
        &mut self,
        prepared: Prepared,
        reply: oneshot::Sender<Result<(), String>>,
    ) -> Result<(), StoreError> {
        let is_needed = self.shared.needs_snapshot(prepared.from, prepared.state.head.index);
        if is_needed != Ok(true) {
            // The snapshot is no longer needed, and the sender does not have to know.
            drop(prepared);
            let _ = reply.send(is_needed.map(drop));
            return Ok(());
        }
        self.hold.before_install();
        let head = self.switch(prepared.state)?;
        drop(prepared.turn);
        let events = self.hold.installed(Arc::clone(self.machine.store()));
        self.notify(events);
        reached(Step::Opened);
        self.shared.apply_failure.store(None);
        self.shared.metrics.record_snapshot_installed();
        self.shared.reached_level(self.machine.feature_level());
        self.shared.set_restore_holds(self.machine.restore_holds());
        tracing::info!(index = head.index.value(), "installed a snapshot");
        let view = View::new(self.machine.store().snapshot());
        let waiting = view.waiting_calls(self.shared.directory.node_id, self.shared.boot);
        let waiting = self.unless_damaged(waiting)?.unwrap_or_default();
        let Loaded { roster, sessions, founded, registered, next_timer } =
            self.load()?.unwrap_or_else(|| Loaded::unknown(&self.shared.directory));
        let installed = crate::replica::Installed {
            from: prepared.from,
            term: prepared.term,
            index: head.index,
            last_term: head.term,
            time: head.time,
            membership: head.membership,
            roster,
            sessions,
            waiting,
            founded,
            registered,
            next_timer,
            feature_level: self.machine.feature_level(),
            time_offset: head.time_offset,
        };
        self.shared.send(Event::Installed(installed));
        let _ = reply.send(Ok(()));
        self.notify_purge_due()
    }

    /// Replaces the state on disk, for readers and for the machine.
    fn switch(&mut self, state: LoadedState) -> Result<Head, StoreError> {
        let LoadedState { head, store, pending } = state;
        let shared = &self.shared;
        shared.data.switch_state(pending).map_err(|error| StoreError::Failed(error.to_string()))?;
        shared.store.store(Arc::new(Arc::clone(&store)));
        shared.set_damage_alarm(None);
        shared.feed.installed(feed_head(&head));
        self.machine = Machine::open(store, self.config.clone())?;
        Ok(head)
    }

    fn send_snapshot(&self, send: SendSnapshot, is_repair: bool) {
        if self.shared.is_state_damaged() {
            // The transfer would fail at the damage. The member asks again after the repair.
            return self.shared.send(Event::SnapshotSent { peer: send.to, installed: None });
        }
        let store = self.machine.store();
        let head = self.machine.head();
        let source = SnapshotSource {
            term: send.term,
            index: head.index,
            last_term: head.term,
            is_repair,
            stored_bytes: store.stored_bytes(),
            chunks: Box::new(SnapshotWriter::new(store.snapshot())),
        };
        tracing::debug!(peer = send.to.value(), index = head.index.value(), "sending a snapshot");
        self.transport.send_snapshot(send.to, source);
    }
}

/// The calls of this process, completed when the entries that answer them are applied.
struct PendingCallers<'a> {
    shared: &'a NodeShared,
    marks: StageTimes,
}

impl Callers for PendingCallers<'_> {
    fn settle(&mut self, sequence: u64, outcome: Outcome) -> bool {
        // The next entry may compact the keys of an outline.
        let view = is_outline(&outcome).then(|| self.shared.view());
        self.shared.pending.settle(sequence, CallResult::Outcome(outcome, view), self.marks)
    }

    fn park(&mut self, sequence: u64) {
        self.shared.pending.park(sequence);
    }

    fn refused_identity(&mut self, message: &str) {
        self.shared.fail(format!("{message}; {LOST_MEMBER}"));
    }
}

/// Adds the entries of waiting jobs, up to a full batch; returns the first job of another kind.
fn gather(entries: &mut Vec<Entry>, jobs: &Receiver<ApplierJob>) -> Option<ApplierJob> {
    while entries.len() < ENTRIES_PER_BATCH {
        match jobs.try_recv().ok()? {
            ApplierJob::Apply(more, _) => entries.extend(more),
            other => return Some(other),
        }
    }
    None
}
