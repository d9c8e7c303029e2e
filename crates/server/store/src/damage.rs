//! Reads the rows around damaged ranges, and names those ranges.

use bytes::Bytes;

use crate::{Damage, Reader, Row, Rows, StoreError};
use quorate_types::KeyRange;

/// An item of [`scan_readable`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Found {
    /// A row.
    Row(Row),
    /// A part of the range of which nothing is known.
    Unreadable(Damage),
}

/// The rows of a range and its unreadable parts, ascending and without overlaps. A key that is in
/// neither has no row. The scan ends after an error that is not damage.
pub fn scan_readable<'a>(
    reader: &'a dyn Reader,
    range: &KeyRange,
) -> impl Iterator<Item = Result<Found, StoreError>> + use<'a> {
    // A stack: damage splits the rest of a range into three steps, which are pushed in reverse.
    let mut steps = vec![Step::Scan(range.clone())];
    let mut scan = None::<(Rows<'a>, KeyRange)>;
    let mut last = None::<Bytes>;
    core::iter::from_fn(move || {
        loop {
            let (mut rows, mut range) = match scan.take() {
                Some(scan) => scan,
                None => match steps.pop()? {
                    Step::Scan(range) => (reader.scan(&range.start, range.end.as_deref()), range),
                    Step::Report(damage) => return Some(Ok(Found::Unreadable(damage))),
                },
            };
            let row = rows.next();
            let returned = last.take();
            let error = match row {
                None => continue,
                Some(Ok(row)) => {
                    scan = Some((rows, range));
                    last = Some(row.0.clone());
                    return Some(Ok(Found::Row(row)));
                }
                Some(Err(error)) => error,
            };
            range.start = returned.map_or(range.start, |key| successor(&key));
            let Some(part) = error.damaged_range().and_then(|part| intersection(part, &range))
            else {
                steps.clear();
                return Some(Err(error));
            };
            // A reader that combines others may fail before it has returned all rows below the damage.
            let below = KeyRange { start: range.start, end: Some(part.start.clone()) };
            steps.extend(
                part.end.clone().map(|start| Step::Scan(KeyRange { start, end: range.end })),
            );
            steps.push(Step::Report(Damage { range: part, reason: error.message().into() }));
            steps.push(Step::Scan(below));
        }
    })
}

enum Step {
    Scan(KeyRange),
    Report(Damage),
}

/// The lowest key above a key.
pub(crate) fn successor(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}

/// The keys that are in both ranges, if there are any.
pub(crate) fn intersection(a: &KeyRange, b: &KeyRange) -> Option<KeyRange> {
    let start = (&a.start).max(&b.start).clone();
    let range = KeyRange { start, end: a.end.iter().chain(&b.end).min().cloned() };
    (!range.is_empty()).then_some(range)
}
