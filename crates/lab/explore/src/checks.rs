//! The safety properties across members (Raft figure 3), and the durability of committed entries.
//!
//! They are a pure function of what each member shows and of the history so far. `member.rs` checks
//! what concerns one step of one member.

use std::collections::BTreeMap;

use quorate_raft::{
    Entry, Membership, Payload,
    quorum::{self, VoteResult},
};
use quorate_types::{LogIndex, NodeId, Term};

/// A property that does not hold.
#[derive(Clone, Debug)]
pub(crate) struct Violation {
    pub(crate) rule: &'static str,
    pub(crate) text: String,
}

pub(crate) fn ensure(
    holds: bool,
    rule: &'static str,
    text: impl FnOnce() -> String,
) -> Result<(), Violation> {
    if holds { Ok(()) } else { Err(Violation { rule, text: text() }) }
}

/// The entries after `start`; a snapshot covers the others.
#[derive(Clone, Debug, Hash)]
pub(crate) struct Log {
    pub(crate) start: LogIndex,
    pub(crate) entries: Vec<Entry>,
}

impl Log {
    pub(crate) fn has(&self, entry: &Entry) -> bool {
        entry.index <= self.start || self.entries.contains(entry)
    }
}

/// What the checks see of a member.
#[derive(Debug, Hash)]
pub(crate) struct View {
    pub(crate) id: NodeId,
    pub(crate) term: Term,
    pub(crate) leads: bool,
    pub(crate) commit: LogIndex,
    pub(crate) membership: Membership,
    pub(crate) log: Log,
    pub(crate) synced: Log,
    pub(crate) applied: Vec<(LogIndex, Term, Payload)>,
    pub(crate) has_lost_end: bool,
}

/// An entry, and the term and membership of the first member that counted it as committed.
#[derive(Clone, Debug, Hash)]
pub(crate) struct Committed {
    entry: Entry,
    term: Term,
    membership: Membership,
}

/// What has happened, even if no member remembers it.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct History {
    leaders: BTreeMap<Term, NodeId>,
    pub(crate) committed: BTreeMap<LogIndex, Committed>,
}

impl History {
    /// The history after a step of one member.
    pub(crate) fn after(mut self, views: &[&View]) -> Result<Self, Violation> {
        for view in views {
            self.record(view)?;
        }
        for view in views {
            self.check_member(view)?;
            views.iter().try_for_each(|other| check_log_matching(view, other))?;
        }
        for Committed { entry, membership, .. } in self.committed.values() {
            let has = |id| views.iter().any(|view| view.id == id && view.synced.has(entry));
            // Once a disk has lost a synced entry, a quorum cannot be required, but one copy can.
            let is_durable = if views.iter().any(|view| view.has_lost_end) {
                views.iter().any(|view| has(view.id))
            } else {
                quorum::vote_result(membership, |id| Some(has(id))) == VoteResult::Won
            };
            ensure(is_durable, "committed-is-durable", || {
                format!("{:?} is committed, but too few disks have it", entry.index)
            })?;
        }
        Ok(self)
    }

    fn record(&mut self, view: &View) -> Result<(), Violation> {
        let &View { id, term, .. } = view;
        if view.leads {
            let first = *self.leaders.entry(term).or_insert(id);
            ensure(first == id, "election-safety", || {
                format!("{first:?} and {id:?} were both elected in {term:?}")
            })?;
        }
        for entry in view.log.entries.iter().filter(|entry| entry.index <= view.commit) {
            let new = Committed { entry: entry.clone(), term, membership: view.membership.clone() };
            let first = &self.committed.entry(entry.index).or_insert(new).entry;
            ensure(first == entry, "state-machine-safety", || {
                let Entry { index, term, .. } = entry;
                format!(
                    "{id:?} commits {index:?} of {term:?}, but that of {:?} is committed",
                    first.term
                )
            })?;
        }
        Ok(())
    }

    fn check_member(&self, view: &View) -> Result<(), Violation> {
        let &View { id, term, .. } = view;
        for Committed { entry, .. } in self.committed.values().filter(|known| known.term <= term) {
            ensure(!view.leads || view.log.has(entry), "leader-completeness", || {
                format!("{id:?} leads {term:?} without the committed entry {:?}", entry.index)
            })?;
        }
        for (index, term, payload) in &view.applied {
            let known =
                self.committed.get(index).map(|known| (&known.entry.term, &known.entry.payload));
            ensure(known == Some((term, payload)), "state-machine-safety", || {
                format!("{id:?} has applied {index:?} of {term:?}, which is not committed")
            })?;
        }
        Ok(())
    }
}

fn check_log_matching(one: &View, other: &View) -> Result<(), Violation> {
    let is_shared = |entry: &&Entry| {
        other
            .log
            .entries
            .iter()
            .any(|theirs| (theirs.index, theirs.term) == (entry.index, entry.term))
    };
    let mut before = one.log.entries.iter().rev().skip_while(|entry| !is_shared(entry));
    ensure(before.all(|entry| other.log.has(entry)), "log-matching", || {
        format!("the logs of {:?} and {:?} share an entry, but differ up to it", one.id, other.id)
    })
}
