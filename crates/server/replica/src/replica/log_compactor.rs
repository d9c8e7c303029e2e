//! Decides when to make the state durable, and where to cut the log in memory behind it.

use std::collections::VecDeque;

use quorate_raft::{Append, Restored};
use quorate_types::{Duration, Instant, LogIndex};

/// How often the state is made durable even if little was applied.
const PERSIST_INTERVAL: Duration = Duration::from_secs(30);

/// After this long without an append, a burst of writes has ended.
const BURST_IDLE_TIME: Duration = Duration::from_millis(150);

/// The smallest burst, in bytes, whose memory is released by a persist as soon as it has ended.
const BURST_BYTES_MIN: u64 = 1 << 20;

/// How long after the removal of deleted rows the bases for repairs move. They keep the rows' pages.
const ANCHOR_DELAY: Duration = Duration::from_secs(5);

/// The log may grow to this many times its normal size for a member that is catching up.
pub(super) const CATCH_UP_FACTOR: u64 = 4;

/// The end of a run of applied entries, and its size in bytes.
#[derive(Clone, Copy, Debug)]
struct Chunk {
    index: LogIndex,
    bytes: u64,
}

/// Tracks the size of the log, and decides when to make the state durable and cut the log.
#[derive(Debug)]
pub(super) struct LogCompactor {
    retained_bytes: u64,
    persist_bytes: u64,
    /// Applied runs that the log still holds, oldest first.
    chunks: VecDeque<Chunk>,
    chunk_bytes: u64,
    /// Bytes that were appended and are not in a chunk yet.
    open_bytes: u64,
    unpersisted_bytes: u64,
    persisting: bool,
    persisted_at: Instant,
    /// The first turn after the last append.
    quiet_since: Option<Instant>,
    /// Whether the store needs a persist, to empty its buffer or to remove deleted rows.
    is_requested: bool,
    anchor_at: Option<Instant>,
}

impl LogCompactor {
    pub(super) fn new(retained_bytes: u64, persist_bytes: u64, restored: &Restored) -> Self {
        let open_bytes = restored.entries.iter().map(|e| entry_bytes(e.payload.len())).sum();
        Self {
            retained_bytes,
            persist_bytes,
            chunks: VecDeque::new(),
            chunk_bytes: 0,
            open_bytes,
            unpersisted_bytes: open_bytes,
            persisting: false,
            persisted_at: Instant::ZERO,
            quiet_since: None,
            is_requested: false,
            anchor_at: None,
        }
    }

    pub(super) fn appended(&mut self, append: &Append) {
        let bytes: u64 = append.entries.iter().map(|e| entry_bytes(e.payload.len())).sum();
        self.open_bytes += bytes;
        self.unpersisted_bytes += bytes;
        self.quiet_since = None;
    }

    pub(super) fn applied(&mut self, index: LogIndex) {
        let bytes = core::mem::take(&mut self.open_bytes);
        self.chunk_bytes += bytes;
        // The last persist may have begun between the append and now.
        self.unpersisted_bytes = self.unpersisted_bytes.max(1);
        self.chunks.push_back(Chunk { index, bytes });
    }

    /// A snapshot replaced state and log.
    pub(super) fn reset(&mut self, index: LogIndex) {
        self.chunks.clear();
        self.chunk_bytes = 0;
        self.open_bytes = 0;
        self.applied(index);
    }

    /// The store's buffer is filling faster than the log, as when a sweep deletes rows.
    pub(super) const fn persist_needed(&mut self) {
        // A persist that has begun may have taken these rows. Otherwise the next batch asks again.
        if !self.persisting {
            self.is_requested = true;
        }
    }

    /// The store is removing the rows of a large deletion. An idle cluster must finish that too.
    pub(super) fn reclaiming(&mut self, now: Instant) {
        self.is_requested = true;
        self.anchor_at.get_or_insert_with(|| now.after(ANCHOR_DELAY));
    }

    pub(super) fn wants_anchor(&mut self, now: Instant) -> bool {
        self.anchor_at.take_if(|due| *due <= now).is_some()
    }

    pub(super) fn wants_persist(&mut self, now: Instant) -> bool {
        let is_quiet = self.quiet_since.get_or_insert(now).after(BURST_IDLE_TIME) <= now;
        let many = self.unpersisted_bytes >= self.persist_bytes
            || (is_quiet && self.unpersisted_bytes >= BURST_BYTES_MIN);
        let long = self.unpersisted_bytes > 0 && self.persisted_at.after(PERSIST_INTERVAL) <= now;
        if self.persisting || !(many || long || self.is_requested) {
            return false;
        }
        self.persisting = true;
        self.is_requested = false;
        self.persisted_at = now;
        self.unpersisted_bytes = 0;
        true
    }

    /// The state is durable up to `index`. Returns where the log can be cut now. Entries after
    /// `wanted` are kept for a member that is catching up, up to [`CATCH_UP_FACTOR`]. Beyond that it
    /// gets them from the disk.
    pub(super) fn state_persisted(
        &mut self,
        index: LogIndex,
        wanted: Option<LogIndex>,
    ) -> Option<LogIndex> {
        self.persisting = false;
        let mut cut = None;
        while self.chunk_bytes > self.retained_bytes
            && let Some(chunk) = self.chunks.front().copied()
            && chunk.index <= index
        {
            let is_wanted = wanted.is_some_and(|wanted| chunk.index > wanted);
            if is_wanted && self.chunk_bytes <= self.retained_bytes.saturating_mul(CATCH_UP_FACTOR)
            {
                break;
            }
            self.chunks.pop_front();
            self.chunk_bytes -= chunk.bytes;
            assert!(!self.chunks.is_empty() || self.chunk_bytes == 0, "only chunks are counted");
            cut = Some(chunk.index);
        }
        cut
    }
}

/// The approximate size of an entry in memory and on disk.
const fn entry_bytes(payload: usize) -> u64 {
    payload as u64 + 64
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use quorate_raft::{Entry, HardMark, HardState, LogMark, Payload};
    use quorate_types::{LogTime, Term};

    const RETAINED: u64 = 1_000;

    fn compactor() -> LogCompactor {
        LogCompactor::new(RETAINED, RETAINED / 4, &Restored::default())
    }

    /// Appends and applies an entry of 100 bytes at each index.
    fn write(compactor: &mut LogCompactor, indexes: core::ops::RangeInclusive<u64>) {
        for index in indexes.map(LogIndex::new) {
            let payload = Payload::Command(Bytes::from(vec![0; 36]));
            let entry = Entry { index, term: Term::ZERO, time: LogTime::ZERO, payload };
            compactor.appended(&Append {
                hard: HardState::default(),
                reset_to: None,
                truncate_from: None,
                entries: vec![entry],
                hard_mark: HardMark::default(),
                log_mark: LogMark::default(),
            });
            compactor.applied(index);
        }
    }

    fn cut(compactor: &mut LogCompactor, durable: u64, wanted: Option<u64>) -> Option<u64> {
        let cut = compactor.state_persisted(LogIndex::new(durable), wanted.map(LogIndex::new));
        cut.map(LogIndex::value)
    }

    #[test]
    fn the_state_is_made_durable_soon_after_a_burst_has_ended() {
        let mut compactor = LogCompactor::new(RETAINED, u64::MAX, &Restored::default());
        let at = |pauses| Instant::ZERO.after(BURST_IDLE_TIME * pauses);
        write(&mut compactor, 1..=10);
        assert!(!compactor.wants_persist(at(0)) && !compactor.wants_persist(at(1)), "too little");
        write(&mut compactor, 11..=11_000);
        assert!(!compactor.wants_persist(at(2)), "it may continue");
        assert!(compactor.wants_persist(at(3)));
    }

    #[test]
    fn a_large_deletion_gets_persists_and_then_an_anchor_without_any_write() {
        let (mut compactor, start) = (compactor(), Instant::ZERO);
        for _ in 0..2 {
            compactor.reclaiming(start);
            assert!(compactor.wants_persist(start) && !compactor.wants_anchor(start));
            cut(&mut compactor, 0, None);
        }
        let later = start.after(ANCHOR_DELAY);
        assert!(!compactor.wants_persist(later), "the store has asked for no other");
        assert!(compactor.wants_anchor(later));
        assert!(!compactor.wants_anchor(later), "one is enough");
    }

    #[test]
    fn a_filling_buffer_gets_one_persist_although_the_log_is_small() {
        let mut compactor = compactor();
        let start = Instant::ZERO;
        write(&mut compactor, 1..=1);
        assert!(!compactor.wants_persist(start));
        compactor.persist_needed();
        assert!(compactor.wants_persist(start));
        compactor.persist_needed();
        cut(&mut compactor, 1, None);
        assert!(!compactor.wants_persist(start), "the request was for the same rows");
    }

    #[test]
    fn the_log_is_cut_to_its_size() {
        let mut compactor = compactor();
        write(&mut compactor, 1..=10);
        assert_eq!(cut(&mut compactor, 10, None), None, "it is no larger than it may be");
        write(&mut compactor, 11..=30);
        assert_eq!(cut(&mut compactor, 30, None), Some(20));
        assert_eq!(cut(&mut compactor, 30, None), None);
    }

    #[test]
    fn the_log_is_never_cut_beyond_the_durable_state() {
        let mut compactor = compactor();
        write(&mut compactor, 1..=100);
        assert_eq!(cut(&mut compactor, 0, None), None);
        assert_eq!(cut(&mut compactor, 7, None), Some(7));
        assert_eq!(cut(&mut compactor, 8, Some(1_000)), Some(8));
    }

    #[test]
    fn the_log_is_held_for_a_member_that_catches_up_but_not_without_bound() {
        let mut compactor = compactor();
        write(&mut compactor, 1..=30);
        assert_eq!(cut(&mut compactor, 30, Some(5)), Some(5));
        write(&mut compactor, 31..=45);
        assert_eq!(cut(&mut compactor, 45, Some(5)), None, "4,000 bytes are held");
        write(&mut compactor, 46..=60);
        assert_eq!(cut(&mut compactor, 60, Some(5)), Some(20), "and no more");
        assert_eq!(cut(&mut compactor, 60, None), Some(50));
    }

    #[test]
    fn the_state_is_made_durable_after_a_quarter_of_the_log_and_after_a_while() {
        let (mut compactor, start) = (compactor(), Instant::ZERO.after(Duration::from_secs(100)));
        assert!(!compactor.wants_persist(start), "nothing was written");
        write(&mut compactor, 1..=1);
        assert!(compactor.wants_persist(start), "the last time is long ago");
        write(&mut compactor, 2..=9);
        assert!(!compactor.wants_persist(start), "one at a time");
        cut(&mut compactor, 9, None);
        assert!(compactor.wants_persist(start));
        cut(&mut compactor, 9, None);
        write(&mut compactor, 10..=10);
        assert!(!compactor.wants_persist(start));
        assert!(compactor.wants_persist(start.after(PERSIST_INTERVAL)));
    }
}
