//! Counts what each namespace stores, and enforces its quotas.
//!
//! Code that changes a counted row reports the row's size before and after. The differences are
//! added up, and written once for each unit of work. A namespace that is created over existing data
//! counts it a part at a time; a change counts only if its row is behind that count.

use crate::core::{
    access::names::namespace_of,
    error::Error,
    rows::{
        effect::Keyspace,
        sizes::{Growth, HistoryGrowth, Overhead, REPLACED_BYTES},
        tables::miscounted,
        write_buffer::{WriteBuffer, text},
    },
    tenant::{
        audit, history,
        rows::{ByteQuota, NamespaceRow, namespace_key, reserved_bytes},
    },
    timers::TimerKind,
};
use quorate_proto::{
    auth::v1::{Kind, Usage},
    command::v1::{Reason, Refusal},
    refusal,
};
use quorate_store::StoreError;
use quorate_types::{Duration, plant};

/// How long after bytes are freed the paused queries resume, in log time. More may be freed meanwhile.
const RESUME_DELAY: Duration = Duration::from_secs(1);

impl WriteBuffer<'_> {
    /// Reports that a counted row has changed its size; `None` is a missing row.
    pub(crate) fn account(
        &mut self,
        kind: Kind,
        name: &[u8],
        row: &[u8],
        before: Option<u64>,
        after: Option<u64>,
    ) -> Result<(), StoreError> {
        let Some(namespace) = namespace_of(kind, name) else { return Ok(()) };
        if self.counters.namespaces == 0 || before == after {
            return Ok(());
        }
        if self.awaits_count(namespace, row)? {
            return Ok(());
        }
        let growth = self.growth.entry(namespace.to_vec()).or_default();
        growth.bytes += after.unwrap_or(0).cast_signed() - before.unwrap_or(0).cast_signed();
        growth.history(kind).has_new_version |= before.is_none() && kind != Kind::Stream;
        if kind == Kind::Key {
            growth.keys += i64::from(after.is_some()) - i64::from(before.is_some());
        }
        Ok(())
    }

    /// Reports the overhead of a row before and after a change.
    pub(crate) fn account_overhead(
        &mut self,
        namespace: Option<&[u8]>,
        row: &[u8],
        before: Overhead,
        after: Overhead,
    ) -> Result<(), StoreError> {
        let Some(namespace) = namespace else { return Ok(()) };
        if before == after || !self.counts_overhead() || self.awaits_count(namespace, row)? {
            return Ok(());
        }
        let growth = self.growth.entry(namespace.to_vec()).or_default();
        growth.added = growth.added.plus(after.minus(before));
        growth.removed = growth.removed.plus(before.minus(after));
        Ok(())
    }

    /// Whether the count of a new namespace's older rows has yet to reach this one.
    fn awaits_count(&self, namespace: &[u8], row: &[u8]) -> Result<bool, StoreError> {
        if self.counters.counting_namespaces == 0 {
            return Ok(false);
        }
        let counted_to = NamespaceRow::load(self, namespace)?.and_then(|found| found.counted_to);
        Ok(counted_to.is_some_and(|key| *row >= *key))
    }

    /// How many more bytes the group with this name may take of its namespace's quota.
    pub(crate) fn free_group_bytes(&self, name: &str) -> Result<u64, StoreError> {
        let found =
            if self.counts_overhead() { NamespaceRow::containing(self, name)? } else { None };
        Ok(found.map_or(u64::MAX, |(_, row)| row.free_group_bytes()))
    }

    /// Reports that a version of a row has been overwritten or deleted, and stays in the history.
    pub(crate) fn account_history(&mut self, kind: Kind, name: &[u8], bytes: u32, is_put: bool) {
        if let Some(namespace) = namespace_of(kind, name)
            && self.counters.namespaces > 0
        {
            let bytes = u64::from(bytes) + REPLACED_BYTES;
            let growth = self.growth.entry(namespace.to_vec()).or_default();
            growth.history(kind).replaced_bytes += bytes;
            growth.history(kind).has_new_version |= is_put;
        }
    }

    /// Reports a request for a lock. If it waits, a release writes its version, and cannot be refused.
    pub(crate) fn account_acquire(&mut self, name: &str) {
        let namespace = namespace_of(Kind::Lock, name.as_bytes());
        if let Some(namespace) = namespace
            && self.counts_overhead()
        {
            let growth = self.growth.entry(namespace.to_vec()).or_default();
            growth.coordination_history.has_new_version = true;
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
    settle_command(buffer, false)
}

/// Like [`settle`]. A command that `adds_events` must also leave the reserved part of each quota.
pub(crate) fn settle_command(
    buffer: &mut WriteBuffer<'_>,
    adds_events: bool,
) -> Result<Option<Refusal>, StoreError> {
    plant!(EventsTakeWholeQuota => let adds_events = false);
    if let Some(error) = buffer.counting_error.take() {
        return Err(error);
    }
    let mut exceeded = None;
    while let Some((name, growth)) = buffer.growth.pop_first() {
        buffer.has_freed |=
            growth.bytes < 0 || Overhead { events: 0, ..growth.removed } != Overhead::NONE;
        let Some(mut row) = NamespaceRow::load(buffer, &name)? else { continue };
        let before = row.total();
        add_growth(&mut row, &growth)?;
        if exceeded.is_none() && adds_events {
            exceeded = check_reserve(&name, &row, before)?;
        }
        if exceeded.is_none() {
            exceeded = check_growth(buffer, &name, &row, before)?;
        }
        let coordination_refusal =
            settle_history(buffer, &name, &mut row, Keyspace::Locks, growth.coordination_history)?;
        let kv_refusal =
            settle_history(buffer, &name, &mut row, Keyspace::User, growth.kv_history)?;
        exceeded = exceeded.or(coordination_refusal).or(kv_refusal);
        save_namespace(buffer, &name, &mut row);
    }
    Ok(exceeded)
}

/// Adds the changes of data, keys, sessions and overhead to a namespace's usage.
fn add_growth(row: &mut NamespaceRow, growth: &Growth) -> Result<(), StoreError> {
    let Growth { bytes, keys, sessions, added, removed, .. } = *growth;
    let usage = &mut row.usage;
    usage.bytes = usage.bytes.checked_add_signed(bytes).ok_or_else(|| miscounted("bytes"))?;
    usage.keys = usage.keys.checked_add_signed(keys).ok_or_else(|| miscounted("keys"))?;
    usage.sessions =
        usage.sessions.checked_add_signed(sessions).ok_or_else(|| miscounted("sessions"))?;
    if added != removed {
        row.overhead = Some(row.overhead.unwrap_or_default().plus(added).minus(removed));
    }
    Ok(())
}

/// Adds replaced versions to a history. Returns the refusal of a new version if it was full before.
fn settle_history(
    buffer: &mut WriteBuffer<'_>,
    name: &[u8],
    row: &mut NamespaceRow,
    keyspace: Keyspace,
    growth: HistoryGrowth,
) -> Result<Option<Refusal>, StoreError> {
    let refusal = match history::exceeded(buffer, row, keyspace) {
        Some(limit) if growth.has_new_version => Some(history_exceeded(&text(name)?, limit)),
        _ => None,
    };
    if growth.replaced_bytes > 0 {
        history::add(buffer, name, row, keyspace, growth.replaced_bytes);
    }
    Ok(refusal)
}

/// Refuses a tenant's change of state that replaces instances or the locks of shards, while the
/// history of the name's namespace is full. No other quota applies to such a change.
pub(crate) fn check_history(buffer: &WriteBuffer<'_>, name: &str) -> Result<(), Error> {
    if buffer.counts_overhead()
        && buffer.rights.as_ref().is_some_and(|rights| !rights.is_administrator())
        && let Some((namespace, mut row)) = NamespaceRow::containing(buffer, name)?
        && let Some(limit) = history::exceeded(buffer, &mut row, Keyspace::Locks)
    {
        return Err(history_exceeded(namespace, limit).into());
    }
    Ok(())
}

fn history_exceeded(name: &str, limit: u64) -> Refusal {
    let message = format!(
        "namespace {name:?} has replaced {limit} bytes that the history still keeps: wait a minute, \
         or raise its quota of bytes"
    );
    quota_exceeded(name, "history", limit, message)
}

/// The refusal for events that have grown into the reserved part of a quota.
fn check_reserve(
    name: &[u8],
    row: &NamespaceRow,
    before: Usage,
) -> Result<Option<Refusal>, StoreError> {
    let mut both = row.byte_quotas().into_iter().zip(ByteQuota::both(row.quotas(), before));
    let found = both.find(|(new, old)| {
        new.limit > 0 && new.used > old.used.max(new.limit - reserved_bytes(new.limit))
    });
    let Some((ByteQuota { name: what, used, limit }, old)) = found else { return Ok(None) };
    let name = text(name)?;
    let reserved = reserved_bytes(limit);
    let remedy = match what {
        "bytes" => "give topics and streams a retention, trim or delete them",
        _ => "delete keys or queries, erase deleted streams",
    };
    let message = format!(
        "namespace {name:?} would have {used} {}{}, its quota is {limit}, and events must leave \
         {reserved} of that for locks and keys: {remedy}, or {}",
        unit(what),
        describe_overhead(row.total(), used),
        ask_to_raise(what)
    );
    let refusal = quota_exceeded(&name, what, limit, message);
    Ok(Some(refusal.with("needed", used - old.used).with("reserved", reserved)))
}

/// The unit of the quota with this name, for messages.
pub(crate) fn unit(quota: &str) -> &str {
    if quota == "non_event_bytes" { "bytes other than events" } else { quota }
}

/// The next step for the quota with this name.
pub(crate) fn ask_to_raise(quota: &str) -> String {
    let flag = quota.replace('_', "-");
    format!("ask an administrator to raise the quota with `quorate namespace update --{flag}`")
}

/// Explains the overhead if it is a large part of the `used` bytes.
fn describe_overhead(usage: Usage, used: u64) -> String {
    if usage.overhead_bytes <= used / 4 || usage.overhead_bytes > used {
        return String::new();
    }
    format!(
        " ({} are overhead, such as indexes, parked events, the state of queries and deleted streams that are not \
         erased)",
        usage.overhead_bytes
    )
}

/// The use of one quota before and after a command.
struct QuotaUse {
    /// The quota's name.
    what: &'static str,
    old: u64,
    used: u64,
    /// The limit; 0 is unlimited.
    quota: u64,
    is_bytes: bool,
}

/// The refusal for the first usage that has grown and is beyond its quota.
fn check_growth(
    buffer: &WriteBuffer<'_>,
    name: &[u8],
    row: &NamespaceRow,
    before: Usage,
) -> Result<Option<Refusal>, StoreError> {
    let after = row.total();
    let quotas = row.quotas();
    let bytes = row.byte_quotas().into_iter().zip(ByteQuota::both(quotas, before));
    let bytes = bytes.map(|(new, old)| QuotaUse {
        what: new.name,
        old: old.used,
        used: new.used,
        quota: new.limit,
        is_bytes: true,
    });
    let count = |what, old, used, quota| QuotaUse { what, old, used, quota, is_bytes: false };
    let mut all = bytes.chain([
        count("keys", before.keys, after.keys, quotas.keys()),
        count("sessions", before.sessions, after.sessions, quotas.sessions()),
    ]);
    let found = all.find(|usage| usage.quota > 0 && usage.used > usage.old.max(usage.quota));
    let Some(QuotaUse { what, old, used, quota, is_bytes }) = found else {
        if after.bytes <= before.bytes {
            return Ok(None);
        }
        // Deleting the new data would cause audit events that cannot be refused (`audit.rs`).
        return Ok(audit::refusal_at(audit::Use::Overdrawn, buffer, name, row));
    };
    let name = text(name)?;
    let detail = if is_bytes { describe_overhead(after, used) } else { String::new() };
    let raise = ask_to_raise(what);
    let message = format!(
        "namespace {name:?} would have {used} {}{detail}, and its quota is {quota}: free some, or \
         {raise}",
        unit(what)
    );
    let refusal = quota_exceeded(&name, what, quota, message);
    Ok(Some(if is_bytes { refusal.with("needed", used - old) } else { refusal }))
}

/// Stores a namespace whose usage or quotas have changed. If the bytes that its paused queries wait
/// for are free now, sets the timer that resumes them.
pub(crate) fn save_namespace(buffer: &mut WriteBuffer<'_>, name: &[u8], row: &mut NamespaceRow) {
    let mut awaited =
        row.byte_quotas().into_iter().zip([row.awaited_bytes, row.awaited_non_event_bytes]);
    if awaited.any(|(quota, bytes)| bytes > 0 && bytes <= quota.free_for_events()) {
        row.awaited_bytes = 0;
        row.awaited_non_event_bytes = 0;
        buffer.set_timer(buffer.now.after(RESUME_DELAY), TimerKind::QueryResume, name);
    }
    buffer.save(namespace_key(name), row);
}

/// Like [`settle`], but fails with its refusal.
pub(crate) fn enforce(buffer: &mut WriteBuffer<'_>) -> Result<(), Error> {
    settle(buffer)?.map_or(Ok(()), |exceeded| Err(exceeded.into()))
}

pub(crate) fn quota_exceeded(namespace: &str, quota: &str, limit: u64, message: String) -> Refusal {
    let refusal = refusal(Reason::QuotaExceeded, message);
    refusal.with("namespace", namespace).with("quota", quota).with("limit", limit)
}
