//! `--from`: where a read, a subscription or a consumer group begins.

use prost_types::Timestamp;

use crate::cli::common::parse_duration;
use quorate_runtime::Clock;

/// The fields of a request that say where it begins. At most one is set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Start {
    pub(crate) from: u64,
    pub(crate) from_end: bool,
    pub(crate) from_time: Option<Timestamp>,
}

/// Parses `start`, `end`, a number or a time.
pub(crate) fn parse_from(text: &str) -> Result<Start, String> {
    let start = Start::default();
    match (text, text.parse()) {
        ("start", _) => Ok(start),
        ("end", _) => Ok(Start { from_end: true, ..start }),
        (_, Ok(from)) => Ok(Start { from, ..start }),
        _ => Ok(Start { from_time: Some(parse_time(text)?), ..start }),
    }
}

/// Like `parse_from`, but for a read, which has nothing after the end.
pub(crate) fn parse_read_from(text: &str) -> Result<Start, String> {
    if text == "end" {
        return Err("no event follows the end; --backwards reads the newest events".to_owned());
    }
    parse_from(text)
}

/// Parses RFC 3339, a date as its midnight in UTC, or how long ago it was by this machine's clock.
fn parse_time(text: &str) -> Result<Timestamp, String> {
    if let Ok(ago) = parse_duration(text.strip_suffix(" ago").unwrap_or(text)) {
        return Ok(Clock::start().wall().before(ago).to_timestamp());
    }
    let time = text.parse().map_err(|_| {
        format!(
            "`{text}` is neither start, end, a number, nor a time such as 2026-03-01T09:00:00Z, \
             2026-03-01 or 15m (ago)"
        )
    })?;
    let after_date = text.get("2026-03-01".len()..).unwrap_or_default();
    if after_date.is_empty() || after_date.contains(['Z', 'z', '+', '-']) {
        return Ok(time);
    }
    Err(format!("`{text}` has no time zone; add Z for UTC, or an offset such as +01:00"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_start_is_a_word_a_number_or_a_time() {
        assert_eq!(parse_from("start"), Ok(Start::default()));
        assert!(parse_from("end").unwrap().from_end && parse_read_from("end").is_err());
        assert_eq!(parse_from("2026"), Ok(Start { from: 2_026, ..Start::default() }));
        let seconds = |text: &str| parse_from(text).unwrap().from_time.unwrap().seconds;
        assert_eq!(seconds("1970-01-02"), 86_400);
        assert_eq!(seconds("1970-01-02T01:00:05+01:00"), 86_405);
        assert!(seconds("2h ago") < seconds("1h") && seconds("1h") < seconds("0s"));
        for wrong in ["middle", "", "-1", "2026-02-30", "2026-03-01T09:00:00"] {
            assert!(parse_from(wrong).is_err(), "{wrong}");
        }
    }
}
