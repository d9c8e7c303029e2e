//! Converts between the types of the SQL engine and those of the protocol.

use prost_types::Timestamp;

use quorate_proto::{
    command::v1::{Reason, Refusal},
    refusal,
    sql::v1 as pb,
};
use quorate_sql::{Argument, Column, Engine, Event, SqlError};
use quorate_state_machine::StoredEvent;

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

/// When an event was recorded, in milliseconds since 1970.
pub(crate) fn record_time(event: &StoredEvent) -> i64 {
    event.record_time().as_millis().cast_signed()
}

/// Calls `read` with an event as the engine takes it. `topic` is set if its stream is a partition.
pub fn with_event<T>(
    event: &StoredEvent,
    topic: Option<&str>,
    read: impl FnOnce(&Event<'_>) -> T,
) -> T {
    // An append has checked that these are text.
    let text = |bytes| str::from_utf8(bytes).unwrap_or_default();
    let tags = Vec::from_iter(event.tags().map(|tag| text(tag).to_owned()));
    let headers = Vec::from_iter(event.headers().map(|(name, value)| (text(name), value)));
    let key = event.key();
    let data = event.data();
    let is_redacted = data.is_none() && event.is_redacted();
    read(&Event {
        stream: event.stream(),
        topic,
        version: event.version,
        position: event.position,
        event_type: event.kind(),
        tags: &tags,
        record_time: record_time(event),
        event_time: event.has_event_time().then(|| event.time_ms()),
        key,
        headers: &headers,
        data: data.unwrap_or_default(),
        is_tombstone: key.is_some() && data.is_none() && !is_redacted,
        is_redacted,
    })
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
        state_bytes: engine.stored_bytes().unwrap_or(engine.state_bytes() as u64),
        ..pb::Progress::default()
    }
}
