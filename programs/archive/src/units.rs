//! Durations, sizes and times, as flags give them and as output shows them.

use std::time::Duration;

use chrono::{DateTime, SecondsFormat, Utc};
use prost_types::Timestamp;
use quorate_connect::companion::parse_duration;
use quorate_types::parse_bytes;

/// The longest duration that a flag accepts: ten years.
const DURATION_DAYS_MAX: u32 = 3_650;

/// Parses a duration above zero, such as `250ms` or `1.5s`.
pub(crate) fn duration(text: &str) -> Result<Duration, String> {
    parse_duration(text, DURATION_DAYS_MAX).map_err(|error| error.to_string())
}

/// Parses a number of bytes above zero, such as `512MiB`.
pub(crate) fn bytes(text: &str) -> Result<u64, String> {
    match parse_bytes(text).map_err(|error| error.to_string())? {
        0 => Err(format!("`{text}` is no size above zero, such as 512MiB")),
        bytes => Ok(bytes),
    }
}

/// Parses RFC 3339, `now` or `10m ago` into milliseconds since 1970.
pub(crate) fn time(text: &str) -> Result<u64, String> {
    if text == "now" {
        return Ok(now_ms());
    }
    if let Some(age) = text.strip_suffix(" ago") {
        return Ok(now_ms().saturating_sub(millis(duration(age)?)));
    }
    if duration(text).is_ok() {
        return Err(format!("that is a duration, so write '{text} ago'"));
    }
    let parsed = DateTime::parse_from_rfc3339(text).ok();
    parsed
        .and_then(|time| u64::try_from(time.timestamp_millis()).ok())
        .ok_or_else(|| "give a time such as 2026-11-22T16:40:00Z, '10m ago' or now".to_owned())
}

/// RFC 3339 in UTC, with milliseconds.
pub(crate) fn show_time(time_ms: u64) -> String {
    let time = i64::try_from(time_ms).ok().and_then(DateTime::from_timestamp_millis);
    time.unwrap_or(DateTime::<Utc>::MAX_UTC).to_rfc3339_opts(SecondsFormat::Millis, true)
}

/// This machine's clock, in milliseconds since 1970.
pub(crate) fn now_ms() -> u64 {
    u64::try_from(Utc::now().timestamp_millis()).unwrap_or(0)
}

pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

pub(crate) fn to_timestamp(time_ms: u64) -> Timestamp {
    Timestamp { seconds: (time_ms / 1_000) as i64, nanos: (time_ms % 1_000) as i32 * 1_000_000 }
}

pub(crate) fn from_timestamp(time: Timestamp) -> u64 {
    let seconds = time.seconds.max(0) as u64;
    let nanos = time.nanos.max(0) as u64;
    seconds.saturating_mul(1_000).saturating_add(nanos / 1_000_000)
}
