//! When the streams of each kind last lost events, so that a reader can check for gaps with one read.
//!
//! A kind is a prefix of a name that ends with `/`, or with the first `-` after one or after the start:
//! `shop/order-7-a` has the kinds `shop/` and `shop/order-`. The rows' keys
//! are hashes, so they keep no part of an erased name.
//!
//! These rows are never deleted, so the kinds of one namespace share a fixed number of them. A shared
//! row can only make a reader check although nothing of its own kind was removed.

use ring::digest::{SHA256, digest};

use super::stream::StreamRow;
use crate::core::{
    Key, Names, Table, View, WriteBuffer, access::names::namespace_of, rows::write_buffer,
};
use quorate_proto::{
    auth::v1::{Access, Kind},
    event::v1::Removals,
};
use quorate_store::StoreError;

/// The maximum number of kinds of a name that are recorded, shortest first. Each costs a row per
/// removal.
const KINDS_MAX: usize = 4;

/// How many rows a namespace has for its kinds with the same number of parts.
const NAMESPACE_KINDS_MAX: u16 = 1_024;

fn kinds(name: &str) -> impl Iterator<Item = &str> {
    let mut has_dash = false;
    let ends = name.match_indices(['/', '-']).filter(move |(_, separator)| {
        let is_dash = *separator == "-";
        let is_further_dash = is_dash && has_dash;
        has_dash = is_dash;
        !is_further_dash
    });
    ends.map(|(at, _)| &name[..=at]).take(KINDS_MAX)
}

fn key(kind: &str) -> Key {
    let table = Key::of(Table::Removals);
    let hash = digest(&SHA256, kind.as_bytes());
    let Some(namespace) = namespace_of(Kind::Stream, kind.as_bytes()) else {
        return table.raw(&hash.as_ref()[..16]);
    };
    // Short kinds are few, and must not share the rows of the many kinds of single objects.
    let depth = kinds(kind).count() as u8;
    let slot = u16::from_be_bytes([hash.as_ref()[0], hash.as_ref()[1]]) % NAMESPACE_KINDS_MAX;
    table.raw(&digest(&SHA256, namespace).as_ref()[..12]).u8(depth).raw(&slot.to_be_bytes())
}

/// The row for deletions whose kind is unknown. Only the conversion of a backup writes it.
pub(crate) fn unknown_kind_key() -> Key {
    Key::of(Table::Removals)
}

/// Records that a stream has lost events, and its last position if it was deleted; else 0.
pub(crate) fn note(
    buffer: &mut WriteBuffer<'_>,
    stream: &str,
    deleted_position: u64,
) -> Result<(), StoreError> {
    for key in kinds(stream).map(key) {
        let mut row = buffer.load::<Removals>(&key)?.unwrap_or_default();
        // The row stores a time, because a count would repeat after a restore.
        row.stamp = row.stamp.saturating_add(1).max(buffer.now.as_millis());
        row.last_deletion_position = row.last_deletion_position.max(deleted_position);
        buffer.save(key, &row);
    }
    Ok(())
}

/// Records that a stream has lost events without being deleted.
pub(super) fn record_removal(buffer: &mut WriteBuffer<'_>, stream: &str) -> Result<(), StoreError> {
    note(buffer, stream, 0)
}

/// Records that a stream was deleted, also in its row.
pub(super) fn record_deletion(
    buffer: &mut WriteBuffer<'_>,
    stream: &str,
    row: &mut StreamRow,
) -> Result<(), StoreError> {
    row.deleted_version = row.version;
    note(buffer, stream, row.last_position)
}

impl View {
    /// The removals of the longest kind of a prefix; `None` if it has no kind, or if the viewer may not read
    /// all streams of that kind.
    pub(super) fn removals(&self, prefix: &str) -> Result<Option<Removals>, StoreError> {
        let Some(kind) = kinds(prefix).last() else { return Ok(None) };
        let restricted = self.viewer().filter(|rights| rights.is_restricted());
        let readable = restricted.and_then(|rights| rights.set(Access::Read, Kind::Stream));
        let is_hidden = readable.is_some_and(|names| !names.covers(&Names::prefix(kind)));
        if is_hidden {
            return Ok(None);
        }
        let reader = &**self.reader();
        let mut removals = write_buffer::load::<Removals>(reader, &key(kind))?.unwrap_or_default();
        if let Some(unknown) = write_buffer::load::<Removals>(reader, &unknown_kind_key())? {
            removals.last_deletion_position =
                removals.last_deletion_position.max(unknown.last_deletion_position);
        }
        Ok(Some(removals))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Harness;
    use quorate_proto::{
        command::v1::command::Op,
        event::v1::{AppendRequest, DeleteStreamRequest, Event},
    };

    #[test]
    fn a_prefix_has_only_kinds_that_all_its_names_have() {
        let name = "my-own-shop/order-7-a/b/c/d";
        let all = Vec::from_iter(kinds(name));
        assert_eq!(all, ["my-", "my-own-shop/", "my-own-shop/order-", "my-own-shop/order-7-a/"]);
        for end in 0..name.len() {
            assert!(all.starts_with(&Vec::from_iter(kinds(&name[..end]))));
        }
    }

    #[test]
    fn a_deletion_counts_only_for_its_kinds() {
        let mut h = Harness::new();
        let delete = |h: &mut Harness, stream: &str| {
            let events = vec![Event { r#type: "T".to_owned(), ..Event::default() }];
            let stream = stream.to_owned();
            h.apply(Op::Append(AppendRequest {
                stream: stream.clone(),
                events,
                ..Default::default()
            }));
            let deleted =
                h.apply(Op::DeleteStream(DeleteStreamRequest { stream, ..Default::default() }));
            deleted.head.position.value()
        };
        let last = |h: &Harness, prefix| {
            h.view().removals(prefix).unwrap().map(|removals| removals.last_deletion_position)
        };
        let new = delete(&mut h, "shop/cart-1");
        let prefixes = ["order-", "shop/", "shop/cart-", "shop/cart-2", "shop/order-", "shop"];
        let expected = [Some(0), Some(new), Some(new), Some(new), Some(0), None];
        assert_eq!(prefixes.map(|prefix| last(&h, prefix)), expected);
    }
}
