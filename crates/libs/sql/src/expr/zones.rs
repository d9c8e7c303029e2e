//! CONVERT_TZ, which also serves AT TIME ZONE.
//!
//! The rules of a zone belong to the running query, so only calls with fixed offsets are folded.

use super::calendar;
use super::input::Input;
use super::scalar::{Argument, Outcome, failure, fit_integer, string};
use super::tree::{Expr, Resolved, constant, metered};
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

pub(super) fn convert(a: &mut [Expr]) -> Resolved {
    for name in a[1..].iter().filter_map(constant).filter(|name| !name.null()) {
        Zones::default().get(name.str())?;
    }
    if a[0].ty != Type::String {
        return metered(Type::Timestamp, |a, row| converted(a[0].int(), a, row));
    }
    // As in Flink, the text must have seconds, and the rest of it is ignored.
    metered(Type::String, |a, row| {
        let text = a[0].str().get(..TEXT_BYTES).filter(|text| text.as_bytes()[10] == b' ');
        let Some(time) = text.and_then(calendar::parse) else { return Ok(Value::Null) };
        string(calendar::format(converted(time, a, row)?.int(), 6))
    })
}
