//! CONVERT_TZ, which also serves AT TIME ZONE, and TO_TIMESTAMP_LTZ with a zone.
//!
//! The rules of a zone belong to the running query, so only calls with fixed offsets are folded.

use super::calendar::{self, DAY, part};
use super::formats;
use super::input::Input;
use super::scalar::{Argument, Outcome, failure, fit_instant, fit_integer, string};
use super::tree::{Expr, Resolved, constant, metered};
use super::types::common_type;
use crate::value::{Type, Value};
use crate::zone::{Zone, Zones};

/// The length of `yyyy-MM-dd HH:mm:ss`.
const TEXT_BYTES: usize = 19;
/// The work of finding a zone and applying its rules.
const ZONE_TICKS: usize = 128;

fn zone(name: &Value, row: &Input<'_>) -> Outcome<Zone> {
    row.spend(ZONE_TICKS)?;
    match row.zones {
        Some(zones) => zones.get(name.str()).map_err(failure),
        None => Zone::fixed(name.str())
            .ok_or_else(|| failure("a named time zone is not allowed in a constant; use SELECT")),
    }
}

fn converted(time: i64, a: &[&Value], row: &Input<'_>) -> Outcome {
    fit_integer(zone(a[2], row)?.local(zone(a[1], row)?.utc(time)), &Type::Timestamp)
}

fn check_names(names: &[Expr]) -> Result<(), String> {
    let mut names = names.iter().filter_map(constant).filter(|name| !name.null());
    names.try_for_each(|name| Zones::default().get(name.str()).map(drop))
}

/// TO_TIMESTAMP_LTZ with a zone. A local time that occurs twice is the earlier one.
pub(super) fn parse(a: &mut [Expr]) -> Resolved {
    check_names(&a[2..])?;
    formats::parse_then(a, Type::Timestamp, |local, a, row| {
        let zone = zone(a[2], row)?;
        let later = zone.utc(local);
        let earlier = zone.utc(local - DAY) + DAY;
        Ok(if zone.local(earlier) == local { earlier } else { later })
    })
}

pub(super) fn convert(a: &mut [Expr]) -> Resolved {
    check_names(&a[1..])?;
    if a[0].ty != Type::String {
        let ty = common_type(&a[0].ty, &Type::Timestamp)
            .ok_or("CONVERT_TZ needs a date to choose the offset; use a TIMESTAMP")?;
        return metered(ty.clone(), move |a, row| {
            let (time, nanos) = a[0].instant();
            fit_instant(converted(time, a, row)?.int(), nanos, &ty)
        });
    }
    // As in Flink, the text must have seconds, and the rest of it is ignored.
    metered(Type::String, |a, row| {
        let text =
            a[0].str().get(..TEXT_BYTES).filter(|text| text.as_bytes()["yyyy-MM-dd".len()] == b' ');
        let Some(time) = text.and_then(calendar::parse) else { return Ok(Value::Null) };
        string(calendar::format(converted(time, a, row)?.int(), part::SECOND))
    })
}
