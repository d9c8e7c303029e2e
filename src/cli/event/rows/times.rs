//! The formats of `--time-column`. A time without a zone is in UTC.

use prost_types::Timestamp;

/// The fields of a pattern.
const FIELDS: &str = "YmdHIMSpz";

/// The years 1 to 9999, in seconds since 1970.
const SECONDS: std::ops::RangeInclusive<i64> = -62_135_596_800..=253_402_300_799;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum TimeFormat {
    #[default]
    Iso,
    /// A number since 1970, whose unit has this many digits of nanoseconds.
    Unix(u32),
    /// As in strptime.
    Pattern(String),
}

impl TimeFormat {
    pub(super) fn new(text: &str) -> Result<Self, String> {
        let is_known = |rest: &str| rest.starts_with(|field: char| FIELDS.contains(field));
        let is_pattern = text.split('%').skip(1).all(is_known)
            && ["%Y", "%m", "%d"].iter().all(|field| text.contains(field))
            && text.contains("%I") == text.contains("%p");
        Ok(match text {
            "iso" => Self::Iso,
            "unix" => Self::Unix(9),
            "unix-ms" => Self::Unix(6),
            "unix-us" => Self::Unix(3),
            "unix-ns" => Self::Unix(0),
            _ if is_pattern => Self::Pattern(text.to_owned()),
            _ => {
                return Err(
                    "use iso, unix, unix-ms, unix-us, unix-ns, or a pattern with %Y, %m and \
                            %d, and perhaps %H or %I with %p, %M, %S and %z"
                        .to_owned(),
                );
            }
        })
    }

    pub(super) fn parse(&self, text: &str) -> Option<Timestamp> {
        let time: Option<Timestamp> = match self {
            Self::Iso => text.parse().or_else(|_| format!("{text}:00").parse()).ok(),
            Self::Unix(digits) => unix(text, *digits),
            Self::Pattern(pattern) => iso(text, pattern)?.parse().ok(),
        };
        time.filter(|time| SECONDS.contains(&time.seconds))
    }
}

fn unix(text: &str, digits: u32) -> Option<Timestamp> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    whole.parse::<i64>().ok()?;
    fraction.bytes().all(|byte| byte.is_ascii_digit()).then_some(())?;
    let width = digits as usize;
    let nanos: i128 = format!("{whole}{fraction:0<width$.width$}").parse().ok()?;
    Some(Timestamp {
        seconds: nanos.div_euclid(1_000_000_000).try_into().ok()?,
        nanos: nanos.rem_euclid(1_000_000_000).try_into().ok()?,
    })
}

/// Rewrites a time that follows a pattern as RFC 3339.
fn iso(mut text: &str, pattern: &str) -> Option<String> {
    let [mut year, mut month, mut day, mut hour, mut minute, mut second] = [0_u32; 6];
    let (mut fraction, mut zone) = ("", "");
    let mut parts = pattern.split('%');
    text = text.strip_prefix(parts.next()?)?;
    for part in parts {
        let (field, literal) = part.split_at(1);
        let mut number =
            |digits| take(&mut text, digits, |c| c.is_ascii_digit()).parse::<u32>().ok();
        match field {
            "Y" => year = number(4).filter(|year| *year >= 1000)?,
            "m" => month = number(2)?,
            "d" => day = number(2)?,
            "H" => hour += number(2)?,
            "I" => hour += number(2).filter(|hour| (1..=12).contains(hour))? % 12,
            "M" => minute = number(2)?,
            "S" => {
                second = number(2)?;
                if text.starts_with('.') && !literal.starts_with('.') {
                    fraction = take(&mut text, 10, |c| c == b'.' || c.is_ascii_digit());
                }
            }
            "p" => match take(&mut text, 2, |c| c.is_ascii_alphabetic()) {
                "AM" | "am" => {}
                "PM" | "pm" => hour += 12,
                _ => return None,
            },
            _ => zone = take(&mut text, 6, |c| c.is_ascii_digit() || b"Z+-:".contains(&c)),
        }
        text = text.strip_prefix(literal)?;
    }
    text.is_empty().then(|| {
        format!("{year}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}{fraction}{zone}")
    })
}

/// Removes at most `max` ASCII characters from the beginning.
fn take<'a>(text: &mut &'a str, max: usize, is_wanted: fn(u8) -> bool) -> &'a str {
    let length = text.bytes().take(max).take_while(|byte| is_wanted(*byte)).count();
    let (taken, rest) = text.split_at(length);
    *text = rest;
    taken
}
