//! Milliseconds since 1970 as dates and as text, in UTC and the Gregorian calendar.

use std::ops::RangeInclusive;

use time::Date;

pub(super) const SECOND: i64 = 1000;
pub(super) const MINUTE: i64 = 60 * SECOND;
pub(super) const HOUR: i64 = 60 * MINUTE;
pub(super) const DAY: i64 = 24 * HOUR;
pub(super) const WEEK: i64 = 7 * DAY;

/// The nanoseconds of a millisecond.
pub(super) const MILLI_NANOS: i64 = 1_000_000;

/// The nanoseconds that the last digit stands for in a fraction of a second with so many places.
pub(super) fn nanos_per_last_digit(places: usize) -> i64 {
    10_i64.pow(9 - places as u32)
}

/// The years 0 to 9999.
pub(crate) const TIMESTAMP_RANGE: RangeInclusive<i64> = -62_167_219_200_000..=253_402_300_799_999;

const JULIAN_DAY_OF_1970: i64 = 2_440_588;

/// The Gregorian calendar repeats after 400 years.
const CYCLE: i64 = 146_097 * DAY;

/// Year, month, day, hour, minute, second and millisecond.
pub(super) type Parts = [i64; 7];

/// The indexes of [`Parts`].
pub(super) mod part {
    pub(in crate::expr) const YEAR: usize = 0;
    pub(in crate::expr) const MONTH: usize = 1;
    pub(in crate::expr) const DAY: usize = 2;
    pub(in crate::expr) const HOUR: usize = 3;
    pub(in crate::expr) const MINUTE: usize = 4;
    pub(in crate::expr) const SECOND: usize = 5;
    pub(in crate::expr) const MILLI: usize = 6;
}

/// The same day in the 400 years from 1970. A watermark can be outside of `TIMESTAMP_RANGE`.
pub(super) fn day_in_cycle(time: i64) -> Date {
    let day = time.rem_euclid(CYCLE) / DAY + JULIAN_DAY_OF_1970;
    Date::from_julian_day(day as i32).expect("it is before the year 2370")
}

pub(super) fn split(time: i64) -> Parts {
    let (year, month, day) = day_in_cycle(time).to_calendar_date();
    let year = i64::from(year) + 400 * time.div_euclid(CYCLE);
    let rest = time.rem_euclid(DAY);
    [
        year,
        month as i64,
        day.into(),
        rest / HOUR,
        rest / MINUTE % 60,
        rest / SECOND % 60,
        rest % SECOND,
    ]
}

/// None if there is no such day or time of day.
#[inline]
pub(super) fn join([year, month, day, hour, minute, second, milli]: Parts) -> Option<i64> {
    let month = u8::try_from(month).ok()?.try_into().ok()?;
    let date = Date::from_calendar_date(year.try_into().ok()?, month, day.try_into().ok()?).ok()?;
    let days = i64::from(date.to_julian_day()) - JULIAN_DAY_OF_1970;
    (hour < 24 && minute < 60 && second < 60)
        .then(|| days * DAY + hour * HOUR + minute * MINUTE + second * SECOND + milli)
}

pub(super) fn midnight(time: i64) -> i64 {
    time.saturating_sub(time.rem_euclid(DAY))
}

/// The value of a few ASCII digits.
#[inline]
pub(super) fn digits(text: &[u8]) -> Option<i64> {
    text.iter().try_fold(0, |sum, c| c.is_ascii_digit().then(|| sum * 10 + i64::from(c - b'0')))
}

/// The milliseconds in the digits after a decimal point, and the text after these digits.
#[inline]
pub(super) fn fraction(text: &[u8]) -> Option<(i64, &[u8])> {
    let length = text.iter().take_while(|c| c.is_ascii_digit()).count();
    if length == 0 {
        return None;
    }
    let kept = length.min(3);
    let millis = digits(&text[..kept])? * [100, 10, 1][kept - 1];
    Some((millis, &text[length..]))
}

/// Reads `YYYY-MM-DD[ HH:MM[:SS[.fff]][Z|+HH[:MM]]]`, with a space or a `T`.
pub(super) fn parse(text: &str) -> Option<i64> {
    let (date @ [_, _, _, _, b'-', _, _, b'-', _, _], rest) =
        text.as_bytes().split_first_chunk::<10>()?
    else {
        return None;
    };
    let mut parts = [digits(&date[..4])?, digits(&date[5..7])?, digits(&date[8..])?, 0, 0, 0, 0];
    if rest.is_empty() {
        return join(parts);
    }
    let (clock @ [b' ' | b'T' | b't', _, _, b':', _, _], mut rest) =
        rest.split_first_chunk::<6>()?
    else {
        return None;
    };
    parts[part::HOUR] = digits(&clock[1..3])?;
    parts[part::MINUTE] = digits(&clock[4..])?;
    if let [b':', _, _, after @ ..] = rest {
        parts[part::SECOND] = digits(&rest[1..3])?;
        rest = after;
        if let [b'.', after @ ..] = rest {
            (parts[part::MILLI], rest) = fraction(after)?;
        }
    }
    let offset = match rest {
        [] | [b'Z' | b'z'] => 0,
        [sign @ (b'+' | b'-'), _, _] | [sign @ (b'+' | b'-'), _, _, b':', b'0'..=b'5', _] => {
            let hours = digits(&rest[1..3]).filter(|hours| *hours < 24)?;
            let minutes = digits(rest.get(4..).unwrap_or_default())?;
            (hours * HOUR + minutes * MINUTE) * if *sign == b'-' { -1 } else { 1 }
        }
        _ => return None,
    };
    Some(join(parts)? - offset)
}

/// The nanoseconds that `parse` leaves out.
pub(super) fn sub_millisecond_nanos(text: &str) -> i64 {
    let fraction = text.split_once('.').unwrap_or_default().1;
    let digits = fraction.bytes().take_while(u8::is_ascii_digit).take(9).enumerate().skip(3);
    digits.map(|(at, digit)| i64::from(digit - b'0') * nanos_per_last_digit(at + 1)).sum()
}

/// Appends a number with leading zeros.
pub(super) fn push_padded(out: &mut String, number: i64, width: usize) {
    if number < 0 {
        out.push('-');
    }
    let number = number.abs();
    if number > 9 || width > 1 {
        push_padded(out, number / 10, width.saturating_sub(1));
    }
    out.push(char::from(b'0' + (number % 10) as u8));
}

/// Writes `YYYY-MM-DD HH:MM:SS.fff` up to and including the [`part`] `last`.
pub(super) fn format(time: i64, last: usize) -> String {
    let layout = [('-', 4), ('-', 2), (' ', 2), (':', 2), (':', 2), ('.', 2), (' ', 3)];
    let mut out = String::with_capacity(24);
    for (number, (after, width)) in split(time).into_iter().zip(layout).take(last + 1) {
        push_padded(&mut out, number, width);
        out.push(after);
    }
    out.pop();
    out
}

/// A timestamp with at least so many places. `nanos` are those within the millisecond.
pub(super) fn format_places(time: i64, nanos: i64, places: u8) -> String {
    let fraction = format!("{:09}", time.rem_euclid(SECOND) * MILLI_NANOS + nanos);
    match fraction.trim_end_matches('0').len().max(places.into()) {
        0 => format(time, part::SECOND),
        kept => format!("{}.{}", format(time, part::SECOND), &fraction[..kept]),
    }
}
