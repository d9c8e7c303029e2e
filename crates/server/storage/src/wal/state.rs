//! The state of the log, and how records change it, both while writing and while recovering.

use std::collections::VecDeque;

use quorate_raft::{Entry, HardMark, HardState, LogMark, LogStart};
use quorate_types::{LogIndex, LogTime, Term, plant};

/// Which entries a start loads into memory. The default loads all.
#[derive(Clone, Copy, Debug, Default)]
pub struct Loaded {
    /// The entries from this index on are always loaded.
    pub from: LogIndex,
    /// Older ones are loaded as far as all fit in this many bytes.
    pub bytes: u64,
}

/// The approximate memory of an entry besides its payload, in bytes.
const ENTRY_OVERHEAD_BYTES: u64 = 64;

/// The approximate size of an entry in memory.
pub(super) fn memory_bytes(entry: &Entry) -> u64 {
    entry.payload.len() as u64 + ENTRY_OVERHEAD_BYTES
}

/// The content of the log after a start.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecoveredLog {
    /// The term, the vote and the commit index at that time.
    pub hard: HardState,
    /// The term of the leader whose log this is.
    pub leader_term: Term,
    /// The last entry that was removed.
    pub purged_index: LogIndex,
    /// The term of that entry.
    pub purged_term: Term,
    /// The log time of that entry.
    pub purged_time: LogTime,
    /// The entries after the last removed one, without gaps, except for the oldest ones that are
    /// not [`Loaded`].
    pub entries: Vec<Entry>,
}

impl RecoveredLog {
    /// The index of the last entry; that of the last removed one if there is none.
    #[must_use]
    pub fn last_index(&self) -> LogIndex {
        self.entries.last().map_or(self.purged_index, |entry| entry.index)
    }

    /// Up to which term and vote the disk is durable.
    #[must_use]
    pub fn hard_mark(&self) -> HardMark {
        HardMark { term: self.hard.term, vote: self.hard.vote }
    }

    /// Up to where the log is durable.
    #[must_use]
    pub fn log_mark(&self) -> LogMark {
        LogMark { leader_term: self.leader_term, index: self.last_index() }
    }
}

/// The state of the log without its entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct LogState {
    pub(super) hard: HardState,
    pub(super) leader_term: Term,
    pub(super) start: LogStart,
    pub(super) last: LogIndex,
}

impl LogState {
    /// Applies an append; `None` if its entries do not follow the log.
    #[must_use]
    pub(super) fn append(
        mut self,
        hard: HardState,
        leader_term: Term,
        truncate_from: Option<LogIndex>,
        reset_to: Option<LogStart>,
        entries: &[Entry],
    ) -> Option<Self> {
        self.hard = hard;
        self.leader_term = leader_term;
        if let Some(start) = reset_to {
            self.start = start;
            self.last = start.index;
        }
        if let Some(from) = truncate_from {
            if from <= self.start.index {
                return None;
            }
            self.last = self.last.min(from.previous());
        }
        for entry in entries {
            if entry.index != self.last.next() {
                return None;
            }
            self.last = entry.index;
        }
        Some(self)
    }

    /// Removes entries; a lower start changes nothing.
    pub(super) fn purge(&mut self, start: LogStart) {
        if start.index > self.start.index {
            self.start = start;
            self.last = self.last.max(start.index);
        }
    }
}

/// The log while it is written.
#[derive(Clone, Debug, Default)]
pub(super) struct LiveLog {
    pub(super) state: LogState,
    /// The first kept index of each term, with the term.
    pub(super) terms: VecDeque<(LogIndex, Term)>,
}

impl LiveLog {
    pub(super) fn recovered(log: &Replay) -> Self {
        let mut live = Self { state: log.state, terms: log.unloaded.clone() };
        log.entries.iter().for_each(|entry| live.record_term(entry));
        live.purge(log.state.start);
        live
    }

    /// Whether the log holds the last entry of a snapshot, so that later entries can stay.
    pub(super) fn connects(&self, start: LogStart) -> bool {
        let runs = self.terms.partition_point(|&(first, _)| first <= start.index);
        let inside = start.index > self.state.start.index && start.index <= self.state.last;
        let same = runs > 0 && self.terms[runs - 1].1 == start.term;
        plant!(SnapshotKeepsSuffix => let same = true);
        inside && same
    }

    /// Applies an append.
    ///
    /// # Panics
    /// If the append does not follow the log, which the core never produces.
    pub(super) fn append(
        &mut self,
        hard: HardState,
        leader_term: Term,
        truncate_from: Option<LogIndex>,
        reset_to: Option<LogStart>,
        entries: &[Entry],
    ) {
        self.state = self
            .state
            .append(hard, leader_term, truncate_from, reset_to, entries)
            .expect("the core appends where its log ends and truncates behind its start");
        if reset_to.is_some() {
            self.terms.clear();
        }
        if let Some(from) = truncate_from {
            while self.terms.back().is_some_and(|&(first, _)| first >= from) {
                self.terms.pop_back();
            }
        }
        entries.iter().for_each(|entry| self.record_term(entry));
        let is_inside = self.terms.back().is_none_or(|&(first, _)| first <= self.state.last);
        assert!(is_inside, "no term begins after the end of the log");
    }

    pub(super) fn purge(&mut self, start: LogStart) {
        self.state.purge(start);
        // The term of the first kept entry stays.
        while self.terms.get(1).is_some_and(|&(first, _)| first <= self.state.start.index.next()) {
            self.terms.pop_front();
        }
    }

    fn record_term(&mut self, entry: &Entry) {
        if self.terms.back().is_none_or(|&(_, term)| term != entry.term) {
            self.terms.push_back((entry.index, entry.term));
        }
    }
}

/// The log while it is recovered.
#[derive(Debug, Default)]
pub(super) struct Replay {
    pub(super) state: LogState,
    /// Entries up to this index are in deleted segments; in the end, the start must be at least
    /// here.
    absent: LogIndex,
    entries: VecDeque<Entry>,
    /// The size of `entries`.
    bytes: u64,
    /// The first index of each term among the entries before `entries`.
    unloaded: VecDeque<(LogIndex, Term)>,
}

impl Replay {
    /// A log with the state at the start of the oldest segment.
    pub(super) fn opened(state: LogState) -> Self {
        Self { state, absent: state.last, ..Self::default() }
    }

    /// Replays an append; `false` if it does not follow the log.
    #[must_use]
    pub(super) fn append(
        &mut self,
        hard: HardState,
        leader_term: Term,
        truncate_from: Option<LogIndex>,
        reset_to: Option<LogStart>,
        entries: Vec<Entry>,
    ) -> bool {
        let Some(state) = self.state.append(hard, leader_term, truncate_from, reset_to, &entries)
        else {
            return false;
        };
        if let Some(start) = reset_to {
            self.absent = start.index;
            self.entries.clear();
            self.unloaded.clear();
            self.bytes = 0;
        }
        if let Some(from) = truncate_from {
            self.absent = self.absent.min(from.previous());
            while self.entries.back().is_some_and(|entry| entry.index >= from) {
                self.bytes -= self.entries.pop_back().as_ref().map_or(0, memory_bytes);
            }
            self.unloaded.retain(|&(first, _)| first < from);
        }
        self.bytes += entries.iter().map(memory_bytes).sum::<u64>();
        self.entries.extend(entries);
        self.state = state;
        true
    }

    pub(super) fn purge(&mut self, start: LogStart) {
        self.state.purge(start);
        while self.entries.front().is_some_and(|entry| entry.index <= start.index) {
            self.bytes -= self.entries.pop_front().as_ref().map_or(0, memory_bytes);
        }
    }

    /// Drops the oldest entries from memory, but never the last one.
    pub(super) fn unload(&mut self, loaded: Loaded) {
        while self.bytes > loaded.bytes
            && self.entries.len() > 1
            && self.entries[0].index < loaded.from
        {
            let entry = self.entries.pop_front().expect("there are several");
            self.bytes -= memory_bytes(&entry);
            if self.unloaded.back().is_none_or(|&(_, term)| term != entry.term) {
                self.unloaded.push_back((entry.index, entry.term));
            }
        }
    }

    /// The first and last index of entries that are required and missing.
    pub(super) fn missing(&self) -> Option<(LogIndex, LogIndex)> {
        let first = self.state.start.index.next();
        (first <= self.absent).then_some((first, self.absent))
    }

    pub(super) fn finish(self) -> RecoveredLog {
        let bytes: u64 = self.entries.iter().map(memory_bytes).sum();
        assert_eq!(self.bytes, bytes, "the size of the loaded entries is counted");
        let ends = self.entries.back().is_none_or(|entry| entry.index == self.state.last);
        assert!(ends, "the last entry of the log is loaded");
        RecoveredLog {
            hard: self.state.hard,
            leader_term: self.state.leader_term,
            purged_index: self.state.start.index,
            purged_term: self.state.start.term,
            purged_time: self.state.start.time,
            entries: self.entries.into(),
        }
    }
}
