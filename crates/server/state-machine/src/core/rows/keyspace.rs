//! The revisioned keyspace: its rows, with etcd's rules for revisions.
//!
//! A change is written once, in the order of revisions, and points to the version that it replaced.
//! A small row points to the newest version. So values are written sequentially.
//!
//! Users' keys have their own revisions and table of changes, and a few waypoints lead to their
//! older versions (decision 31).

use bytes::{Buf as _, Bytes};
use prost::Message as _;

use crate::core::access::names::namespace_of;
use crate::core::rows::{
    effect::{Change, ChangeKind, Keyspace},
    pending::VersionOrigin,
    sizes::{Overhead, Size},
    tables::{Declaration, Fields, Key, Owner, Quota, Table, miscounted},
    write_buffer::{WriteBuffer, decode},
};
use quorate_proto::kv::v1::KeyValue;
use quorate_store::{Reader, StoreError};
use quorate_types::{KeyRange, Revision, SessionId, plant};

/// One in this many versions of a key has a waypoint, which bounds the way back to any of them.
const WAYPOINT_VERSIONS: u64 = 32;
/// A change of more bytes has a waypoint, so that it is never read on the way to another version.
const WAYPOINT_BYTES: usize = 4_096;
/// In the kind of a stored change: it has a waypoint.
const WAYPOINT_FLAG: u8 = 0x80;
/// In the number of a change within a pointer: it is in the table of keys.
const KV_TABLE_FLAG: u32 = 1 << 31;
/// The size of a stored change without its row.
const HEADER_BYTES: usize = 14;

/// How often a deletion writes its key: in the change, the waypoint, and the deletions of the pointer
/// and of the waypoint.
const DELETION_KEY_COPIES: u64 = 4;
/// The approximate size of these rows without the key, in bytes.
const DELETION_ROWS_BYTES: u64 = 160;

/// The approximate disk space that the deletion of a key takes until it is swept, in bytes.
pub(crate) const fn deletion_bytes(key: &[u8]) -> u64 {
    deletions_bytes(1, key.len() as u64)
}

/// Like [`deletion_bytes`], for a number of keys with this total length.
pub(crate) const fn deletions_bytes(keys: u64, bytes: u64) -> u64 {
    DELETION_KEY_COPIES * bytes + DELETION_ROWS_BYTES * keys
}

/// The key that points to a row's newest version.
pub(crate) fn current_key(keyspace: Keyspace, key: &[u8]) -> Bytes {
    [&[Table::Current as u8, keyspace.byte()], key].concat().into()
}

/// The keys that point to the newest versions of a range of rows.
pub(crate) fn current_range(keyspace: Keyspace, range: &KeyRange) -> KeyRange {
    let table = Key::of(Table::Current).u8(keyspace.byte());
    let end = range.end.as_ref().map(|end| table.clone().raw(end).bytes());
    KeyRange {
        start: table.clone().raw(&range.start).bytes(),
        end: end.or_else(|| table.prefix().end),
    }
}

/// The prefix of a key's waypoints; their revisions follow.
pub(crate) fn waypoints(key: &[u8]) -> Key {
    Key::of(Table::Waypoint).name(key)
}

/// The key under which a session lists a row that is bound to it.
pub(crate) fn bound_key(session: SessionId, keyspace: Keyspace, key: &[u8]) -> Bytes {
    Key::of(Table::Bound).u64(session.value()).u8(keyspace.byte()).raw(key).bytes()
}

/// What a row is bound to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Binding {
    /// The session; zero is none.
    pub(crate) session: SessionId,
    /// The session's lease id; 0 unless it is a lease.
    pub(crate) lease_id: i64,
}

/// The keys that are bound to a lease.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct LeaseSize {
    /// The number of keys.
    #[prost(uint64, tag = "1")]
    pub(crate) keys: u64,
    /// The total length of the keys without values, in bytes.
    #[prost(uint64, tag = "2")]
    pub(crate) bytes: u64,
}

impl LeaseSize {
    fn key(session: SessionId) -> Key {
        Key::of(Table::LeaseSize).u64(session.value())
    }

    /// Zero for a session that is no lease.
    pub(crate) fn of(buffer: &WriteBuffer<'_>, session: SessionId) -> Result<Self, StoreError> {
        Ok(buffer.load(&Self::key(session))?.unwrap_or_default())
    }
}

/// Identifies a change in history: by its revision, and its number within that revision.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ChangeId {
    pub(crate) revision: Revision,
    pub(crate) sub: u32,
    /// Whether the change is in [`Table::KvChange`].
    pub(crate) in_kv_table: bool,
}

impl ChangeId {
    /// The key of the change.
    pub(crate) fn key(self) -> [u8; 13] {
        let table = if self.in_kv_table { Table::KvChange } else { Table::Change };
        let mut key = [table as u8; 13];
        key[1..].copy_from_slice(&Self { in_kv_table: false, ..self }.encode());
        key
    }

    /// A pointer to the change.
    fn encode(self) -> [u8; 12] {
        let sub = if self.in_kv_table { self.sub | KV_TABLE_FLAG } else { self.sub };
        let mut pointer = [0; 12];
        pointer[..8].copy_from_slice(&self.revision.value().to_be_bytes());
        pointer[8..].copy_from_slice(&sub.to_be_bytes());
        pointer
    }

    pub(crate) fn decode(fields: &mut Fields<'_>) -> Result<Self, StoreError> {
        let revision = Revision::new(fields.u64()?);
        let sub = fields.u32()?;
        Ok(Self { revision, sub: sub & !KV_TABLE_FLAG, in_kv_table: sub & KV_TABLE_FLAG != 0 })
    }
}

/// What is known of a row's newest version without reading its value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Current {
    /// The change that wrote the version.
    pub(crate) id: ChangeId,
    pub(crate) create_revision: u64,
    pub(crate) version: u64,
    pub(crate) session: SessionId,
    pub(crate) lease_id: i64,
    /// The size of the row's key and value, for quotas.
    pub(crate) bytes: u32,
}

impl Current {
    /// The row and its length. These rows are kept in memory, so only a key with a lease has the id.
    fn encode(&self) -> ([u8; 48], usize) {
        let mut row = [0; 48];
        row[..12].copy_from_slice(&self.id.encode());
        row[12..20].copy_from_slice(&self.create_revision.to_be_bytes());
        row[20..28].copy_from_slice(&self.version.to_be_bytes());
        row[28..36].copy_from_slice(&self.session.value().to_be_bytes());
        row[36..40].copy_from_slice(&self.bytes.to_be_bytes());
        row[40..].copy_from_slice(&self.lease_id.to_be_bytes());
        (row, if self.lease_id == 0 { 40 } else { 48 })
    }

    /// What a [pending](super::pending) deletion needs to know of the version.
    pub(crate) const fn origin(&self) -> VersionOrigin {
        VersionOrigin { revision: self.id.revision, session: self.session }
    }

    pub(crate) const fn binding(&self) -> Binding {
        Binding { session: self.session, lease_id: self.lease_id }
    }

    /// What the row counts against a quota beside `bytes`.
    pub(crate) fn overhead(&self, key: &[u8]) -> Overhead {
        Overhead::of_indexed(key, !self.session.is_zero())
    }

    /// The row without its value.
    pub(crate) fn describe(&self, key: &Bytes) -> KeyValue {
        KeyValue {
            key: key.clone(),
            value: Bytes::new(),
            create_revision: self.create_revision,
            mod_revision: self.id.revision.value(),
            version: self.version,
            session_id: self.session.value(),
            lease_id: self.lease_id,
        }
    }

    pub(crate) fn decode(row: &[u8]) -> Result<Self, StoreError> {
        let mut fields = Fields::of_value(row);
        Ok(Self {
            id: ChangeId::decode(&mut fields)?,
            create_revision: fields.u64()?,
            version: fields.u64()?,
            session: SessionId::new(fields.u64()?),
            bytes: fields.u32()?,
            lease_id: if row.len() > 40 { fields.u64()?.cast_signed() } else { 0 },
        })
    }
}

/// A change as history stores it.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ChangeRow {
    pub(crate) id: ChangeId,
    pub(crate) keyspace: Keyspace,
    pub(crate) kind: ChangeKind,
    /// The version before; revision zero if there was none.
    pub(crate) replaced: ChangeId,
    pub(crate) has_waypoint: bool,
    stored: Bytes,
}

impl ChangeRow {
    /// Decodes the header of a row in a table of changes.
    pub(crate) fn decode(key: &[u8], stored: Bytes) -> Result<Self, StoreError> {
        let in_kv_table = key.first() == Some(&(Table::KvChange as u8));
        let id = ChangeId { in_kv_table, ..ChangeId::decode(&mut Fields::of_key(key))? };
        let mut fields = Fields::of_value(&stored);
        let keyspace = Keyspace::from_byte(fields.u8()?)?;
        let flags = fields.u8()?;
        let kind = ChangeKind::from_byte(flags & !WAYPOINT_FLAG)?;
        let replaced = ChangeId::decode(&mut fields)?;
        Ok(Self { id, keyspace, kind, replaced, has_waypoint: flags & WAYPOINT_FLAG != 0, stored })
    }

    /// A change that may have been swept.
    fn find(reader: &dyn Reader, id: ChangeId) -> Result<Option<Self>, StoreError> {
        let key = id.key();
        reader.get(&key)?.map(|row| Self::decode(&key, row)).transpose()
    }

    /// A change that must exist.
    pub(crate) fn load(reader: &dyn Reader, id: ChangeId) -> Result<Self, StoreError> {
        let missing = || {
            StoreError::Corrupt(format!(
                "the change at revision {}.{} is missing",
                id.revision, id.sub
            ))
        };
        Self::find(reader, id)?.ok_or_else(missing)
    }

    /// The row after the change; for a deletion, only the key and `mod_revision`.
    pub(crate) fn kv(&self) -> Result<KeyValue, StoreError> {
        decode(self.stored.slice(HEADER_BYTES..))
    }

    /// The change's size in the store.
    pub(crate) fn bytes(&self) -> usize {
        self.stored.len()
    }
}

/// The changes that the counter of a part has numbered, from a revision and a number within it
/// through another revision. They include those of parts that share the counter.
pub(crate) fn changes<'a>(
    reader: &'a dyn Reader,
    keyspace: Keyspace,
    revision: Revision,
    sub: u32,
    through: Revision,
) -> impl Iterator<Item = Result<ChangeRow, StoreError>> + use<'a> {
    let in_kv_table = keyspace == Keyspace::User;
    let rows = (revision <= through).then(|| {
        let end = ChangeId { revision: through.next(), sub: 0, in_kv_table };
        reader.scan(&ChangeId { revision, sub, in_kv_table }.key(), Some(&end.key()))
    });
    rows.into_iter().flatten().map(|row| {
        let (key, stored) = row?;
        ChangeRow::decode(&key, stored)
    })
}

/// What is known of a row's newest version; `None` if the row does not exist. Like the functions
/// below it ignores [pending](super::pending) deletions, so users' keys are read through `read.rs`.
pub(crate) fn current(
    reader: &dyn Reader,
    keyspace: Keyspace,
    key: &[u8],
) -> Result<Option<Current>, StoreError> {
    reader.get(&current_key(keyspace, key))?.map(|row| Current::decode(&row)).transpose()
}

/// The newest version of a row.
pub(crate) fn row(
    reader: &dyn Reader,
    keyspace: Keyspace,
    key: &[u8],
) -> Result<Option<KeyValue>, StoreError> {
    current(reader, keyspace, key)?.map(|current| load(reader, current.id)).transpose()
}

/// The keys of a range of rows with their newest versions, ascending, without values.
pub(crate) fn currents<'a>(
    reader: &'a dyn Reader,
    keyspace: Keyspace,
    range: &KeyRange,
) -> impl Iterator<Item = Result<(Bytes, Current), StoreError>> + use<'a> {
    let range = current_range(keyspace, range);
    reader.scan(&range.start, range.end.as_deref()).map(|row| {
        let (mut key, row) = row?;
        // A slice would allocate, to share the key.
        key.advance(2);
        Ok((key, Current::decode(&row)?))
    })
}

/// The newest versions of a range of rows, ascending.
pub(crate) fn rows<'a>(
    reader: &'a dyn Reader,
    keyspace: Keyspace,
    range: &KeyRange,
) -> impl Iterator<Item = Result<KeyValue, StoreError>> + use<'a> {
    let range = current_range(keyspace, range);
    reader.scan(&range.start, range.end.as_deref()).map(move |row| {
        let (_, row) = row?;
        load(reader, Current::decode(&row)?.id)
    })
}

/// The version that a change created.
pub(crate) fn load(reader: &dyn Reader, id: ChangeId) -> Result<KeyValue, StoreError> {
    ChangeRow::load(reader, id)?.kv()
}

/// The version that a change replaced; `None` if there was none or it is no longer kept.
pub(crate) fn replaced(
    reader: &dyn Reader,
    change: &Change,
) -> Result<Option<KeyValue>, StoreError> {
    let revision = Revision::new(change.kv.mod_revision);
    let id = ChangeId { revision, sub: change.sub, in_kv_table: change.keyspace == Keyspace::User };
    let Some(row) = ChangeRow::find(reader, id)? else { return Ok(None) };
    ChangeRow::find(reader, row.replaced)?.map(|row| row.kv()).transpose()
}

/// Changes of rows.
impl WriteBuffer<'_> {
    /// The newest version of a row.
    pub(crate) fn row(
        &self,
        keyspace: Keyspace,
        key: &[u8],
    ) -> Result<Option<KeyValue>, StoreError> {
        row(self, keyspace, key)
    }

    /// Writes a row. With a session, the row is listed under it and deleted after the session has
    /// ended (`ending.rs`).
    pub(crate) fn write_row(
        &mut self,
        keyspace: Keyspace,
        key: &[u8],
        value: Bytes,
        session: SessionId,
    ) -> Result<Revision, StoreError> {
        self.write_bound(keyspace, key, value, Binding { session, lease_id: 0 })
    }

    /// Like [`WriteBuffer::write_row`], for a session that may be a lease.
    pub(crate) fn write_bound(
        &mut self,
        keyspace: Keyspace,
        key: &[u8],
        value: Bytes,
        binding: Binding,
    ) -> Result<Revision, StoreError> {
        let row_key = current_key(keyspace, key);
        let before = self.replaceable(&row_key)?;
        let key = Bytes::copy_from_slice(key);
        let id = self.take_change_id(keyspace, &key);
        let current = Current {
            id,
            create_revision: before.map_or(id.revision.value(), |row| row.create_revision),
            version: before.map_or(1, |row| row.version + 1),
            session: binding.session,
            lease_id: binding.lease_id,
            bytes: u32::try_from(key.len() + value.len()).expect("a command has a few MiB"),
        };
        self.resize(keyspace, &row_key, before, Some(current))?;
        self.rebind(keyspace, &key, before.unwrap_or_default().binding(), binding)?;
        let (row, length) = current.encode();
        self.put_copy(row_key, &row[..length]);
        let kv = KeyValue { value, ..current.describe(&key) };
        let replaced = before.map_or_else(ChangeId::default, |row| row.id);
        let change = self.record(keyspace, ChangeKind::Put, kv, id, replaced)?;
        self.applied.changes.push(change);
        Ok(id.revision)
    }

    /// Deletes a row; returns what was known of it. If there is no such row, no revision is used.
    pub(crate) fn delete_row(
        &mut self,
        keyspace: Keyspace,
        key: &[u8],
    ) -> Result<Option<Current>, StoreError> {
        let row_key = current_key(keyspace, key);
        let Some(before) = self.replaceable(&row_key)? else { return Ok(None) };
        let key = Bytes::copy_from_slice(key);
        let id = self.take_change_id(keyspace, &key);
        self.remove_current(&row_key, before)?;
        if keyspace == Keyspace::User {
            self.counters.deletion_bytes += deletion_bytes(&key);
        }
        let change = self.record_deletion(keyspace, key, id, before.id)?;
        self.applied.changes.push(change);
        Ok(Some(before))
    }

    /// The version that a change of this row replaces. One that a pending deletion hides is set aside
    /// for that deletion.
    fn replaceable(&mut self, row_key: &[u8]) -> Result<Option<Current>, StoreError> {
        let Some(row) = self.get(row_key)? else { return Ok(None) };
        let current = Current::decode(&row)?;
        let key = &row_key[2..];
        if row_key[1] != Keyspace::User.byte() {
            return Ok(Some(current));
        }
        let Some(pending) = self.pending()? else { return Ok(Some(current)) };
        let Some(deletion) = pending.hiding(key, current.origin()) else {
            return Ok(Some(current));
        };
        self.remove_current(row_key, current)?;
        self.put_copy(waypoints(key).u64(deletion.revision), &current.id.encode());
        self.put_copy(deletion.key(Table::DeletedKey).raw(key), &current.id.encode());
        Ok(None)
    }

    /// Removes the pointer to a row's newest version.
    pub(crate) fn remove_current(
        &mut self,
        row_key: &[u8],
        row: Current,
    ) -> Result<(), StoreError> {
        let keyspace = Keyspace::from_byte(row_key[1])?;
        self.rebind(keyspace, &row_key[2..], row.binding(), Binding::default())?;
        self.resize(keyspace, row_key, Some(row), None)?;
        self.delete(row_key);
        self.removed_keys += 1;
        Ok(())
    }

    /// Adds the deletion of a version to the history.
    pub(crate) fn record_deletion(
        &mut self,
        keyspace: Keyspace,
        key: Bytes,
        id: ChangeId,
        replaced: ChangeId,
    ) -> Result<Change, StoreError> {
        let kv = KeyValue { key, mod_revision: id.revision.value(), ..KeyValue::default() };
        self.record(keyspace, ChangeKind::Delete, kv, id, replaced)
    }

    /// Counts a row, and reports its size to the quotas. Documents report each of their versions
    /// instead.
    fn resize(
        &mut self,
        keyspace: Keyspace,
        row_key: &[u8],
        before: Option<Current>,
        after: Option<Current>,
    ) -> Result<(), StoreError> {
        let change = i64::from(after.is_some()) - i64::from(before.is_some());
        self.counters.counts.add_row(keyspace, change);
        let Declaration { owner: Owner::Raw(kind), quota, .. } = keyspace.declaration() else {
            return Ok(());
        };
        // The bytes of the table and of the keyspace precede the key.
        let key = &row_key[2..];
        if let Some(replaced) = before {
            self.account_history(kind, key, replaced.bytes, after.is_some());
        }
        if quota != Quota::Bytes(Size::Indexed) {
            return Ok(());
        }
        let old_overhead = before.map_or(Overhead::NONE, |row| row.overhead(key));
        let new_overhead = after.map_or(Overhead::NONE, |row| row.overhead(key));
        self.account_overhead(namespace_of(kind, key), row_key, old_overhead, new_overhead)?;
        let before = before.map(|row| u64::from(row.bytes));
        let after = after.map(|row| u64::from(row.bytes));
        plant!(ReplacedValueCounted if after.is_some() => let before = before.and(Some(0)));
        self.account(kind, key, row_key, before, after)
    }

    fn take_change_id(&mut self, keyspace: Keyspace, key: &[u8]) -> ChangeId {
        let (revision, sub) = self.take_revision(keyspace, key);
        assert_eq!(sub & KV_TABLE_FLAG, 0, "the highest bit of a pointer names the table");
        plant!(LockTakesKvRevision if keyspace == Keyspace::Locks => self.head.kv.revision = self.head.kv.revision.next());
        ChangeId { revision, sub, in_kv_table: keyspace == Keyspace::User }
    }

    fn rebind(
        &mut self,
        keyspace: Keyspace,
        key: &[u8],
        before: Binding,
        after: Binding,
    ) -> Result<(), StoreError> {
        if before == after {
            return Ok(());
        }
        if !before.session.is_zero() {
            self.delete(bound_key(before.session, keyspace, key));
            self.resize_lease(before, key, u64::checked_sub)?;
        }
        if !after.session.is_zero() {
            self.put(bound_key(after.session, keyspace, key), Bytes::new());
            self.resize_lease(after, key, u64::checked_add)?;
        }
        Ok(())
    }

    fn resize_lease(
        &mut self,
        Binding { session, lease_id }: Binding,
        key: &[u8],
        change: fn(u64, u64) -> Option<u64>,
    ) -> Result<(), StoreError> {
        if lease_id == 0 {
            return Ok(());
        }
        let size = LeaseSize::of(self, session)?;
        match change(size.keys, 1).zip(change(size.bytes, key.len() as u64)) {
            None => return Err(miscounted("keys of leases")),
            Some((0, _)) => self.delete(LeaseSize::key(session)),
            Some((keys, bytes)) => self.save(LeaseSize::key(session), &LeaseSize { keys, bytes }),
        }
        Ok(())
    }

    fn record(
        &mut self,
        keyspace: Keyspace,
        kind: ChangeKind,
        kv: KeyValue,
        id: ChangeId,
        replaced: ChangeId,
    ) -> Result<Change, StoreError> {
        if replaced.revision >= id.revision {
            let what = format!("revision {} replaces revision {}", id.revision, replaced.revision);
            return Err(StoreError::Corrupt(what));
        }
        let bytes = HEADER_BYTES + kv.encoded_len();
        // A deletion has version 0. It needs a waypoint, because no newer version points to it.
        let has_waypoint = id.in_kv_table
            && (kv.version.is_multiple_of(WAYPOINT_VERSIONS) || bytes > WAYPOINT_BYTES);
        plant!(WaypointNotWritten => let has_waypoint = false);
        if has_waypoint {
            self.put(waypoints(&kv.key).u64(id.revision.value()), replaced.encode().to_vec());
        }
        let mut row = Vec::with_capacity(bytes);
        row.push(keyspace.byte());
        row.push(if has_waypoint { kind.byte() | WAYPOINT_FLAG } else { kind.byte() });
        row.extend_from_slice(&replaced.encode());
        kv.encode(&mut row).expect("a vector takes everything");
        assert_eq!(row.len(), bytes, "the header of a change has a fixed size");
        self.put(id.key(), row);
        Ok(Change { keyspace, kind, kv, sub: id.sub, replaced: replaced.revision, prev: None })
    }
}

#[cfg(test)]
mod tests;
