//! How long the disks of this member and of the others take to sync, as far as this member knows.

use crate::{HardMark, LogMark};
use quorate_types::{Duration, Instant, LogIndex};

/// Slower syncs count as this long. At about this time the driver reports the disk as stalled.
const SYNC_MAX: Duration = Duration::from_secs(2);
/// A sync of this length is slow.
const SLOW_SYNC_THRESHOLD: Duration = Duration::from_millis(250);
/// A disk is outpaced if a quorum of the others is this many times as fast.
const OUTPACED_FACTOR: u32 = 4;
/// How many syncs a vote takes at a voter: it may have to wait for the sync before it.
pub(crate) const SYNCS_PER_VOTE: u32 = 2;

/// The write whose sync is being measured.
#[derive(Clone, Copy, Debug, Hash)]
struct MeasuredWrite {
    hard: HardMark,
    log: LogMark,
    /// When the write was handed out to the disk.
    began: Instant,
}

/// How long recent syncs took: on this member's disk, and on the others as far as elections showed.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct SyncTimes {
    measured_write: Option<MeasuredWrite>,
    own: Duration,
    /// How long the others took to commit the write that is being measured.
    committed_after: Option<Duration>,
    /// Whether the last sync was slow or has stalled.
    pub(crate) slow: bool,
    /// How many slow syncs in a row the others have outpaced.
    pub(crate) outpaced: u32,
    /// When this member's vote became durable, until a leader is elected.
    pub(crate) voted: Option<Instant>,
    others: Duration,
}

impl SyncTimes {
    /// A write was handed out to the disk. Only one is measured at a time.
    pub(crate) fn began(&mut self, hard: HardMark, log: LogMark, now: Instant) {
        self.measured_write.get_or_insert(MeasuredWrite { hard, log, began: now });
    }

    /// The disk has reached these marks. A slower sync counts at once, faster ones gradually.
    pub(crate) fn ended(&mut self, hard: HardMark, log: LogMark, now: Instant) {
        let done = self.measured_write.take_if(|write| write.hard <= hard && write.log <= log);
        if let Some(write) = done {
            let span = now.since(write.began).min(SYNC_MAX);
            self.own = span.max((span + self.own) / 2);
            self.slow = span >= SLOW_SYNC_THRESHOLD;
            let late =
                self.committed_after.take().is_some_and(|others| others * OUTPACED_FACTOR < span);
            self.outpaced = if self.slow && late { self.outpaced + 1 } else { 0 };
        }
    }

    /// This member leads, and has committed up to `index`.
    pub(crate) fn committed(&mut self, index: LogIndex, now: Instant) {
        if let Some(write) = self.measured_write
            && write.log.index <= index
        {
            self.committed_after.get_or_insert(now.since(write.began));
        }
    }

    /// The disk stalled, so this measurement would not be typical.
    pub(crate) const fn stalled(&mut self) {
        self.measured_write = None;
        self.committed_after = None;
        self.slow = true;
    }

    /// The election in which this member voted has a winner.
    pub(crate) fn elected(&mut self, now: Instant) {
        if let Some(voted) = self.voted.take() {
            self.others = (now.since(voted) / SYNCS_PER_VOTE).min(SYNC_MAX);
        }
    }

    /// The election in which this member voted timed out, so the other members' syncs take longer
    /// than estimated.
    pub(crate) fn not_elected(&mut self, now: Instant) {
        let known = self.others;
        self.elected(now);
        self.others = self.others.max(known);
    }

    /// The election in which this member voted was lost in time, or no longer concerns it.
    pub(crate) const fn decided(&mut self) {
        self.voted = None;
    }

    /// The duration of a recent sync, on the slowest known disk.
    pub(crate) fn recent_sync_time(&self) -> Duration {
        self.own.max(self.others)
    }
}
