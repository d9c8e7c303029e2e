//! Records the services that have lost their last instance.
//!
//! Without its instances, a service has no rows that could show that it is missing. An instance is lost
//! if its session expires or its probe removes it, never if a client removes it. The record ends with a
//! registration, at an operator's request, or after a day. No quota refuses it: it counts fewer bytes than
//! the instance that it replaces.

use crate::core::{
    Key, Keyspace, Table, TimerKind, WriteBuffer,
    rows::{keyspace, write_buffer},
};
use quorate_proto::NODE_SERVICE;
use quorate_store::{Reader, StoreError};
use quorate_types::{Duration, KeyRange, LogTime};

/// How long a record is kept.
pub(super) const KEPT_FOR: Duration = Duration::from_secs(86_400);

/// The loss of a service's last instance.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct LostRow {
    #[prost(string, tag = "1")]
    pub(super) instance_id: String,
    /// When it was lost, in milliseconds of the time of day.
    #[prost(uint64, tag = "2")]
    pub(super) time_ms: u64,
    /// When the record ends, in milliseconds of log time.
    #[prost(uint64, tag = "3")]
    due_ms: u64,
    /// Whether it stayed critical; otherwise its session expired.
    #[prost(bool, tag = "4")]
    pub(super) was_critical: bool,
}

pub(super) fn key(service: &[u8]) -> Key {
    Key::of(Table::LostService).raw(service)
}

fn has_instances(reader: &dyn Reader, service: &[u8]) -> Result<bool, StoreError> {
    let range = KeyRange::prefix(&[service, b"\0"].concat());
    Ok(keyspace::currents(reader, Keyspace::Instances, &range).next().transpose()?.is_some())
}

/// Records the loss of the instance with this row, which was just deleted, if it was the last one.
pub(crate) fn record_loss(
    buffer: &mut WriteBuffer<'_>,
    row: &[u8],
    was_critical: bool,
) -> Result<(), StoreError> {
    let mut names = row.splitn(2, |byte| *byte == 0);
    let service = names.next().unwrap_or_default();
    let id = names.next().unwrap_or_default();
    if service == NODE_SERVICE.as_bytes() || has_instances(buffer, service)? {
        return Ok(());
    }
    let due = buffer.now.after(KEPT_FOR);
    let instance_id = write_buffer::text(id)?;
    let time_ms = buffer.time_of_day().as_millis();
    let row = LostRow { instance_id, time_ms, due_ms: due.as_millis(), was_critical };
    buffer.save(key(service), &row);
    buffer.set_timer(due, TimerKind::LostService, service);
    Ok(())
}

/// Ends the record of a service, if it has one.
pub(crate) fn forget_loss(buffer: &mut WriteBuffer<'_>, service: &[u8]) -> Result<(), StoreError> {
    if let Some(row) = buffer.load::<LostRow>(&key(service))? {
        buffer.clear_timer(LogTime::from_millis(row.due_ms), TimerKind::LostService, service);
        buffer.delete(key(service));
    }
    Ok(())
}

/// Checks that no service has both instances and a record.
pub(crate) fn recount(recount: &crate::core::rows::recount::Recount<'_>) -> Result<(), StoreError> {
    for (key, _) in recount.rows(key(b""))? {
        let has_instances = has_instances(recount.reader, &key[1..])?;
        recount.equal("a lost service's instances", 0, has_instances.into())?;
    }
    Ok(())
}
