//! Times as text, in the formats of Java's `DateTimeFormatter` with the locale of the United States.

use time::{Month, Weekday};

use super::calendar::{self, DAY, HOUR, MILLI_NANOS, MINUTE, day_in_cycle, join, part, split};
use super::input::Input;
use super::scalar::{Argument, Outcome, excerpt, failure, fit_integer, overflow, string};
use super::tree::{Expr, Resolved, compiling, constant};
use crate::value::{Type, Value};

const MAX_FORMAT_BYTES: usize = 256;

#[derive(Clone, Copy, PartialEq)]
enum Piece {
    Text(char),
    /// An index of `calendar::Parts`, and the least number of digits.
    Part(usize, usize),
    /// Another letter, and how often it is repeated.
    Letter(char, usize),
}

/// For some functions Flink uses the older `SimpleDateFormat`, in which `u` is the day of the week.
fn pieces(format: &str, is_simple: bool, row: &Input<'_>) -> Outcome<Vec<Piece>> {
    if format.len() > MAX_FORMAT_BYTES {
        return Err(failure(format!("the format has more than {MAX_FORMAT_BYTES} bytes")));
    }
    row.spend(8 * format.len())?;
    let mut pieces = Vec::new();
    let mut quoted = false;
    let mut chars = format.chars().peekable();
    while let Some(c) = chars.next() {
        if c == '\'' && chars.next_if_eq(&c).is_none() {
            quoted = !quoted;
        } else if quoted || !(c.is_ascii_alphabetic() || "[]".contains(c)) {
            pieces.push(Piece::Text(c));
        } else {
            let width = 1 + std::iter::from_fn(|| chars.next_if_eq(&c)).count();
            let letter = match c {
                'u' if !is_simple => 'y',
                'L' => 'M',
                _ => c,
            };
            pieces.push(match (letter, width, "yMdHms".find(letter)) {
                ('y', 2, _) => Piece::Letter(letter, width),
                ('y', ..=4, Some(part)) | (_, ..=2, Some(part)) => Piece::Part(part, width),
                ('S', ..=9, _)
                | ('M' | 'E' | 'Y', ..=4, _)
                | ('D' | 'Q' | 'X' | 'x' | 'Z' | 'z', ..=3, _)
                | ('h' | 'k' | 'K' | 'w' | 'e' | 'u', ..=2, _)
                | ('a' | 'W', 1, _) => Piece::Letter(letter, width),
                _ => {
                    let found = c.to_string().repeat(width);
                    return Err(failure(format!(
                        "expected a format such as 'yyyy-MM-dd HH:mm:ss.SSS', found {found} in it"
                    )));
                }
            });
        }
    }
    if quoted {
        return Err(failure(format!("the format {} has an open quote", excerpt(format))));
    }
    Ok(pieces)
}

/// Whether a format has `%` before a single letter, outside of quotes.
fn is_strftime(format: &str) -> bool {
    let mut codes = format.split('\'').step_by(2).flat_map(|part| part.split('%').skip(1));
    codes.any(|code| {
        matches!(code.as_bytes(), [letter, rest @ ..] if letter.is_ascii_alphabetic() && rest.first() != Some(letter))
    })
}

/// All letters of a name, or the first three.
fn name(of: impl ToString, width: usize) -> String {
    of.to_string().chars().take(if width < 4 { 3 } else { usize::MAX }).collect()
}

/// `nanos` are those within the millisecond.
fn write(time: i64, nanos: i64, pieces: &[Piece]) -> String {
    let parts = split(time);
    let day = || day_in_cycle(time);
    // A week starts on Sunday, and belongs to the year in which it ends.
    let weekday = || i64::from(day().weekday().number_from_sunday());
    let saturday = || time + (7 - weekday()) * DAY;
    let mut out = String::with_capacity(32);
    for piece in pieces {
        let mut number = |number, width| calendar::push_padded(&mut out, number, width);
        match *piece {
            Piece::Text(c) => out.push(c),
            Piece::Part(part, width) => number(parts[part], width),
            Piece::Letter(letter, width) => match (letter, width) {
                ('y', _) => number(parts[part::YEAR] % 100, 2),
                ('S', _) => number(
                    (parts[part::MILLI] * MILLI_NANOS + nanos)
                        / calendar::nanos_per_last_digit(width),
                    width,
                ),
                ('D', _) => number(day().ordinal().into(), width),
                ('h', _) => number((parts[part::HOUR] + 11) % 12 + 1, width),
                ('k', _) => number((parts[part::HOUR] + 23) % 24 + 1, width),
                ('K', _) => number(parts[part::HOUR] % 12, width),
                ('Y', 2) => number(split(saturday())[part::YEAR] % 100, 2),
                ('Y', _) => number(split(saturday())[part::YEAR], width),
                ('w', _) => number((i64::from(day_in_cycle(saturday()).ordinal()) + 6) / 7, width),
                ('W', _) => number((parts[part::DAY] + 13 - weekday()) / 7, width),
                ('e', _) => number(weekday(), width),
                ('u', _) => number(day().weekday().number_from_monday().into(), width),
                ('Q', 3) => out += &format!("Q{}", (parts[part::MONTH] + 2) / 3),
                ('Q', _) => number((parts[part::MONTH] + 2) / 3, width),
                ('a', _) => out += if parts[part::HOUR] < 12 { "AM" } else { "PM" },
                ('M', _) => out += &name(day().month(), width),
                ('E', _) => out += &name(day().weekday(), width),
                ('X', _) => out += "Z",
                ('z', _) => out += "UTC",
                ('x', 1) => out += "+00",
                ('x', 3) => out += "+00:00",
                _ => out += "+0000",
            },
        }
    }
    out
}

/// Takes so many digits.
fn number(text: &mut &str, least: usize, most: usize) -> Option<i64> {
    let digits;
    (digits, *text) = text.split_at(text.bytes().take(most).take_while(u8::is_ascii_digit).count());
    if digits.len() < least {
        return None;
    }
    calendar::digits(digits.as_bytes())
}

/// Takes one of the words, and returns its index.
fn word(text: &mut &str, words: impl IntoIterator<Item = impl AsRef<str>>) -> Option<i64> {
    (0..).zip(words).find_map(|(index, word)| {
        let (start, rest) = text.split_at_checked(word.as_ref().len())?;
        start.eq_ignore_ascii_case(word.as_ref()).then(|| *text = rest).map(|()| index)
    })
}

/// Takes `Z`, `+HH`, `+HHMM` or `+HH:MM`.
fn offset(text: &mut &str) -> Option<i64> {
    if word(text, ["Z"]).is_some() {
        return Some(0);
    }
    let is_negative = text.starts_with('-');
    word(text, ["-", "+"])?;
    let sign = if is_negative { -1 } else { 1 };
    let hours = number(text, 2, 2).filter(|hours| *hours < 24)?;
    let has_minutes = word(text, [":"]).is_some() || text.starts_with(|c: char| c.is_ascii_digit());
    let minutes =
        if has_minutes { number(text, 2, 2).filter(|minutes| *minutes < 60)? } else { 0 };
    Some(sign * (hours * HOUR + minutes * MINUTE))
}

fn read(mut text: &str, pieces: &[Piece]) -> Option<i64> {
    let text = &mut text;
    let mut parts = [1970, 1, 1, 0, 0, 0, 0];
    let mut half_of_day = None;
    let mut weekday = None;
    let mut utc_offset = 0;
    for piece in pieces {
        match *piece {
            Piece::Text(c) => *text = text.strip_prefix(c)?,
            Piece::Part(part, width) => {
                parts[part] = number(text, width, if part == part::YEAR { 4 } else { 2 })?;
            }
            Piece::Letter('y', _) => parts[part::YEAR] = 2000 + number(text, 2, 2)?,
            Piece::Letter('S', width) => {
                parts[part::MILLI] = number(text, width, width)?
                    * calendar::nanos_per_last_digit(width)
                    / MILLI_NANOS;
            }
            Piece::Letter('h', width) => {
                parts[part::HOUR] =
                    number(text, width, 2).filter(|hour| (1..=12).contains(hour))?;
            }
            Piece::Letter('a', _) => half_of_day = Some(word(text, ["AM", "PM"])?),
            Piece::Letter('M', width) => {
                let months = (0..12).map(|n| name(Month::January.nth_next(n), width));
                parts[part::MONTH] = word(text, months)? + 1;
            }
            Piece::Letter('E', width) => {
                let days = (0..7).map(|n| name(Weekday::Monday.nth_next(n), width));
                weekday = Some(word(text, days)?);
            }
            Piece::Letter(..) => utc_offset = offset(text)?,
        }
    }
    if let Some(half) = half_of_day
        && parts[part::HOUR] <= 12
    {
        parts[part::HOUR] = parts[part::HOUR] % 12 + 12 * half;
    }
    if !text.is_empty() {
        return None;
    }
    let time = join(parts)?;
    let actual = i64::from(day_in_cycle(time).weekday().number_days_from_monday());
    weekday.is_none_or(|named| named == actual).then_some(time - utc_offset)
}

/// Writes a time that is given in units of so many milliseconds.
pub(super) fn format(a: &[Expr], size: i64, is_simple: bool) -> Resolved {
    if a.get(1)
        .and_then(constant)
        .is_some_and(|pattern| !pattern.null() && is_strftime(pattern.str()))
    {
        return Err("a format has Java's letters, without %; write '%Y-%m-%d %H:%M:%S' as \
            'yyyy-MM-dd HH:mm:ss', and a percent sign in single quotes"
            .into());
    }
    let compile = move |given: &[&Value], row: &Input<'_>| {
        pieces(given.first().map_or("yyyy-MM-dd HH:mm:ss", |pattern| pattern.str()), is_simple, row)
    };
    compiling(a, 1..2, Type::String, compile, move |pieces, a, _| {
        let (time, nanos) = a[0].instant();
        let time = time.checked_mul(size).filter(|time| calendar::TIMESTAMP_RANGE.contains(time));
        string(write(time.ok_or_else(|| overflow(&Type::Timestamp))?, nanos, pieces))
    })
}

fn readable(format: &str, row: &Input<'_>) -> Outcome<Vec<Piece>> {
    let pieces = pieces(format, false, row)?;
    let has = |letters: &str| {
        pieces.iter().any(|piece| matches!(piece, Piece::Letter(c, _) if letters.contains(*c)))
    };
    if has("DkKYwWeQz") || has("h") && !has("a") {
        return Err(failure(
            "a format for reading may only have y, u, M, d, E, H, h with a, m, s, S, X, x and Z",
        ));
    }
    Ok(pieces)
}

/// Reads a time, from which `finish` makes a value of the type. Other text gives NULL.
pub(super) fn parse(a: &[Expr], ty: Type, finish: fn(i64) -> i64) -> Resolved {
    parse_then(a, ty, move |time, _, _| Ok(finish(time)))
}

/// Like `parse`, for a `finish` that needs the arguments.
pub(super) fn parse_then(
    a: &[Expr],
    ty: Type,
    finish: impl Fn(i64, &[&Value], &Input<'_>) -> Outcome<i64> + Send + Sync + 'static,
) -> Resolved {
    let compile = |given: &[&Value], row: &Input<'_>| {
        given.first().map(|pattern| readable(pattern.str(), row)).transpose()
    };
    compiling(a, 1..2, ty.clone(), compile, move |pieces, a, row| {
        let text = a[0].str();
        row.spend(pieces.as_ref().map_or(0, |pieces| 8 * pieces.len()))?;
        let time =
            pieces.as_ref().map_or_else(|| calendar::parse(text), |pieces| read(text, pieces));
        let time = time.map(|time| finish(time, a, row)).transpose()?;
        Ok(time.and_then(|time| fit_integer(time, &ty).ok()).unwrap_or_default())
    })
}
