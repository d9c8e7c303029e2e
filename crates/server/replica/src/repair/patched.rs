//! A base whose damaged ranges are replaced, in memory, by another member's rows at the same index.

use std::sync::Arc;

use bytes::Bytes;

use super::ranges;
use quorate_store::{Reader, Replacement, Row, Rows, StoreError};
use quorate_types::KeyRange;

pub(super) struct Patched {
    pub(super) base: Arc<dyn Reader>,
    /// Ascending, without overlaps.
    pub(super) parts: Vec<Replacement>,
}

impl Patched {
    /// The pieces of a range, ascending, each with the rows of its part if it is patched.
    fn pieces(&self, start: &[u8], end: Option<&[u8]>) -> Vec<(KeyRange, Option<&[Row]>)> {
        let copy = Bytes::copy_from_slice;
        let whole = [KeyRange { start: copy(start), end: end.map(copy) }];
        let mut pieces = Vec::new();
        let mut rest = whole.to_vec();
        for part in &self.parts {
            for range in ranges::intersect(&whole, core::slice::from_ref(&part.range)) {
                rest = ranges::subtract(&rest, &range);
                pieces.push((range, Some(&part.rows[..])));
            }
        }
        pieces.extend(rest.into_iter().map(|range| (range, None)));
        pieces.sort_by(|one, other| one.0.start.cmp(&other.0.start));
        pieces
    }

    fn rows(&self, start: &[u8], end: Option<&[u8]>, back: bool) -> Rows<'_> {
        let mut pieces = self.pieces(start, end);
        if back {
            pieces.reverse();
        }
        let rows = pieces.into_iter().flat_map(move |(range, rows)| -> Rows<'_> {
            let start = &range.start;
            let end = range.end.as_deref();
            let Some(rows) = rows else {
                return if back {
                    self.base.scan_back(start, end)
                } else {
                    self.base.scan(start, end)
                };
            };
            let rows = rows.iter().filter(move |(key, _)| range.contains(key)).cloned().map(Ok);
            if back { Box::new(rows.rev()) } else { Box::new(rows) }
        });
        // A scan ends with its first error.
        Box::new(rows.scan(false, |has_failed, row| {
            (!core::mem::replace(has_failed, row.is_err())).then_some(row)
        }))
    }
}

impl Reader for Patched {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let Some(Replacement { rows, .. }) =
            self.parts.iter().find(|part| part.range.contains(key))
        else {
            return self.base.get(key);
        };
        Ok(rows.binary_search_by(|row| row.0[..].cmp(key)).ok().map(|at| rows[at].1.clone()))
    }

    fn scan<'a>(&'a self, start: &[u8], end: Option<&[u8]>) -> Rows<'a> {
        self.rows(start, end, false)
    }

    fn scan_back<'a>(&'a self, start: &[u8], end: Option<&[u8]>) -> Rows<'a> {
        self.rows(start, end, true)
    }
}
