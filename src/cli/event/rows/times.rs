//! The formats of `--time-column`. A time without a zone is in UTC.

use prost_types::Timestamp;

/// The fields of a pattern.
const FIELDS: &str = "YymbBhdeaAHkIlMSfpPzZ";

/// Fields that stand for several.
const SHORTHANDS: [(&str, &str); 5] =
    [("%F", "%Y-%m-%d"), ("%D", "%m/%d/%y"), ("%T", "%H:%M:%S"), ("%R", "%H:%M"), ("%-", "%")];

const MONTHS: &str =
    "January February March April May June July August September October November December";
const WEEKDAYS: &str = "Monday Tuesday Wednesday Thursday Friday Saturday Sunday";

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
        Ok(match text {
            "iso" => Self::Iso,
            "unix" => Self::Unix(9),
            "unix-ms" => Self::Unix(6),
            "unix-us" => Self::Unix(3),
            "unix-ns" => Self::Unix(0),
            _ => Self::Pattern(pattern(text)?),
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

/// Checks a pattern, and expands its shorthands.
fn pattern(text: &str) -> Result<String, String> {
    let expand = |text: String, (short, long): &(&str, &str)| text.replace(short, long);
    let pattern = SHORTHANDS.iter().fold(text.to_owned(), expand);
    let fields: String =
        pattern.split('%').skip(1).map(|part| part.chars().next().unwrap_or(' ')).collect();
    let has = |part: &str| fields.contains(|field: char| part.contains(field));
    if fields.is_empty() {
        Err("use iso, unix, unix-ms, unix-us, unix-ns, or a pattern such as '%b %d %Y'".into())
    } else if let Some(field) = fields.chars().find(|field| !FIELDS.contains(*field)) {
        let known = Vec::from_iter(FIELDS.chars().map(|field| format!("%{field}"))).join(" ");
        Err(format!("%{field} is not a field; use {known} %F %D %T %R"))
    } else if !has("Yy") || (has("de") && !has("mbBh")) || (has("HkIlMSf") && !has("de")) {
        Err("a pattern needs the year (%Y), a day needs its month (%m or %b), and a time its day (%d); \
             %M is the minute"
            .into())
    } else if pattern.contains(":%m") {
        Err("%m is the month; the minute is %M".into())
    } else if has("Il") != has("pP") {
        Err("use %I together with %p, or %H without it".into())
    } else {
        Ok(pattern)
    }
}

fn unix(text: &str, digits: u32) -> Option<Timestamp> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    if whole.parse::<i64>().is_err() || !fraction.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    // With the fraction padded or cut to `digits` places, the digits are the nanoseconds.
    let width = digits as usize;
    let nanos: i128 = format!("{whole}{fraction:0<width$.width$}").parse().ok()?;
    Some(Timestamp {
        seconds: nanos.div_euclid(1_000_000_000).try_into().ok()?,
        nanos: nanos.rem_euclid(1_000_000_000).try_into().ok()?,
    })
}

/// Rewrites a time that follows a pattern as RFC 3339.
fn iso(mut text: &str, pattern: &str) -> Option<String> {
    let mut year = 0;
    let mut hour = 0;
    let mut minute = 0;
    let mut second = 0;
    let mut pm_hours = 0;
    let mut month = 1;
    let mut day = 1;
    let mut fraction = String::new();
    let mut zone = "";
    let mut parts = pattern.split('%');
    text = after(text, parts.next()?)?;
    for part in parts {
        let (field, literal) = part.split_at(1);
        if matches!(field, "e" | "k" | "l") {
            text = text.trim_start();
        }
        let mut number =
            |digits| take(&mut text, digits, |c| c.is_ascii_digit()).parse::<u32>().ok();
        match field {
            "Y" => year = number(4).filter(|year| *year >= 1000)?,
            // As in POSIX, these are the years 1969 to 2068.
            "y" => year = 1969 + (number(2)? + 31) % 100,
            "m" => month = number(2)?,
            "b" | "B" | "h" => month = named(&mut text, MONTHS)?,
            "d" | "e" => day = number(2)?,
            "a" | "A" => _ = named(&mut text, WEEKDAYS)?,
            "H" | "k" => hour = number(2)?,
            "I" | "l" => hour = number(2).filter(|hour| (1..=12).contains(hour))? % 12,
            "M" => minute = number(2)?,
            "S" => {
                second = number(2)?;
                if text.starts_with('.') && !literal.starts_with('.') {
                    fraction = take(&mut text, 10, |c| c == b'.' || c.is_ascii_digit()).into();
                }
            }
            "f" => fraction = format!(".{}", take(&mut text, 9, |c| c.is_ascii_digit())),
            "p" | "P" => pm_hours = 12 * (named(&mut text, "AM PM")? - 1),
            // Other abbreviations are ambiguous.
            "Z" => _ = named(&mut text, "UTC GMT Z")?,
            // Only `%z` is left, because the pattern was checked.
            _ => zone = take(&mut text, 6, |c| c.is_ascii_digit() || b"Z+-:".contains(&c)),
        }
        text = after(text, literal)?;
    }
    hour += pm_hours;
    text.is_empty().then(|| {
        format!("{year}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}{fraction}{zone}")
    })
}

/// The text after a literal part of a pattern, in which a space also stands for several.
fn after<'a>(text: &'a str, literal: &str) -> Option<&'a str> {
    let text = text.strip_prefix(literal)?;
    Some(if literal.ends_with(' ') { text.trim_start() } else { text })
}

/// Removes one of these names, or its first three letters, in any case. Returns its number, from 1.
fn named(text: &mut &str, names: &str) -> Option<u32> {
    (1..).zip(names.split(' ')).find_map(|(number, name)| {
        let begins = |form: &&str| {
            text.get(..form.len()).is_some_and(|head| head.eq_ignore_ascii_case(form))
        };
        let length = [name, name.get(..3).unwrap_or(name)].into_iter().find(begins)?.len();
        *text = &text[length..];
        Some(number)
    })
}

/// Removes at most `max` ASCII characters from the beginning.
fn take<'a>(text: &mut &'a str, max: usize, is_wanted: fn(u8) -> bool) -> &'a str {
    let length = text.bytes().take(max).take_while(|byte| is_wanted(*byte)).count();
    let (taken, rest) = text.split_at(length);
    *text = rest;
    taken
}
