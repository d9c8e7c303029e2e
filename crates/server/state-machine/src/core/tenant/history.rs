//! Bounds the replaced versions that one namespace keeps in the history.
//!
//! The history is retained by its number of revisions, so one key with large values could fill the
//! disks. A namespace may keep as many bytes of replaced versions as its quota of bytes. At half of
//! that, a timer compacts what is there then; at the limit, new versions are refused until it has.
//! That includes new rows, because nothing refuses the deletion that moves them to the history.

use crate::core::{
    rows::{effect::Keyspace, tables::Fields, write_buffer::WriteBuffer},
    tenant::rows::{History, NamespaceRow, namespace_key},
    timers::TimerKind,
};
use quorate_store::StoreError;
use quorate_types::{Duration, LogTime, Revision};

/// How long the history stays before such a compaction, so that watches of others can catch up.
const HISTORY_KEPT: Duration = Duration::from_secs(60);

fn limit(buffer: &WriteBuffer<'_>, row: &NamespaceRow) -> Option<u64> {
    let quota = row.share_bytes();
    (quota > 0).then(|| quota.max(buffer.config.shares.history_bytes))
}

/// The limit, if a history is beyond it. Without a timer it counts as within: a refused command
/// would set none.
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
    let head = &buffer.head;
    let through = head.revision_of(keyspace).value();
    if !history.is_due && history.older_through <= head.compact_revision_of(keyspace).value() {
        *history = History { older: history.newer, older_through: through, ..History::default() };
    }
    history.newer += bytes;
    let kept = history.older + history.newer;
    if kept > limit / 2 && !history.is_due {
        *history = History { older: kept, older_through: through, newer: 0, is_due: true };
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
        add(buffer, name, &mut row, keyspace, 0);
        buffer.save(namespace_key(name), &row);
    }
    Ok(())
}
