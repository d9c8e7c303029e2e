//! The pending deletions of a unit of work (`pending.rs`).

use std::sync::Arc;

use bytes::Bytes;

use super::WriteBuffer;
use crate::core::rows::{
    pending::{Deletion, Pending},
    tables::Table,
};
use quorate_store::StoreError;
use quorate_types::{KeyRange, SessionId};

impl WriteBuffer<'_> {
    /// The pending deletions; `None` if there are none. A unit reads them once for all its keys.
    pub(crate) fn pending(&mut self) -> Result<Option<Arc<Pending>>, StoreError> {
        if self.pending.is_none() && !self.head.kv.deleting_from.is_zero() {
            self.pending = Some(Arc::new(Pending::load(self, &self.head)?));
        }
        Ok(self.pending.clone())
    }

    /// Deletes the keys of a range in the unit's revision, or only those of a session that is not zero.
    /// Later changes of the revision follow `count` of them.
    pub(crate) fn delete_logically(&mut self, range: &KeyRange, session: SessionId, count: u32) {
        let (revision, first) = self.reserve_changes(count);
        if self.head.kv.deleting_from.is_zero() {
            self.head.kv.deleting_from = revision;
        }
        // The bounds are slices of a command or a stored block, which the feed would keep in
        // memory.
        let copy = |bound: &Bytes| Bytes::copy_from_slice(bound);
        let start = copy(&range.start);
        let end = range.end.as_ref().map(copy);
        let session = session.value();
        let deletion =
            Deletion { revision: revision.value(), first, next: first, start, end, session };
        self.save(deletion.key(Table::Deletion), &deletion);
        self.pending = None;
        self.applied.deletions.push((revision, deletion.range()));
    }
}
