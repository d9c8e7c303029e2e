//! Bounds the replaced versions that one namespace keeps in the history.
//!
//! The cluster's retention may count revisions or time, so one key with large values could fill the
//! disks. A namespace may keep as many bytes of replaced versions as its quota of bytes. At half of
//! that, a timer compacts what is there then; at the limit, new versions are refused until it has.
//! That includes new rows, because nothing refuses the deletion that moves them to the history.
//!
//! Sizes are not recorded by revision. A [`History`] counts two generations instead: the bytes that
//! were replaced up to one revision, and those replaced since. The older generation is forgotten
//! once a compaction has passed that revision, so their sum is an upper bound.

use crate::core::{
    rows::{effect::Keyspace, tables::Fields, write_buffer::WriteBuffer},
    tenant::rows::{History, NamespaceRow, namespace_key},
    timers::TimerKind,
};
use quorate_store::StoreError;
use quorate_types::{Duration, LogTime, Revision};

/// How long the history stays before such a compaction, so that watches of others can catch up.
const HISTORY_KEPT: Duration = Duration::from_secs(60);

/// The bytes that each history of a namespace may keep; `None` if it has no quota of bytes.
fn limit(buffer: &WriteBuffer<'_>, row: &NamespaceRow) -> Option<u64> {
    let quota = row.share_bytes();
    (quota > 0).then(|| quota.max(buffer.config.shares.history_bytes))
}

/// The limit, if a history is beyond it and a compaction is scheduled. Without a scheduled one, the
/// next write must be accepted: a refused command sets no timer, so the history would stay full.
pub(crate) fn exceeded(
    buffer: &WriteBuffer<'_>,
    row: &mut NamespaceRow,
    keyspace: Keyspace,
) -> Option<u64> {
    let limit = limit(buffer, row)?;
    let history = row.history(keyspace);
    (history.is_due && history.older + history.newer > limit).then_some(limit)
}

/// Adds replaced bytes in a part of the keyspace.
pub(crate) fn add(
    buffer: &mut WriteBuffer<'_>,
    name: &[u8],
    row: &mut NamespaceRow,
    keyspace: Keyspace,
    bytes: u64,
) {
    let Some(limit) = limit(buffer, row) else { return };
    let history = row.history(keyspace);
    rotate_if_compacted(buffer, history, keyspace);
    history.newer += bytes;
    schedule_if_half_full(buffer, name, history, keyspace, limit);
}

/// Forgets the older generation if a compaction has removed it. The newer one takes its place.
fn rotate_if_compacted(buffer: &WriteBuffer<'_>, history: &mut History, keyspace: Keyspace) {
    let is_compacted = history.older_through <= buffer.head.compact_revision_of(keyspace).value();
    // A pending timer compacts up to `older_through`, so that must not move meanwhile.
    if is_compacted && !history.is_due {
        history.older = history.newer;
        history.older_through = buffer.head.revision_of(keyspace).value();
        history.newer = 0;
    }
}

/// Beyond half of the limit, moves all bytes to the older generation and sets a timer to compact it.
fn schedule_if_half_full(
    buffer: &mut WriteBuffer<'_>,
    name: &[u8],
    history: &mut History,
    keyspace: Keyspace,
    limit: u64,
) {
    let kept = history.older + history.newer;
    if kept > limit / 2 && !history.is_due {
        let older_through = buffer.head.revision_of(keyspace).value();
        *history = History { older: kept, older_through, newer: 0, is_due: true };
        let key = [&[keyspace.byte()], name].concat();
        buffer.set_timer(buffer.now.after(HISTORY_KEPT), TimerKind::NamespaceHistory, &key);
    }
}

/// Handles the timer that [`add`] has set: compacts the versions that were replaced until then.
pub(crate) fn compact(
    buffer: &mut WriteBuffer<'_>,
    key: &[u8],
    deadline: LogTime,
) -> Result<(), StoreError> {
    buffer.clear_timer(deadline, TimerKind::NamespaceHistory, key);
    let mut fields = Fields::of_value(key);
    let keyspace = Keyspace::from_byte(fields.u8()?)?;
    let name = fields.rest();
    let Some(mut row) = NamespaceRow::load(buffer, name)? else { return Ok(()) };
    let history = row.history(keyspace);
    if core::mem::take(&mut history.is_due) {
        let through = Revision::new(history.older_through).min(buffer.head.revision_of(keyspace));
        buffer.head.compact(keyspace, through.max(buffer.head.compact_revision_of(keyspace)));
        if let Some(limit) = limit(buffer, &row) {
            let history = row.history(keyspace);
            rotate_if_compacted(buffer, history, keyspace);
            // The versions that were replaced while the timer ran may already need the next one.
            schedule_if_half_full(buffer, name, history, keyspace, limit);
        }
        buffer.save(namespace_key(name), &row);
    }
    Ok(())
}
