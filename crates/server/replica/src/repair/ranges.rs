//! Sets of keys, as ascending ranges without overlaps, and their form in messages.

use quorate_proto::raft::v1::repair_request::Range;
use quorate_types::KeyRange;

/// A list in a message ends with the range that reaches this size.
const LISTED_BYTES: usize = 256 << 10;

pub(super) fn to_wire(range: &KeyRange) -> Range {
    Range { start: range.start.clone(), end: range.end.clone().unwrap_or_default() }
}

/// The first ranges, as far as one message takes them: at most `count_max`, and fewer with long keys.
pub(super) fn first_to_wire(ranges: &[KeyRange], count_max: usize) -> Vec<Range> {
    let mut bytes = 0;
    let fits = |range: &Range| {
        let has_space = bytes < LISTED_BYTES;
        bytes += range.start.len() + range.end.len();
        has_space
    };
    ranges.iter().take(count_max).map(to_wire).take_while(fits).collect()
}

pub(super) fn from_wire(range: &Range) -> KeyRange {
    KeyRange {
        start: range.start.clone(),
        end: Some(range.end.clone()).filter(|end| !end.is_empty()),
    }
}

/// The keys that are in both sets.
pub(super) fn intersect(ours: &[KeyRange], theirs: &[KeyRange]) -> Vec<KeyRange> {
    let common = |one: &KeyRange, other: &KeyRange| KeyRange {
        start: (&one.start).max(&other.start).clone(),
        end: one.end.iter().chain(&other.end).min().cloned(),
    };
    let pairs = ours.iter().flat_map(|one| theirs.iter().map(move |other| common(one, other)));
    pairs.filter(|range| !range.is_empty()).collect()
}

/// The keys of a set that are not in a range.
pub(super) fn subtract(ranges: &[KeyRange], hole: &KeyRange) -> Vec<KeyRange> {
    let below = KeyRange { start: bytes::Bytes::new(), end: Some(hole.start.clone()) };
    let above = hole.end.clone().map(|start| KeyRange { start, end: None });
    intersect(ranges, &Vec::from_iter([below].into_iter().chain(above)))
}

/// Whether one range of a set contains another range.
pub(super) fn covers(ranges: &[KeyRange], inner: &KeyRange) -> bool {
    let before = &ranges[..ranges.partition_point(|range| range.start <= inner.start)];
    before.last().is_some_and(|range| match (&range.end, &inner.end) {
        (Some(outer), Some(inner)) => inner <= outer,
        (outer, _) => outer.is_none(),
    })
}
