//! Passes the reports of lower areas to the higher areas that must follow them.

use core::ops::RangeInclusive;

use crate::{
    auth::overhead,
    cluster::roster::Roster,
    core::{
        End, Table, WriteBuffer,
        rows::write_buffer::{Observer, RemovalObserver},
    },
    discovery, erasure, group, lock, shard, sql,
};
use quorate_store::StoreError;
use quorate_types::{Position, SessionId};

/// All areas, as the observer of each.
pub(crate) struct Areas;

impl Observer for Areas {
    fn row_changing(
        &self,
        buffer: &mut WriteBuffer<'_>,
        table: Table,
        key: &[u8],
        value: Option<&[u8]>,
    ) -> Result<(), StoreError> {
        overhead::count_change(buffer, table, key, value)
    }

    fn waiter_ended(
        &self,
        buffer: &mut WriteBuffer<'_>,
        session: SessionId,
        why: End,
    ) -> Result<bool, StoreError> {
        lock::leave_queues(buffer, session, why)
    }

    fn holder_ended(
        &self,
        buffer: &mut WriteBuffer<'_>,
        row: &[u8],
        why: End,
    ) -> Result<(), StoreError> {
        lock::release_ended(buffer, row, why)
    }

    fn instance_expired(&self, buffer: &mut WriteBuffer<'_>, row: &[u8]) -> Result<(), StoreError> {
        discovery::record_loss(buffer, row, false)
    }

    fn grant_ended(&self, buffer: &mut WriteBuffer<'_>, lock: &str) -> Result<(), StoreError> {
        shard::grant_ended(buffer, lock)
    }

    fn members_retired(&self, buffer: &mut WriteBuffer<'_>) -> Result<(), StoreError> {
        erasure::finish_erasures(buffer, &Roster::of(buffer)?)
    }

    fn events_trimmed(
        &self,
        buffer: &mut WriteBuffer<'_>,
        stream: &str,
        versions: RangeInclusive<u64>,
        last: Position,
    ) -> Result<(), StoreError> {
        group::record_removal(buffer, stream, versions)?;
        sql::inputs::trimmed(buffer, stream, last)
    }

    fn tombstones_removed(
        &self,
        buffer: &mut WriteBuffer<'_>,
        stream: &str,
        tombstones: &[(Position, u64)],
    ) -> Result<(), StoreError> {
        sql::inputs::tombstones_removed(buffer, stream, tombstones)
    }

    fn removal_began(
        &self,
        buffer: &mut WriteBuffer<'_>,
        stream: &str,
    ) -> Result<Box<dyn RemovalObserver>, StoreError> {
        Ok(Box::new(group::AffectedGroups::load(buffer, stream)?))
    }

    fn events_swept(
        &self,
        buffer: &mut WriteBuffer<'_>,
        stream: &str,
        versions: RangeInclusive<u64>,
    ) -> Result<(), StoreError> {
        group::forget_removals(buffer, stream, versions)
    }
}
