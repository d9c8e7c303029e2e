//! The reports that lower areas of the state machine send to higher ones.
//!
//! Only the traits are here, so that `core` never imports an area.

use core::ops::RangeInclusive;

use super::WriteBuffer;
use crate::core::rows::{block::StoredEvent, effect::End, tables::Table};
use quorate_store::StoreError;
use quorate_types::{Position, SessionId};

/// Receives what a lower area reports, so that it need not know the higher areas that must follow.
///
/// A report is handled at once, in the same unit of work. `machine/reports.rs` passes each on.
pub(crate) trait Observer: Sync {
    /// A row that counts against a quota is about to get this value; `None` deletes it.
    fn row_changing(
        &self,
        buffer: &mut WriteBuffer<'_>,
        table: Table,
        key: &[u8],
        value: Option<&[u8]>,
    ) -> Result<(), StoreError>;

    /// A session that may wait for locks has ended. It is reported again until this returns true.
    fn waiter_ended(
        &self,
        buffer: &mut WriteBuffer<'_>,
        session: SessionId,
        why: End,
    ) -> Result<bool, StoreError>;

    /// The session that holds the grant in this row has ended.
    fn holder_ended(
        &self,
        buffer: &mut WriteBuffer<'_>,
        row: &[u8],
        why: End,
    ) -> Result<(), StoreError>;

    /// The instance in this row was deleted because its session has expired.
    fn instance_expired(&self, buffer: &mut WriteBuffer<'_>, row: &[u8]) -> Result<(), StoreError>;

    /// A grant of this lock has ended, and no waiter has taken its place.
    fn grant_ended(&self, buffer: &mut WriteBuffer<'_>, lock: &str) -> Result<(), StoreError>;

    /// Members have left the roster.
    fn members_retired(&self, buffer: &mut WriteBuffer<'_>) -> Result<(), StoreError>;

    /// Readers no longer see these versions of a stream, the last of which has this position.
    fn events_trimmed(
        &self,
        buffer: &mut WriteBuffer<'_>,
        stream: &str,
        versions: RangeInclusive<u64>,
        last: Position,
    ) -> Result<(), StoreError>;

    /// Compaction has removed tombstones of a stream. Each has its position, and the number of the last
    /// entry before which an earlier event of its key may have been readable.
    fn tombstones_removed(
        &self,
        buffer: &mut WriteBuffer<'_>,
        stream: &str,
        tombstones: &[(Position, u64)],
    ) -> Result<(), StoreError>;

    /// A step begins to remove the rows of events. The result receives each of them.
    fn removal_began(
        &self,
        buffer: &mut WriteBuffer<'_>,
        stream: &str,
    ) -> Result<Box<dyn RemovalObserver>, StoreError>;

    /// The rows of these trimmed versions are gone.
    fn events_swept(
        &self,
        buffer: &mut WriteBuffer<'_>,
        stream: &str,
        versions: RangeInclusive<u64>,
    ) -> Result<(), StoreError>;
}

/// Receives the events that one step removes from one stream.
pub(crate) trait RemovalObserver {
    fn event_removed(
        &mut self,
        buffer: &mut WriteBuffer<'_>,
        event: &StoredEvent,
    ) -> Result<(), StoreError>;

    fn removal_ended(self: Box<Self>, buffer: &mut WriteBuffer<'_>) -> Result<(), StoreError>;
}
