//! Simulates the threads of a node's disk: those that write and read the log and persist the state.
//!
//! All queued data is written and synced together when a sync has ended; only then it is
//! acknowledged.

use std::sync::Arc;

use crate::{invariants::Broken, store::SimStore};
use quorate_raft::{Entry, ReadLog};
use quorate_replica::{
    replica::{Event, PurgeJob, WalJob},
    threads::wal_writer::{self, Written},
};
use quorate_state_machine::View;
use quorate_store::{Store as _, StoreError};
use quorate_types::Duration;

use super::{
    World, WorldEvent,
    node::{Boot, Persist},
};

impl World {
    /// Starts writing the queued data if the writer is idle.
    pub(super) fn write_log(&mut self, node: usize) {
        let (from, to) = self.plan.settings.sync_us;
        let me = &mut self.nodes[node];
        let Some(process) = me.process.as_deref_mut() else { return };
        if process.writing.is_some() || process.writes.is_empty() {
            return;
        }
        process.writing = Some(process.writes.drain(..).collect());
        let boot = Boot { node, count: process.boot };
        let span = Duration::from_micros(from + me.sync_rng.below(to - from + 1));
        let at = self.now.after(span + me.slow_sync).max(me.stalled_until);
        self.at(at, WorldEvent::Synced { boot });
    }

    /// Handles the end of a sync, successful or not.
    pub(super) fn log_synced(&mut self, boot: Boot) -> Result<(), Broken> {
        if self.defer(boot, WorldEvent::Synced { boot }) {
            return Ok(());
        }
        let node = boot.node;
        let me = &mut self.nodes[node];
        if me.process.as_deref().is_some_and(|process| process.boot == boot.count)
            && self.now < me.stalled_until
        {
            let at = me.stalled_until;
            self.at(at, WorldEvent::Synced { boot });
            return Ok(());
        }
        let Some(process) = me.running(boot.count) else { return Ok(()) };
        let Some(jobs) = process.writing.take() else { return Ok(()) };
        let batches = jobs.len() as u64;
        let jobs: Vec<WalJob> = jobs.into_iter().flatten().collect();
        let wal = process.wal.as_mut().expect("a process has its log");
        let durable: Vec<_> = jobs.iter().map(crate::invariants::DurableChange::of).collect();
        let replaces = jobs.iter().any(|job| matches!(job, WalJob::Append(append) if append.truncate_from.is_some() || append.reset_to.is_some()));
        let mut written = Written::default();
        let done = wal_writer::write(wal, jobs, &mut written).and_then(|()| wal.sync());
        let wiped = match done.and_then(|()| written.wipe(wal)) {
            Ok(wiped) => wiped,
            Err(error) => {
                // Some of it may have reached the disk.
                me.in_flight = durable;
                self.counts.count("disk failed");
                self.die(node, &format!("stops: {error}"));
                return Ok(());
            }
        };
        let Written { hard, log, .. } = written;
        process.disk.synced(batches);
        let segments = process.wal.as_ref().map_or(0, quorate_storage::Wal::recycled);
        for change in durable {
            me.durable.change(change);
        }
        if replaces && self.plan.settings.stored_log_bytes.is_some() {
            self.read_back(node)?;
        }
        self.counts.at_least("segments used again", segments);
        self.trace_line(|| format!("n{}: is durable to {hard:?} {log:?}", node + 1));
        self.give(node, Event::Persisted { hard, log });
        if let Some(event) = wiped {
            self.give(node, event);
        }
        self.write_log(node);
        Ok(())
    }

    /// Checks that the whole log reads as it was last written; members rarely ask for replaced entries.
    fn read_back(&self, node: usize) -> Result<(), Broken> {
        let me = &self.nodes[node];
        let wal = me.process.as_ref().and_then(|process| process.wal.as_ref());
        let (Some(wal), Some(&last)) = (wal, me.durable.entries.keys().next_back()) else {
            return Ok(());
        };
        let read = wal.reader().read(me.durable.start.next()..=last, usize::MAX);
        let is_right =
            read.iter().flatten().map(|entry| (&entry.index, &entry.term)).eq(&me.durable.entries);
        if is_right || me.damaged || me.durable.is_lost() {
            return Ok(());
        }
        Err(Broken::new(
            "log-is-readable",
            format!("n{} reads other entries than it wrote", node + 1),
        ))
    }

    /// Starts a read of old entries. Some take longer than an election.
    pub(super) fn read_log(&mut self, node: usize, read: ReadLog) {
        let me = &mut self.nodes[node];
        let boot = Boot { node, count: me.boots };
        let longest = if me.sync_rng.below(10) == 0 { 1_000_000 } else { 5_000 };
        let span = Duration::from_micros(50 + me.sync_rng.below(longest));
        let at = self.now.after(span).max(me.stalled_until);
        self.at(at, WorldEvent::LogRead { boot, read });
    }

    /// Ends a read. An intact disk must return the entries that the core counts on. The core then
    /// gets only some of them, or none as after an error.
    pub(super) fn log_read(&mut self, boot: Boot, read: ReadLog) -> Result<(), Broken> {
        let me = &mut self.nodes[boot.node];
        let is_damaged = me.damaged;
        let returned = 4 * me.sync_rng.below(30) as usize;
        let Some(process) = me.running(boot.count) else { return Ok(()) };
        let reader = process.wal.as_ref().expect("a process has its log").reader();
        let result = reader.read(read.from..=read.through, read.bytes_max);
        let raft = process.replica.raft();
        let is_ours = |entry: &Entry| raft.term_at(entry.index) == Some(entry.term);
        let is_right = result.as_ref().map_or(is_damaged, |entries| entries.iter().all(is_ours));
        if !is_right && read.from > raft.stored().origin {
            let what = result.map_or_else(|error| error.to_string(), |_| "other entries".into());
            return Err(Broken::new(
                "log-is-readable",
                format!("n{}: {read:?}: {what}", boot.node + 1),
            ));
        }
        if result.as_ref().is_err_and(|error| error.is_damage()) && read.from > raft.stored().origin
        {
            self.give(boot.node, Event::LogDamaged);
        }
        let mut entries = result.unwrap_or_default();
        entries.truncate(returned);
        self.counts.add_events("entries read from disk", entries.len() as u64);
        self.give(boot.node, Event::LogRead(read, entries));
        Ok(())
    }

    /// Makes the state durable.
    pub(super) fn persist_state(&mut self, node: usize) {
        let me = &mut self.nodes[node];
        let Some(process) = me.process.as_deref_mut() else { return };
        let index = process.feed.head().index;
        let store = Arc::clone(&process.store);
        let boot = Boot { node, count: process.boot };
        let span = Duration::from_micros(500 + me.sync_rng.below(50_000));
        let at = self.now.after(span).max(me.stalled_until);
        // The engine works in one step: at the beginning of that time, or at its end.
        let is_early = me.state_rng.below(2) == 0;
        if !is_early || self.write_state(node, &store) {
            let job = Persist { index, store: (!is_early).then_some(store) };
            self.at(at, WorldEvent::Persisted { boot, job });
        }
    }

    /// Persists a store; if that fails, the process ends and `false` is returned.
    fn write_state(&mut self, node: usize, store: &SimStore) -> bool {
        store.persist().map_err(|error| self.state_failed(node, &error)).is_ok()
    }

    pub(super) fn state_failed(&mut self, node: usize, error: &StoreError) {
        if error.is_corruption() {
            let message = format!("n{} cannot read what it has written: {error}", node + 1);
            self.found.get_or_insert(Broken::new("state-is-kept", message));
        }
        self.counts.count("disk of the state failed");
        self.die(node, &format!("stops: {error}"));
    }

    /// Notifies the replica if the state asks its node for another purge.
    pub(super) fn notice_purge(&mut self, node: usize) {
        let process = self.nodes[node].process.as_deref();
        let Some(process) = process.filter(|process| !process.repairs.hold.is_on()) else { return };
        let due = View::new(process.store.snapshot()).purge_due(node as u64 + 1);
        let Some(due) = self.unless_damaged(node, due) else { return };
        let process = self.nodes[node].process.as_deref_mut().expect("as just seen");
        if core::mem::replace(&mut process.purge_due, due) != due {
            self.give(node, Event::PurgeDue(due));
        }
    }

    /// Starts a step of the purge of the state.
    pub(super) fn purge_state(&mut self, node: usize, job: PurgeJob) {
        self.needs_repairs = true;
        let me = &mut self.nodes[node];
        let boot = Boot { node, count: me.boots };
        let span = Duration::from_micros(500 + me.sync_rng.below(50_000));
        let at = self.now.after(span).max(me.stalled_until);
        self.at(at, WorldEvent::Purged { boot, job });
    }

    pub(super) fn state_purged(&mut self, boot: Boot, job: PurgeJob) {
        if self.defer(boot, WorldEvent::Purged { boot, job }) {
            return;
        }
        let Some(process) = self.nodes[boot.node].running(boot.count) else { return };
        let step = match job {
            PurgeJob::Merge(number) => process.store.merge_for_purge(number),
            PurgeJob::Wipe(number) => process.store.purge(number),
        };
        let has_base = !process.store.retained().is_empty();
        match step {
            Ok(is_done) => {
                if is_done && matches!(job, PurgeJob::Wipe(_)) {
                    self.counts.count("purges of a store");
                    self.counts.add_events("purges that leave no base", (!has_base).into());
                }
                self.give(boot.node, Event::StatePurged { is_done });
            }
            Err(error) => self.state_failed(boot.node, &error),
        }
    }

    pub(super) fn state_persisted(&mut self, boot: Boot, job: Persist) {
        let runs = self.nodes[boot.node].running(boot.count).is_some();
        if let (true, Some(until)) = (runs, self.nodes[boot.node].paused_until) {
            self.at(until, WorldEvent::Persisted { boot, job });
            return;
        }
        if runs && job.store.is_none_or(|store| self.write_state(boot.node, &store)) {
            let me = &mut self.nodes[boot.node];
            me.persisted = me.persisted.max(job.index);
            self.give(boot.node, Event::StatePersisted { index: job.index });
        }
    }

    /// Postpones an action if the process is paused. Returns whether it was postponed.
    pub(super) fn defer(&mut self, boot: Boot, what: WorldEvent) -> bool {
        let me = &mut self.nodes[boot.node];
        match (me.running(boot.count).is_some(), me.paused_until) {
            (true, Some(until)) => {
                self.at(until, what);
                true
            }
            _ => false,
        }
    }
}
