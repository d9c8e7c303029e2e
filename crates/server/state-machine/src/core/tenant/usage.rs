//! Counts what each namespace stores, and enforces its quotas.
//!
//! Code that changes a counted row reports the row's size before and after. The differences are
//! added up, and written once for each unit of work. A namespace that is created over existing data
//! counts it a part at a time; a change counts only if its row is behind that count.

use crate::core::{
    access::names::namespace_of,
    error::Error,
    rows::{
        head::HISTORIES,
        tables::miscounted,
        write_buffer::{Growth, WriteBuffer, text},
    },
    tenant::{
        history,
        rows::{NamespaceRow, namespace_key},
    },
};
use quorate_proto::{
    auth::v1::Kind,
    command::v1::{Reason, Refusal},
    refusal,
};
use quorate_store::{Reader, StoreError};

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
            let counted_to = NamespaceRow::load(self, namespace)?.and_then(|row| row.counted_to);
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
        for (keyspace, bytes) in HISTORIES.into_iter().zip(replaced).filter(|(_, bytes)| *bytes > 0)
        {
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

/// The same, but fails with that refusal.
pub(crate) fn enforce(buffer: &mut WriteBuffer<'_>) -> Result<(), Error> {
    settle(buffer)?.map_or(Ok(()), |exceeded| Err(exceeded.into()))
}

pub(crate) fn quota_exceeded(namespace: &str, quota: &str, limit: u64, message: String) -> Refusal {
    let refusal = refusal(Reason::QuotaExceeded, message);
    refusal.with("namespace", namespace).with("quota", quota).with("limit", limit)
}

/// Checks that a new object leaves other namespaces their share of a cluster-wide limit: a
/// namespace may use at most as much as then remains free. `sizes` has all objects with their
/// names, the new one too.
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
