//! Checks the resources that are protected by locks: they accept no token below the largest one
//! seen, and reject none otherwise.

use std::collections::BTreeMap;

use crate::{
    checker::{ops::End, witness::context::Checker},
    history::{Answer, Call},
};

/// Checks the protected resources.
pub(super) fn check_all(checker: &mut Checker<'_>) {
    // By lock, the writes that were or may have been accepted: by call and by return.
    let mut called: BTreeMap<&str, Vec<(usize, u64, usize)>> = BTreeMap::new();
    let mut taken: BTreeMap<&str, Vec<(usize, u64, usize)>> = BTreeMap::new();
    let mut writes = Vec::new();
    for (at, op) in checker.ops.iter().enumerate() {
        let Call::GuardedWrite { lock, fencing_token: token, .. } = op.call else { continue };
        let accepted = match op.end {
            End::Ok(Answer::Guarded { accepted }) => Some(*accepted),
            End::Unknown => None,
            _ => continue,
        };
        if accepted == Some(true) {
            taken.entry(lock).or_default().push((op.returned, *token, at));
        }
        if accepted != Some(false) {
            called.entry(lock).or_default().push((op.called, *token, at));
        }
        if let Some(accepted) = accepted {
            writes.push((at, lock.as_str(), *token, accepted));
        }
    }
    for all in called.values_mut().chain(taken.values_mut()) {
        keep_largest(all);
    }
    for (at, lock, token, accepted) in writes {
        let op = checker.ops[at];
        if accepted {
            if let Some((largest, by)) = largest_before(&taken, lock, op.called)
                && largest > token
            {
                let why =
                    format!("token {largest} had been accepted: {}", checker.ops[by].describe());
                checker.find("guard-stale-token", at, why, vec!["rejected".into()]);
            }
        } else if largest_before(&called, lock, op.returned).is_none_or(|(most, _)| most <= token) {
            let why = "it cannot have seen a larger token";
            checker.find("guard-wrong-refusal", at, why, vec!["accepted".into()]);
        }
    }
}

/// Turns `(line, token, operation)` into a running maximum: sorted by line, each item has the
/// largest token up to its line, and the operation with that token.
pub(super) fn keep_largest(all: &mut [(usize, u64, usize)]) {
    all.sort_unstable();
    let mut largest = (0, 0);
    for (_, token, at) in all {
        if *token > largest.0 {
            largest = (*token, *at);
        }
        (*token, *at) = largest;
    }
}

/// The largest token of a lock before a line, and the index of its operation. The lists must have
/// passed through [`keep_largest`].
pub(super) fn largest_before(
    all: &BTreeMap<&str, Vec<(usize, u64, usize)>>,
    lock: &str,
    line: usize,
) -> Option<(u64, usize)> {
    let all = all.get(lock)?;
    let before = all.partition_point(|(at, ..)| *at < line);
    let (_, token, op) = all[before.checked_sub(1)?];
    Some((token, op))
}
