//! Counts what each namespace stores, and enforces its quotas.
//!
//! Code that changes a counted row reports the row's size before and after. The differences are
//! added up, and written once for each unit of work. A namespace that is created over existing data
//! counts it a part at a time; a change counts only if its row is behind that count.

use bytes::Bytes;

use crate::{
    core::{
        access::names::namespace_of,
        effect::Keyspace,
        error::Error,
        rows::{
            head::HISTORIES,
            keyspace::{Current, current_key},
            tables::{Fields, Key, Table, miscounted},
            write_buffer::{Growth, WriteBuffer, decode, text},
        },
        tenant::{
            history,
            rows::{NamespaceRow, namespace_key},
        },
    },
    event::stream::{StreamRow, stream_key},
};
use quorate_proto::{
    ELECTION_PREFIX, SHARD_PREFIX,
    auth::v1::{Kind, Usage},
    command::v1::{Reason, Refusal},
    refusal,
};
use quorate_store::{Reader, StoreError};
use quorate_types::KeyRange;

/// How many older rows an entry counts.
const COUNTED_PER_ENTRY: usize = 64;
/// How many are counted when a namespace is created, and by an entry for leftover work.
const COUNTED_PER_TIMER: usize = 2_048;

impl WriteBuffer<'_> {
    /// Reports that a counted row has changed its size; `None` is a missing row.
    pub(crate) fn account(
        &mut self,
        (kind, name): (Kind, &[u8]),
        row: &[u8],
        before: Option<u64>,
        after: Option<u64>,
    ) -> Result<(), StoreError> {
        let Some(namespace) = namespace_of(kind, name) else { return Ok(()) };
        if self.counters.namespaces == 0 || before == after {
            return Ok(());
        }
        if self.counters.counting_namespaces > 0 {
            let counted_to = NamespaceRow::load(self, namespace)?.and_then(|it| it.counted_to);
            if counted_to.is_some_and(|key| *row >= *key) {
                return Ok(());
            }
        }
        let growth = self.growth.entry(namespace.to_vec()).or_default();
        growth.bytes += after.unwrap_or(0).cast_signed() - before.unwrap_or(0).cast_signed();
        if kind == Kind::Key {
            growth.keys += i64::from(after.is_some()) - i64::from(before.is_some());
        }
        Ok(())
    }

    /// Reports that a version of a row has been replaced, and stays in the history.
    pub(crate) fn account_history(&mut self, kind: Kind, name: &[u8], bytes: u32) {
        if let Some(namespace) = namespace_of(kind, name).filter(|_| self.counters.namespaces > 0) {
            let growth = self.growth.entry(namespace.to_vec()).or_default();
            growth.replaced[usize::from(kind == Kind::Key)] += u64::from(bytes);
        }
    }

    /// Reports that a session was opened (1) or has ended (-1); `namespace` may be empty.
    pub(crate) fn account_session(&mut self, namespace: &str, change: i64) {
        let sessions = &mut self.counters.counts.sessions;
        *sessions = sessions.saturating_add_signed(change);
        if !namespace.is_empty() {
            self.growth.entry(namespace.into()).or_default().sessions += change;
        }
    }
}

/// Writes the reported changes. Returns the refusal for the first that has grown beyond a quota.
pub(crate) fn settle(buffer: &mut WriteBuffer<'_>) -> Result<Option<Refusal>, StoreError> {
    let mut exceeded = None;
    while let Some((name, Growth { bytes, keys, sessions, replaced })) = buffer.growth.pop_first() {
        let Some(mut row) = NamespaceRow::load(buffer, &name)? else { continue };
        let (usage, quotas) = (&mut row.usage, row.quotas);
        for (what, used, growth, quota) in [
            ("bytes", &mut usage.bytes, bytes, quotas.bytes()),
            ("keys", &mut usage.keys, keys, quotas.keys()),
            ("sessions", &mut usage.sessions, sessions, quotas.sessions()),
        ] {
            *used = used.checked_add_signed(growth).ok_or_else(|| miscounted(what))?;
            if growth > 0 && quota > 0 && *used > quota && exceeded.is_none() {
                let name = text(&name)?;
                let message = format!(
                    "namespace {name:?} would have {used} {what}, and its quota is {quota}: free \
                     some, or raise the quota with `quorate namespace update`"
                );
                exceeded = Some(quota_exceeded(&name, what, quota, message));
            }
        }
        for (keyspace, bytes) in HISTORIES.into_iter().zip(replaced).filter(|(_, it)| *it > 0) {
            if let Some(limit) = history::add(buffer, (&name, &mut row), keyspace, bytes) {
                let name = text(&name)?;
                let message = format!(
                    "namespace {name:?} has replaced {limit} bytes that the history still keeps: wait \
                     a minute, or raise its quota of bytes"
                );
                exceeded.get_or_insert(quota_exceeded(&name, "history", limit, message));
            }
        }
        buffer.save(namespace_key(&name), &row);
    }
    Ok(exceeded)
}

pub(crate) fn quota_exceeded(namespace: &str, quota: &str, limit: u64, message: String) -> Refusal {
    let refusal = refusal(Reason::QuotaExceeded, message);
    refusal.with("namespace", namespace).with("quota", quota).with("limit", limit)
}

/// Checks that a new object leaves others their part of a limit of the cluster: a namespace may use
/// at most as much as then remains free. `sizes` has all objects with their names, the new one too.
pub(crate) fn check_share<'a>(
    reader: &dyn Reader,
    name: &str,
    (what, limit): (&str, usize),
    sizes: impl Iterator<Item = (&'a str, usize)>,
) -> Result<(), Error> {
    let of = |name: &'_ str| namespace_of(Kind::Cluster, name.as_bytes()).map(<[u8]>::to_vec);
    let Some(namespace) = of(name) else { return Ok(()) };
    let (mut own, mut all) = (0, 0);
    for (other, size) in sizes {
        all += size;
        own += if of(other).as_ref() == Some(&namespace) { size } else { 0 };
    }
    if own + all <= limit || NamespaceRow::load(reader, &namespace)?.is_none() {
        return Ok(());
    }
    let namespace = text(&namespace)?;
    let message = format!(
        "namespace {namespace:?} has used its share of the cluster's {limit} {what}: delete some"
    );
    Err(quota_exceeded(&namespace, what, limit as u64, message).into())
}

/// The row that lists a namespace while its older data is counted.
pub(crate) fn counting_key(name: &str) -> Key {
    Key::of(Table::NamespaceCount).raw(name.as_bytes())
}

/// Continues to count older data; runs after each entry.
pub(crate) fn keep_counting(buffer: &mut WriteBuffer<'_>) -> Result<(), StoreError> {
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
    let prefix = format!("{name}/");
    let mut prefixes = [
        current_key(Keyspace::User, prefix.as_bytes()),
        current_key(Keyspace::Locks, prefix.as_bytes()),
        current_key(Keyspace::Locks, format!("{ELECTION_PREFIX}{prefix}").as_bytes()),
        current_key(Keyspace::Locks, format!("{SHARD_PREFIX}{prefix}").as_bytes()),
        current_key(Keyspace::Shards, prefix.as_bytes()),
        current_key(Keyspace::Instances, prefix.as_bytes()),
        Key::of(Table::Maintenance).raw(prefix.as_bytes()).bytes(),
        stream_key(&prefix).bytes(),
        Key::of(Table::DocumentBytes).raw(prefix.as_bytes()).bytes(),
        Key::of(Table::KafkaTopic).raw(prefix.as_bytes()).bytes(),
        Key::of(Table::KafkaGroup).raw(prefix.as_bytes()).bytes(),
        Key::of(Table::KafkaOffsets).raw(prefix.as_bytes()).bytes(),
    ];
    prefixes.sort();
    let from = row.counted_to.take().unwrap_or_default();
    for range in prefixes.map(|prefix| KeyRange::prefix(&prefix)) {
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
                add(&mut row.usage, &key, value)?;
            }
        }
    }
    Ok(())
}

fn add(usage: &mut Usage, key: &[u8], value: Bytes) -> Result<(), StoreError> {
    usage.keys += u64::from(key.starts_with(&current_key(Keyspace::User, b"")));
    usage.bytes += match key[0] {
        table if table == Table::Current as u8 => u64::from(Current::decode(&value)?.bytes),
        table if table == Table::Maintenance as u8 => value.len() as u64,
        table if table == Table::Stream as u8 => decode::<StreamRow>(value)?.usage(&key[1..]),
        table if table == Table::DocumentBytes as u8 => Fields::of_value(&value).u64()?,
        // The rows of Kafka's topics and groups.
        _ => (key.len() + value.len()) as u64,
    };
    Ok(())
}

/// Compares the usage of each namespace with what a new one would count.
#[cfg(any(test, feature = "simulated"))]
pub(crate) fn recount(recount: &crate::testing::Recount<'_>) -> Result<(), StoreError> {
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
