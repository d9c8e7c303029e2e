//! The log of a node in [`super::world`].

use quorate_raft::{Append, Entry, HardState, LogStart};
use quorate_state_machine::Machine;

/// What a node's log holds on disk; it is written at once.
#[derive(Clone, Default)]
pub(super) struct Disk {
    pub(super) hard: HardState,
    pub(super) start: LogStart,
    pub(super) entries: Vec<Entry>,
}

impl Disk {
    pub(super) fn append(&mut self, append: &Append) {
        self.hard = append.hard;
        if let Some(start) = append.reset_to {
            let connects =
                self.entries.iter().any(|e| (e.index, e.term) == (start.index, start.term));
            self.entries.retain(|entry| connects && entry.index > start.index);
            self.start = start;
        }
        if let Some(from) = append.truncate_from {
            self.entries.retain(|entry| entry.index < from);
        }
        self.entries.extend(append.entries.iter().cloned());
    }

    pub(super) fn purge(&mut self, start: LogStart) {
        self.entries.retain(|entry| entry.index > start.index);
        self.start = start;
    }

    /// Where a snapshot was installed and the log did not learn of it, the log starts anew there.
    pub(super) fn connect(&mut self, machine: &Machine) {
        let head = machine.head();
        let at = (head.index, head.term);
        let connects = self.entries.iter().any(|entry| (entry.index, entry.term) == at);
        if head.index > self.start.index && !connects {
            self.entries.clear();
            self.start = LogStart { index: head.index, term: head.term, time: head.time };
        }
    }
}
