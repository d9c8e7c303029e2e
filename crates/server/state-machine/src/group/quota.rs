//! What a group counts against the quota of its namespace, and what it does while that is full.
//!
//! No settlement is refused, so an event counts the same in every state, apart from a long reason. A
//! full namespace may have to consume before it can delete, so each group can exceed the quota by a few
//! events. It then admits more as those are settled.

use prost::Message as _;

use crate::core::{
    Error, Table, WriteBuffer, decode,
    rows::tables::last_number,
    tenant::{
        payers,
        rows::{ByteQuota, NamespaceRow},
        share::prefix_namespace,
        usage::{ask_to_raise, quota_exceeded, unit},
    },
};
use quorate_store::{Reader, StoreError};

use super::rows::{EntryRow, GroupRow, List};

/// The charge for a group beside its settings, in bytes.
const GROUP_BYTES: u64 = 1_024;
/// The charge for an event without its key and with a short reason, in bytes.
pub(super) const ENTRY_BYTES: u64 = 192;
/// The longest reason that needs no further bytes.
const SHORT_REASON_BYTES: usize = 64;
/// The charge for a consumer without its name, in bytes.
const CONSUMER_BYTES: u64 = 64;
/// How many bytes of events a group holds beyond a full quota. The last event may end above that.
const OVERDRAFT_BYTES: u64 = 4 << 10;

/// The charge for a [`GroupRow`]. Only an update changes it, never another namespace's stream.
pub(crate) fn group_bytes(row: &[u8]) -> Result<u64, StoreError> {
    Ok(GROUP_BYTES + decode::<GroupRow>(row)?.settings.encoded_len() as u64)
}

/// The byte of a key's [`List`]. It follows the table's byte and the 8 bytes of the group's id.
fn list_of(key: &[u8]) -> Option<u8> {
    key.get(9).copied()
}

/// Whether a row of a list only serves an event or a consumer.
pub(crate) fn is_index(key: &[u8]) -> bool {
    list_of(key).is_some_and(|list| list != List::Entries as u8 && list != List::Consumers as u8)
}

/// The charge for the row of an event or a consumer, in bytes.
pub(crate) fn detail_bytes(key: &[u8], row: &[u8]) -> Result<u64, StoreError> {
    if list_of(key) == Some(List::Consumers as u8) {
        return Ok(CONSUMER_BYTES + 3 * key.len() as u64);
    }
    let entry: EntryRow = decode(row)?;
    Ok(entry_bytes(entry.key.as_deref())
        + entry.reason.len().saturating_sub(SHORT_REASON_BYTES) as u64)
}

/// The charge for an event with this key when it is admitted. A list repeats the key, escaped.
pub(super) fn entry_bytes(key: Option<&[u8]>) -> u64 {
    ENTRY_BYTES + 2 * key.map_or(0, <[u8]>::len) as u64
}

/// The reason to store: all of it if its bytes are `free`, and otherwise its beginning.
pub(super) fn fit_reason(reason: &str, free: &mut u64) -> String {
    match free.checked_sub(reason.len().saturating_sub(SHORT_REASON_BYTES) as u64) {
        Some(left) => {
            *free = left;
            reason.to_owned()
        }
        None => format!("{}...", &reason[..reason.floor_char_boundary(SHORT_REASON_BYTES - 3)]),
    }
}

impl GroupRow {
    /// Makes the rows under the group's id count against its namespace.
    pub(super) fn record_payer(&self, buffer: &mut WriteBuffer<'_>) {
        payers::record(buffer, Table::GroupDetail, self.id, prefix_namespace(&self.settings.name));
    }

    /// How many bytes of events a fetch may admit. Records where the overdraft begins.
    pub(super) fn credit(&mut self, buffer: &WriteBuffer<'_>) -> Result<u64, StoreError> {
        let free = buffer.free_group_bytes(&self.settings.name)?;
        if free >= OVERDRAFT_BYTES {
            self.overdraft_after = None;
            return Ok(free);
        }
        if self.overdraft_after.is_none() {
            let entries = self.list(List::Entries).prefix();
            let last =
                buffer.scan_back(&entries.start, entries.end.as_deref()).next().transpose()?;
            self.overdraft_after = Some(last.map_or(Ok(0), |(key, _)| last_number(&key))?);
        }
        Ok(free.max(self.overdraft_left(buffer)?))
    }

    fn overdraft_left(&self, reader: &dyn Reader) -> Result<u64, StoreError> {
        let Some(after) = self.overdraft_after else { return Ok(OVERDRAFT_BYTES) };
        let entries = self.list(List::Entries);
        let mut left = OVERDRAFT_BYTES;
        let end = entries.clone().prefix().end;
        for row in reader.scan(&entries.u64(after.saturating_add(1)), end.as_deref()) {
            let (key, value) = row?;
            left = left.saturating_sub(detail_bytes(&key, &value)?);
            if left == 0 {
                break;
            }
        }
        Ok(left)
    }

    /// Whether the quota lets the group admit an event, or has to wait for settlements.
    ///
    /// # Errors
    /// The refusal if no settlement can come, because all its events are parked.
    pub(super) fn has_credit(&self, reader: &dyn Reader) -> Result<bool, Error> {
        let name = &self.settings.name;
        let full =
            NamespaceRow::containing(reader, name)?.filter(|(_, row)| row.free_group_bytes() == 0);
        let Some((namespace, row)) = full else { return Ok(true) };
        if self.overdraft_left(reader)? > 0 {
            return Ok(true);
        }
        if self.open_count > 0 {
            return Ok(false);
        }
        let ByteQuota { name: what, limit: quota, .. } = row.tightest(ByteQuota::free_for_groups);
        let message = format!(
            "namespace {namespace:?} has used what groups may take of its quota of {quota} {}, and group \
             {name:?} has {} parked events: replay or drop them, free other bytes, or {}",
            unit(what),
            self.parked_count,
            ask_to_raise(what)
        );
        Err(quota_exceeded(namespace, what, quota, message).into())
    }
}
