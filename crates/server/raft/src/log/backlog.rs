//! The size of the log that the state machine has yet to apply, in bytes.
//!
//! If writes arrive faster than the state machine applies them, the entries would fill the memory.
//! A follower therefore acknowledges only what fits in the limit. The leader's window for it
//! closes, and a majority commits without it. The follower is still alive to the leader, because it
//! responds, and it needs no snapshot while the leader's log reaches back to it. A leader whose
//! committed entries exceed the limit is behind, and its node rejects commands that need space.

use crate::log::{Log, cost_bytes};
use quorate_types::LogIndex;

/// The entries after the applied index that fit in the limit together.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Backlog {
    /// The applied index.
    applied: LogIndex,
    /// The last entry that fits.
    through: LogIndex,
    /// The size of the entries after `applied`, up to `through`.
    bytes: usize,
}

impl Backlog {
    /// Starts counting again after entries were replaced.
    pub(crate) fn reset(&mut self) {
        *self = Self::default();
    }

    /// Returns the last index up to which the entries after `applied` fit in `max` bytes. One entry
    /// always fits, so that a large one is not stuck. Each entry is visited at most twice.
    pub(crate) fn fit(&mut self, log: &Log, applied: LogIndex, max: usize) -> LogIndex {
        while self.applied < applied && self.applied < self.through {
            self.applied = self.applied.next();
            match log.get(self.applied) {
                Some(entry) => self.bytes -= cost_bytes(entry),
                None => self.reset(),
            }
        }
        if self.applied != applied || self.through < applied {
            *self = Self { applied, through: applied, bytes: 0 };
        }
        while let Some(entry) = log.get(self.through.next()) {
            let bytes = self.bytes + cost_bytes(entry);
            if bytes > max && self.bytes > 0 {
                break;
            }
            self.through = entry.index;
            self.bytes = bytes;
        }
        self.through
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Entry, Payload, Restored, log::entries::ENTRY_OVERHEAD_BYTES};
    use quorate_types::{LogTime, Term};

    fn entry(index: u64, bytes: usize) -> Entry {
        let payload = Payload::Command(vec![0; bytes - ENTRY_OVERHEAD_BYTES].into());
        Entry { index: LogIndex::new(index), term: Term::new(1), time: LogTime::ZERO, payload }
    }

    #[test]
    fn what_fits_moves_on_with_what_is_applied() {
        let mut log = Log::restore(&mut Restored::default());
        let mut backlog = Backlog::default();
        let mut fit = |log: &Log, applied| backlog.fit(log, LogIndex::new(applied), 250).value();
        assert_eq!(fit(&log, 0), 0);
        (1..=9).for_each(|index| log.append(entry(index, 100)));
        assert_eq!(fit(&log, 0), 2);
        assert_eq!(fit(&log, 0), 2);
        assert_eq!(fit(&log, 1), 3);
        log.purge(LogIndex::new(2));
        assert_eq!(fit(&log, 5), 7, "even if applied entries were removed");
        log.append(entry(10, 1_000));
        log.append(entry(11, 100));
        assert_eq!(fit(&log, 8), 9);
        assert_eq!(fit(&log, 9), 10, "a large entry gets through alone");
        assert_eq!(fit(&log, 11), 11);
    }

    #[test]
    fn replaced_entries_are_counted_anew() {
        let mut log = Log::restore(&mut Restored::default());
        let mut backlog = Backlog::default();
        (1..=5).for_each(|index| log.append(entry(index, 100)));
        assert_eq!(backlog.fit(&log, LogIndex::ZERO, 1_000).value(), 5);
        log.truncate_from(LogIndex::new(3));
        backlog.reset();
        (3..=9).for_each(|index| log.append(entry(index, 400)));
        assert_eq!(backlog.fit(&log, LogIndex::ZERO, 1_000).value(), 4);
    }
}
