//! Gives revisions to the changes of a unit.
//!
//! All changes of a unit share one revision of each counter, which the first change takes, unless the unit
//! ends it earlier ([`WriteBuffer::end_revision`]). Only a row that changes twice takes another revision. So
//! (row, revision) identifies one version, and a lock that changes hands twice in one entry gets two tokens.

use crate::core::rows::{effect::Keyspace, write_buffer::WriteBuffer};
use quorate_types::Revision;

impl WriteBuffer<'_> {
    /// The revision of the unit's changes in a part, or the one that its first change would take.
    pub(crate) fn next_revision(&self, keyspace: Keyspace) -> Revision {
        let newest = self.head.revision_of(keyspace);
        if self.unit.touched[Self::counter(keyspace)].is_empty() { newest.next() } else { newest }
    }

    /// The revision that a change of this row would take now.
    pub(crate) fn revision_for(&self, keyspace: Keyspace, key: &[u8]) -> Revision {
        if self.unit.touched[Self::counter(keyspace)].contains(keyspace, key) {
            self.head.revision_of(keyspace).next()
        } else {
            self.next_revision(keyspace)
        }
    }

    /// Takes the revision for a change of this row; returns it with the number of the change within
    /// the revision.
    pub(crate) fn take_revision(&mut self, keyspace: Keyspace, key: &[u8]) -> (Revision, u32) {
        let revision = self.revision_for(keyspace, key);
        if revision > self.head.revision_of(keyspace) {
            self.head.set_revision(keyspace, revision);
            self.end_revision(keyspace);
        }
        assert_eq!(revision, self.head.revision_of(keyspace), "a change has the newest revision");
        let touched = &mut self.unit.touched[Self::counter(keyspace)];
        let sub = touched.count();
        touched.insert(keyspace, key);
        (revision, sub)
    }

    /// Takes the revision for so many changes of users' keys, which are written later. Returns it
    /// with the number of the first one.
    pub(crate) fn reserve_changes(&mut self, count: u32) -> (Revision, u32) {
        let revision = self.next_revision(Keyspace::User);
        self.head.set_revision(Keyspace::User, revision);
        let touched = &mut self.unit.touched[Self::counter(Keyspace::User)];
        let first = touched.count();
        touched.reserve(count);
        (revision, first)
    }

    /// Makes the unit's next change in a part take a new revision.
    pub(crate) fn end_revision(&mut self, keyspace: Keyspace) {
        self.unit.touched[Self::counter(keyspace)].clear();
    }

    fn counter(keyspace: Keyspace) -> usize {
        usize::from(keyspace == Keyspace::User)
    }
}
