//! The log that archives still need (decision 77). Each member learns that from its own state.
//!
//! An archive counts as an absent member, so the limits of decision 24 apply. Nothing here delays a write
//! or a purge: the last entries that a purge cuts stay in memory for a short time, and only for archives.

use std::collections::VecDeque;

use quorate_raft::{Entry, Need};
use quorate_state_machine::ArchiveRecord;
use quorate_types::{Duration, Instant, LogIndex};

/// How long a purged entry stays in memory.
const PURGED_TIME_MAX: Duration = Duration::from_secs(30);
/// The most bytes of purged entries in memory.
const PURGED_BYTES_MAX: usize = 8 << 20;

/// What all archives need.
#[derive(Debug, Default)]
pub(super) struct Archives {
    /// The indexes after which they need the log.
    positions: Vec<LogIndex>,
    /// Consecutive entries up to the log's origin, each with the time at which it expires.
    purged: VecDeque<(Entry, Instant)>,
    purged_bytes: usize,
}

impl Archives {
    pub(super) fn set(&mut self, records: &[ArchiveRecord]) {
        self.positions = records.iter().flat_map(ArchiveRecord::needs_log_after).collect();
    }

    /// What they need of a log that begins after `origin`. A range without its start is useless.
    pub(super) fn needs(&self, origin: LogIndex) -> impl Iterator<Item = (LogIndex, Need)> {
        let start = self.purged().next().map_or(origin, |first| first.index.previous());
        let usable = self.positions.iter().filter(move |after| **after >= start);
        usable.map(move |after| (origin.max(*after), Need::Absent))
    }

    /// The entries before the log that are still in memory.
    pub(super) fn purged(&self) -> impl Iterator<Item = &Entry> {
        self.purged.iter().map(|(entry, _)| entry)
    }

    /// Keeps an entry that a purge is about to cut.
    pub(super) fn keep(&mut self, now: Instant, entry: &Entry) {
        self.release(now, entry.index.previous());
        self.purged_bytes += cost_bytes(entry);
        self.purged.push_back((entry.clone(), now.after(PURGED_TIME_MAX)));
    }

    /// Drops the purged entries that exceed a limit or that all archives have, and all of them unless
    /// they end at `origin`.
    pub(super) fn release(&mut self, now: Instant, origin: LogIndex) {
        let is_detached = self.purged.back().is_some_and(|(last, _)| last.index != origin);
        while let Some((first, expiry)) = self.purged.front()
            && (is_detached
                || *expiry <= now
                || self.purged_bytes > PURGED_BYTES_MAX
                || self.positions.iter().all(|after| *after >= first.index))
        {
            self.purged_bytes -= cost_bytes(first);
            self.purged.pop_front();
        }
    }
}

fn cost_bytes(entry: &Entry) -> usize {
    entry.payload.len() + size_of::<(Entry, Instant)>()
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_raft::Payload;
    use quorate_types::{LogTime, Term};

    #[test]
    fn only_the_newest_purged_entries_that_an_archive_lacks_stay_and_only_next_to_the_log() {
        let mut archives = Archives { positions: vec![LogIndex::new(1)], ..Archives::default() };
        for index in (1..=20).map(LogIndex::new) {
            let payload = Payload::Command(vec![0; 1 << 20].into());
            let entry = Entry { index, term: Term::ZERO, time: LogTime::ZERO, payload };
            archives.keep(Instant::ZERO, &entry);
        }
        let mut first = |after, origin| {
            archives.positions = vec![LogIndex::new(after)];
            archives.release(Instant::ZERO, LogIndex::new(origin));
            archives.purged.front().map(|(entry, _)| entry.index.value())
        };
        assert_eq!([first(1, 20), first(17, 20), first(17, 21)], [Some(14), Some(18), None]);
    }
}
