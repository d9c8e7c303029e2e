//! The thread that checks a node's free disk space and the size of its index every second,
//! outside of any request.
//!
//! It reports a shortage to the replica each time, which informs the leader, and to the node's status.

use std::sync::{
    Arc,
    atomic::Ordering::Relaxed,
    mpsc::{Receiver, RecvTimeoutError},
};

use crate::{
    limits::{
        disk_space::{Shortage, SpaceGuard},
        event_space::{EventLimit, RESPONDING_TTL},
    },
    replica::Event,
    threads::{shared::NodeShared, storage_monitor::StorageMonitor},
};
use quorate_storage::{LogReader, free_bytes};
use quorate_types::{Duration, Instant, lock};

/// The interval between checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Old entries are removed from the disk when less than this is free beyond what events must leave.
const LOG_MARGIN_BYTES: u64 = 256 << 20;

/// While the index is full, the store is merged once in this many checks, so that deletions reduce
/// the index.
const CHECKS_PER_MERGE: u64 = 5;

/// The recent repairs and restarts are counted once in this many checks.
const CHECKS_PER_HISTORY: u64 = 5;

/// The space that is kept for one more segment of the log, in bytes.
const LOG_RESERVE_BYTES: u64 = 16 << 20;

/// A node waits for space for a snapshot if it has refused one within this time.
const SNAPSHOT_REFUSAL_TTL: Duration = Duration::from_secs(30);

/// Checks until the other end of `stop` is dropped.
pub(crate) fn run(shared: &Arc<NodeShared>, log: LogReader, stop: &Receiver<()>) {
    let mut storage = StorageMonitor::new(shared, log);
    let mut space = SpaceMonitor::new(shared);
    for check_number in 0.. {
        if check_number % CHECKS_PER_MERGE == 0 && shared.index.is_reached() {
            merge_and_measure_reusable(shared);
        }
        storage.tick(check_number, shared);
        if check_number % CHECKS_PER_HISTORY == 0 {
            shared.measure_history();
        }
        shared.measure_index();
        match free_bytes(shared.data.path()) {
            Ok(free) => space.check(free),
            Err(error) => tracing::warn!(%error, "cannot read the free disk space"),
        }
        match stop.recv_timeout(CHECK_INTERVAL) {
            Err(RecvTimeoutError::Timeout) => {}
            Ok(()) | Err(RecvTimeoutError::Disconnected) => return,
        }
    }
}

/// Evaluates the free space, and remembers what it has reported.
struct SpaceMonitor<'a> {
    shared: &'a NodeShared,
    guard: SpaceGuard,
    /// When the disk last limited events.
    limited_at: Option<Instant>,
    /// The free space that the node waited for at the last check, in bytes.
    catch_up_needs: u64,
}

impl<'a> SpaceMonitor<'a> {
    fn new(shared: &'a NodeShared) -> Self {
        let guard = SpaceGuard::new(shared.directory.node_id, 0);
        Self { shared, guard, limited_at: None, catch_up_needs: 0 }
    }

    fn check(&mut self, free: u64) {
        self.guard.needed = self.shared.min_free_disk.load(Relaxed);
        self.report_log_headroom(free);
        self.report_limits(free);
        let needed = self.guard.needed;
        if needed > 0 && free > needed.saturating_add(2 * LOG_RESERVE_BYTES) {
            // Without the reserve, the log only stops earlier on a disk that others have filled.
            let _ = self.shared.data.reserve_for_log(LOG_RESERVE_BYTES);
        }
        self.report_catch_up(free);
    }

    fn report_log_headroom(&self, free: u64) {
        let signed = |bytes| i64::try_from(bytes).unwrap_or(i64::MAX);
        let reserved = self.guard.events_need().saturating_add(LOG_MARGIN_BYTES);
        self.shared.try_send(Event::LogHeadroom(signed(free) - signed(reserved)));
    }

    /// Reports the limits of events and deletions, and a shortage. Events are limited first.
    fn report_limits(&mut self, free: u64) {
        let shared = self.shared;
        let now = shared.clock.now();
        let measure_reusable = || merge_and_measure_reusable(shared);
        let event_limit = self.guard.check_events(now, free, measure_reusable);
        let shortage = self.guard.check(now, free, measure_reusable);

        // A leader that misses the end of a limit keeps it for long, so the end is repeated.
        let reports_limit = event_limit.is_some() || self.limited_at.is_some();
        let now = shared.clock.now();
        if event_limit.is_some() {
            self.limited_at = Some(now);
        }
        self.limited_at.take_if(|at| now.since(*at) >= RESPONDING_TTL);
        if reports_limit {
            shared.send(Event::DeletionLimit(self.guard.deletion_limit(free)));
            shared.send(Event::EventLimit(event_limit));
        }

        shared.space.events_need.store(self.guard.events_need(), Relaxed);
        publish_events(shared, free, self.guard.events_need(), event_limit);
        let is_or_was_short = publish(shared, free, shortage);
        if is_or_was_short || reports_limit {
            // The end of a shortage is reported only once, so the event must not be lost.
            shared.send(Event::Space(shortage));
        }
    }

    /// Publishes the free space that the node waits for, and logs a change.
    fn report_catch_up(&mut self, free: u64) {
        let shared = self.shared;
        let refused_at = *lock(&shared.snapshot_refused_at);
        if shared.clock.now().since(refused_at) > SNAPSHOT_REFUSAL_TTL {
            shared.space.snapshot_needs.store(0, Relaxed);
        }
        let needed = shared.space.catch_up_needs();
        shared.metrics.set_catch_up_needs(needed);
        if needed != self.catch_up_needs && needed > 0 {
            tracing::warn!(free, needed, "waiting for disk space to catch up");
        }
        self.catch_up_needs = needed;
    }
}

/// The free space in the state's file, in bytes. The store first merges what frees space.
fn merge_and_measure_reusable(shared: &NodeShared) -> u64 {
    shared.store.load().reusable_bytes().unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot read the free space in the state's file");
        0
    })
}

/// Stores whether this voter's disk is too full for events, and logs a change.
fn publish_events(shared: &NodeShared, free: u64, needed: u64, limit: Option<EventLimit>) {
    let rejects = limit.is_some_and(|limit| limit.spare == 0)
        && lock(&shared.status).membership.is_voter(shared.directory.node_id);
    shared.metrics.set_event_space(needed, rejects);
    match (shared.space.rejects_events.swap(rejects, Relaxed), rejects) {
        (false, true) => {
            tracing::warn!(free, needed, "too little disk space for events");
        }
        (true, false) => tracing::info!(free, "enough disk space for events again"),
        (false, false) | (true, true) => {}
    }
}

/// Stores the result of a check, and logs a change. Returns whether there is or was a shortage.
fn publish(shared: &NodeShared, free: u64, shortage: Option<Shortage>) -> bool {
    let before = shared.space.set(free, shortage);
    shared.metrics.set_disk_space(free, shared.min_free_disk.load(Relaxed), shortage.is_some());
    match (before, shortage) {
        (None, Some(Shortage { free, reusable, needed, .. })) => {
            tracing::warn!(free, reusable, needed, "too little disk space");
        }
        (Some(_), None) => {
            tracing::info!(free, "enough disk space again")
        }
        (None, None) | (Some(_), Some(_)) => {}
    }
    before.is_some() || shortage.is_some()
}
