//! Orders the inputs of a SELECT that ends by their stored size, and finds the positions of its events.

use core::ops::RangeInclusive;

use crate::sql::streams::Streams;
use quorate_sql::{Pass, Query};
use quorate_state_machine::View;
use quorate_store::StoreError;
use quorate_types::LogTime;

/// A view is small if its rows take less than this part of the memory for queries.
const SMALL_VIEW_PARTS: usize = 32;

/// A pass, with what the state knows of its inputs.
#[derive(Debug)]
pub(super) struct LocatedPass {
    pub(super) inputs: Pass,
    /// The positions that can have events which the query needs.
    pub(super) positions: RangeInclusive<u64>,
    /// The stored size of its inputs, if there are several passes.
    bytes: u64,
}

/// The passes of a query in their order: the smallest first, so that joins keep the fewest rows.
pub(super) fn locate(streams: &Streams<'_>, query: &Query) -> Result<Vec<LocatedPass>, StoreError> {
    let passes = query.passes();
    let needs_sizes = passes.len() > 1;
    let mut located = Vec::new();
    for inputs in passes {
        let bytes = if needs_sizes { stored_bytes(streams, &inputs)? } else { 0 };
        located.push(LocatedPass { positions: positions(streams.view, &inputs)?, bytes, inputs });
    }
    located.sort_by_key(|pass| pass.bytes);
    Ok(located)
}

/// Lets a query use the keys of its views. It reads a small view whole if it has more events than that:
/// lookups would keep the state of that view's moment until the last event.
pub(super) fn use_keys(
    streams: &Streams<'_>,
    query: &mut Query,
    memory_bytes: usize,
) -> Result<(), StoreError> {
    let mut small = Vec::new();
    let passes = if query.is_continuous() { Vec::new() } else { locate(streams, query)? };
    for input in query.views() {
        let Some(view) = streams.view.view_state(input.id)? else { continue };
        let is_larger = |pass: &LocatedPass| {
            let positions = pass.positions.end().saturating_sub(*pass.positions.start());
            !pass.inputs.selections.is_empty() && pass.bytes > view.bytes && positions > view.rows
        };
        if view.bytes < (memory_bytes / SMALL_VIEW_PARTS) as u64 && passes.iter().any(is_larger) {
            small.push(input.id);
        }
    }
    query.use_keys(&small);
    Ok(())
}

fn stored_bytes(streams: &Streams<'_>, pass: &Pass) -> Result<u64, StoreError> {
    let mut bytes = 0;
    for input in pass.views.iter().filter(|input| !input.is_by_values()) {
        bytes += streams.view.view_state(input.id)?.map_or(0, |state| state.bytes);
    }
    for selection in &pass.selections {
        bytes = bytes.saturating_add(streams.stored_bytes(selection)?);
    }
    Ok(bytes)
}

fn positions(view: &View, pass: &Pass) -> Result<RangeInclusive<u64>, StoreError> {
    let unsigned = |number: i64| u64::try_from(number).unwrap_or(0);
    let first_since =
        |millis| view.first_since("", LogTime::from_millis(unsigned(millis)).to_timestamp());
    let mut first = unsigned(*pass.positions.start());
    let mut last = unsigned(*pass.positions.end());
    if *pass.record_times.start() > i64::MIN {
        first = first.max(first_since(*pass.record_times.start())?);
    }
    if *pass.record_times.end() < i64::MAX {
        last = last.min(first_since(pass.record_times.end() + 1)?.saturating_sub(1));
    }
    Ok(first..=last)
}

/// The lines of EXPLAIN that the plan lacks: the order of the inputs, and the positions to read.
pub(super) fn explain(passes: &[LocatedPass]) -> String {
    let mut text = String::new();
    for LocatedPass { inputs, positions, .. } in passes {
        let views = inputs.views.iter().filter(|input| !input.ranges.is_empty());
        let mut names = Vec::from_iter(views.map(|input| input.name.clone()));
        names.extend(
            inputs
                .selections
                .iter()
                .map(|of| format!("{}'{}'", if of.prefix { "prefix " } else { "" }, of.stream)),
        );
        let bounds = match (*positions.start(), *positions.end()) {
            (0, last) if last >= i64::MAX.unsigned_abs() => String::new(),
            (first, last) if last >= i64::MAX.unsigned_abs() => format!(" from position {first}"),
            (first, last) => format!(" from position {first} to {last}"),
        };
        if !names.is_empty() && (passes.len() > 1 || !bounds.is_empty()) {
            let place = if text.is_empty() { "Reads" } else { "Then reads" };
            text += &format!("\n{place} {}{bounds}", names.join(", "));
        }
    }
    text
}
