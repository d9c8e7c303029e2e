//! When the streams of each kind last lost events, so that a reader can check for gaps with one read.
//!
//! A kind is a prefix of a name that ends with `/`, or with the first `-` after one or after the start:
//! `shop/order-7-a` has the kinds `shop/` and `shop/order-`. The rows begin at feature level 2. Their keys
//! are hashes, so they keep no part of an erased name.
//!
//! These rows are never deleted, so the kinds of one namespace share a fixed number of them. A shared
//! row can only make a reader check although nothing of its own kind was removed.

use ring::digest::{SHA256, digest};

use super::{notices, stream::StreamRow};
use crate::core::{
    Key, Names, Table, View, WriteBuffer,
    access::names::namespace_of,
    rows::{head, write_buffer},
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
        !(core::mem::replace(&mut has_dash, is_dash) && is_dash)
    });
    ends.map(|(at, _)| &name[..=at]).take(KINDS_MAX)
}

fn key(kind: &str) -> Key {
    let (table, hash) = (Key::of(Table::Removals), digest(&SHA256, kind.as_bytes()));
    let Some(namespace) = namespace_of(Kind::Stream, kind.as_bytes()) else {
        return table.raw(&hash.as_ref()[..16]);
    };
    // Short kinds are few, and must not share the rows of the many kinds of single objects.
    let depth = kinds(kind).count() as u8;
    let slot = u16::from_be_bytes([hash.as_ref()[0], hash.as_ref()[1]]) % NAMESPACE_KINDS_MAX;
    table.raw(&digest(&SHA256, namespace).as_ref()[..12]).u8(depth).raw(&slot.to_be_bytes())
}

/// The row for the deletions before level 2, which may have been of any kind.
fn earlier_key() -> Key {
    Key::of(Table::Removals)
}

/// Records that a stream has lost events, and its last position if it was deleted; else 0.
pub(crate) fn note(
    buffer: &mut WriteBuffer<'_>,
    stream: &str,
    deleted_position: u64,
) -> Result<(), StoreError> {
    if !buffer.has_level(2) {
        return Ok(());
    }
    for key in kinds(stream).map(key) {
        let mut row = buffer.load::<Removals>(&key)?.unwrap_or_default();
        // The row stores a time, because a count would repeat after a restore.
        row.stamp = row.stamp.saturating_add(1).max(buffer.now.as_millis());
        row.last_deletion_position = row.last_deletion_position.max(deleted_position);
        buffer.save(key, &row);
    }
    Ok(())
}

/// Records that a stream was deleted, also in its row.
pub(super) fn record_deletion(
    buffer: &mut WriteBuffer<'_>,
    stream: &str,
    row: &mut StreamRow,
) -> Result<(), StoreError> {
    if buffer.has_level(2) {
        row.deleted_version = row.version;
    }
    note(buffer, stream, row.last_position)
}

/// Keeps the position of the last notice of level 1. Call it before each new notice.
pub(crate) fn record_level_1_position(buffer: &mut WriteBuffer<'_>) -> Result<(), StoreError> {
    if buffer.has_level(2) && buffer.get(&earlier_key())?.is_none() {
        let last_deletion_position = notices::position_of(buffer, buffer.head.notices)?;
        buffer.save(earlier_key(), &Removals { last_deletion_position, stamp: 1 });
    }
    Ok(())
}

impl View {
    /// The removals of the longest kind of a prefix; `None` if it has no kind, if the viewer may not read
    /// all streams of that kind, or below level 2.
    pub(super) fn removals(&self, prefix: &str) -> Result<Option<Removals>, StoreError> {
        let Some(kind) = kinds(prefix).last() else { return Ok(None) };
        let restricted = self.viewer().filter(|rights| rights.is_restricted());
        let readable = restricted.and_then(|rights| rights.set(Access::Read, Kind::Stream));
        let is_hidden = readable.is_some_and(|names| !names.covers(&Names::prefix(kind)));
        let reader = &**self.reader();
        let (head, counters) = head::load(reader)?;
        if is_hidden || counters.format < 2 {
            return Ok(None);
        }
        let earlier = match write_buffer::load::<Removals>(reader, &earlier_key())? {
            Some(earlier) => earlier.last_deletion_position,
            None => notices::position_of(reader, head.notices)?,
        };
        let mut removals = write_buffer::load::<Removals>(reader, &key(kind))?.unwrap_or_default();
        removals.last_deletion_position = removals.last_deletion_position.max(earlier);
        Ok(Some(removals))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Harness;
    use quorate_proto::{
        command::v1::{RaiseStateFormat, command::Op},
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
    fn a_deletion_counts_for_its_kinds_and_one_of_level_1_for_all() {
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
        let old = delete(&mut h, "old-1");
        assert_eq!(last(&h, "order-"), None);
        h.apply(Op::RaiseStateFormat(RaiseStateFormat { state_format: 2 }));
        assert_eq!(last(&h, "order-"), Some(old));
        let new = delete(&mut h, "shop/cart-1");
        let prefixes = ["order-", "shop/", "shop/cart-", "shop/cart-2", "shop/order-", "shop"];
        let expected = [Some(old), Some(new), Some(new), Some(new), Some(old), None];
        assert_eq!(prefixes.map(|prefix| last(&h, prefix)), expected);
    }
}
