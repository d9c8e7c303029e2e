//! The state of the simulated persistent queries.

use std::collections::BTreeMap;

use quorate_persistent_query::Owner;
use quorate_proto::command::v1::{CommitQuery, Outcome, outcome};
use quorate_types::{Instant, Rng, SessionId};

/// The user of the queries.
#[derive(Debug)]
pub(in crate::world) struct Analyst {
    pub(in crate::world) rng: Rng,
    pub(in crate::world) kills_left: u64,
    /// How many events the query had committed when an owner was last killed.
    pub(in crate::world) events_at_kill: u64,
    /// The last commit that an owner of each query has proposed.
    pub(in crate::world) last_commits: BTreeMap<u64, CommitQuery>,
}

/// The queries of one process.
#[derive(Debug, Default)]
pub(in crate::world) struct Owners {
    pub(in crate::world) session: SessionId,
    /// The call of the last `AssignQueries`, and when the process stops waiting for it.
    pub(in crate::world) offer: Option<(u64, Instant)>,
    pub(in crate::world) renewal_due: Option<Instant>,
    /// By query and epoch.
    pub(in crate::world) running: BTreeMap<(u64, u64), Running>,
}

impl Owners {
    /// Takes the session from the outcome of the offer.
    pub(in crate::world) fn answered(&mut self, call: u64, outcome: &Outcome) {
        if let Some(outcome::Result::OpenSession(opened)) = &outcome.result
            && self.offer.is_some_and(|(offer, _)| offer == call)
        {
            self.session = SessionId::new(opened.session_id);
        }
    }
}

#[derive(Debug)]
pub(in crate::world) struct Running {
    pub(in crate::world) owner: Owner,
    /// The call of its last proposal, and when it stops waiting for it.
    pub(in crate::world) waits: Option<(u64, Instant)>,
}
