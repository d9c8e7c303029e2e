//! Reduces a failing log to a few commands, by delta debugging (Zeller and Hildebrandt, 2002).
//!
//! Ids are derived from the indexes of entries, so a removed command leaves an empty entry behind.

use crate::{check::check_for, log::Log, member::Failure};

/// A smaller log that violates the same rule, and its failure. Removing any one step from it ends the
/// failure.
#[must_use]
pub fn shrink(mut log: Log, mut failure: Failure) -> (Log, Failure) {
    log.steps.truncate(failure.index);
    let kept = log.attack.map_or(0, |attack| attack.setup as usize);
    let mut chunk = log.steps.len().div_ceil(2);
    while chunk > 0 {
        let used =
            (kept..log.steps.len()).rev().filter(|at| log.steps[*at] != log.steps[*at].emptied());
        let used: Vec<usize> = used.collect();
        let mut has_shrunk = false;
        for removed in used.chunks(chunk) {
            let mut smaller = log.clone();
            // An earlier success in this pass may have truncated the log.
            for &at in removed.iter().filter(|at| **at < log.steps.len()) {
                smaller.steps[at] = log.steps[at].emptied();
            }
            if smaller != log
                && let Err(found) = check_for(&smaller, failure.rule)
                && found.rule == failure.rule
            {
                smaller.steps.truncate(found.index);
                log = smaller;
                failure = found;
                has_shrunk = true;
            }
        }
        // Single steps are tried until none can be removed, since one removal may allow another.
        chunk = if chunk == 1 && has_shrunk { 1 } else { chunk / 2 };
    }
    (log, failure)
}
