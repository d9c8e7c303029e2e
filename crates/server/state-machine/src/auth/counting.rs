//! Counts the data that a new namespace already has, a part in each entry.
//!
//! Meanwhile, a change counts only if its row is behind that count (`core/tenant/usage.rs`).

use bytes::Bytes;

use crate::{
    core::{
        Fields, Key, Keyspace, Table, WriteBuffer,
        access::names::namespace_of,
        decode, miscounted,
        rows::{
            keyspace::{Current, current_key},
            tables::{Quota, Size},
        },
        tenant::rows::{NamespaceRow, namespace_key},
        text,
    },
    event::stream::StreamRow,
};
use quorate_proto::{
    ELECTION_PREFIX, SHARD_PREFIX,
    auth::v1::{Kind, Usage},
};
use quorate_store::{Reader, StoreError};
use quorate_types::KeyRange;

/// How many older rows an entry counts.
const COUNTED_PER_ENTRY: usize = 64;

/// How many older rows are counted when a namespace is created, and by an entry for pending work.
const COUNTED_PER_TIMER: usize = 2_048;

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
    for (prefix, size) in counted_prefixes(name) {
        let range = KeyRange::prefix(&prefix);
        let range = KeyRange { start: range.start.max(from.clone()), ..range };
        if range.is_empty() {
            continue;
        }
        for stored in reader.scan(&range.start, range.end.as_deref()) {
            let (key, value) = stored?;
            if rows_max == 0 {
                row.counted_to = Some(key);
                return Ok(());
            }
            rows_max -= 1;
            // The locks of a shard set with the namespace's own name have its prefix too.
            let lock = key.strip_prefix(&[Table::Current as u8, Keyspace::Locks.byte()]);
            if lock.is_none_or(|lock| namespace_of(Kind::Lock, lock).is_some()) {
                add(&mut row.usage, size, &key, value)?;
            }
        }
    }
    Ok(())
}

/// The prefixes of the rows that count against the bytes of a namespace, in ascending order.
fn counted_prefixes(namespace: &str) -> Vec<(Bytes, Size)> {
    let tables = Table::all().filter(|table| *table != Table::Current);
    let tables = tables.map(|table| (Key::of(table), table.declaration()));
    let part = |part: Keyspace| (Key::of(Table::Current).u8(part.byte()), part.declaration());
    // The locks of elections and shards have the namespace after a prefix.
    let (locks, of_locks) = part(Keyspace::Locks);
    let nested = [ELECTION_PREFIX, SHARD_PREFIX]
        .map(|prefix| (locks.clone().raw(prefix.as_bytes()), of_locks));
    let mut prefixes = Vec::new();
    for (start, declaration) in tables.chain(Keyspace::all().map(part)).chain(nested) {
        if let Quota::Bytes(size) = declaration.quota {
            prefixes.push((start.raw(namespace.as_bytes()).u8(b'/').bytes(), size));
        }
    }
    prefixes.sort_by(|(one, _), (other, _)| one.cmp(other));
    prefixes
}

fn add(usage: &mut Usage, size: Size, key: &[u8], value: Bytes) -> Result<(), StoreError> {
    usage.keys += u64::from(key.starts_with(&current_key(Keyspace::User, b"")));
    usage.bytes += match size {
        Size::Row => (key.len() + value.len()) as u64,
        Size::Value => value.len() as u64,
        Size::Stated => Fields::of_value(&value).u64()?,
        Size::Indexed => u64::from(Current::decode(&value)?.bytes),
        Size::Stream => decode::<StreamRow>(value)?.usage(&key[1..]),
    };
    Ok(())
}

/// Compares the usage of each namespace with what a new one would count.
#[cfg(any(test, feature = "simulated"))]
pub(crate) fn recount(recount: &crate::core::rows::recount::Recount<'_>) -> Result<(), StoreError> {
    let sessions = recount.rows(Key::of(Table::Session))?.into_iter().map(|(_, row)| decode(row));
    let sessions = sessions.collect::<Result<Vec<crate::session::SessionRow>, _>>()?;
    for (key, row) in recount.rows(namespace_key(b""))? {
        let (name, stored) = (text(&key[1..])?, decode::<NamespaceRow>(row)?);
        let own = sessions.iter().filter(|session| session.namespace == name).count();
        recount.equal(&format!("the sessions of {name:?}"), stored.usage.sessions, own as u64)?;
        if stored.counted_to.is_none() {
            let mut new = NamespaceRow::default();
            count(recount.reader, &name, &mut new, usize::MAX)?;
            recount.equal(&format!("the keys of {name:?}"), stored.usage.keys, new.usage.keys)?;
            recount.equal(
                &format!("the bytes of {name:?}"),
                stored.usage.bytes,
                new.usage.bytes,
            )?;
        }
    }
    Ok(())
}
