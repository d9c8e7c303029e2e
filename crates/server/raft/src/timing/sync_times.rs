//! How long the disks of this member and of the others take to sync, as far as this member knows.

use crate::{HardMark, LogMark};
use quorate_types::{Duration, Instant, LogIndex};

/// Slower syncs count as this long. At about this time the driver reports the disk as stalled.
const SYNC_MAX: Duration = Duration::from_secs(2);
/// The most time that a transfer of leadership allows for slow disks. Writes wait meanwhile.
const CATCH_UP_TIME_MAX: Duration = Duration::from_secs(10);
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
    /// The entry of this leader whose commit is being measured, and when it was appended.
    measured_commit: Option<(LogIndex, Instant)>,
    /// How long the last measured commit took.
    commit_time: Duration,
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
    pub(crate) fn ended(&mut self, hard: HardMark, log: LogMark, is_outpaced: bool, now: Instant) {
        let done = self.measured_write.take_if(|write| write.hard <= hard && write.log <= log);
        if let Some(write) = done {
            let span = now.since(write.began).min(SYNC_MAX);
            self.own = span.max((span + self.own) / 2);
            self.slow = span >= SLOW_SYNC_THRESHOLD;
            self.outpaced = if self.slow && is_outpaced { self.outpaced + 1 } else { 0 };
        }
    }

    /// This member leads, and has appended an entry. Only one commit is measured at a time.
    pub(crate) fn appended(&mut self, index: LogIndex, now: Instant) {
        self.measured_commit.get_or_insert((index, now));
    }

    /// This member leads, and has committed up to `commit`.
    pub(crate) fn committed(&mut self, commit: LogIndex, now: Instant) {
        if let Some((_, appended)) = self.measured_commit.take_if(|(index, _)| *index <= commit) {
            self.commit_time = now.since(appended);
        }
    }

    /// Whether the others have committed a write that this leader's disk still holds, and commit
    /// several times as fast.
    pub(crate) fn is_outpaced(&self, commit: LogIndex, now: Instant) -> bool {
        let Some(write) = self.measured_write else { return false };
        write.log.index <= commit && self.commit_time * OUTPACED_FACTOR < now.since(write.began)
    }

    /// How long another member may need to store this leader's last entry: it may have to wait for the
    /// sync before it.
    pub(crate) fn catch_up_time(&self) -> Duration {
        (self.commit_time * 2).min(CATCH_UP_TIME_MAX)
    }

    /// The election in which this member voted has a winner.
    pub(crate) fn elected(&mut self, now: Instant) {
        self.measured_commit = None;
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
