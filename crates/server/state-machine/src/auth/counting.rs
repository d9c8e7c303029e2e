//! Counts the rows that existed before their namespace was created.
//!
//! There may be many, so each log entry counts a bounded batch, in the order of the keys, and stores
//! a cursor in `counted_to`. Until the count ends, a change affects the usage only if the cursor has
//! passed its row (`core/tenant/usage.rs`), so that no row counts twice.

use bytes::Bytes;

use crate::{
    auth::overhead::{Counted, payer},
    core::{
        Fields, Key, Keyspace, Table, WriteBuffer,
        access::names::namespace_of,
        decode, miscounted,
        rows::{keyspace::current_key, recount::Recount, sizes::Size},
        tenant::rows::{NamespaceRow, namespace_key, user_key},
        text,
    },
    session::SessionRow,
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

/// The length of a key's prefix that consists of the table's byte and an id.
const ID_KEY_BYTES: usize = 9;

/// The key of the row that lists a namespace while its older data is counted.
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

/// Adds up to `rows_max` rows from the cursor on to the usage. Clears the cursor if no row is left.
fn count(
    reader: &dyn Reader,
    name: &str,
    row: &mut NamespaceRow,
    rows_max: usize,
) -> Result<(), StoreError> {
    let cursor = row.counted_to.take().unwrap_or_default();
    let mut rows_left = rows_max;
    for CountedPrefix { prefix, counted } in counted_prefixes(name) {
        let KeyRange { start, end } = KeyRange::prefix(&prefix);
        // A scan cannot seek, so rows are skipped by starting another scan after them.
        let mut next_scan = Some(start.max(cursor.clone()));
        while let Some(scan_start) = next_scan.take() {
            let is_past_end = end.as_ref().is_some_and(|end| scan_start >= *end);
            if is_past_end {
                break;
            }
            for stored in reader.scan(&scan_start, end.as_deref()) {
                let (key, value) = stored?;
                // A group's index is skipped as a whole, before the budget is checked. The cursor
                // must never store such a key, because it may contain a part of an event.
                if counted.skips(&key) {
                    let index_prefix = &key[..=ID_KEY_BYTES];
                    next_scan = KeyRange::prefix(index_prefix).end;
                    break;
                }
                if rows_left == 0 {
                    row.counted_to = Some(key);
                    return Ok(());
                }
                let cost = 1 + value.len() / BYTES_PER_ROW;
                rows_left = rows_left.saturating_sub(cost);
                // All rows of an id have the same payer, so they are skipped together.
                if counted.is_by_id && !is_paid_by(reader, name, counted.table, &key)? {
                    let id_prefix = &key[..ID_KEY_BYTES];
                    next_scan = KeyRange::prefix(id_prefix).end;
                    break;
                }
                add_to_usage(reader, row, counted, key, value)?;
            }
        }
    }
    Ok(())
}

/// Whether a row whose key starts with an id counts against this namespace.
fn is_paid_by(
    reader: &dyn Reader,
    namespace: &str,
    table: Table,
    key: &[u8],
) -> Result<bool, StoreError> {
    Ok(payer(reader, table, key)?.is_some_and(|payer| payer == namespace))
}

/// A prefix of keys, and how the rows with that prefix count.
struct CountedPrefix {
    prefix: Bytes,
    counted: Counted,
}

/// The prefixes of the rows that may count against the bytes of a namespace, in ascending order.
fn counted_prefixes(namespace: &str) -> Vec<CountedPrefix> {
    let mut prefixes = Vec::new();
    // Each keyspace of `Table::Current` has its own declaration, so the second loop lists those.
    for table in Table::all().filter(|table| *table != Table::Current) {
        if let Some(counted) = Counted::of(table, table.declaration()) {
            // Users are stored by id, so those of a namespace are found in the index of their names.
            let scanned_table = if table == Table::User { Table::UserName } else { table };
            push_prefixes(&mut prefixes, &Key::of(scanned_table), counted, namespace);
        }
    }
    for keyspace in Keyspace::all() {
        if let Some(counted) = Counted::of(Table::Current, keyspace.declaration()) {
            let start = Key::of(Table::Current).u8(keyspace.byte());
            push_prefixes(&mut prefixes, &start, counted, namespace);
        }
    }
    prefixes.sort_by(|one, other| one.prefix.cmp(&other.prefix));
    prefixes
}

/// Appends the prefixes of a namespace's rows in the table or keyspace that begins at `start`.
fn push_prefixes(
    prefixes: &mut Vec<CountedPrefix>,
    start: &Key,
    counted: Counted,
    namespace: &str,
) {
    // The locks of elections and shards have the namespace after a prefix.
    let name_prefixes: &[&str] =
        if counted.kind == Kind::Lock { &["", ELECTION_PREFIX, SHARD_PREFIX] } else { &[""] };
    for name_prefix in name_prefixes {
        let key = if counted.is_by_id {
            // An id does not show its namespace, so the whole table is scanned.
            start.clone()
        } else {
            start.clone().raw(name_prefix.as_bytes()).raw(namespace.as_bytes()).u8(b'/')
        };
        prefixes.push(CountedPrefix { prefix: key.bytes(), counted });
    }
}

/// Adds one stored row to the usage and the overhead of a namespace.
fn add_to_usage(
    reader: &dyn Reader,
    row: &mut NamespaceRow,
    counted: Counted,
    mut key: Bytes,
    mut value: Bytes,
) -> Result<(), StoreError> {
    // The name follows the table's byte, and in `Table::Current` also the keyspace's byte.
    let name_offset = if counted.size == Size::Indexed { 2 } else { 1 };
    let name = &key[name_offset..];
    // The locks of a shard set that is named like the namespace match its prefix, but are not in it.
    if counted.kind == Kind::Lock && namespace_of(Kind::Lock, name).is_none() {
        return Ok(());
    }
    if counted.size == Size::User {
        // The scan has found an entry of the index of names, but the user's own row is what counts.
        let user_id = Fields::of_value(&value).u64()?;
        key = user_key(user_id).bytes();
        value = reader.get(&key)?.ok_or_else(|| miscounted("users"))?;
    }
    let (data, overhead) = counted.measure(&key, &value)?;
    if key.starts_with(&current_key(Keyspace::User, b"")) {
        row.usage.keys += 1;
    }
    row.usage.bytes += data;
    row.overhead = Some(row.overhead.unwrap_or_default().plus(overhead));
    Ok(())
}

/// Compares the usage of each namespace with what a new one would count.
pub(crate) fn recount(recount: &Recount<'_>) -> Result<(), StoreError> {
    let mut sessions = Vec::new();
    for (_, row) in recount.rows(Key::of(Table::Session))? {
        sessions.push(decode::<SessionRow>(row)?);
    }
    for (key, row) in recount.rows(namespace_key(b""))? {
        let name = text(&key[1..])?;
        let compare = |what: &str, stored: u64, counted: u64| {
            recount.equal(&format!("the {what} of {name:?}"), stored, counted)
        };
        let mut stored = decode::<NamespaceRow>(row)?;
        let own_sessions = sessions.iter().filter(|session| session.namespace == name).count();
        compare("sessions", stored.usage.sessions, own_sessions as u64)?;

        let mut counted = NamespaceRow::default();
        count(recount.reader, &name, &mut counted, usize::MAX)?;
        // A count that is in progress is completed first, and must then reach the same totals.
        if stored.counted_to.is_some() {
            count(recount.reader, &name, &mut stored, usize::MAX)?;
        }
        compare("keys", stored.usage.keys, counted.usage.keys)?;
        compare("bytes", stored.usage.bytes, counted.usage.bytes)?;

        let stored_overhead = stored.overhead.unwrap_or_default();
        let counted_overhead = counted.overhead.unwrap_or_default();
        compare("overhead", stored_overhead.rows, counted_overhead.rows)?;
        compare("permissions", stored_overhead.permissions, counted_overhead.permissions)?;
        compare("unswept events", stored_overhead.unswept, counted_overhead.unswept)?;
        compare("bytes of events", stored_overhead.events, counted_overhead.events)?;
    }
    Ok(())
}
