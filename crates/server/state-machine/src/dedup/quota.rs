//! What the quota of a namespace allows its remembered requests.
//!
//! A tenant cannot delete the outcomes of UUIDs, so they have a share as large as the quota. Those of
//! sequence numbers count against the quota itself.

use crate::core::{
    Error, WriteBuffer, command,
    request_id::RequestId,
    tenant::{
        rows::{ByteQuota, NamespaceRow},
        usage::{quota_exceeded, unit},
    },
};
use quorate_proto::command::v1::{Outcome, command::Op, outcome::Result as Answer};
use quorate_store::StoreError;

/// An outcome of up to this many bytes is kept at any usage.
const ALWAYS_KEPT_BYTES: u64 = 256;

/// The share of the outcomes of UUIDs for smaller quotas, in bytes.
const WINDOW_BYTES_MIN: u64 = 1 << 20;

/// How far a sequence may be ahead of its low-water mark at any usage.
const ALWAYS_OPEN_SEQUENCES: u64 = 16;

/// The namespace of the caller.
fn home<'a>(buffer: &'a WriteBuffer<'_>) -> Result<Option<(&'a str, NamespaceRow)>, StoreError> {
    if !buffer.counts_overhead() {
        return Ok(None);
    }
    let home = buffer.rights.as_ref().and_then(|rights| rights.home());
    let Some(home) = home else { return Ok(None) };
    Ok(NamespaceRow::load(buffer, home.name.as_bytes())?.map(|row| (&*home.name, row)))
}

/// Whether an outcome of this many bytes may be kept, in a window that has `window_bytes`.
pub(super) fn keeps(
    buffer: &WriteBuffer<'_>,
    id: RequestId,
    window_bytes: u64,
    outcome: &Outcome,
    bytes: u64,
) -> Result<bool, StoreError> {
    // A holder needs its token to release the lock.
    if bytes <= ALWAYS_KEPT_BYTES || matches!(outcome.result, Some(Answer::Acquire(_))) {
        return Ok(true);
    }
    let Some((_, row)) = home(buffer)? else { return Ok(true) };
    Ok(match (id, row.share_bytes()) {
        (_, 0) => true,
        (RequestId::Uuid(_), quota) => window_bytes + bytes <= quota.max(WINDOW_BYTES_MIN),
        (RequestId::Sequence { .. }, _) => bytes <= row.free_bytes(),
    })
}

/// Whether to remember an executed command. Refuses one that has freed or ended nothing, if a full
/// namespace would have to remember it beside many others of its session.
pub(crate) fn admit_sequence(
    buffer: &WriteBuffer<'_>,
    op: &Op,
    id: RequestId,
) -> Result<bool, Error> {
    if !buffer.has_freed
        && let RequestId::Sequence { sequence, low_water, .. } = id
        && sequence - low_water >= ALWAYS_OPEN_SEQUENCES
        && let Some((name, row)) = home(buffer)?.filter(|(_, row)| row.free_bytes() == 0)
    {
        let ByteQuota { name: what, limit: quota, .. } = row.tightest(ByteQuota::free);
        if command::of(op).policy().rate.spares_freeing() && buffer.has_changed()? {
            // Events can be fetched and settled without end. A repeated settlement changes nothing.
            let has_space = row.byte_quotas().iter().all(|quota| {
                quota.limit == 0 || quota.used / 2 < quota.limit.max(WINDOW_BYTES_MIN)
            });
            return Ok(has_space || !matches!(op, Op::Settle(_)));
        }
        let message = format!(
            "namespace {name:?} has used its quota of {quota} {}, so a session keeps only \
             {ALWAYS_OPEN_SEQUENCES} outcomes: raise the low-water mark of the request id, or free some bytes",
            unit(what)
        );
        return Err(quota_exceeded(name, what, quota, message).into());
    }
    Ok(true)
}
