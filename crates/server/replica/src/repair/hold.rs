//! The applier's part of repairs, independent of threads: it stops at damage or on request, stores
//! fetched rows, and takes the bases. Both the applier's thread and the simulator use it.

use std::sync::Arc;

use super::{
    bases::{Bases, requests_anchor},
    interface::{RepairEvent, Resume},
};
use quorate_raft::Entry;
use quorate_state_machine::{Head, Machine};
use quorate_store::{Store, StoreError};

/// Whether a repair keeps the applier from applying entries.
#[derive(Debug)]
pub struct Hold {
    bases: Arc<Bases>,
    /// Whether a round of the repair has stopped the applier, to fetch rows at its index.
    is_paused: bool,
    /// Whether the applier has met damaged rows.
    is_stuck: bool,
    needs_reload: bool,
}

impl Hold {
    /// An applier that is not held.
    #[must_use]
    pub const fn new(bases: Arc<Bases>) -> Self {
        Self { bases, is_paused: false, is_stuck: false, needs_reload: false }
    }

    /// Whether entries must be kept for later.
    #[must_use]
    pub const fn is_on(&self) -> bool {
        self.is_paused || self.is_stuck
    }

    /// The entries that may be applied in one batch, and the events of a new base.
    #[must_use]
    pub fn next_run<'e>(
        &self,
        head: &Head,
        entries: &'e [Entry],
    ) -> (&'e [Entry], Vec<RepairEvent>) {
        let (run, after_anchor) = self.bases.next_run(head, entries);
        let mut events = Vec::new();
        if let Some(entry) = after_anchor {
            events.push(self.bases.report());
            if requests_anchor(entry) {
                events.push(RepairEvent::AnchorRequested(entry.index));
            }
        }
        (run, events)
    }

    /// Stops the applier at damaged rows. With `needs_reload`, these were rows that the replica
    /// keeps in memory, such as sessions or members, so they are read again after the repair.
    pub const fn stick(&mut self, needs_reload: bool) -> RepairEvent {
        self.is_stuck = true;
        self.needs_reload |= needs_reload;
        RepairEvent::Stuck
    }

    /// Executes [`HoldJob::Hold`](super::HoldJob::Hold).
    pub fn pause(&mut self, machine: &Machine) -> RepairEvent {
        self.is_paused = true;
        RepairEvent::Held(machine.head().index)
    }

    /// Stores the rows of a round. The caller then reloads if it must, applies the kept entries, and
    /// reports [`Hold::resumed`].
    ///
    /// # Errors
    /// If the store cannot be written.
    pub fn resume(&mut self, machine: &Machine, resume: &Resume) -> Result<(), StoreError> {
        // A snapshot may have been installed meanwhile.
        let is_current = resume.index == machine.head().index;
        if is_current && !resume.parts.is_empty() {
            machine.store().replace(&resume.parts)?;
        }
        resume.correct.iter().try_for_each(|range| machine.store().correct(range))?;
        self.is_paused = false;
        self.is_stuck = false;
        Ok(())
    }

    /// Whether the replica must get the sessions and members before the next entry is applied.
    pub fn take_reload(&mut self) -> bool {
        core::mem::take(&mut self.needs_reload)
    }

    /// Completes [`HoldJob::Resume`](super::HoldJob::Resume).
    #[must_use]
    pub const fn resumed(&self) -> RepairEvent {
        RepairEvent::Resumed { is_stuck: self.is_stuck }
    }

    /// A snapshot will replace the store.
    pub fn before_install(&self) {
        self.bases.close();
    }

    /// A snapshot was installed in this store.
    pub fn installed(&mut self, store: Arc<dyn Store>) -> [RepairEvent; 2] {
        self.is_stuck = false;
        self.needs_reload = false;
        self.bases.open(store);
        [RepairEvent::Installed, self.bases.report()]
    }
}
