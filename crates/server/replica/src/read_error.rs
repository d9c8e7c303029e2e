//! The refusals for a state that cannot be read.
//!
//! A read that meets damage gets `STATE_DAMAGED`. `Handle::read` then waits for the repair,
//! and reads again on a new view. Such a refusal may reach any client, so it has no name from the
//! state: it refers to its range by a number.

use std::{collections::VecDeque, sync::Mutex};

use quorate_proto::{
    command::v1::{Reason, Refusal},
    refusal,
};
use quorate_state_machine::{Error, describe_without_names};
use quorate_types::{KeyRange, lock};

/// The metadata key with the number of a range. A refusal without it is final.
const RANGE_KEY: &str = "range_number";
/// How many ranges are remembered.
const RANGES_MAX: usize = 256;

/// The damaged ranges that reads of this process have met last, with their numbers.
static RANGES: Mutex<VecDeque<(u64, KeyRange)>> = Mutex::new(VecDeque::new());

/// The refusal that the caller of a failed read receives.
#[must_use]
pub fn to_refusal(error: impl Into<Error>) -> Refusal {
    let error = match error.into() {
        Error::Refused(refusal) => return refusal,
        Error::Store(error) => error,
    };
    let Some(range) = error.damaged_range() else {
        tracing::error!(%error, "a read of the state failed");
        return refusal(Reason::Internal, error.to_string());
    };
    let message = format!(
        "this node cannot read {} until it has repaired them: retry, or use another node",
        describe_without_names(range)
    );
    refusal(Reason::StateDamaged, message).with(RANGE_KEY, remember(range))
}

/// Whether a read has met damage, and has not waited for its repair yet.
#[must_use]
pub fn awaits_repair(refusal: &Refusal) -> bool {
    refusal.reason() == Reason::StateDamaged && refusal.metadata.contains_key(RANGE_KEY)
}

fn remember(range: &KeyRange) -> u64 {
    let mut ranges = lock(&RANGES);
    if let Some((number, _)) = ranges.iter().find(|(_, known)| known == range) {
        return *number;
    }
    let number = ranges.back().map_or(1, |(last, _)| last + 1);
    if ranges.len() == RANGES_MAX {
        ranges.pop_front();
    }
    ranges.push_back((number, range.clone()));
    number
}

/// Makes a refusal final, and returns its range unless that is forgotten.
pub(crate) fn take_range(refusal: &mut Refusal) -> Option<KeyRange> {
    let number: u64 = refusal.metadata.remove(RANGE_KEY)?.parse().ok()?;
    lock(&RANGES).iter().find(|(known, _)| *known == number).map(|(_, range)| range.clone())
}

/// Whether ascending ranges together have all keys of a range.
pub(crate) fn covers(ranges: &[KeyRange], wanted: &KeyRange) -> bool {
    let mut start = &wanted.start;
    for range in ranges {
        if range.contains(start) {
            match &range.end {
                Some(end) if wanted.contains(end) => start = end,
                _ => return true,
            }
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_store::{Damage, StoreError};

    fn range(start: &'static str, end: &'static str) -> KeyRange {
        KeyRange { start: start.into(), end: Some(end.into()) }
    }

    #[test]
    fn a_range_is_covered_only_without_a_gap() {
        let ranges = [range("b", "d"), range("d", "f"), range("g", "h")];
        for (start, end) in [("b", "d"), ("c", "e"), ("b", "f"), ("g", "h")] {
            assert!(covers(&ranges, &range(start, end)), "{start} {end}");
        }
        for (start, end) in [("a", "c"), ("e", "h"), ("f", "g"), ("g", "i")] {
            assert!(!covers(&ranges, &range(start, end)), "{start} {end}");
        }
    }

    #[test]
    fn the_refusal_for_damage_leads_to_its_range_and_has_no_name_of_any_table() {
        for table in 0..=u8::MAX {
            let key = |name: &str| [&[table, 0][..], name.as_bytes()].concat();
            let range =
                KeyRange { start: key("secret/a").into(), end: Some(key("secret/b").into()) };
            let damage = Damage { range: range.clone(), reason: String::new() };
            let mut refusal = to_refusal(StoreError::from(damage));
            assert!(awaits_repair(&refusal) && !format!("{refusal:?}").contains("secret"));
            assert_eq!(take_range(&mut refusal), Some(range));
            assert!(!awaits_repair(&refusal));
        }
    }
}
