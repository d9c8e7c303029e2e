//! Committed entries as rows, so that a replay can fetch those that its own log cannot read.
//!
//! Members whose appliers have all stopped cannot cut their damaged logs, and need replays most. The key
//! of an entry is its index after a byte that no table has.

use bytes::Bytes;
use prost::Message as _;

use super::ranges;
use crate::wire::raft::{entry_from_pb, entry_to_pb};
use quorate_proto::raft::v1::{
    self as pb,
    repair_request::{Part, Row},
};
use quorate_raft::Entry;
use quorate_store::Replacement;
use quorate_types::{KeyRange, LogIndex};

const PREFIX: &[u8] = b"\xff";

fn key(index: LogIndex) -> Bytes {
    [PREFIX, &index.value().to_be_bytes()[..]].concat().into()
}

/// The entry that a key names; `None` for the key of a row of the state.
pub(super) fn index(key: &[u8]) -> Option<LogIndex> {
    Some(LogIndex::new(u64::from_be_bytes(key.strip_prefix(PREFIX)?.try_into().ok()?)))
}

/// The keys of the entries from `first` through `last`.
pub(super) fn range(first: LogIndex, last: LogIndex) -> KeyRange {
    KeyRange { start: key(first), end: Some(key(last.next())) }
}

/// Encodes consecutive entries; `None` if there are none.
pub(super) fn to_part(entries: &[Entry]) -> Option<Part> {
    let range = ranges::to_wire(&range(entries.first()?.index, entries.last()?.index));
    let row = |entry: &Entry| Row {
        key: key(entry.index),
        value: entry_to_pb(entry).encode_to_vec().into(),
    };
    Some(Part { range: Some(range), rows: entries.iter().map(row).collect() })
}

/// The entries in fetched parts; none if these are rows of the state.
pub(super) fn from_parts(parts: &[Replacement]) -> Vec<Entry> {
    let decode = |(key, value): &(Bytes, Bytes)| {
        entry_from_pb(index(key)?, &pb::Entry::decode(value.clone()).ok()?).ok()
    };
    parts.iter().flat_map(|part| &part.rows).map_while(decode).collect()
}
