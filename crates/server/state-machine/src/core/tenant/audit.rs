//! The share of a namespace in the audit log: as many bytes a day as its quota of bytes (decision 57).
//!
//! The share refills evenly, so no namespace stays at it. No event is ever omitted: the command is
//! refused instead. Deletions cannot be refused, so at twice its share a namespace can create nothing
//! that it could delete.

use crate::core::{
    access::names::namespace_of,
    error::Error,
    rows::write_buffer::WriteBuffer,
    tenant::rows::{NamespaceRow, namespace_key},
};
use quorate_proto::{
    auth::v1::Kind,
    command::v1::{Reason, Refusal},
    refusal,
};
use quorate_store::StoreError;

/// The time in which a share refills, in milliseconds.
const REFILL_MS: u128 = 86_400_000;

/// How many shares are counted at most, so that a large deletion stops writes for at most a day.
const COUNTED_SHARES_MAX: u64 = 3;

/// How many shares a namespace has used.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Use {
    /// Audited commands are refused, unless they delete or end something.
    Full = 1,
    /// Commands that add data are refused too, as are those that can end something repeatedly.
    Overdrawn = 2,
}

/// A namespace's share of the audit log and its used part, in bytes.
struct Balance {
    share: u64,
    used: u64,
}

/// The balance at the entry's time; `None` if the namespace has no quota of bytes.
fn balance(buffer: &WriteBuffer<'_>, row: &NamespaceRow) -> Option<Balance> {
    let share =
        Some(row.share_bytes()).filter(|quota| *quota > 0)?.max(buffer.config.shares.audit_bytes);
    let elapsed_ms = buffer.now.as_millis().saturating_sub(row.audited_ms);
    let refilled = u128::from(share) * u128::from(elapsed_ms) / REFILL_MS;
    let counted = row.audit_bytes.min(share.saturating_mul(COUNTED_SHARES_MAX));
    let used = counted.saturating_sub(refilled.try_into().unwrap_or(u64::MAX));
    Some(Balance { share, used })
}

/// The refusal for a namespace whose use has reached `limit`; `None` below it.
pub(crate) fn refusal_at(
    limit: Use,
    buffer: &WriteBuffer<'_>,
    name: &[u8],
    row: &NamespaceRow,
) -> Option<Refusal> {
    if row.audit_bytes == 0 {
        return None;
    }
    let Balance { share, used } = balance(buffer, row)?;
    let excess = used.checked_sub(share.saturating_mul(limit as u64))?;
    // The time until the excess has refilled, rounded up.
    let minutes = u128::from(excess) * REFILL_MS / u128::from(share) / 60_000 + 1;
    let name = String::from_utf8_lossy(name);
    let message = format!(
        "namespace {name:?} has caused {used} bytes of audit events, and its share is {share} a day: \
         wait {minutes} min, or ask an administrator to raise its quota of bytes with \
         `quorate namespace update`"
    );
    let refusal = refusal(Reason::QuotaExceeded, message).with("namespace", name);
    Some(refusal.with("quota", "audit").with("limit", share))
}

/// The namespace that an event of a user of `home` counts for: that of its object, as for quotas, or
/// else `home`. The events of other callers count for none.
fn charged<'a>(
    buffer: &WriteBuffer<'_>,
    home: &'a str,
    object: &'a str,
) -> Result<Option<(&'a [u8], NamespaceRow)>, StoreError> {
    if home.is_empty() {
        return Ok(None);
    }
    let names = namespace_of(Kind::Lock, object.as_bytes()).into_iter().chain([home.as_bytes()]);
    for name in names {
        if let Some(row) = NamespaceRow::load(buffer, name)? {
            return Ok(Some((name, row)));
        }
    }
    Ok(None)
}

/// Refuses the current command, whose event has this object, if its namespace has reached `limit`.
pub(crate) fn check(buffer: &WriteBuffer<'_>, object: &str, limit: Use) -> Result<(), Error> {
    let charged = charged(buffer, buffer.share_owner(), object)?;
    let refusal = charged.and_then(|(name, row)| refusal_at(limit, buffer, name, &row));
    refusal.map_or(Ok(()), |refusal| Err(refusal.into()))
}

/// Lets the caller's namespace cause one event a second while it is overdrawn.
pub(crate) fn check_pace(buffer: &WriteBuffer<'_>) -> Result<(), Error> {
    // The empty object is in no namespace, so the caller's own is charged.
    match charged(buffer, buffer.share_owner(), "")? {
        Some((_, row)) if buffer.now.as_millis().saturating_sub(row.audited_ms) >= 1_000 => Ok(()),
        _ => check(buffer, "", Use::Overdrawn),
    }
}

/// Counts an event of a user of `home`.
pub(crate) fn charge(
    buffer: &mut WriteBuffer<'_>,
    home: &str,
    object: &str,
    bytes: u64,
) -> Result<(), StoreError> {
    if let Some((name, mut row)) = charged(buffer, home, object)?
        && let Some(Balance { used, .. }) = balance(buffer, &row)
    {
        row.audit_bytes = used + bytes;
        row.audited_ms = buffer.now.as_millis();
        buffer.save(namespace_key(name), &row);
    }
    Ok(())
}
