//! The thread that owns the state machine. It applies committed entries, completes the calls of
//! this node and publishes the changes. At an entry that cannot be applied it stops applying, but still
//! sends and installs snapshots.

use std::sync::{Arc, PoisonError, atomic::Ordering::Relaxed, mpsc::Receiver};

use tokio::sync::oneshot;

use crate::{
    SnapshotSource, Transport,
    calls::pending::{CallResult, StageTimes},
    replica::Event,
    threads::{
        complete::{Callers, Learned, complete, feed_head, learn},
        shared::{ApplierJob, NewState, NodeShared, Prepared},
    },
};
use quorate_proto::command::v1::Outcome;
use quorate_raft::{Entry, SendSnapshot};
use quorate_state_machine::{
    ApplyError, ApplyFailure, Head, Machine, MachineConfig, SnapshotError, View,
};
use quorate_storage::{LOST_MEMBER, Step, reached, with_advice};
use quorate_store::StoreError;
use quorate_types::Instant;

/// How many entries are applied in one batch of the store, approximately.
const ENTRIES_PER_BATCH: usize = 1_024;

/// The state machine and its dependencies.
pub(crate) struct Applier {
    pub(crate) machine: Machine,
    pub(crate) config: MachineConfig,
    pub(crate) shared: Arc<NodeShared>,
    pub(crate) transport: Arc<dyn Transport>,
    /// The last [`Event::PurgeDue`].
    pub(crate) purge_due: Option<u64>,
    /// The entry that cannot be applied, and the few batches that the core has handed out after it.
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
            ApplierJob::Send(send) => self.send_snapshot(send).map_err(Into::into),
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
        while !entries.is_empty() && self.held.is_empty() {
            match self.apply_run(entries, committed) {
                Err(ApplyError::Failed(failure)) => {
                    self.report(failure);
                    break;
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

    /// Applies the held entries if a snapshot has ended the failure.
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
        let applied = self.machine.apply(self.shared.scrub.until_marker(entries))?;
        self.shared.reached_level(applied.feature_level);
        let through = applied.head.index;
        let (entries, rest) =
            entries.split_at(entries.partition_point(|entry| entry.index <= through));
        assert!(!entries.is_empty(), "a run takes at least one entry");
        let settled = self.shared.clock.now();
        self.shared.scrub.applied(settled, entries, &self.machine);
        self.shared.metrics.record_applied(entries.len(), settled.since(committed));
        let marks = StageTimes { committed, settled, ..StageTimes::default() };
        let members = applied.members_changed || applied.head.membership != before.membership;
        let (own_id, boot) = (self.shared.directory.node_id, self.shared.boot);
        let mut callers = PendingCallers { shared: &self.shared, marks };
        let mut report =
            complete(applied, &before, &self.shared.feed, (own_id, boot), &mut callers);
        if members {
            (report.founded, report.registered) = self.learn_members()?;
            report.roster = Some(self.shared.directory.roster());
        }
        self.shared.send(Event::Applied(report));
        self.notify_purge_due()?;
        Ok(rest)
    }

    /// Notifies the replica if the state requires from this member another purge.
    pub(crate) fn notify_purge_due(&mut self) -> Result<(), StoreError> {
        let view = View::new(self.machine.store().snapshot());
        let due = view.purge_due(self.shared.directory.node_id.value())?;
        if core::mem::replace(&mut self.purge_due, due) != due {
            self.shared.send(Event::PurgeDue(due));
        }
        Ok(())
    }

    /// Updates the directory with the cluster and members in the state. Returns whether the cluster
    /// is founded, and whether this node is registered with its disk and addresses.
    fn learn_members(&self) -> Result<(bool, bool), StoreError> {
        let view = View::new(self.machine.store().snapshot());
        learn_members(&view, &self.shared)
    }

    fn install(
        &mut self,
        prepared: Prepared,
        reply: oneshot::Sender<Result<(), String>>,
    ) -> Result<(), StoreError> {
        if prepared.head.index <= self.machine.head().index {
            // The snapshot is no longer needed, and the sender does not have to know. Its file is
            // deleted before the next snapshot creates one of the same name.
            drop(prepared);
            let _ = reply.send(Ok(()));
            return Ok(());
        }
        let head = prepared.head;
        let incremental = matches!(prepared.state, NewState::Changes(..));
        if let NewState::Changes(delta, _) = &prepared.state
            && delta.base() != self.machine.head().index
        {
            let _ = reply.send(Err(SnapshotError::BaseChanged.to_string()));
            return Ok(());
        }
        self.switch(prepared.state, &head)?;
        reached(Step::Opened);
        self.shared.apply_failure.store(None);
        self.shared.wants_full_snapshot.store(false, Relaxed);
        self.shared.metrics.record_snapshot_installed(incremental);
        self.shared.reached_level(self.machine.feature_level());
        tracing::info!(index = head.index.value(), incremental, "installed a snapshot");
        let view = View::new(self.machine.store().snapshot());
        let (founded, registered) = learn_members(&view, &self.shared)?;
        let installed = crate::replica::Installed {
            from: prepared.from,
            term: prepared.term,
            index: head.index,
            last_term: head.term,
            time: head.time,
            membership: head.membership,
            roster: self.shared.directory.roster(),
            sessions: view.sessions()?,
            waiting: view.waiting_calls(self.shared.directory.node_id, self.shared.boot)?,
            founded,
            registered,
            next_timer: self.machine.next_timer(),
            feature_level: self.machine.feature_level(),
            time_offset: head.time_offset,
        };
        self.shared.send(Event::Installed(installed));
        let _ = reply.send(Ok(()));
        self.notify_purge_due()
    }

    /// Replaces the state on disk, for readers and for the machine.
    fn switch(&mut self, state: NewState, head: &Head) -> Result<(), StoreError> {
        let shared = &self.shared;
        let failed = |error: quorate_storage::Error| StoreError::Failed(error.to_string());
        let store = match state {
            NewState::Whole(store, pending) => {
                shared.data.switch_state(pending).map_err(failed)?;
                shared.store.store(Arc::new(Arc::clone(&store)));
                shared.set_damage_alarm(None);
                shared.feed.installed(feed_head(head));
                store
            }
            NewState::Changes(delta, file) => {
                let merging = || shared.merging.write().unwrap_or_else(PoisonError::into_inner);
                let switched = || {
                    *merging() = Some(delta.clone());
                    shared.feed.installed(feed_head(head));
                };
                let store = Arc::clone(self.machine.store());
                shared.data.install_delta(&*store, (&delta, &file), switched).map_err(failed)?;
                *merging() = None;
                store
            }
        };
        self.machine = Machine::open(store, self.config.clone())?;
        Ok(())
    }

    fn send_snapshot(&self, send: SendSnapshot) -> Result<(), StoreError> {
        let reader = self.machine.store().snapshot();
        let head = View::new(Arc::clone(&reader)).head()?;
        let source = SnapshotSource {
            term: send.term,
            index: head.index,
            last_term: head.term,
            state: Some(Arc::clone(&reader)),
            chunks: Box::new(move || {
                Box::new(quorate_state_machine::SnapshotWriter::new(Arc::clone(&reader)))
            }),
        };
        tracing::debug!(peer = send.to.value(), index = head.index.value(), "sending a snapshot");
        self.transport.send_snapshot(send.to, source);
        Ok(())
    }
}

/// The calls of this process, completed when the entries that answer them are applied.
struct PendingCallers<'a> {
    shared: &'a NodeShared,
    marks: StageTimes,
}

impl Callers for PendingCallers<'_> {
    fn settle(&mut self, sequence: u64, outcome: Outcome) -> bool {
        self.shared.pending.settle(sequence, CallResult::Outcome(outcome), self.marks)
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

/// Updates directory and identity with the cluster and members in the state.
pub(crate) fn learn_members(view: &View, shared: &NodeShared) -> Result<(bool, bool), StoreError> {
    match learn(view, &shared.directory)? {
        Learned::Nothing => Ok((false, false)),
        Learned::Foreign(message) => {
            shared.fail(message);
            Ok((true, false))
        }
        Learned::Members { founded_now, registered } => {
            if let Some(cluster_id) = founded_now {
                if let Err(error) = shared.data.set_cluster_id(cluster_id) {
                    return Err(StoreError::Failed(error.to_string()));
                }
                tracing::info!(cluster = %cluster_id, "the cluster is founded");
            }
            Ok((true, registered))
        }
    }
}
