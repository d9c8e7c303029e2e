//! Counts the events that are older than their stream's limit, while a restore holds retention.

use crate::{
    core::rows::write_buffer::load,
    event::{
        limits::{LimitsRow, rule_for},
        span::{last_version_where, span_at},
        stream::{StreamRow, stream_key},
    },
};
use quorate_store::{Reader, StoreError};
use quorate_types::{Duration, LogTime};

/// The number and the bytes of the events of a stream that its age limit would remove at this time.
pub(crate) fn overdue(
    reader: &dyn Reader,
    name: &str,
    now: LogTime,
) -> Result<(u64, u64), StoreError> {
    let Some(row) = load::<StreamRow>(reader, &stream_key(name))? else { return Ok((0, 0)) };
    let rule = if row.is_limited() { None } else { rule_for(reader, name)? };
    let age = rule.map_or(LimitsRow::own(&row), |(_, limits)| limits).max_age_ms;
    let last = last_version_where(reader, &row, row.trimmed, &|span, _| {
        Ok(age > 0 && span.time().after(Duration::from_millis(age)) <= now)
    })?;
    if last == row.trimmed {
        return Ok((0, 0));
    }
    let bytes = span_at(reader, &row, last)?.bytes_through(reader, last)?;
    Ok(((last - row.trimmed).min(row.count()), bytes.saturating_sub(row.bytes_trimmed)))
}
