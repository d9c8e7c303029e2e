//! The settings of a shard set: their bounds and defaults.

use crate::core::{
    duration, invalid,
    limits::{check_text, too_many},
};
use quorate_proto::{command::v1::Refusal, shard::v1::ShardSet};
use quorate_types::Duration;

/// The longest name of a set, service, instance or zone, in bytes.
pub(super) const NAME_BYTES_MAX: usize = 256;
const SHARDS_MAX: u32 = 4_096;
const MOVES_DEFAULT: u32 = 8;
const MOVES_MAX: u32 = 256;
const ZONES_MAX: usize = 16;

/// The minimum, default and maximum of each duration, in seconds.
const HAND_OVER_TIMEOUT: (u64, u64, u64) = (1, 30, 3_600);
const RESTART_GRACE: (u64, u64, u64) = (0, 10, 3_600);
const CRITICAL_GRACE: (u64, u64, u64) = (0, 30, 3_600);
const LOCK_DELAY: (u64, u64, u64) = (0, 0, 60);
const LOAD_TIMEOUT: (u64, u64, u64) = (1, 60, 86_400);
const LOAD_BACKOFF: (u64, u64, u64) = (1, 30, 3_600);

/// Checks the name of a set.
pub(super) fn check_name(name: &str) -> Result<(), Refusal> {
    check_text("name", name, 1, NAME_BYTES_MAX)
}

/// Checks the settings in a request, and fills in the defaults.
pub(super) fn complete(set: Option<&ShardSet>) -> Result<ShardSet, Refusal> {
    let set = set.ok_or_else(|| invalid("`set` is missing"))?;
    check_name(&set.name)?;
    check_text("service", &set.service, 1, NAME_BYTES_MAX)?;
    let moves_max = if set.moves_max == 0 { MOVES_DEFAULT } else { set.moves_max };
    for (field, value, max) in
        [("shard_count", set.shard_count, SHARDS_MAX), ("moves_max", moves_max, MOVES_MAX)]
    {
        if !(1..=max).contains(&value) {
            return Err(invalid(format!("`{field}` is {value}; it must be from 1 to {max}")));
        }
    }
    if set.zones.len() > ZONES_MAX {
        return Err(too_many("`zones`", set.zones.len(), ZONES_MAX));
    }
    set.zones.iter().try_for_each(|zone| check_text("zones", zone, 0, NAME_BYTES_MAX))?;
    // These two stay unset, and get their defaults when they are read.
    bounded("load_timeout", set.load_timeout, LOAD_TIMEOUT)?;
    bounded("load_backoff", set.load_backoff, LOAD_BACKOFF)?;
    Ok(ShardSet {
        moves_max,
        hand_over_timeout: bounded("hand_over_timeout", set.hand_over_timeout, HAND_OVER_TIMEOUT)?,
        restart_grace: bounded("restart_grace", set.restart_grace, RESTART_GRACE)?,
        critical_grace: bounded("critical_grace", set.critical_grace, CRITICAL_GRACE)?,
        lock_delay: bounded("lock_delay", set.lock_delay, LOCK_DELAY)?,
        ..set.clone()
    })
}

fn bounded(
    field: &str,
    given: Option<prost_types::Duration>,
    (min, default, max): (u64, u64, u64),
) -> Result<Option<prost_types::Duration>, Refusal> {
    let value =
        given.map_or(Ok(Duration::from_secs(default)), |span| duration::read(&span, field))?;
    if !(Duration::from_secs(min)..=Duration::from_secs(max)).contains(&value) {
        return Err(invalid(format!("`{field}` is {value:?}; it must be from {min} s to {max} s")));
    }
    Ok(Some(duration::to_wire(value)))
}

/// A duration of a stored set, in milliseconds.
pub(super) fn millis(stored: Option<prost_types::Duration>) -> u64 {
    stored.and_then(|span| Duration::try_from(span).ok()).map_or(0, duration::millis)
}

/// The `load_timeout` of a stored set, in milliseconds.
pub(super) fn load_timeout(set: &ShardSet) -> u64 {
    let (_, default_secs, _) = LOAD_TIMEOUT;
    set.load_timeout.map_or(default_secs * 1_000, |span| millis(Some(span)))
}

/// The `load_backoff` of a stored set, in milliseconds.
pub(super) fn load_backoff(set: &ShardSet) -> u64 {
    let (_, default_secs, _) = LOAD_BACKOFF;
    set.load_backoff.map_or(default_secs * 1_000, |span| millis(Some(span)))
}
