//! Selects events by stream, type and tags: in reads, subscriptions and conditions.

use crate::core::{
    Names, Require, Requirement, invalid,
    limits::{STREAM_BYTES_MAX, TAG_BYTES_MAX, check_text, too_many},
    rows::block::matches,
};
use quorate_proto::{
    auth::v1::{Access, Kind},
    command::v1::Refusal,
    event::v1::{EventFilter, RecordedEvent},
};

/// The maximum number of filters in a request, and the most types and tags in a filter.
const FILTERS_MAX: usize = 32;

/// Whether an event matches one of the filters. Without filters, every event is selected.
#[must_use]
pub fn selects(filters: &[EventFilter], event: &RecordedEvent) -> bool {
    let RecordedEvent { stream, r#type, tags, .. } = event;
    let has_tag = |tag: &String| tags.contains(tag);
    filters.is_empty() || filters.iter().any(|filter| matches(filter, stream, r#type, has_tag))
}

/// Whether the index of types and tags finds the events that match: each filter has one of them.
pub(crate) fn is_indexed(filters: &[EventFilter]) -> bool {
    let indexed = |filter: &EventFilter| !filter.types.is_empty() || !filter.tags.is_empty();
    !filters.is_empty() && filters.iter().all(indexed)
}

/// Checks the filters of a request.
///
/// # Errors
/// The refusal, which names the field.
pub fn check_filters(field: &str, filters: &[EventFilter]) -> Result<(), Refusal> {
    if filters.len() > FILTERS_MAX {
        return Err(too_many(&format!("`{field}`"), filters.len(), FILTERS_MAX));
    }
    for filter in filters {
        check_text(&format!("{field}.stream_prefix"), &filter.stream_prefix, 0, STREAM_BYTES_MAX)?;
        for (name, labels) in [("types", &filter.types), ("tags", &filter.tags)] {
            let name = format!("{field}.{name}");
            if labels.len() > FILTERS_MAX {
                return Err(too_many(&format!("`{name}`"), labels.len(), FILTERS_MAX));
            }
            for label in labels {
                check_text(&name, label, 1, TAG_BYTES_MAX)?;
            }
        }
    }
    Ok(())
}

/// Checks the filters of a condition: only those that the index serves are allowed, because every
/// node evaluates them while it applies the command.
pub(crate) fn check_indexed(field: &str, filters: &[EventFilter]) -> Result<(), Refusal> {
    check_filters(field, filters)?;
    if is_indexed(filters) {
        return Ok(());
    }
    Err(invalid(format!("`{field}` must have at least one filter, each with `types` or `tags`")))
}

/// One stream, or else what the filters select of all streams.
pub(crate) fn require_events<'a>(
    stream: &'a str,
    filters: &'a [EventFilter],
    require: Require<'_, 'a>,
) {
    if !stream.is_empty() {
        require(Requirement::read(Kind::Stream, stream));
    } else if filters.is_empty() {
        require(Requirement::over(Access::Read, Kind::Stream, Names::prefix("")));
    } else {
        for EventFilter { stream_prefix, types: _, tags: _ } in filters {
            require(Requirement::over(Access::Read, Kind::Stream, Names::prefix(stream_prefix)));
        }
    }
}
