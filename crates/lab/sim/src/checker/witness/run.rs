//! Runs the checks of the witness.

use crate::{
    checker::{
        Report, ops,
        witness::{context::Judge, discovery, events, guard, keys, locks, sessions, watches},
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
    let mut judge = Judge::new(history, ops);
    judge.check_order();
    judge.check_stale_reads();
    judge.note_entries();
    let sessions = sessions::judge(&mut judge);
    locks::judge(&mut judge, &sessions);
    guard::judge(&mut judge);
    discovery::judge(&mut judge);
    let changes = keys::judge(&mut judge);
    watches::judge(&mut judge, &changes);
    events::judge(&mut judge);
    judge.report()
}
