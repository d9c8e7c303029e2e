//! Counts the rows that a new namespace already has, a part in each entry.
//!
//! Meanwhile, a change counts only if its row is behind that count (`core/tenant/usage.rs`).

use bytes::Bytes;

use crate::{
    auth::overhead::{Counted, payer},
    core::{
        Fields, Key, Keyspace, Table, WriteBuffer,
        access::names::namespace_of,
        decode, miscounted,
        rows::{keyspace::current_key, sizes::Size},
        tenant::rows::{NamespaceRow, namespace_key, user_key},
        text,
    },
};
use quorate_proto::{ELECTION_PREFIX, SHARD_PREFIX, auth::v1::Kind};
use quorate_store::{Reader, StoreError};
use quorate_types::KeyRange;

/// How many older rows an entry counts.
const COUNTED_PER_ENTRY: usize = 64;

/// How many older rows are counted when a namespace is created, and by an entry for pending work.
const COUNTED_PER_TIMER: usize = 2_048;

/// This many bytes of a row count as one more row.
const BYTES_PER_ROW: usize = 4_096;

/// The length of a table's byte with an id.
const ID_KEY_BYTES: usize = 9;

/// The row that lists a namespace while its older data is counted.
pub(crate) fn counting_key(name: &str) -> Key {
    Key::of(Table::NamespaceCount).raw(name.as_bytes())
}

/// Continues to count older data; runs after each entry.
pub(crate) fn continue_counting(buffer: &mut WriteBuffer<'_>) -> Result<(), StoreError> {
    if buffer.counters.counting_namespaces == 0 {
        return Ok(());
    }
    let first = buffer.scan_prefix(counting_key("")).next();
    let (key, _) = first.ok_or_else(|| miscounted("namespaces"))??;
    let name = text(Fields::of_key(&key).rest())?;
    let row = NamespaceRow::load(buffer, name.as_bytes())?;
    let mut row = row.ok_or_else(|| miscounted("namespaces"))?;
    let rows_max = if buffer.timed { COUNTED_PER_TIMER } else { COUNTED_PER_ENTRY };
    count(buffer, &name, &mut row, rows_max)?;
    if row.counted_to.is_none() {
        buffer.delete(key);
        buffer.counters.counting_namespaces -= 1;
    }
    buffer.save(namespace_key(name.as_bytes()), &row);
    Ok(())
}

/// Counts the first rows of a new namespace.
pub(crate) fn start_counting(
    buffer: &mut WriteBuffer<'_>,
    name: &str,
    row: &mut NamespaceRow,
) -> Result<(), StoreError> {
    count(buffer, name, row, COUNTED_PER_TIMER)?;
    if row.counted_to.is_some() {
        buffer.put(counting_key(name), Bytes::new());
        buffer.counters.counting_namespaces += 1;
    }
    Ok(())
}

/// Adds the next rows to the usage, in the order of their keys.
fn count(
    reader: &dyn Reader,
    name: &str,
    row: &mut NamespaceRow,
    mut rows_max: usize,
) -> Result<(), StoreError> {
    let from = row.counted_to.take().unwrap_or_default();
    for (prefix, counted) in counted_prefixes(name) {
        let KeyRange { start, end } = KeyRange::prefix(&prefix);
        let mut next = Some(start.max(from.clone()));
        while let Some(start) =
            next.take().filter(|start| end.as_ref().is_none_or(|end| start < end))
        {
            for stored in reader.scan(&start, end.as_deref()) {
                let (key, value) = stored?;
                // Skips a whole index of a group. `counted_to` must never store such a key, because
                // it may contain a part of an event.
                if counted.skips(&key) {
                    next = KeyRange::prefix(&key[..=ID_KEY_BYTES]).end;
                    break;
                }
                if rows_max == 0 {
                    row.counted_to = Some(key);
                    return Ok(());
                }
                rows_max = rows_max.saturating_sub(1 + value.len() / BYTES_PER_ROW);
                // Skips all rows of an id that counts for another namespace.
                if counted.is_by_id
                    && payer(reader, counted.table, &key)?.is_none_or(|payer| payer != name)
                {
                    next = KeyRange::prefix(&key[..ID_KEY_BYTES]).end;
                    break;
                }
                add(reader, row, counted, key, value)?;
            }
        }
    }
    Ok(())
}

/// The prefixes of the rows that may count against the bytes of a namespace, in ascending order.
fn counted_prefixes(namespace: &str) -> Vec<(Bytes, Counted)> {
    let tables = Table::all().filter(|table| *table != Table::Current);
    let tables = tables.filter_map(|table| {
        let start = Key::of(if table == Table::User { Table::UserName } else { table });
        Some((start, Counted::of(table, table.declaration())?))
    });
    let parts = Keyspace::all().filter_map(|part| {
        let start = Key::of(Table::Current).u8(part.byte());
        Some((start, Counted::of(Table::Current, part.declaration())?))
    });
    let mut prefixes = Vec::new();
    for (start, counted) in tables.chain(parts) {
        // The locks of elections and shards have the namespace after a prefix.
        let nested: &[_] =
            if counted.kind == Kind::Lock { &["", ELECTION_PREFIX, SHARD_PREFIX] } else { &[""] };
        for prefix in nested {
            let named = start.clone().raw(prefix.as_bytes()).raw(namespace.as_bytes()).u8(b'/');
            prefixes.push((if counted.is_by_id { start.clone() } else { named }.bytes(), counted));
        }
    }
    prefixes.sort_by(|(one, _), (other, _)| one.cmp(other));
    prefixes
}

fn add(
    reader: &dyn Reader,
    row: &mut NamespaceRow,
    counted: Counted,
    mut key: Bytes,
    mut value: Bytes,
) -> Result<(), StoreError> {
    // The locks of a shard set with the namespace's own name have its prefix too.
    let name = &key[if counted.size == Size::Indexed { 2 } else { 1 }..];
    if counted.kind == Kind::Lock && namespace_of(Kind::Lock, name).is_none() {
        return Ok(());
    }
    if counted.size == Size::User {
        key = user_key(Fields::of_value(&value).u64()?).bytes();
        value = reader.get(&key)?.ok_or_else(|| miscounted("users"))?;
    }
    let (data, overhead) = counted.measure(&key, &value)?;
    row.usage.keys += u64::from(key.starts_with(&current_key(Keyspace::User, b"")));
    row.usage.bytes += data;
    row.overhead = Some(row.overhead.unwrap_or_default().plus(overhead));
    Ok(())
}

/// Compares the usage of each namespace with what a new one would count.
pub(crate) fn recount(recount: &crate::core::rows::recount::Recount<'_>) -> Result<(), StoreError> {
    let sessions = recount.rows(Key::of(Table::Session))?.into_iter().map(|(_, row)| decode(row));
    let sessions = sessions.collect::<Result<Vec<crate::session::SessionRow>, _>>()?;
    for (key, row) in recount.rows(namespace_key(b""))? {
        let name = text(&key[1..])?;
        let mut stored = decode::<NamespaceRow>(row)?;
        let own = sessions.iter().filter(|session| session.namespace == name).count();
        recount.equal(&format!("the sessions of {name:?}"), stored.usage.sessions, own as u64)?;
        let mut new = NamespaceRow::default();
        count(recount.reader, &name, &mut new, usize::MAX)?;
        // What is counted so far and what is still to count must add up.
        if stored.counted_to.is_some() {
            count(recount.reader, &name, &mut stored, usize::MAX)?;
        }
        let [old, counted] = [&stored, &new].map(|row| row.overhead.unwrap_or_default());
        for (what, stored, counted) in [
            ("keys", stored.usage.keys, new.usage.keys),
            ("bytes", stored.usage.bytes, new.usage.bytes),
            ("overhead", old.rows, counted.rows),
            ("permissions", old.permissions, counted.permissions),
            ("unswept events", old.unswept, counted.unswept),
            ("bytes of events", old.events, counted.events),
        ] {
            recount.equal(&format!("the {what} of {name:?}"), stored, counted)?;
        }
    }
    Ok(())
}
