//! Starts at a time: finds the version or position of an event by its record time.
//!
//! The search is binary, so it reads the logarithm of the number of events. Record time decreases only
//! after a repair of log time, and only the events before the repair have times that are too late. So
//! the search may stop early, at the first of them, but never passes an event that is new enough.

use prost_types::Timestamp;

use crate::{
    core::{View, invalid, rows::block::Block},
    event::{span::span_at, stream::load_stream},
};
use quorate_proto::{
    command::v1::{Reason, Refusal},
    refusal,
};
use quorate_store::{Reader, StoreError};
use quorate_types::{Duration, LogTime, Position};

/// The seconds since 1970 that a timestamp can have: the years 1 to 9999.
const SECONDS: core::ops::RangeInclusive<i64> = -62_135_596_800..=253_402_300_799;
/// How far a client's clock may be ahead when it starts at "now".
const LEAD_MAX: Duration = Duration::from_secs(10);

/// Checks a timestamp; `field` is its name in the refusal.
pub(crate) fn check_time(field: &str, time: Option<Timestamp>) -> Result<(), Refusal> {
    if time.is_none_or(|time| {
        SECONDS.contains(&time.seconds) && (0..1_000_000_000).contains(&time.nanos)
    }) {
        return Ok(());
    }
    Err(invalid(format!("`{field}` is not a valid timestamp")))
}

/// Checks that a request names at most one start.
///
/// # Errors
/// The refusal for several, or for a malformed time.
pub fn check_from(from: u64, from_end: bool, from_time: Option<Timestamp>) -> Result<(), Refusal> {
    let (one, other) = match (from != 0, from_end, from_time.is_some()) {
        (true, true, _) => ("from", "from_end"),
        (true, _, true) => ("from", "from_time"),
        (_, true, true) => ("from_end", "from_time"),
        _ => return check_time("from_time", from_time),
    };
    Err(invalid(format!("set either {one} or {other}, not both")))
}

/// Checks that a reader that waits for new events does not start in the future: it would get those
/// that are recorded until then. `now` is the time of day.
///
/// # Errors
/// The refusal, which contains `now`.
pub fn check_past(from_time: Timestamp, now: LogTime) -> Result<(), Refusal> {
    if order(from_time) <= order(now.after(LEAD_MAX).to_timestamp()) {
        return Ok(());
    }
    let now = now.to_timestamp();
    let message = format!(
        "{from_time} is in the future: the cluster's time is {now}; start earlier, or at the end"
    );
    Err(refusal(Reason::FutureRevision, message).with("time", now))
}

const fn order(time: Timestamp) -> (i64, i32) {
    (time.seconds, time.nanos)
}

/// Where the retained events begin that were recorded at or after a time: a version of `stream`, or
/// a position if that is empty. If there are none, the result is that of the next event.
pub(crate) fn first_since(
    reader: &dyn Reader,
    stream: &str,
    head: Position,
    time: Timestamp,
) -> Result<u64, StoreError> {
    Ok(prefix_where(reader, stream, head, |recorded| order(recorded) < order(time))?.end)
}

/// The versions or positions from the first retained event on for which `predicate` holds.
fn prefix_where(
    reader: &dyn Reader,
    stream: &str,
    head: Position,
    predicate: impl Fn(Timestamp) -> bool,
) -> Result<core::ops::Range<u64>, StoreError> {
    let row = (!stream.is_empty()).then(|| load_stream(reader, stream)).transpose()?;
    let (first, last) = match &row {
        Some(row) => (row.first_version()?, row.version),
        None => (1, head.value()),
    };
    let mut low = first;
    let mut high = last + 1;
    while low < high {
        let middle = low.midpoint(high);
        // Removed events leave gaps. A block that ends at `high` or later is not passed.
        let block = match &row {
            Some(row) => Some(span_at(reader, row, middle)?.block(reader)?),
            None => Block::first_in(reader, middle..high)?,
        };
        match block.filter(|block| predicate(block.record_time().to_timestamp())) {
            Some(block) if row.is_some() => low = block.versions().end() + 1,
            Some(block) => low = block.positions().end() + 1,
            None => high = middle,
        }
    }
    Ok(first..low)
}

impl View {
    /// The version of `stream`, or the position if that is empty, at which a reader finds the
    /// retained events that were recorded at or after a time. If there are none, the result is that
    /// of the next event.
    pub fn first_since(&self, stream: &str, time: Timestamp) -> Result<u64, StoreError> {
        first_since(self.reader().as_ref(), stream, self.head()?.position, time)
    }

    /// Like [`View::first_since`], for a reader that goes backwards from a time; 0 if all retained
    /// events are newer.
    pub fn last_until(&self, stream: &str, time: Timestamp) -> Result<u64, StoreError> {
        let predicate = |recorded| order(recorded) <= order(time);
        let places =
            prefix_where(self.reader().as_ref(), stream, self.head()?.position, predicate)?;
        Ok(if places.is_empty() { 0 } else { places.end - 1 })
    }
}

#[cfg(test)]
mod tests;
