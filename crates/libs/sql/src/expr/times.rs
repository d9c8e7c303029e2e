//! Functions of dates and timestamps, all in UTC.

use super::calendar::{self, DAY, HOUR, MINUTE, SECOND, WEEK, day_in_cycle, join, split};
use super::scalar::{Argument, Outcome, excerpt, fit_integer, overflow, string};
use super::tree::{Expr, Resolved, constant, constant_text, prepared};
use crate::decimal::Decimal;
use crate::value::{Type, Value};

const MAX_FORMAT_BYTES: usize = 256;

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Unit {
    Millis(i64),
    Months(i64),
}

pub(super) fn unit(name: &str) -> Result<Unit, String> {
    let upper = name.to_uppercase();
    Ok(match upper.strip_suffix('S').unwrap_or(&upper) {
        "MILLISECOND" => Unit::Millis(1),
        "SECOND" => Unit::Millis(SECOND),
        "MINUTE" => Unit::Millis(MINUTE),
        "HOUR" => Unit::Millis(HOUR),
        "DAY" => Unit::Millis(DAY),
        "WEEK" => Unit::Millis(WEEK),
        "MONTH" => Unit::Months(1),
        "QUARTER" => Unit::Months(3),
        "YEAR" => Unit::Months(12),
        _ => {
            return Err(format!(
                "expected MILLISECOND, SECOND, MINUTE, HOUR, DAY, WEEK, MONTH, QUARTER or YEAR, found {name}"
            ));
        }
    })
}

/// A part of the last argument.
pub(super) fn extract(part: &str) -> Resolved {
    let read: fn(i64) -> i64 = match part {
        "YEAR" => |time| split(time)[0],
        "QUARTER" => |time| (split(time)[1] + 2) / 3,
        "MONTH" => |time| split(time)[1],
        "WEEK" => |time| day_in_cycle(time).iso_week().into(),
        "DAY" => |time| split(time)[2],
        "DOY" => |time| day_in_cycle(time).ordinal().into(),
        "DOW" => |time| day_in_cycle(time).weekday().number_from_sunday().into(),
        "ISODOW" => |time| day_in_cycle(time).weekday().number_from_monday().into(),
        "HOUR" => |time| time.rem_euclid(DAY) / HOUR,
        "MINUTE" => |time| time.rem_euclid(HOUR) / MINUTE,
        "SECOND" => |time| time.rem_euclid(MINUTE) / SECOND,
        "MILLISECOND" => |time| time.rem_euclid(SECOND),
        "EPOCH" => |time| time.div_euclid(SECOND),
        _ => {
            return Err(format!(
                "expected YEAR, QUARTER, MONTH, WEEK, DAY, DOY, DOW, ISODOW, HOUR, MINUTE, SECOND, \
                 MILLISECOND or EPOCH, found {part}"
            ));
        }
    };
    prepared(Type::BigInt, move |a| Ok(Value::Int(read(a[a.len() - 1].int()))))
}

fn fit(number: Option<i64>, ty: &Type) -> Outcome {
    fit_integer(number.ok_or_else(|| overflow(ty))?, ty)
}

fn months_since_year_0(time: i64) -> i64 {
    let [year, month, ..] = split(time);
    year * 12 + month - 1
}

impl Unit {
    fn add(self, time: i64, count: i64) -> Option<i64> {
        match self {
            Self::Millis(size) => time.checked_add(count.checked_mul(size)?),
            Self::Months(size) => {
                let months = months_since_year_0(time).checked_add(count.checked_mul(size)?)?;
                let (year, month) = (months.div_euclid(12), months.rem_euclid(12) + 1);
                // In a shorter month it is the last day.
                let mut days = (1..=split(time)[2]).rev();
                days.find_map(|day| join([year, month, day, 0, 0, 0, time.rem_euclid(DAY)]))
            }
        }
    }

    fn floor(self, time: i64) -> Option<i64> {
        match self {
            // Weeks start on Sunday, which was four days before 1970.
            Self::Millis(size) => time.checked_sub(time.checked_add(4 * DAY)?.rem_euclid(size)),
            Self::Months(size) => {
                let [year, month, ..] = split(time);
                join([year, month - (month - 1) % size, 1, 0, 0, 0, 0])
            }
        }
    }

    fn between(self, from: i64, to: i64) -> Option<i64> {
        match self {
            Self::Millis(size) => Some(to.checked_sub(from)? / size),
            Self::Months(_) if to < from => Some(-self.between(to, from)?),
            Self::Months(size) => {
                let months = months_since_year_0(to) - months_since_year_0(from);
                Some((months - i64::from(Self::Months(1).add(from, months)? > to)) / size)
            }
        }
    }
}

/// CEIL if `UP`, else FLOOR.
pub(super) fn whole<const UP: bool>(a: &mut [Expr]) -> Resolved {
    let (ty, unit) = (a[0].ty.clone(), unit(constant_text(&a[1]))?);
    prepared(ty.clone(), move |a| match unit.floor(a[0].int()) {
        Some(floor) if UP && floor < a[0].int() => fit(unit.add(floor, 1), &ty),
        floor => fit(floor, &ty),
    })
}

pub(super) fn add(a: &mut [Expr]) -> Resolved {
    let unit = unit(constant_text(&a[0]))?;
    let ty = if matches!(unit, Unit::Millis(..DAY)) { Type::Timestamp } else { a[2].ty.clone() };
    prepared(ty.clone(), move |a| fit(unit.add(a[2].int(), a[1].int()), &ty))
}

pub(super) fn difference(a: &mut [Expr]) -> Resolved {
    let unit = unit(constant_text(&a[0]))?;
    let ty = if unit == Unit::Millis(1) { Type::BigInt } else { Type::Int };
    prepared(ty.clone(), move |a| fit(unit.between(a[1].int(), a[2].int()), &ty))
}

pub(super) fn from_number(a: &mut [Expr]) -> Resolved {
    let size = match a.get(1).map(constant) {
        None | Some(Some(Value::Int(3))) => 1,
        Some(Some(Value::Int(0))) => SECOND,
        _ => return Err("expected the precision 0 for seconds or 3 for milliseconds".into()),
    };
    prepared(Type::Timestamp, move |a| {
        let time = match a[0] {
            // Its printed digits count: 1.001 times 1000 is below 1001.
            Value::Double(number) => (Decimal::parse(&format!("{number:e}"), 3, false).ok())
                .and_then(|number| number.times(&size.into()).truncated()),
            Value::Decimal(number) => number.times(&size.into()).truncated(),
            number => number.int().checked_mul(size),
        };
        Ok(fit(time, &Type::Timestamp).unwrap_or_default())
    })
}

/// A piece of a format of Java's `DateTimeFormatter`.
#[derive(Clone, Copy)]
enum Piece {
    Text(char),
    /// An index of `calendar::Parts`, and the least number of digits.
    Part(usize, usize),
    ShortYear,
    Fraction(usize),
    /// A letter that can only be written, and how often it is repeated.
    Derived(char, usize),
}

fn pieces(format: Option<&Expr>) -> Result<Vec<Piece>, String> {
    let format = format.map_or("yyyy-MM-dd HH:mm:ss", constant_text);
    if format.len() > MAX_FORMAT_BYTES {
        return Err(format!("the format has more than {MAX_FORMAT_BYTES} bytes"));
    }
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
            pieces.push(match (c, width, "yMdHms".find(c)) {
                ('y', 2, _) => Piece::ShortYear,
                ('y', 4, Some(part)) | (_, ..=2, Some(part)) => Piece::Part(part, width),
                ('S', ..=9, _) => Piece::Fraction(width),
                ('M' | 'E', ..=4, _) | ('D', ..=3, _) | ('h', ..=2, _) | ('a', 1, _) => {
                    Piece::Derived(c, width)
                }
                _ => {
                    let found = c.to_string().repeat(width);
                    return Err(format!(
                        "expected a format such as 'yyyy-MM-dd HH:mm:ss.SSS', found {found} in it"
                    ));
                }
            });
        }
    }
    if quoted {
        Err(format!("the format {} has an open quote", excerpt(format)))
    } else {
        Ok(pieces)
    }
}

fn write(time: i64, pieces: &[Piece]) -> String {
    let parts = split(time);
    let mut out = String::with_capacity(32);
    for piece in pieces {
        let mut number = |number, width| calendar::push_padded(&mut out, number, width);
        match *piece {
            Piece::Text(c) => out.push(c),
            Piece::Part(part, width) => number(parts[part], width),
            Piece::ShortYear => number(parts[0] % 100, 2),
            Piece::Fraction(width) => number(parts[6] * 10_i64.pow(width as u32) / SECOND, width),
            Piece::Derived('D', width) => number(day_in_cycle(time).ordinal().into(), width),
            Piece::Derived('h', width) => number((parts[3] + 11) % 12 + 1, width),
            Piece::Derived('a', _) => out += if parts[3] < 12 { "AM" } else { "PM" },
            Piece::Derived(letter, width) => {
                let day = day_in_cycle(time);
                let name =
                    if letter == 'M' { day.month().to_string() } else { day.weekday().to_string() };
                out += if width < 4 { &name[..3] } else { &name };
            }
        }
    }
    out
}

fn read(mut text: &str, pieces: &[Piece]) -> Option<i64> {
    let mut parts = [1970, 1, 1, 0, 0, 0, 0];
    for piece in pieces {
        let mut number = |least: usize, most: usize| {
            let digits;
            (digits, text) =
                text.split_at(text.bytes().take(most).take_while(u8::is_ascii_digit).count());
            calendar::digits(digits.as_bytes()).filter(|_| digits.len() >= least)
        };
        match *piece {
            Piece::Text(c) => text = text.strip_prefix(c)?,
            Piece::Part(part, width) => parts[part] = number(width, if part == 0 { 4 } else { 2 })?,
            Piece::ShortYear => parts[0] = 2000 + number(2, 2)?,
            Piece::Fraction(width) => {
                parts[6] = number(width, width)? * SECOND / 10_i64.pow(width as u32)
            }
            Piece::Derived(..) => return None,
        }
    }
    join(parts).filter(|_| text.is_empty())
}

/// Writes a time that is given in units of so many milliseconds.
pub(super) fn format(a: &[Expr], size: i64) -> Resolved {
    let pieces = pieces(a.get(1))?;
    prepared(Type::String, move |a| {
        string(write(fit(a[0].int().checked_mul(size), &Type::Timestamp)?.int(), &pieces))
    })
}

/// Reads a time, from which `finish` makes a value of the type. Other text gives NULL.
pub(super) fn parse(a: &[Expr], ty: Type, finish: fn(i64) -> i64) -> Resolved {
    let pieces = a.get(1).map(|format| pieces(Some(format))).transpose()?;
    if pieces.iter().flatten().any(|piece| matches!(piece, Piece::Derived(..))) {
        return Err("a format for reading may only have yyyy, yy, MM, dd, HH, mm, ss and S".into());
    }
    prepared(ty.clone(), move |a| {
        let text = a[0].str();
        let time =
            pieces.as_ref().map_or_else(|| calendar::parse(text), |pieces| read(text, pieces));
        Ok(fit(time.map(finish), &ty).unwrap_or_default())
    })
}
