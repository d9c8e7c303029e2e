//! The thread that owns the log on disk. It writes and syncs all waiting batches at once.
//!
//! A failed write or sync stops the node and is never retried (rule 26).

use std::sync::{
    Arc,
    atomic::Ordering::Relaxed,
    mpsc::{Receiver, RecvTimeoutError},
};

use crate::{
    replica::{Event, WalJob},
    threads::shared::{DriverInput, NodeShared},
};
use quorate_metrics::WalBatch;
use quorate_raft::{HardMark, LogMark};
use quorate_storage::{Step, Wal, reached};
use quorate_types::{Duration, Instant};

/// The writes of one turn of the driver.
#[derive(Debug)]
pub(crate) struct WalJobs {
    pub(crate) jobs: Vec<WalJob>,
    /// When they were handed out.
    pub(crate) handed: Instant,
}

/// The most batches that one sync covers.
const BATCHES_PER_SYNC_MAX: u64 = 1_024;

/// How long the log must be idle before its last batch is proven durable, which costs another sync.
const PROVE_IDLE_TIME: Duration = Duration::from_millis(500);

/// How long the log must be idle before its spare segments are deleted. The next burst creates them again.
const RELEASE_IDLE_TIME: Duration = Duration::from_secs(10);

/// Runs until the driver stops or the disk fails.
pub(crate) fn run(mut wal: Wal, jobs: &Receiver<WalJobs>, shared: &Arc<NodeShared>) {
    loop {
        // Housekeeping runs only while no write waits. The timeout is that of the most urgent task.
        let frees = wal.has_unused_segments();
        let next = if frees {
            jobs.recv_timeout(Duration::ZERO)
        } else if !wal.is_proven() {
            jobs.recv_timeout(PROVE_IDLE_TIME)
        } else if wal.has_spares() {
            jobs.recv_timeout(RELEASE_IDLE_TIME)
        } else {
            jobs.recv().map_err(RecvTimeoutError::from)
        };
        let written = match next {
            Ok(first) => execute(&mut wal, first, jobs, shared),
            Err(RecvTimeoutError::Timeout) if frees => or_fail(wal.free_segments(), shared),
            Err(RecvTimeoutError::Timeout) if wal.is_proven() => {
                or_fail(wal.release_spares(), shared)
            }
            Err(RecvTimeoutError::Timeout) => or_fail(wal.prove(), shared),
            Err(RecvTimeoutError::Disconnected) => break,
        };
        if !written {
            return;
        }
    }
    // Everything is already durable. This distinguishes later damage from a torn tail.
    if let Err(error) = wal.prove() {
        tracing::warn!(%error, "the log was not closed");
    }
}

/// Writes and syncs a batch and all that are queued behind it. `false` ends the thread.
pub(crate) fn execute(
    wal: &mut Wal,
    first: WalJobs,
    jobs: &Receiver<WalJobs>,
    shared: &Arc<NodeShared>,
) -> bool {
    or_fail(write_all(wal, first, jobs, shared), shared)
}

/// Stops the node if the log could not be written; returns whether it could.
fn or_fail(written: Result<(), quorate_storage::Error>, shared: &NodeShared) -> bool {
    if let Err(error) = &written {
        shared.fail(format!("the log cannot be written, this node stops: {error}"));
    }
    written.is_ok()
}

fn write_all(
    wal: &mut Wal,
    first: WalJobs,
    jobs: &Receiver<WalJobs>,
    shared: &Arc<NodeShared>,
) -> Result<(), quorate_storage::Error> {
    let handed = first.handed;
    let mut handed_last = first.handed;
    let mut written = Written::default();
    let mut batches = 0;
    let mut next = Some(first);
    while let Some(batch) = next {
        handed_last = batch.handed;
        write(wal, batch.jobs, &mut written)?;
        if written.reset {
            reached(Step::LogWritten);
        }
        batches += 1;
        next = if batches < BATCHES_PER_SYNC_MAX { jobs.try_recv().ok() } else { None };
    }
    let sync_began = shared.clock.now();
    let bytes = wal.unsynced_bytes();
    shared.sync_began_ns.store(sync_began.as_nanos(), Relaxed);
    shared.faults.delay_sync();
    wal.sync()?;
    let Written { hard, log, entries, reset, .. } = written;
    if reset {
        reached(Step::LogSynced);
    }
    let fsync = shared.clock.now().since(sync_began);
    shared.last_sync_ns.store(fsync.as_nanos() as u64, Relaxed);
    shared.sync_began_ns.store(0, Relaxed);
    let append = sync_began.since(handed);
    let batch = WalBatch { handed, handed_last, append, fsync, entries, bytes };
    shared.metrics.observe_wal_batch(batch);
    shared.driver.send(DriverInput::Synced { hard, log, batches });
    if let Some(event) = written.wipe(wal)? {
        shared.send(event);
    }
    Ok(())
}

/// Data that was written and waits for its sync.
#[derive(Debug, Default)]
pub struct Written {
    /// The mark of terms and votes after the sync.
    pub hard: HardMark,
    /// The mark of the log after the sync.
    pub log: LogMark,
    pub(crate) entries: usize,
    /// Whether the log was reset to a snapshot.
    pub(crate) reset: bool,
    /// The number of a [`WalJob::Wipe`] among the jobs.
    wipe: Option<u64>,
}

impl Written {
    /// Executes a [`WalJob::Wipe`] among the jobs, after their sync, and returns its completion.
    pub fn wipe(&self, wal: &mut Wal) -> Result<Option<Event>, quorate_storage::Error> {
        self.wipe.map(|number| Ok(Event::LogWiped { through: wal.wipe(number)? })).transpose()
    }
}

/// Adds the writes of a turn to the log's buffer, in order (rule 16).
pub fn write(
    wal: &mut Wal,
    jobs: Vec<WalJob>,
    written: &mut Written,
) -> Result<(), quorate_storage::Error> {
    for job in jobs {
        match job {
            WalJob::Append(append) => {
                written.hard = written.hard.max(append.hard_mark);
                written.log = written.log.max(append.log_mark);
                written.entries += append.entries.len();
                wal.append(&append)?;
                written.reset |= append.reset_to.is_some();
            }
            WalJob::Purge(start) => {
                wal.purge(start.index, start.term, start.time)?;
            }
            WalJob::Wipe(number) => written.wipe = Some(number),
        }
    }
    Ok(())
}
