//! The header `grpc-timeout`: at most eight digits and a unit (gRPC over HTTP/2, "Requests"). It is
//! a duration, because the clocks of two machines differ.

use http::{HeaderMap, HeaderName, HeaderValue, Request};

use crate::{Deadline, deadline::RESOLUTION};
use quorate_types::Duration;

const GRPC_TIMEOUT: HeaderName = HeaderName::from_static("grpc-timeout");

const DIGITS_MAX: usize = 8;
const COUNT_MAX: u128 = 99_999_999;

/// The units, from the smallest.
const UNITS: [(char, Duration); 6] = [
    ('n', Duration::from_nanos(1)),
    ('u', Duration::from_micros(1)),
    ('m', Duration::from_millis(1)),
    ('S', Duration::from_secs(1)),
    ('M', Duration::from_mins(1)),
    ('H', Duration::from_hours(1)),
];

/// The duration in `grpc-timeout`. A malformed value is ignored, as in tonic.
#[must_use]
pub fn timeout_in(headers: &HeaderMap) -> Option<Duration> {
    parse(headers.get(GRPC_TIMEOUT)?.to_str().ok()?)
}

/// Sets `grpc-timeout`, rounded down to the smallest unit in which `left` fits.
pub fn set_timeout(headers: &mut HeaderMap, left: Duration) {
    headers.insert(GRPC_TIMEOUT, HeaderValue::try_from(format(left)).expect("digits and a letter"));
}

impl Deadline {
    /// The deadline of a request that is about to be sent: the earlier of the one in its extensions
    /// and its `grpc-timeout`, which counts as own.
    #[must_use]
    pub fn of<B>(request: &Request<B>) -> Option<Self> {
        let given = request.extensions().get::<Self>().copied();
        let header = timeout_in(request.headers()).map(Self::after);
        match (given, header) {
            // The header may be a rounded copy of the given deadline.
            (Some(given), Some(header)) if header.at + RESOLUTION >= given.at => {
                Some(Self { at: given.at.min(header.at), ..given })
            }
            _ => header.or(given),
        }
    }
}

fn parse(text: &str) -> Option<Duration> {
    let (letter, unit) = UNITS.into_iter().find(|(letter, _)| text.ends_with(*letter))?;
    let digits = text.strip_suffix(letter)?;
    if digits.len() > DIGITS_MAX || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    Some(unit * digits.parse().ok()?)
}

fn format(span: Duration) -> String {
    for (letter, unit) in UNITS {
        let count = span.as_nanos() / unit.as_nanos();
        if count <= COUNT_MAX {
            return format!("{count}{letter}");
        }
    }
    format!("{COUNT_MAX}H")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use quorate_fuzz::Target;

    #[test]
    fn fuzz_timeouts() {
        Target::new("timeouts", 10_000).damaged_texts(&["250m", "99999999H", "7n"], |text| {
            if let Some(span) = parse(text) {
                assert_eq!(parse(&format(span)), Some(span), "{text}");
            }
        });
    }

    #[test]
    fn timeouts_are_read_as_the_protocol_writes_them() {
        assert_eq!(parse("250m"), Some(Duration::from_millis(250)));
        assert_eq!(parse("0S"), Some(Duration::ZERO));
        assert_eq!(parse("99999999H"), Some(Duration::from_secs(99_999_999 * 3_600)));
        assert_eq!(parse("1M"), Some(Duration::from_secs(60)));
        assert_eq!(parse("7u"), Some(Duration::from_micros(7)));
        assert_eq!(parse("7n"), Some(Duration::from_nanos(7)));
        for malformed in ["", "S", "1", "1s", "-1S", "+1S", "123456789S", "1.5S", "1 S", "1ä"] {
            assert_eq!(parse(malformed), None, "{malformed}");
        }
    }

    #[test]
    fn timeouts_are_written_in_the_finest_unit_that_holds_them() {
        assert_eq!(format(Duration::ZERO), "0n");
        assert_eq!(format(Duration::from_nanos(99_999_999)), "99999999n");
        assert_eq!(format(Duration::from_nanos(100_000_001)), "100000u");
        assert_eq!(format(Duration::from_secs(5)), "5000000u");
        assert_eq!(format(Duration::from_hours(30)), "108000S");
        assert_eq!(format(Duration::MAX), "99999999H");
    }

    proptest! {
        #[test]
        fn what_is_written_is_read_again_and_never_longer(nanos: u64, shift in 0_u32..64) {
            let span = Duration::from_nanos(nanos >> shift);
            let written = format(span);
            let read = parse(&written).expect("it was written");
            prop_assert!(read <= span);
            prop_assert!(span - read <= span / 1_000, "{span:?} was written as {written}");
        }
    }
}
