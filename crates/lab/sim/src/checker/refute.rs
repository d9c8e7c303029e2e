//! A quick search for contradictions, before the full search has to try every order.
//!
//! A value that only one operation can have written must exist from some moment before the first
//! return of the operations that wrote or saw it, until some moment after the last of their calls.
//! Two such intervals of one key cannot overlap (Gibbons and Korach, "Testing shared memories",
//! 1997). A contradiction proves that the history is illegal; without one, it may still be
//! illegal.

use std::collections::BTreeMap;

use crate::checker::model::{Entry, Model};

/// The observations of one value of one key.
#[derive(Clone, Copy, Debug)]
struct Zone {
    /// The key, as [`Model::place`] numbers it.
    place: u32,
    writers: u32,
    observed: bool,
    /// The line of the first call that wrote the value; `usize::MAX` if none did.
    written_from: usize,
    /// The first return of an operation that wrote or saw the value; `usize::MAX` if none returned.
    first_return: usize,
    /// The last call of such an operation.
    last_call: usize,
}

/// Whether the operations that returned up to a line contradict each other.
pub(super) fn refute<M: Model>(model: &M, entries: &[Entry<M::Op>], line: usize) -> bool {
    let zones = zones(model, entries, line);
    // A value cannot be seen before any write of it has begun.
    if zones.iter().any(|zone| zone.observed && zone.first_return < zone.written_from) {
        return true;
    }
    let mut held: BTreeMap<u32, Vec<Zone>> = BTreeMap::new();
    for zone in zones.iter().filter(|zone| zone.writers == 1 && zone.first_return != usize::MAX) {
        held.entry(zone.place).or_default().push(*zone);
    }
    held.values_mut().any(|zones| overlap(zones))
}

fn zones<M: Model>(model: &M, entries: &[Entry<M::Op>], line: usize) -> Vec<Zone> {
    let mut zones: BTreeMap<u32, Zone> = BTreeMap::new();
    let mut needs = Vec::new();
    let mut makes = Vec::new();
    for entry in entries.iter().filter(|entry| entry.called <= line) {
        needs.clear();
        makes.clear();
        let has_returned = entry.returned <= line;
        if has_returned {
            model.needs(&entry.op, &mut needs);
        }
        model.makes(&entry.op, &mut makes);
        let saw = needs.iter().map(|thing| (*thing, false));
        for (thing, wrote) in saw.chain(makes.iter().map(|thing| (*thing, true))) {
            let Some(place) = model.place(thing) else { continue };
            let zone = zones.entry(thing).or_insert(Zone {
                place,
                writers: 0,
                observed: false,
                written_from: usize::MAX,
                first_return: usize::MAX,
                last_call: 0,
            });
            if wrote {
                zone.writers += 1;
                zone.written_from = zone.written_from.min(entry.called);
            } else {
                zone.observed = true;
            }
            if has_returned {
                zone.first_return = zone.first_return.min(entry.returned);
                zone.last_call = zone.last_call.max(entry.called);
            }
        }
    }
    zones.into_values().collect()
}

/// Whether two values of a key must exist at the same moment.
fn overlap(zones: &mut [Zone]) -> bool {
    // The values that exist during a whole interval, by its start.
    let mut stretches: Vec<(usize, usize)> = zones
        .iter()
        .filter(|zone| zone.first_return < zone.last_call)
        .map(|zone| (zone.first_return, zone.last_call))
        .collect();
    stretches.sort_unstable();
    if stretches.windows(2).any(|pair| pair[1].0 < pair[0].1) {
        return true;
    }
    // The intervals are now disjoint: another value that must exist for a moment fits into none of
    // them.
    zones.iter().filter(|zone| zone.last_call < zone.first_return).any(|zone| {
        let before = stretches.partition_point(|(from, _)| *from < zone.last_call);
        before.checked_sub(1).is_some_and(|at| zone.first_return < stretches[at].1)
    })
}
