//! The full hash of the state in blocks of bounded size, for the scrub (decision 27).
//!
//! The blocks begin with the history of changes and wrap around at the end of the store, so that the
//! first difference is the oldest revision of a counter that differs. Damaged rows are hashed like
//! any others.

use bytes::Bytes;
use xxhash_rust::xxh3::{Xxh3, xxh3_64};

use super::describe::describe_rows;
use crate::core::{
    Fields, Key, Keyspace, Table, View,
    rows::{
        head::Head,
        keyspace::ChangeRow,
        view::{hex, update},
    },
};
use quorate_proto::raft::v1::{ScrubStepResponse, ScrubbedRow};
use quorate_store::StoreError;
use quorate_types::KeyRange;

/// A block ends with the row that reaches this size.
const BLOCK_BYTES: u64 = 512 << 10;
/// What a row counts beyond its content.
const ROW_BYTES: usize = 128;
const FIRST: &[u8] = &[Table::Change as u8];

impl View {
    /// Hashes about 512 KiB of rows from `start` on, which is empty or the `next` of a block, and
    /// lists the rows if `list` is set.
    pub fn scrub_block(&self, start: &[u8], list: bool) -> Result<ScrubStepResponse, StoreError> {
        let start = if start.is_empty() { FIRST } else { start };
        let end = (start < FIRST).then_some(FIRST);
        let next = Bytes::from_static(if end.is_some() { &[] } else { &[0] });
        let mut block = ScrubStepResponse { next, ..Default::default() };
        let revision = self.head().map_or(0, |head| head.kv_revision().value());
        let mut hash = Xxh3::new();
        for row in self.reader().scan(start, end) {
            let (key, value) = row?;
            update(&mut hash, &key, &value);
            block.count += 1;
            block.size_bytes += (key.len() + value.len() + ROW_BYTES) as u64;
            if list {
                let mut row = ScrubbedRow {
                    row: key.clone(),
                    hash: xxh3_64(&value),
                    value: value.clone(),
                    revision,
                    ..Default::default()
                };
                // A malformed row is described as far as possible.
                let _ = describe(&key, &value, &mut row);
                block.rows.push(row);
            }
            if block.size_bytes >= BLOCK_BYTES {
                block.next = [&key[..], &[0]].concat().into();
                break;
            }
        }
        Ok(ScrubStepResponse { hash: hex(&hash), ..block })
    }
}

fn describe(key: &Bytes, value: &Bytes, row: &mut ScrubbedRow) -> Result<(), StoreError> {
    let is = |table| key.first() == Some(&(table as u8));
    let mut fields = Fields::of_key(key);
    if is(Table::Change) || is(Table::KvChange) {
        row.revision = fields.u64()?;
        let change = ChangeRow::decode(key, value.clone())?;
        if change.keyspace == Keyspace::User {
            row.key = change.kv()?.key;
        }
    } else if is(Table::Event) {
        row.position = fields.u64()?;
    } else if is(Table::Waypoint) {
        (row.key, row.revision) = (fields.name()?, fields.u64()?);
    } else if is(Table::Current) && fields.u8()? == Keyspace::User.byte() {
        row.key = Bytes::copy_from_slice(fields.rest());
    }
    Ok(())
}

/// Describes a range of rows to a caller that may not read all names.
#[must_use]
pub fn describe_without_names(range: &KeyRange) -> String {
    let is_one_table = range.end.as_ref().is_some_and(|end| end.first() == range.start.first());
    match range.start.first().map(|byte| Table::from_byte(*byte)) {
        // Their keys are revisions and positions.
        Some(Ok(Table::Change | Table::KvChange | Table::Event)) if is_one_table => {
            describe_rows(range)
        }
        Some(Ok(Table::Current)) => "some rows of the index of keys".to_owned(),
        Some(Ok(table)) => format!("some rows of the table {table:?}"),
        Some(Err(_)) | None => "some rows of the state".to_owned(),
    }
}

/// Moves the start of a block past the changes or events that were written since a scrub `began`, so
/// that it ends even if they are written faster than it reads.
#[must_use]
pub fn skip_newer_rows(start: Bytes, began: &Head, now: &Head) -> Bytes {
    let changes = (Table::Change, began.revision.value(), now.revision.value());
    let keys = (Table::KvChange, began.kv_revision().value(), now.kv_revision().value());
    let events = (Table::Event, began.position.value(), now.position.value());
    for (table, old, new) in [changes, keys, events] {
        let after = |number: u64| Key::of(table).u64(number.saturating_add(1)).bytes();
        if (after(old)..after(new)).contains(&start) {
            return after(new);
        }
    }
    start
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Harness;

    fn scrubbed(view: &View, began: &Head) -> Vec<Bytes> {
        let (mut rows, mut start) = (Vec::new(), Bytes::new());
        loop {
            let block = view.scrub_block(&start, true).unwrap();
            rows.extend(block.rows.into_iter().map(|row| row.row));
            start = skip_newer_rows(block.next, began, &view.head().unwrap());
            if start.is_empty() {
                rows.sort();
                return rows;
            }
        }
    }

    #[test]
    fn blocks_cover_every_row_once_except_for_newer_changes() {
        let mut harness = Harness::new();
        let began = harness.view().head().unwrap();
        for key in ["a", "b", "c", "d", "e"] {
            harness.put(key, &"x".repeat(300_000));
        }
        let view = harness.view();
        let all: Vec<_> = view.reader().scan(&[], None).map(|row| row.unwrap().0).collect();
        assert_eq!(scrubbed(&view, &view.head().unwrap()), all);
        assert_eq!(scrubbed(&view, &began).len(), all.len() - 3);
    }
}
