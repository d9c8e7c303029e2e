//! The thread that checks a node's free disk space and the size of its index every second,
//! outside of any request.
//!
//! It reports a shortage to the replica each time, which informs the leader, and to the handle,
//! which rejects commands at once.

use std::sync::{
    Arc,
    atomic::Ordering::Relaxed,
    mpsc::{Receiver, RecvTimeoutError},
};

use crate::{
    limits::{
        disk_space::{Shortage, SpaceGuard},
        snapshot_space::Installation,
    },
    replica::Event,
    threads::{shared::NodeShared, storage_monitor::StorageMonitor},
};
use quorate_storage::{LogReader, disk_bytes, free_bytes};
use quorate_types::{Duration, lock};

/// The interval between checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Old entries are removed from the disk when less than this is free beyond the required space.
const LOG_MARGIN_BYTES: u64 = 256 << 20;

/// While the index is full, the store is merged once in this many checks, so that deletions reduce
/// the index.
const CHECKS_PER_MERGE: u64 = 5;

/// The recent repairs are counted once in this many checks.
const CHECKS_PER_REPAIR_COUNT: u64 = 600;

/// The space that is kept for one more segment of the log, in bytes.
const LOG_RESERVE_BYTES: u64 = 16 << 20;

/// Checks until the other end of `stop` is dropped.
pub(crate) fn run(shared: &Arc<NodeShared>, log: LogReader, stop: &Receiver<()>) {
    let mut storage = StorageMonitor::new(shared, log);
    let releases_blocks = shared.data.can_release_blocks();
    shared.space.releases_blocks.store(releases_blocks, Relaxed);
    let mut was_limited = false;
    let mut guard = SpaceGuard::new(shared.directory.node_id, 0);
    let mut needs = 0;
    for check_number in 0.. {
        if check_number % CHECKS_PER_MERGE == 0 && shared.index.is_reached() {
            reusable(shared);
        }
        storage.tick(check_number, shared);
        if check_number % CHECKS_PER_REPAIR_COUNT == 0 {
            shared.measure_repairs();
        }
        shared.measure_index();
        guard.needed = shared.min_free_disk.load(Relaxed);
        match free_bytes(shared.data.path()) {
            Ok(free) => {
                let signed = |bytes| i64::try_from(bytes).unwrap_or(i64::MAX);
                let reserved = guard.needed.saturating_add(LOG_MARGIN_BYTES);
                shared.try_send(Event::LogHeadroom(signed(free) - signed(reserved)));
                let measure_reusable = || reusable(shared);
                let shortage = guard.check(shared.clock.now(), free, measure_reusable);
                let limit = guard.deletion_limit(free);
                let reports_limit = limit.is_some() || was_limited;
                was_limited = limit.is_some();
                if reports_limit {
                    shared.send(Event::DeletionLimit(limit));
                }
                // The end of a shortage is reported only once, so the event must not be lost.
                if publish(shared, free, shortage) || reports_limit {
                    shared.send(Event::Space(shortage));
                }
                if guard.needed > 0 && free > guard.needed.saturating_add(2 * LOG_RESERVE_BYTES) {
                    // Without the reserve, the log only stops earlier on a disk that others have
                    // filled.
                    let _ = shared.data.reserve_for_log(LOG_RESERVE_BYTES);
                }
                let disk = disk_bytes(shared.data.path()).unwrap_or(0);
                let largest =
                    Installation::of_new_member(releases_blocks).largest(disk, guard.needed);
                shared.space.replaceable.store(largest, Relaxed);
                needs = report_catch_up(shared, free, needs);
            }
            Err(error) => tracing::warn!(%error, "cannot read the free disk space"),
        }
        match stop.recv_timeout(CHECK_INTERVAL) {
            Err(RecvTimeoutError::Timeout) => {}
            Ok(()) | Err(RecvTimeoutError::Disconnected) => return,
        }
    }
}

/// Returns the free space that the node waits for, and logs a change.
fn report_catch_up(shared: &NodeShared, free: u64, before: u64) -> u64 {
    let space = lock(&shared.snapshot_space);
    shared.space.snapshot_needs.store(space.needed(shared.clock.now()), Relaxed);
    drop(space);
    let needed = shared.space.catch_up_needs();
    shared.metrics.set_catch_up_needs(needed);
    if needed != before && needed > 0 {
        tracing::warn!(free, needed, "waiting for disk space to catch up");
    }
    needed
}

fn reusable(shared: &NodeShared) -> u64 {
    shared.store.load().reusable_bytes().unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot read the free space in the state's file");
        0
    })
}

/// Stores the result of a check, and logs a change. Returns whether there is or was a shortage.
fn publish(shared: &NodeShared, free: u64, shortage: Option<Shortage>) -> bool {
    let before = shared.space.set(free, shortage);
    shared.metrics.set_disk_space(free, shared.min_free_disk.load(Relaxed), shortage.is_some());
    match (before, shortage) {
        (None, Some(Shortage { free, reusable, needed, .. })) => {
            tracing::warn!(
                free,
                reusable,
                needed,
                "too little disk space: commands that need space are rejected"
            );
        }
        (Some(_), None) => {
            tracing::info!(free, "enough disk space again: all commands are accepted")
        }
        (None, None) | (Some(_), Some(_)) => {}
    }
    before.is_some() || shortage.is_some()
}
