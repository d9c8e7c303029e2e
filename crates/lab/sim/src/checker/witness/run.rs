//! Runs the checks of the witness.

use crate::{
    checker::{
        Report, ops,
        witness::{context::Checker, discovery, events, guard, keys, locks, sessions, watches},
    },
    history::History,
};

/// Checks a history by the revisions and positions in its responses.
#[must_use]
pub fn witness(history: &History) -> Report {
    let ops = match ops::read(history) {
        Ok(ops) => ops,
        Err(malformed) => return Report::malformed(malformed.line, malformed.message),
    };
    let mut checker = Checker::new(history, ops);
    checker.check_order();
    checker.check_stale_reads();
    checker.note_entries();
    let sessions = sessions::check_all(&mut checker);
    locks::check_all(&mut checker, &sessions);
    guard::check_all(&mut checker);
    discovery::check_all(&mut checker);
    let changes = keys::check_all(&mut checker);
    watches::check_all(&mut checker, &changes);
    events::check_all(&mut checker);
    checker.report()
}
