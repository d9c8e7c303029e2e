//! Decides how much of the log stays on disk after it has left memory (decision 24).
//!
//! Entries stay only while a member needs them: up to the limit for an absent member, more for one
//! that catches up, and all that follow a snapshot in flight. Free disk space bounds all of these.

use std::collections::VecDeque;

use super::log_compactor::CATCH_UP_FACTOR;
use quorate_raft::{Append, Need, Restored, StoredRange};
use quorate_types::LogIndex;

/// The sizes of appends are merged into runs of this many bytes.
const RUN_BYTES: u64 = 256 << 10;
/// Estimates of the log's layout on disk, in bytes: the headers, and the unit of padding.
const ENTRY_HEADER_BYTES: usize = 32;
const APPEND_HEADER_BYTES: usize = 128;
const SECTOR_BYTES: usize = 512;
/// The estimated overhead of an entry from before the start, whose append is unknown.
const RESTORED_OVERHEAD_BYTES: usize = 64;
/// The log after a snapshot may exceed the headroom by this many bytes, which is most of its margin.
/// On a nearly full disk there is no headroom, and each snapshot would be followed by another.
const SNAPSHOT_MARGIN_BYTES: i64 = 240 << 20;

/// The sizes of the log on disk, and its limits.
#[derive(Debug)]
pub(super) struct StoredLog {
    limit: u64,
    /// The last index and the bytes of consecutive runs of entries, including those in memory.
    runs: VecDeque<(LogIndex, u64)>,
    /// The bytes that were only on disk for lagging members after the last cut.
    bytes: u64,
    /// The bytes that were held for the last snapshot, until they are released.
    after_snapshot: u64,
    /// The most bytes that the disk has space for.
    capacity: u64,
    /// The same for the log after a snapshot.
    snapshot_capacity: u64,
}

impl StoredLog {
    pub(super) fn new(limit: u64, restored: &Restored) -> Self {
        let runs = restored.stored.sizes.iter().copied().collect();
        let mut log = Self {
            limit,
            runs,
            bytes: 0,
            after_snapshot: 0,
            capacity: u64::MAX,
            snapshot_capacity: u64::MAX,
        };
        for entry in &restored.entries {
            log.add(entry.index, entry.payload.len() + RESTORED_OVERHEAD_BYTES);
        }
        log
    }

    pub(super) const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Counts an append with its headers and padding, as if it were synced alone.
    pub(super) fn appended(&mut self, append: &Append) {
        let Some(last) = append.entries.last() else { return };
        let bytes: usize =
            append.entries.iter().map(|entry| entry.payload.len() + ENTRY_HEADER_BYTES).sum();
        self.add(last.index, (bytes + APPEND_HEADER_BYTES).next_multiple_of(SECTOR_BYTES));
    }

    fn add(&mut self, index: LogIndex, bytes: usize) {
        match self.runs.back_mut() {
            Some((last, size)) if *size < RUN_BYTES || index <= *last => {
                *last = index.max(*last);
                *size += bytes as u64;
            }
            _ => self.runs.push_back((index, bytes as u64)),
        }
    }

    /// The bytes of the runs that end after `after` and up to `through`.
    fn between(&self, after: LogIndex, through: LogIndex) -> u64 {
        let end = |index| self.runs.partition_point(|&(last, _)| last <= index);
        self.runs.range(end(after.min(through))..end(through)).map(|&(_, bytes)| bytes).sum()
    }

    /// The last index to remove from the disk. `headroom` is a new measurement of the disk.
    /// Repairs replay the entries after `base`.
    pub(super) fn cut(
        &mut self,
        stored: StoredRange,
        needs: &[(LogIndex, Need)],
        base: Option<LogIndex>,
        headroom: Option<i64>,
    ) -> LogIndex {
        let StoredRange { origin, evicted } = stored;
        if let Some(headroom) = headroom {
            let held = self.between(origin, evicted);
            self.capacity = held.saturating_add_signed(headroom);
            self.snapshot_capacity =
                held.saturating_add_signed(headroom.saturating_add(SNAPSHOT_MARGIN_BYTES));
        }
        let mut cut = evicted;
        let mut is_catching_up = false;
        for &(after, need) in needs.iter().filter(|&&(after, _)| after < evicted) {
            let bytes = self.between(after, evicted);
            let limit = match need {
                Need::Absent => self.limit,
                // A member that falls behind even this is slower than the writers.
                Need::CatchingUp => {
                    self.limit.max(self.after_snapshot).saturating_mul(CATCH_UP_FACTOR)
                }
                Need::Snapshot => {
                    self.after_snapshot = self.after_snapshot.max(bytes);
                    u64::MAX
                }
            };
            let follows_snapshot = need != Need::Absent && self.after_snapshot > 0;
            let capacity = if follows_snapshot { self.snapshot_capacity } else { self.capacity };
            // A member cannot use an incomplete range, so nothing is kept for it.
            if bytes < limit.min(capacity) {
                cut = cut.min(after);
                is_catching_up |= need != Need::Absent;
            }
        }
        if !is_catching_up {
            self.after_snapshot = 0;
        }
        self.bytes = self.between(cut, evicted);
        let fits = |base: &LogIndex| self.between(*base, evicted) < self.limit.min(self.capacity);
        let cut = base.filter(fits).map_or(cut, |base| base.min(cut));
        self.runs.drain(..self.runs.partition_point(|&(last, _)| last <= cut));
        cut
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A log of 1,000 entries of 1 MiB, with a limit of 10 MiB.
    fn log() -> StoredLog {
        let mut log = StoredLog::new(10 << 20, &Restored::default());
        (1..=1_000).for_each(|index| log.add(LogIndex::new(index), 1 << 20));
        log
    }

    /// The cut if a member has the entries up to 5.
    fn cut(log: &mut StoredLog, evicted: u64, need: Need, headroom: Option<i64>) -> u64 {
        log.cut(
            StoredRange { origin: LogIndex::ZERO, evicted: LogIndex::new(evicted) },
            &[(LogIndex::new(5), need)],
            None,
            headroom,
        )
        .value()
    }

    #[test]
    fn entries_stay_on_disk_only_while_they_are_needed_and_within_the_limit() {
        assert_eq!(cut(&mut log(), 3, Need::CatchingUp, None), 3);
        assert_eq!(cut(&mut log(), 14, Need::Absent, None), 5);
        assert_eq!(cut(&mut log(), 15, Need::Absent, None), 15);
        assert_eq!(cut(&mut log(), 44, Need::CatchingUp, None), 5);
        assert_eq!(cut(&mut log(), 45, Need::CatchingUp, None), 45);
    }

    #[test]
    fn the_log_after_a_snapshot_is_held_beyond_the_limit_while_the_member_makes_progress() {
        let mut log = log();
        assert_eq!(cut(&mut log, 200, Need::Snapshot, None), 5);
        assert_eq!(cut(&mut log, 300, Need::CatchingUp, None), 5);
        assert_eq!(log.bytes(), 295 << 20);
        assert_eq!(cut(&mut log, 300, Need::Absent, None), 300);
        assert_eq!((log.bytes(), log.after_snapshot), (0, 0));
    }

    #[test]
    fn the_log_after_the_base_of_repairs_is_kept_within_the_limit() {
        for (evicted, expected) in [(3, 3), (14, 5), (15, 15)] {
            let mut log = log();
            let stored = StoredRange { origin: LogIndex::ZERO, evicted: LogIndex::new(evicted) };
            assert_eq!(log.cut(stored, &[], Some(LogIndex::new(5)), None).value(), expected);
            assert_eq!(log.bytes(), 0, "no member lags");
        }
    }

    #[test]
    fn the_log_is_released_before_the_disk_is_short() {
        let headroom = |mib: i64| Some((mib << 20) - SNAPSHOT_MARGIN_BYTES);
        assert_eq!(cut(&mut log(), 200, Need::Snapshot, headroom(-6)), 200);
        let mut log = log();
        assert_eq!(cut(&mut log, 200, Need::Snapshot, headroom(20)), 5);
        assert_eq!(cut(&mut log, 230, Need::Snapshot, None), 230, "between two measurements too");
    }

    #[test]
    fn a_disk_without_headroom_holds_only_the_log_after_a_snapshot() {
        let headroom = Some(-100 << 20);
        assert_eq!(cut(&mut log(), 14, Need::Absent, headroom), 14);
        assert_eq!(cut(&mut log(), 14, Need::CatchingUp, headroom), 14);
        let mut log = log();
        assert_eq!(cut(&mut log, 14, Need::Snapshot, headroom), 5);
        assert_eq!(cut(&mut log, 20, Need::CatchingUp, headroom), 5);
    }
}
