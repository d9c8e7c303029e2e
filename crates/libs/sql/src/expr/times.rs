//! Functions of dates, times and timestamps, all in UTC.

use std::cmp::{max, min};

use super::calendar::{
    self, DAY, HOUR, MILLI_NANOS, MINUTE, SECOND, WEEK, day_in_cycle, join, part, split,
};
use super::numbers::integers;
use super::scalar::{Argument, Outcome, fit_instant, fit_integer, overflow};
use super::tree::{Code, Expr, Resolved, constant, constant_text, prepared};
use super::types::common_type;
use crate::decimal::{Decimal, Rounding};
use crate::value::{Type, Value};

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
        "DECADE" => Unit::Months(120),
        "CENTURY" => Unit::Months(1200),
        "MILLENNIUM" => Unit::Months(12_000),
        _ => {
            return Err(format!(
                "expected MILLISECOND, SECOND, MINUTE, HOUR, DAY, WEEK, MONTH, QUARTER or YEAR, found {name}"
            ));
        }
    })
}

/// The unit of a function of this type.
fn unit_of(name: &Expr, ty: &Type) -> Result<Unit, String> {
    match unit(constant_text(name))? {
        Unit::Months(_) | Unit::Millis(DAY..) if !ty.has_date() => Err(no_date(ty)),
        unit => Ok(unit),
    }
}

fn no_date(ty: &Type) -> String {
    format!("{ty} has no date; use a unit such as HOUR, MINUTE or SECOND")
}

/// A part of the last argument.
pub(super) fn extract(part: &str, a: &[Expr]) -> Resolved {
    let ty = &a[a.len() - 1].ty;
    if let "MICROSECOND" | "NANOSECOND" = part {
        let unit = calendar::nanos_per_last_digit(if part == "MICROSECOND" { 6 } else { 9 });
        return prepared(Type::BigInt, move |a| {
            let (time, nanos) = a[1].instant();
            Ok(Value::Int((time.rem_euclid(SECOND) * MILLI_NANOS + nanos) / unit))
        });
    }
    let read: fn(i64) -> i64 = match part {
        "MILLENNIUM" => |time| (split(time)[part::YEAR] + 999) / 1000,
        "CENTURY" => |time| (split(time)[part::YEAR] + 99) / 100,
        "DECADE" => |time| split(time)[part::YEAR] / 10,
        // A week belongs to the year of its Thursday, and 1970 began on one.
        "ISOYEAR" => |time| split(time + 3 * DAY - (time + 3 * DAY).rem_euclid(WEEK))[part::YEAR],
        "YEAR" => |time| split(time)[part::YEAR],
        "QUARTER" => |time| (split(time)[part::MONTH] + 2) / 3,
        "MONTH" => |time| split(time)[part::MONTH],
        "WEEK" => |time| day_in_cycle(time).iso_week().into(),
        "DAY" => |time| split(time)[part::DAY],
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
                "expected MILLENNIUM, CENTURY, DECADE, YEAR, ISOYEAR, QUARTER, MONTH, WEEK, DAY, DOY, \
                 DOW, ISODOW, HOUR, MINUTE, SECOND, MILLISECOND, MICROSECOND, NANOSECOND or EPOCH, found {part}"
            ));
        }
    };
    if !ty.has_date() && !matches!(part, "HOUR" | "MINUTE" | "SECOND" | "MILLISECOND" | "EPOCH") {
        return Err(no_date(ty));
    }
    prepared(Type::BigInt, move |a| Ok(Value::Int(read(a[a.len() - 1].instant().0))))
}

/// A field of an interval, with its sign.
pub(super) fn field(a: &mut [Expr]) -> Resolved {
    let (size, larger) = match constant_text(&a[0]) {
        "DAY" => (DAY, i64::MAX),
        "HOUR" => (HOUR, DAY),
        "MINUTE" => (MINUTE, HOUR),
        "SECOND" => (SECOND, MINUTE),
        part => return Err(format!("expected DAY, HOUR, MINUTE or SECOND, found {part}")),
    };
    prepared(Type::BigInt, move |a| Ok(Value::Int(a[1].int() / size % (larger / size))))
}

/// A time plus or minus an interval. A DATE stays one if it moves by constant, whole days.
pub(super) fn shift<const OP: char>(a: &mut [Expr]) -> Resolved {
    let (time, span) = if a[0].ty == Type::Interval { (&a[1], &a[0]) } else { (&a[0], &a[1]) };
    let ty = match &time.ty {
        Type::Date if constant(span).is_none_or(|span| span.int() % DAY != 0) => Type::Timestamp,
        ty => ty.clone(),
    };
    let precise = Code::Binary(|a, b, ty| {
        let a = a.instant();
        let b = b.instant();
        let time = if OP == '+' { a.0.checked_add(b.0) } else { a.0.checked_sub(b.0) };
        fit_instant(time.ok_or_else(|| overflow(ty))?, a.1 + b.1, ty)
    });
    let is_precise = matches!(ty, Type::TimestampOf(4..));
    Ok((ty, if is_precise { precise } else { Code::Binary(integers::<OP>) }))
}

fn check_comparable(a: &Type, b: &Type) -> Result<(), String> {
    common_type(a, b).map(drop).ok_or_else(|| format!("cannot compare {a} with {b}; use CAST"))
}

/// Two periods, each with a start and an end or a length. As in Flink, they include their ends.
pub(super) fn overlaps(a: &mut [Expr]) -> Resolved {
    let is_length = [1, 3].map(|index| a[index].ty == Type::Interval);
    (a.iter().filter(|expr| expr.ty != Type::Interval))
        .try_for_each(|other| check_comparable(&a[0].ty, &other.ty))?;
    prepared(Type::Boolean, move |a| {
        let [first, second] = [0, 1].map(|period| {
            let start = a[2 * period].instant();
            let end = a[2 * period + 1].instant();
            let end =
                if is_length[period] { (start.0.saturating_add(end.0), start.1) } else { end };
            (min(start, end), max(start, end))
        });
        Ok(Value::Bool(first.0 <= second.1 && second.0 <= first.1))
    })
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
                let year = months.div_euclid(12);
                let month = months.rem_euclid(12) + 1;
                // In a shorter month it is the last day.
                let mut days = (1..=split(time)[part::DAY]).rev();
                days.find_map(|day| join([year, month, day, 0, 0, 0, time.rem_euclid(DAY)]))
            }
        }
    }

    fn floor(self, time: i64) -> Option<i64> {
        match self {
            // Weeks start on Sunday, which was four days before 1970.
            Self::Millis(size) => time.checked_sub(time.checked_add(4 * DAY)?.rem_euclid(size)),
            Self::Months(size) => {
                // Centuries and millennia start with the year 1.
                let months = months_since_year_0(time);
                let months = months - (months - if size > 120 { 12 } else { 0 }).rem_euclid(size);
                join([months.div_euclid(12), months.rem_euclid(12) + 1, 1, 0, 0, 0, 0])
            }
        }
    }

    /// The whole units between two instants, each as milliseconds and the nanoseconds within the
    /// last.
    fn between(self, from: (i64, i64), to: (i64, i64)) -> Option<i64> {
        match self {
            _ if to < from => Some(-self.between(to, from)?),
            Self::Millis(size) => {
                Some((to.0.checked_sub(from.0)? - i64::from(to.1 < from.1)) / size)
            }
            Self::Months(size) => {
                let months = months_since_year_0(to.0) - months_since_year_0(from.0);
                let is_short = (Self::Months(1).add(from.0, months)?, from.1) > to;
                Some((months - i64::from(is_short)) / size)
            }
        }
    }
}

/// CEIL if `UP`, else FLOOR.
pub(super) fn whole<const UP: bool>(a: &mut [Expr]) -> Resolved {
    let ty = a[0].ty.clone();
    let unit = unit_of(&a[1], &a[0].ty)?;
    prepared(ty.clone(), move |a| {
        let time = a[0].instant();
        match unit.floor(time.0) {
            Some(floor) if UP && (floor, 0) < time => fit(unit.add(floor, 1), &ty),
            floor => fit(floor, &ty),
        }
    })
}

pub(super) fn add(a: &mut [Expr]) -> Resolved {
    let unit = unit_of(&a[0], &a[2].ty)?;
    let ty = match (unit, &a[2].ty) {
        (Unit::Millis(..DAY), Type::Date) => Type::Timestamp,
        (_, ty) => ty.clone(),
    };
    prepared(ty.clone(), move |a| {
        let (time, nanos) = a[2].instant();
        fit_instant(unit.add(time, a[1].int()).ok_or_else(|| overflow(&ty))?, nanos, &ty)
    })
}

pub(super) fn difference(a: &mut [Expr]) -> Resolved {
    check_comparable(&a[1].ty, &a[2].ty)?;
    let unit = unit_of(&a[0], &a[1].ty)?;
    let ty = if unit == Unit::Millis(1) { Type::BigInt } else { Type::Int };
    prepared(ty.clone(), move |a| fit(unit.between(a[1].instant(), a[2].instant()), &ty))
}

pub(super) fn from_number(a: &mut [Expr]) -> Resolved {
    let places = match a.get(1).map(constant) {
        None => 3,
        Some(Some(Value::Int(places @ 0..=9))) => *places as u8,
        _ => return Err("expected a precision from 0 for seconds to 9 for nanoseconds".into()),
    };
    let ty = Type::timestamp(places.max(3));
    let size = Decimal::new(calendar::nanos_per_last_digit(places.into()).into(), 6);
    prepared(ty.clone(), move |a| {
        let number = match a[0] {
            Value::Int(time) if places == 3 => {
                return Ok(fit_integer(*time, &ty).unwrap_or_default());
            }
            // Its printed digits count: 1.001 times 1000 is below 1001.
            Value::Double(number) => Decimal::parse(&format!("{number:e}"), 9, false).ok(),
            number => Some(number.exact()),
        };
        let time = number.and_then(|number| {
            let millis = number.times(&size);
            let whole = millis.truncated()?;
            match places {
                ..=3 => Some((whole, 0)),
                _ => Some(Value::Decimal(millis.rescaled(6, Rounding::ToZero)?).instant()),
            }
        });
        Ok(time.and_then(|(time, nanos)| fit_instant(time, nanos, &ty).ok()).unwrap_or_default())
    })
}
