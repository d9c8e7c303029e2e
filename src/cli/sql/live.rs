//! The current rows of an updating result, in bounded memory. An updated row keeps its place.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use quorate_proto::sql::v1::ChangeKind;

/// The most memory for rows, in bytes. Beyond it, the oldest are only counted.
const BYTES_MAX: usize = 16 << 20;

/// The approximate memory of a row besides its text.
const ROW_BYTES: usize = 96;

#[derive(Debug, Default)]
pub(super) struct LiveRows {
    by_place: BTreeMap<u64, Arc<str>>,
    by_text: BTreeSet<(Arc<str>, u64)>,
    /// The place of the row that an update has just removed.
    vacant: Option<u64>,
    changes: u64,
    bytes: usize,
    /// The number of rows, including those that are not kept.
    pub(super) count: u64,
}

impl LiveRows {
    pub(super) fn apply(&mut self, kind: ChangeKind, json: &str) {
        let json = Arc::<str>::from(json);
        let vacant = self.vacant.take();
        let vacant = if kind == ChangeKind::UpdateAfter { vacant } else { None };
        self.changes += 1;
        if matches!(kind, ChangeKind::UpdateBefore | ChangeKind::Delete) {
            self.count = self.count.saturating_sub(1);
            let mut equal = self.by_text.range((Arc::clone(&json), 0)..=(json, u64::MAX));
            if let Some(&(_, place)) = equal.next() {
                self.remove(place);
                self.vacant = Some(place);
            }
            return;
        }
        let place = vacant.unwrap_or(self.changes);
        self.count += 1;
        self.bytes += ROW_BYTES + json.len();
        self.by_place.insert(place, Arc::clone(&json));
        self.by_text.insert((json, place));
        while self.bytes > BYTES_MAX
            && let Some(&oldest) = self.by_place.keys().next()
        {
            self.remove(oldest);
        }
    }

    /// The last rows, in order.
    pub(super) fn last(&self, count: usize) -> impl Iterator<Item = &str> {
        self.by_place.values().skip(self.by_place.len().saturating_sub(count)).map(|json| &**json)
    }

    fn remove(&mut self, place: u64) {
        if let Some(json) = self.by_place.remove(&place) {
            self.bytes -= ROW_BYTES + json.len();
            self.by_text.remove(&(json, place));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_beyond_the_limit_are_counted_but_not_kept() {
        let mut rows = LiveRows::default();
        let row = |number: usize| format!("{number}{}", "x".repeat(1 << 20));
        (0..40).for_each(|number| rows.apply(ChangeKind::Insert, &row(number)));
        rows.apply(ChangeKind::Delete, &row(0));
        rows.apply(ChangeKind::Delete, &row(39));
        assert_eq!((rows.count, rows.last(100).count(), rows.by_text.len()), (38, 14, 14));
        assert!(rows.last(1).eq([row(38)]));
    }
}
