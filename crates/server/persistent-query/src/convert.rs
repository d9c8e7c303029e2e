//! Converts between the types of the SQL engine and those of the protocol.

use prost_types::Timestamp;

use quorate_proto::{
    command::v1::{Reason, Refusal},
    event::v1::RecordedEvent,
    refusal,
    sql::v1 as pb,
};
use quorate_sql::{Argument, Column, Engine, Event, SqlError};

/// The milliseconds since 1970 that a timestamp can have: the years 1 to 9999.
const MILLIS: core::ops::RangeInclusive<i64> = -62_135_596_800_000..=253_402_300_799_999;

/// The refusal of a wrong statement.
#[must_use]
pub fn invalid_sql(error: SqlError) -> Refusal {
    let refusal = refusal(Reason::InvalidSql, error.to_string());
    refusal.with("line", error.line).with("column", error.column)
}

/// The value of a parameter or of a key's column.
///
/// # Errors
/// If an interval is no whole number of milliseconds in 64 bits. Other values are checked when they are used.
pub fn argument(value: &pb::Value) -> Result<Argument, Refusal> {
    use pb::value::Kind;
    let Some(kind) = value.kind.clone() else { return Ok(Argument::Null) };
    Ok(match kind {
        Kind::BoolValue(value) => Argument::Bool(value),
        Kind::IntValue(number) => Argument::Int(number),
        Kind::DoubleValue(number) => Argument::Double(number),
        Kind::StringValue(text) => Argument::String(text),
        Kind::BytesValue(data) => Argument::Bytes(data.into()),
        Kind::DecimalValue(text) => Argument::Decimal(text),
        Kind::TimestampValue(Timestamp { seconds, nanos }) => {
            Argument::Timestamp { seconds, nanos }
        }
        Kind::DateValue(text) => Argument::Date(text),
        Kind::TimeValue(text) => Argument::Time(text),
        Kind::UntypedValue(text) => Argument::Untyped(text),
        Kind::IntervalValue(prost_types::Duration { seconds, nanos }) => {
            let millis = i128::from(seconds) * 1_000 + i128::from(nanos / 1_000_000);
            let millis = if nanos % 1_000_000 == 0 { i64::try_from(millis).ok() } else { None };
            Argument::Interval(millis.ok_or_else(|| {
                let message = format!(
                    "`interval_value` has {seconds} s and {nanos} ns; expected whole milliseconds \
                     that fit 64 bits"
                );
                refusal(Reason::InvalidArgument, message)
            })?)
        }
    })
}

/// Columns with their types as SQL.
#[must_use]
pub fn columns(columns: &[Column]) -> Vec<pb::Column> {
    let convert = |of: &Column| pb::Column { name: of.name.clone(), r#type: of.ty.to_string() };
    columns.iter().map(convert).collect()
}

/// A time in milliseconds since 1970.
pub(crate) fn millis(time: Timestamp) -> i64 {
    time.seconds.saturating_mul(1_000).saturating_add(i64::from(time.nanos) / 1_000_000)
}

pub(crate) fn timestamp(millis: i64) -> Option<Timestamp> {
    MILLIS.contains(&millis).then(|| Timestamp {
        seconds: millis.div_euclid(1_000),
        nanos: millis.rem_euclid(1_000) as i32 * 1_000_000,
    })
}

/// The headers of an event, for [`event`].
#[must_use]
pub fn headers(event: &RecordedEvent) -> Vec<(&str, Option<&[u8]>)> {
    event.headers.iter().map(|header| (&*header.name, header.value.as_deref())).collect()
}

/// An event as the engine takes it.
#[must_use]
pub fn event<'a>(
    event: &'a RecordedEvent,
    headers: &'a [(&'a str, Option<&'a [u8]>)],
) -> Event<'a> {
    Event {
        stream: &event.stream,
        version: event.version,
        position: event.position,
        event_type: &event.r#type,
        tags: &event.tags,
        record_time: event.record_time.map_or(0, millis),
        event_time: event.event_time.map(millis),
        key: event.key.as_deref(),
        headers,
        data: event.data(),
        is_tombstone: event.key.is_some() && event.data.is_none() && !event.redacted,
        is_redacted: event.redacted,
    }
}

/// The progress of an engine that has processed all events up to `position`.
#[must_use]
pub fn progress(engine: &Engine, position: u64, caught_up: bool) -> pb::Progress {
    let counts = engine.counts();
    pb::Progress {
        position,
        watermark: engine.watermark().and_then(timestamp),
        events: counts.events,
        late: counts.late,
        skipped: counts.skipped,
        rows: counts.rows,
        caught_up,
        state_bytes: engine.state_bytes() as u64,
        ..pb::Progress::default()
    }
}
