//! Describes a range of rows in the terms of users: keys, revisions, streams and positions.

use crate::core::{Keyspace, Table};
use quorate_types::KeyRange;

/// How much of a name is shown, in bytes.
const QUOTED_BYTES_MAX: usize = 1_024;

/// Describes a range of rows, such as a damaged one. The text may have the names of any namespace.
#[must_use]
pub fn describe_rows(range: &KeyRange) -> String {
    let parts = Table::all().filter_map(|table| {
        let byte = [table as u8];
        let whole = KeyRange::prefix(&byte);
        let is_below = range.end.as_ref().is_some_and(|end| *end <= whole.start);
        let is_above = whole.end.is_some_and(|end| end <= range.start);
        let start = range.start.strip_prefix(&byte).unwrap_or_default();
        let end = range.end.as_ref().and_then(|end| end.strip_prefix(&byte));
        (!is_below && !is_above).then(|| describe_part(table, start, end))
    });
    match &Vec::from_iter(parts)[..] {
        [] => "no rows".to_owned(),
        [one] => one.clone(),
        [first, .., last] => format!("the rows from {first} through {last}"),
    }
}

/// The bounds are without the table's byte.
fn describe_part(table: Table, start: &[u8], end: Option<&[u8]>) -> String {
    let user = [Keyspace::User.byte()];
    match table {
        Table::Current if start.first().is_none_or(|byte| [*byte] == user) => {
            let last = end.and_then(|end| end.strip_prefix(&user));
            let others =
                if last.is_some() || end == Some(&[user[0] + 1][..]) { "" } else { OTHERS };
            format!("the keys {}{others}", names(start.get(1..).unwrap_or_default(), last))
        }
        Table::Current => {
            "a part of the index of locks, instances, members, documents and shards".into()
        }
        Table::KvChange => {
            format!("the values of keys written at {}", numbers("revision", start, end))
        }
        Table::Change => {
            let revisions = numbers("coordination revision", start, end);
            format!("the locks, instances, members, documents and shards written at {revisions}")
        }
        // The row of an append is stored under its last position.
        Table::Event if start.len() == 8 => {
            format!(
                "the events at {}, with the rest of their appends",
                numbers("position", start, end)
            )
        }
        Table::Event => format!("the events at {}", numbers("position", start, end)),
        Table::Stream => format!("the streams {}", names(start, end)),
        Table::Lock => format!("the locks {}", names(start, end)),
        Table::Group => format!("the consumer groups {}", names(start, end)),
        Table::Session => format!("the sessions with {}", numbers("id", start, end)),
        _ => format!("the table {table:?} {}", names(start, end)),
    }
}

const OTHERS: &str = ", and a part of the index of locks and other objects";

/// A name as text in quotes, with escapes for other bytes.
pub(super) fn quoted(name: &[u8]) -> String {
    if name.len() > QUOTED_BYTES_MAX {
        return quoted(&name[..QUOTED_BYTES_MAX]) + "...";
    }
    match core::str::from_utf8(name) {
        Ok(text) => format!("{text:?}"),
        Err(_) => format!("\"{}\"", name.escape_ascii()),
    }
}

/// A bound that ends with a zero is the first one after a name.
fn names(start: &[u8], end: Option<&[u8]>) -> String {
    let start = match start.strip_suffix(&[0]) {
        _ if start.is_empty() => "from the first".to_owned(),
        Some(name) => format!("after {}", quoted(name)),
        None => format!("from {}", quoted(start)),
    };
    match end.map(|end| (end, end.strip_suffix(&[0]))) {
        None => format!("{start} through the last"),
        Some((_, Some(name))) => format!("{start} through {}", quoted(name)),
        Some((end, None)) => format!("{start} and before {}", quoted(end)),
    }
}

/// The numbers with which the keys of a range can begin.
fn numbers(noun: &str, start: &[u8], end: Option<&[u8]>) -> String {
    let number = |key: &[u8]| key.first_chunk().map(|bytes| u64::from_be_bytes(*bytes));
    // A number and a zero is the first bound after the key that has only this number.
    let first = number(start).map_or(1, |first| first.saturating_add((start.len() == 9).into()));
    match end.and_then(|end| Some(number(end)?.saturating_sub((end.len() == 8).into()))) {
        None => format!("{noun}s from {first} on"),
        Some(last) if last <= first => format!("{noun} {first}"),
        Some(last) => format!("{noun}s {first} to {last}"),
    }
}
