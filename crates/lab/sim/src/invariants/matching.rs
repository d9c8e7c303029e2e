//! Checks log matching (Raft figure 3) by induction: all nodes with an entry of an index and a
//! term have the same entry, after an entry of the same term. So logs that agree on an entry agree
//! below it.

use crate::invariants::{Broken, Checks, raft::content};
use quorate_raft::{Append, Raft};
use quorate_types::{LogIndex, Term};

impl Checks {
    /// Checks the entries that a node appended during a turn; `raft` is the state after the last
    /// one.
    pub(crate) fn appended(
        &mut self,
        node: usize,
        raft: &Raft,
        appends: &[&Append],
    ) -> Result<(), Broken> {
        for (at, append) in appends.iter().enumerate() {
            let first = append.entries.first();
            let mut before = first.and_then(|first| {
                let previous = first.index.previous();
                match term_before(appends, at, previous) {
                    PreviousTerm::Written(term) => Some(term),
                    PreviousTerm::Overwritten => None,
                    PreviousTerm::InLog => raft.term_at(previous),
                }
            });
            for entry in &append.entries {
                let previous = before;
                let hash = content(entry);
                before = Some(entry.term);
                let (known_previous, known_hash) =
                    self.seen.entry((entry.index, entry.term)).or_insert((previous, hash));
                let other_before =
                    matches!((*known_previous, previous), (Some(a), Some(b)) if a != b);
                if other_before || *known_hash != hash {
                    let message = format!(
                        "n{} has {:?} of {:?} after {:?}, another node after {:?}, or with other content",
                        node + 1,
                        entry.index,
                        entry.term,
                        previous,
                        known_previous
                    );
                    return Err(Broken::new("log-matching", message));
                }
                *known_previous = known_previous.or(previous);
            }
        }
        Ok(())
    }
}

/// What the appends of one turn show about the term of the entry before one of them.
#[derive(Debug, PartialEq)]
enum PreviousTerm {
    /// This turn wrote the entry, or reset the log to it.
    Written(Term),
    /// A later append has overwritten the entry, so its term is unknown.
    Overwritten,
    /// This turn did not change the entry, so the log still has it.
    InLog,
}

/// The term at an index when the append at `at` was made.
fn term_before(appends: &[&Append], at: usize, index: LogIndex) -> PreviousTerm {
    let (earlier, later) = appends.split_at(at);
    let start = |append: &Append| append.reset_to.filter(|start| start.index == index);
    let own = start(later[0]).map(|start| start.term);
    let term = own.or_else(|| {
        earlier.iter().rev().find_map(|append| {
            let entry = append.entries.iter().find(|entry| entry.index == index);
            entry.map(|entry| entry.term).or_else(|| start(append).map(|start| start.term))
        })
    });
    let replaces = |append: &&Append| {
        append.reset_to.is_some() || append.truncate_from.is_some_and(|from| from <= index)
    };
    match term {
        Some(term) => PreviousTerm::Written(term),
        None if later[1..].iter().any(replaces) => PreviousTerm::Overwritten,
        None => PreviousTerm::InLog,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_raft::{Entry, HardMark, HardState, LogMark, Payload};
    use quorate_types::LogTime;

    fn append(truncate_from: Option<u64>, entries: &[(u64, u64)]) -> Append {
        let entry = |&(index, term)| Entry {
            index: LogIndex::new(index),
            term: Term::new(term),
            time: LogTime::default(),
            payload: Payload::Noop,
        };
        Append {
            hard: HardState::default(),
            reset_to: None,
            truncate_from: truncate_from.map(LogIndex::new),
            entries: entries.iter().map(entry).collect(),
            hard_mark: HardMark::default(),
            log_mark: LogMark::default(),
        }
    }

    fn before(appends: &[Append], at: usize) -> PreviousTerm {
        let appends: Vec<&Append> = appends.iter().collect();
        let previous = appends[at].entries[0].index.previous();
        term_before(&appends, at, previous)
    }

    #[test]
    fn an_entry_stands_behind_what_was_there_when_it_was_appended() {
        // Seed 20780011138: a node that was paused processes the appends of two leaders in one
        // turn.
        let appends = [
            append(None, &[(5, 3), (6, 3)]),
            append(None, &[(7, 3)]),
            append(Some(6), &[(6, 5), (7, 5), (8, 5)]),
            append(None, &[(9, 5)]),
        ];
        assert_eq!(
            before(&appends, 0),
            PreviousTerm::InLog,
            "nothing in this turn touched entry 4"
        );
        assert_eq!(
            before(&appends, 1),
            PreviousTerm::Written(Term::new(3)),
            "not the 5 that came later"
        );
        assert_eq!(before(&appends, 2), PreviousTerm::Written(Term::new(3)));
        assert_eq!(before(&appends, 3), PreviousTerm::Written(Term::new(5)));
        let hidden = [append(None, &[(7, 3)]), append(Some(6), &[(6, 5), (7, 5)])];
        assert_eq!(before(&hidden, 0), PreviousTerm::Overwritten, "its log has another 6 by now");
    }
}
