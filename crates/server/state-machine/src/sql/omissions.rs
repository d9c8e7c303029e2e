//! Sums up what the result of a stored query lacks, over it and all materialized views that it reads.
//!
//! The sum is made when it is read, because a skipped event or a failed filter changes no row, and so
//! reaches no dependent view.

use std::collections::BTreeSet;

use super::query_row::{QueryRow, query_key};
use crate::core::{View, rows::write_buffer::load};
use quorate_proto::{auth::v1::Kind, sql::v1::Omissions};
use quorate_store::StoreError;

/// How many positions of skipped events a stored query keeps.
pub const SKIPPED_POSITIONS_KEPT: usize = 10;

impl View {
    /// What the result of a stored query lacks for a reader that has its rows at `position`. It has a
    /// failure also if that was retracted only later. An input counts with its newest commit.
    pub fn omissions(&self, id: u64, position: u64) -> Result<Omissions, StoreError> {
        let mut sum = Omissions::default();
        let mut skipped = BTreeSet::new();
        let mut visited = BTreeSet::from([id]);
        let mut pending = vec![id];
        while let Some(id) = pending.pop() {
            let Some(row) = load::<QueryRow>(self.reader().as_ref(), &query_key(id))? else {
                continue;
            };
            let inputs = row.cursors.iter().map(|cursor| cursor.view_id);
            pending.extend(inputs.filter(|input| visited.insert(*input)));

            let own = row.omissions;
            sum.skipped += row.progress.skipped;
            sum.late += row.progress.late;
            sum.failed += own.failed.max(u64::from(position < row.recovered_at));
            sum.open_windows |= own.open_windows;
            sum.trimmed_position = sum.trimmed_position.max(own.trimmed_position);
            skipped.extend(own.skipped_positions);
            let partition = own.slowest_partition;
            let is_visible =
                self.viewer().is_none_or(|rights| rights.may_read(Kind::Stream, &partition));
            if sum.slowest_partition.is_empty() && is_visible {
                sum.slowest_partition = partition;
            }
        }
        let older = skipped.len().saturating_sub(SKIPPED_POSITIONS_KEPT);
        sum.skipped_positions = skipped.into_iter().skip(older).collect();
        Ok(sum)
    }

    /// The name of each materialized view whose own expressions fail, and how often they do.
    pub fn failing_views(&self) -> Result<Vec<(String, u64)>, StoreError> {
        let reader = self.reader().as_ref();
        let mut queries = super::roster::all(reader)?;
        // A replacement follows its view, and has no readers yet.
        queries.dedup_by(|next, first| next.name == first.name);
        let mut failing = Vec::new();
        for query in queries {
            let failed = QueryRow::load(reader, query.id)?.omissions.failed;
            if failed > 0 {
                failing.push((query.name, failed));
            }
        }
        Ok(failing)
    }
}
