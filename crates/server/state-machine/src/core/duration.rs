//! Durations in requests and responses.
//!
//! Durations are stored in whole milliseconds, like log time, and rounded up. Nothing here reads a
//! clock.

use crate::core::error::invalid;
use quorate_proto::{TTL_DEFAULT, command::v1::Refusal};
use quorate_types::Duration;

/// The shortest TTL of a session, lock or instance.
pub(crate) const TTL_MIN: Duration = Duration::from_secs(1);
/// The longest TTL.
pub(crate) const TTL_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// Encodes a duration for the public messages.
pub(crate) fn to_wire(duration: Duration) -> prost_types::Duration {
    prost_types::Duration {
        seconds: i64::try_from(duration.as_secs()).unwrap_or(i64::MAX),
        nanos: i32::try_from(duration.subsec_nanos()).expect("less than a second"),
    }
}

/// Decodes a duration that must not be negative; `field` is its name in the refusal.
pub(crate) fn read(duration: &prost_types::Duration, field: &str) -> Result<Duration, Refusal> {
    let (Ok(seconds), Ok(nanos @ 0..1_000_000_000)) =
        (u64::try_from(duration.seconds), u32::try_from(duration.nanos))
    else {
        let message = format!("`{field}` must be a duration that is not negative");
        return Err(invalid(message));
    };
    let millis = seconds.saturating_mul(1_000).saturating_add(u64::from(nanos.div_ceil(1_000_000)));
    Ok(Duration::from_millis(millis))
}

/// Decodes a TTL within its bounds; an absent one is [`TTL_DEFAULT`].
pub(crate) fn read_ttl(ttl: Option<&prost_types::Duration>) -> Result<Duration, Refusal> {
    read_ttl_up_to(ttl, TTL_MAX)
}

/// Like [`read_ttl`], with another maximum, in whole hours.
pub(crate) fn read_ttl_up_to(
    ttl: Option<&prost_types::Duration>,
    max: Duration,
) -> Result<Duration, Refusal> {
    let Some(ttl) = ttl else { return Ok(TTL_DEFAULT) };
    let ttl = read(ttl, "ttl")?;
    if (TTL_MIN..=max).contains(&ttl) {
        return Ok(ttl);
    }
    let message = format!("`ttl` is {ttl:?}; it must be from 1 s to {} h", max.as_secs() / 3_600);
    Err(invalid(message))
}

/// The duration in milliseconds, as rows store it.
pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_read_in_whole_milliseconds_upwards() {
        let read = |seconds, nanos| read(&prost_types::Duration { seconds, nanos }, "wait");
        assert_eq!(read(1, 500_000_000), Ok(Duration::from_millis(1_500)));
        assert_eq!(read(0, 1), Ok(Duration::from_millis(1)));
        assert!(read(-1, 0).is_err() && read(0, -1).is_err() && read(0, 1_000_000_000).is_err());
    }

    #[test]
    fn ttls_have_a_default_and_bounds() {
        let read = |seconds| read_ttl(Some(&prost_types::Duration { seconds, nanos: 0 }));
        assert_eq!(read_ttl(None), Ok(TTL_DEFAULT));
        assert_eq!(read(86_400), Ok(TTL_MAX));
        assert!(read(0).is_err() && read(86_401).is_err());
    }
}
