//! The task that runs the replica: it passes events in batches and executes the resulting jobs.
//!
//! It shares its thread only with the connections to peers, so that their messages wake no other
//! thread and never wait for clients (decision 32). It never waits for a disk, a store or the network.

use std::{
    collections::VecDeque,
    future::poll_fn,
    pin::{Pin, pin},
    sync::{Arc, atomic::Ordering::Relaxed, mpsc::Sender},
    task::Poll,
    thread::JoinHandle,
};

use tokio::time::{Instant as Deadline, Sleep, sleep_until};

use crate::{
    Transport,
    calls::{
        Reply,
        pending::{CallResult, StageTimes},
        stamps::{Sent, SentKind},
    },
    limits::disk::Disk,
    repair::{RepairJobs, WorkerJob},
    replica::{EVENTS_PER_TURN_MAX, Event, Jobs, Outage, PurgeJob, Replica, WalJob},
    threads::{
        clock_monitor::ClockMonitor,
        shared::{ApplierJob, Committed, DriverInput, NodeShared},
        wal_writer::WalJobs,
    },
};
use quorate_metrics::{Queue, ReadStage, Stage};
use quorate_proto::command::v1::Reason;
use quorate_raft::{Diverged, Entry, Payload, ReadLog, RoleKind};
use quorate_storage::with_advice;
use quorate_types::{Instant, LogIndex, NodeId, lock};

/// The number of entries that an observer gets.
const TAIL_ENTRIES: usize = 24;
/// The approximate size of an entry beside its payload, in bytes.
const ENTRY_OVERHEAD_BYTES: usize = 64;
/// The longest sleep, well below the time that the replica treats as a pause of the process.
const SLEEP_MAX: std::time::Duration = std::time::Duration::from_millis(500);

/// The replica, and the queues of the threads that execute its jobs.
pub(crate) struct Driver {
    pub(crate) replica: Replica,
    pub(crate) shared: Arc<NodeShared>,
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) wal: Sender<WalJobs>,
    pub(crate) log_reader: Sender<ReadLog>,
    pub(crate) applier: Sender<ApplierJob>,
    pub(crate) repairer: Sender<WorkerJob>,
    /// The damage of the state that the replica knows.
    pub(crate) damage: Vec<quorate_store::Damage>,
    pub(crate) disk: Disk,
    pub(crate) clocks: ClockMonitor,
    /// Whether the replica knows of the alarm for damaged data.
    pub(crate) damaged: bool,
    /// Entries that this node proposed as the leader and that are not known to be committed.
    pub(crate) proposed: VecDeque<Proposed>,
    /// Events for the next turn.
    pub(crate) again: Vec<Event>,
    /// Reused memory for the inputs of a turn.
    pub(crate) taken: Vec<DriverInput>,
    /// The threads that make the state durable and may still run.
    pub(crate) persisting: Vec<JoinHandle<()>>,
}

impl Drop for Driver {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.shared.fail("the driver panicked, see the log".to_owned());
        }
        self.shared.driver.close();
        self.shared.pending.clear();
        // The writer ends with its queue, but the applier's queue has other senders too.
        let _ = self.applier.send(ApplierJob::Stop);
    }
}

/// A batch of entries that waits for a majority.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Proposed {
    last: LogIndex,
    entries: usize,
    at: Instant,
}

impl Driver {
    /// Runs until it receives the order to stop, and returns the threads that may still run.
    pub(crate) async fn run(mut self) -> Vec<JoinHandle<()>> {
        let mut events = Vec::new();
        let mut timer = pin!(sleep_until(Deadline::now()));
        self.publish_status();
        loop {
            self.wait(timer.as_mut()).await;
            // All tasks that are ready run first, so the turns grow with the load.
            tokio::task::yield_now().await;
            if !self.take_events(&mut events) {
                return core::mem::take(&mut self.persisting);
            }
            self.turn(&mut events);
        }
    }

    /// Passes the events to the replica and executes the resulting jobs.
    pub(crate) fn turn(&mut self, events: &mut Vec<Event>) {
        let now = self.shared.clock.now();
        let wall = self.shared.faults.wall();
        events.extend(self.clocks.suspension());
        if let Some(change) = self.disk.check(now, self.shared.tuning.disk_stall_timeout) {
            events.push(Event::DiskStalled(change));
        }
        let cannot_store = self.shared.storage_problem.load().is_some();
        if (self.shared.has_damage_alarm() || cannot_store) != self.damaged {
            self.damaged = !self.damaged;
            events.push(Event::Damaged(self.damaged));
        }
        self.shared.collect_damage(&mut self.damage, events);
        self.shared.metrics.observe_turn(events.len());
        let mut jobs = Jobs::default();
        self.replica.handle(now, wall, events.drain(..), &mut jobs);
        // The outage is published first, so that a caller whose call it ends can read it.
        let outage_changed = self.publish_outage(jobs.role_changed || jobs.repair.status.is_some());
        self.execute(now, jobs);
        if outage_changed {
            self.publish_status();
        }
        self.clocks.check(now, &self.replica, &self.shared);
    }

    /// Waits for events, at most until the replica's next deadline.
    async fn wait(&self, mut timer: Pin<&mut Sleep>) {
        let now = self.shared.clock.now();
        let span = self.replica.next_deadline(now).since(now).min(SLEEP_MAX);
        if span.is_zero() || !self.again.is_empty() {
            return;
        }
        // Moving a timer costs more than a turn without events, so it may stay too early.
        let due = Deadline::now() + span;
        if timer.is_elapsed() || due + std::time::Duration::from_millis(1) < timer.deadline() {
            timer.as_mut().reset(due);
        }
        poll_fn(|context| match self.shared.driver.poll_ready(context) {
            Poll::Pending => timer.as_mut().poll(context),
            ready => ready,
        })
        .await;
    }

    /// Takes the events for a turn. `false` ends the task.
    pub(crate) fn take_events(&mut self, events: &mut Vec<Event>) -> bool {
        events.append(&mut self.again);
        self.shared.driver.take(EVENTS_PER_TURN_MAX, &mut self.taken);
        for input in self.taken.drain(..) {
            match input {
                DriverInput::Event(event) => events.push(event),
                DriverInput::Synced { hard, log, batches } => {
                    self.disk.synced(batches);
                    events.push(Event::Persisted { hard, log });
                }
                DriverInput::Tail(reply) => {
                    let newest = self.replica.raft().entries().rev().take(TAIL_ENTRIES);
                    // The observer may have timed out.
                    let _ = reply.send(newest.cloned().collect());
                }
                DriverInput::Committed(from, bytes_max, reply) => {
                    // The reader may have left.
                    let _ = reply.send(committed(&self.replica, from, bytes_max));
                }
                DriverInput::Wake => {}
                DriverInput::Stop => return false,
            }
        }
        true
    }

    fn execute(&mut self, now: Instant, jobs: Jobs) {
        if !jobs.wal.is_empty() {
            self.disk.handed_over(now);
            self.count_proposals(now, &jobs.wal);
            // The writer only disappears after a failure, which stops the node.
            let _ = self.wal.send(WalJobs { jobs: jobs.wal, handed: now });
        }
        for (to, message) in jobs.messages {
            self.transport.send(to, message);
        }
        for (to, request) in jobs.forwards {
            self.forward(to, request);
        }
        for (to, response) in jobs.answers {
            self.transport.answer(to, response);
        }
        if let Some(awaited) = jobs.awaited_snapshots {
            self.transport.set_awaited(awaited);
        }
        for send in jobs.snapshots {
            let _ = self.applier.send(ApplierJob::Send(send));
        }
        for read in jobs.log_reads {
            let _ = self.log_reader.send(read);
        }
        if !jobs.apply.is_empty() {
            let _ = self.applier.send(ApplierJob::Apply(jobs.apply, now));
        }
        self.execute_repairs(jobs.repair);
        for sent in jobs.sent {
            self.count_sent(now, sent);
        }
        let marks = StageTimes { settled: now, ..StageTimes::default() };
        for (sequence, reply) in jobs.replies {
            self.shared.pending.settle(sequence, CallResult::Reply(reply), marks);
        }
        for (sequence, refusal, cancellation) in jobs.refused_waiters {
            let refused = CallResult::Reply(Reply::Refused(refusal));
            if self.shared.pending.settle(sequence, refused, marks) {
                self.again.push(Event::Abandoned { sequence, cancellation: Some(cancellation) });
            }
        }
        self.count_committed(now);
        for campaign in jobs.campaigns {
            self.shared.metrics.record_campaign(campaign);
        }
        self.shared.space.set_waiting(self.replica.waits_for_space());
        if jobs.persist_state {
            self.persist_state();
        }
        if let Some(job) = jobs.purge_state {
            if matches!(job, PurgeJob::Wipe(_)) {
                self.shared.wipe_steps.send_replace(());
            }
            self.in_background("purge", move |shared| purge_state(shared, job));
        }
        if jobs.log_repaired {
            tracing::warn!("repaired the log: the state contains its damaged entries");
            self.in_background("record", |shared| shared.record_repair("log"));
        }
        if let Some(diverged) = jobs.diverged {
            self.shared.fail(divergence_message(diverged));
        }
        self.publish_progress(jobs.role_changed);
    }

    /// Publishes the state of the log after a turn, and notifies watchers of a new role or lag.
    fn publish_progress(&self, role_changed: bool) {
        let purged = self.replica.purged_entries().next();
        let first_purged = purged.map_or(u64::MAX, |first| first.index.value());
        self.shared.first_purged.store(first_purged, Relaxed);
        *lock(&self.shared.status) = self.replica.status().clone();
        self.shared.holds_log.store(self.replica.stored_log_bytes() > 0, Relaxed);
        let is_far = self.replica.is_far_behind();
        let was_far = self.shared.is_far_behind.swap(is_far, Relaxed);
        match (was_far, is_far) {
            (false, true) => {
                tracing::info!(
                    "far behind the leader or cut off from it: sending clients to other nodes"
                )
            }
            (true, false) => tracing::info!("caught up with the leader"),
            _ => {}
        }
        if role_changed || was_far != is_far {
            self.publish_status();
        }
    }

    fn execute_repairs(&mut self, jobs: RepairJobs) {
        // The status comes first, because it admits the snapshot that a message asks for.
        if let Some(status) = jobs.status {
            self.shared.publish_repair(status);
        }
        for (to, message) in jobs.messages {
            self.transport.send_repair(to, message);
        }
        let sends = jobs.snapshots.into_iter().map(ApplierJob::SendForRepair);
        for job in jobs.applier.into_iter().map(ApplierJob::Hold).chain(sends) {
            let _ = self.applier.send(job);
        }
        for job in jobs.work {
            let _ = self.repairer.send(job);
        }
        if let Some(kind) = jobs.completed {
            self.in_background("record", move |shared| shared.record_repair(kind));
        }
    }

    /// Notifies streams and waiting calls if this node cannot serve. Returns whether that changed.
    fn publish_outage(&self, refusal_changed: bool) -> bool {
        let outage = self.replica.outage();
        let changed = self.shared.outage.borrow().as_ref().map(|notice| notice.0) != outage;
        match outage {
            Some(outage) if changed => tracing::warn!(?outage, "cannot serve: ending streams"),
            None if changed => tracing::info!("serves again"),
            // The refusal names the leader, or lost rows.
            Some(_) if refusal_changed => {}
            Some(_) | None => return false,
        }
        self.shared.metrics.set_cannot_commit(outage == Some(Outage::CannotCommit));
        self.shared.outage.send_replace(outage.map(|outage| {
            let refusal = self.replica.outage_refusal(outage);
            if refusal.reason() == Reason::NotLeader
                && let Some(leader) = self.replica.status().leader
                && let Some(address) = self.shared.directory.client_address_of(leader)
            {
                return (outage, refusal.with("leader_address", address));
            }
            (outage, refusal)
        }));
        changed
    }

    /// Counts the entries that a leader appends as proposed.
    fn count_proposals(&mut self, now: Instant, jobs: &[WalJob]) {
        if self.replica.status().role != RoleKind::Leader {
            return;
        }
        for job in jobs {
            if let WalJob::Append(append) = job
                && let Some(last) = append.entries.last()
            {
                let entries = append.entries.len();
                self.proposed.push_back(Proposed { last: last.index, entries, at: now });
            }
        }
        let appended = jobs.iter().filter_map(|job| match job {
            WalJob::Append(append) => Some(&append.entries),
            WalJob::Purge(_) | WalJob::Wipe(_) => None,
        });
        let is_command = |entry: &&Entry| matches!(entry.payload, Payload::Command(_));
        self.shared.metrics.record_proposals(appended.flatten().filter(is_command).count());
    }

    /// Measures how long the committed entries took, and the backlogs.
    fn count_committed(&mut self, now: Instant) {
        let status = self.replica.status();
        let metrics = &self.shared.metrics;
        if status.role != RoleKind::Leader {
            self.proposed.clear();
        }
        while let Some(&batch) = self.proposed.front()
            && batch.last <= status.commit
        {
            self.proposed.pop_front();
            metrics.observe_stage(Stage::Replicate, now.since(batch.at), batch.entries);
        }
        let waiting = if self.proposed.is_empty() { 0 } else { status.last.since(status.commit) };
        metrics.set_queue(Queue::Replicate, waiting);
        metrics.set_stored_log(self.replica.stored_log_bytes());
        metrics.set_queue(Queue::Wal, self.disk.waiting() as u64);
        metrics.set_queue(Queue::Calls, self.replica.open_calls() as u64);
    }

    fn count_sent(&self, now: Instant, sent: Sent) {
        let Some(taken) = self.shared.stamps.stamp(sent, now) else { return };
        let metrics = &self.shared.metrics;
        let queued = now.since(taken);
        match sent.kind {
            SentKind::Write => metrics.observe_stage(Stage::Queue, queued, 1),
            SentKind::Read => metrics.observe_read_stage(ReadStage::Queue, queued),
            SentKind::Other => {}
        }
    }

    fn forward(&mut self, to: NodeId, request: quorate_proto::raft::v1::ForwardRequest) {
        let count = request.proposals.len() + request.reads.len() + request.renewals.len();
        if self.transport.forward(to, request.clone()) {
            self.shared.metrics.record_forwards(count);
        } else {
            self.again.push(Event::NotForwarded { request });
        }
    }

    /// Makes the state durable on a separate thread, so that ticks never wait for it. The applier
    /// does this itself when the store's buffer is full, so the thread has normal priority.
    fn persist_state(&mut self) {
        #[cfg(feature = "simulated")]
        if quorate_runtime::simulated::is_on() {
            return persist_at_once(&self.shared);
        }
        self.in_background("persist", |shared| {
            let index = shared.feed.head().index;
            let store = shared.store.load_full();
            match store.persist() {
                Ok(()) => {
                    shared.measure_index();
                    if store.take_reclaiming() {
                        shared.send(Event::Reclaiming);
                    }
                    shared.send(Event::StatePersisted { index });
                }
                Err(error) => {
                    shared.fail(format!("the state cannot be made durable: {}", with_advice(error)))
                }
            }
        });
    }

    /// Does work on the store on a thread of its own.
    fn in_background(&mut self, name: &str, work: impl FnOnce(&NodeShared) + Send + 'static) {
        #[cfg(feature = "simulated")]
        if quorate_runtime::simulated::is_on() {
            return work(&self.shared);
        }
        let shared = Arc::clone(&self.shared);
        self.persisting.retain(|thread| !thread.is_finished());
        match std::thread::Builder::new().name(name.into()).spawn(move || work(&shared)) {
            Ok(thread) => self.persisting.push(thread),
            Err(error) => self.shared.fail(format!("cannot start a thread: {error}")),
        }
    }

    pub(crate) fn publish_status(&self) {
        let status = self.replica.status();
        let node = self.shared.directory.node_id.value();
        let leader = status.leader.map_or(0, NodeId::value);
        *lock(&self.shared.status) = status.clone();
        let before = self.shared.status_changes.borrow().leader_id;
        self.shared.status_changes.send_replace(self.shared.node_status());
        self.shared.metrics.set_role(status.role);
        self.shared.metrics.set_term(status.term);
        if leader != 0 && leader != before {
            self.shared.metrics.record_leader_change();
            let term = status.term.value();
            if status.role == RoleKind::Leader {
                tracing::info!(node, term, "became leader");
            } else {
                tracing::info!(node, term, leader, "follows");
            }
        }
    }
}

/// The committed entries from an index on. Their payloads are shared, not copied.
fn committed(replica: &Replica, from: LogIndex, bytes_max: usize) -> Committed {
    let evicted = replica.raft().stored().evicted;
    let commit = replica.status().commit;
    let mut bytes = 0;
    let is_wanted = |entry: &&Entry| {
        let fits = bytes < bytes_max;
        bytes += entry.payload.len() + ENTRY_OVERHEAD_BYTES;
        fits && entry.index <= commit
    };
    if let Some(skipped) = replica.purged_entries().position(|entry| entry.index == from) {
        let entries = replica.purged_entries().skip(skipped).take_while(is_wanted);
        return Committed::InMemory(entries.cloned().collect());
    }
    if from <= evicted {
        // The range is narrowed to one term, against which the reader checks the entries on disk.
        let term = replica.raft().term_at(from);
        let mut span = evicted.since(from);
        while replica.raft().term_at(from.forward(span)) != term {
            span /= 2;
        }
        return Committed::Evicted(from.forward(span), term);
    }
    let skipped = usize::try_from(from.since(evicted.next())).unwrap_or(usize::MAX);
    let entries = replica.raft().entries().skip(skipped).take_while(is_wanted);
    Committed::InMemory(entries.cloned().collect())
}

/// Does a step of the store's purge. A snapshot that is arriving may be older than the erasure, so the
/// purge waits for its end. A later transfer of such a snapshot is refused.
fn purge_state(shared: &NodeShared, job: PurgeJob) {
    let step = || -> Result<bool, quorate_storage::Error> {
        let number = match job {
            PurgeJob::Merge(number) => {
                return Ok(shared
                    .store
                    .load_full()
                    .merge_for_purge(number)
                    .map_err(with_advice)?);
            }
            PurgeJob::Wipe(number) => number,
        };
        if let Err(error) = shared.scrub.purge_saved_rows(shared.data.path(), number) {
            tracing::warn!(%error, "an erasure waits, because the saved rows cannot be removed");
            return Ok(false);
        }
        let is_done = shared.store.load_full().purge(number).map_err(with_advice)?;
        if !is_done || shared.installing.try_lock().is_err() {
            return Ok(false);
        }
        // The files of earlier snapshots must be durably gone.
        shared.data.sync_state_directory()?;
        Ok(true)
    };
    match step() {
        Ok(is_done) => shared.send(Event::StatePurged { is_done }),
        Err(error) => shared.fail(format!("the state cannot be purged for an erasure: {error}")),
    }
}

/// The error message of a node whose committed log differs from the leader's.
fn divergence_message(diverged: Diverged) -> String {
    let Diverged { index, term, leader, leader_has } = diverged;
    format!(
        "entry {index} is committed on this node with term {term}, and node {leader}, which leads, has \
         another entry of term {leader_has} there: their states differ, so two clusters have written \
         under one id, or a data directory was replaced by an older copy; this node may have the only \
         copy of acknowledged writes, so keep its data directory, and save them with `quorate backup \
         save --data-dir` (docs/operations/cluster.md)"
    )
}

/// Makes the state durable at once.
#[cfg(feature = "simulated")]
fn persist_at_once(shared: &NodeShared) {
    let index = shared.feed.head().index;
    match shared.store.load().persist() {
        Ok(()) => shared.send(Event::StatePersisted { index }),
        Err(error) => shared.fail(format!("the state cannot be made durable: {error}")),
    }
}
