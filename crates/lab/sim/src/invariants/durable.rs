//! Tracks independently of the log what each disk has confirmed as durable, in order to check
//! "durable on a quorum", including crashed nodes.

use std::collections::BTreeMap;

use quorate_raft::{HardState, LogStart, Restored};
use quorate_replica::replica::WalJob;
use quorate_types::{LogIndex, Term};

/// A write, without the content of its entries.
#[derive(Clone, Debug)]
pub(crate) enum DurableChange {
    Append {
        hard: HardState,
        reset_to: Option<LogStart>,
        truncate_from: Option<LogIndex>,
        entries: Vec<(LogIndex, Term)>,
    },
    Purge(LogIndex),
}

impl DurableChange {
    pub(crate) fn of(job: &WalJob) -> Self {
        match job {
            WalJob::Append(append) => Self::Append {
                hard: append.hard,
                reset_to: append.reset_to,
                truncate_from: append.truncate_from,
                entries: append.entries.iter().map(|entry| (entry.index, entry.term)).collect(),
            },
            WalJob::Purge(start) => Self::Purge(start.index),
            // A wipe removes no entry.
            WalJob::Wipe(_) => Self::Purge(LogIndex::ZERO),
        }
    }
}

/// The durable data of a disk.
#[derive(Clone, Debug, Default)]
pub(crate) struct DurableLog {
    pub(crate) hard: HardState,
    /// Entries up to here were included in the state and removed.
    pub(crate) start: LogIndex,
    pub(crate) entries: BTreeMap<LogIndex, Term>,
    /// What it had before damage cut its log. A leader may still count those acknowledgements.
    acknowledged: BTreeMap<LogIndex, Term>,
    /// The disk is lost, and counts with its last content.
    is_lost: bool,
}

impl DurableLog {
    /// Records that a write was synced.
    pub(crate) fn change(&mut self, change: DurableChange) {
        if self.is_lost {
            return;
        }
        match change {
            DurableChange::Append { hard, reset_to, truncate_from, entries } => {
                self.hard = hard;
                if let Some(LogStart { index, term, .. }) = reset_to {
                    let connects = index <= self.start || self.entries.get(&index) == Some(&term);
                    let behind = self.entries.split_off(&index.next());
                    self.entries = if connects { behind } else { BTreeMap::new() };
                    self.start = index;
                }
                if let Some(from) = truncate_from {
                    self.entries.split_off(&from);
                }
                self.entries.extend(entries);
            }
            DurableChange::Purge(index) => {
                self.start = self.start.max(index);
                self.entries = self.entries.split_off(&index.next());
            }
        }
    }

    /// Records what a process found on the disk, all of which is durable now.
    pub(crate) fn restored(&mut self, restored: &Restored) {
        if self.is_lost {
            return;
        }
        self.hard = restored.hard;
        self.start = restored.purged_index;
        let entries = restored.entries.iter().map(|entry| (entry.index, entry.term));
        self.entries = entries.filter(|(index, _)| *index > restored.purged_index).collect();
        // Older entries were not loaded, so they are derived from the first index of each term.
        let mut end = restored.entries.first().map_or(0, |entry| entry.index.value());
        for &(first, term) in restored.stored.terms.iter().rev() {
            self.entries.extend((first.value()..end).map(|index| (LogIndex::new(index), term)));
            end = first.value();
        }
    }

    /// Marks the disk as lost; it keeps its last content.
    pub(crate) const fn lost(&mut self) {
        self.is_lost = true;
    }

    /// Records that damage may remove entries; they count as if it had struck after their commit.
    pub(crate) fn may_lose_tail(&mut self) {
        self.acknowledged.clone_from(&self.entries);
    }

    /// Whether the disk is lost and counts with its last content.
    pub(crate) const fn is_lost(&self) -> bool {
        self.is_lost
    }

    /// Whether it has an entry, in the log or included in the state.
    pub(crate) fn has(&self, index: LogIndex, term: Term) -> bool {
        let is_in = |entries: &BTreeMap<LogIndex, Term>| entries.get(&index) == Some(&term);
        index <= self.start || is_in(&self.entries) || is_in(&self.acknowledged)
    }
}
