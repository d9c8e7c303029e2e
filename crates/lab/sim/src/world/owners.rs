//! The state of the simulated persistent queries.

use std::collections::BTreeMap;

use quorate_persistent_query::Owner;
use quorate_proto::command::v1::{Outcome, outcome};
use quorate_types::{Instant, Rng, SessionId};

/// The user of the queries.
#[derive(Debug)]
pub(super) struct Analyst {
    pub(super) rng: Rng,
    pub(super) kills_left: u64,
    /// How many events the query had committed when an owner was last killed.
    pub(super) events_at_kill: u64,
}

/// The queries of one process.
#[derive(Debug, Default)]
pub(super) struct Owners {
    pub(super) session: SessionId,
    /// The call of the last `AssignQueries`, and when the process stops waiting for it.
    pub(super) offer: Option<(u64, Instant)>,
    pub(super) renewal_due: Option<Instant>,
    /// By query and epoch.
    pub(super) running: BTreeMap<(u64, u64), Running>,
}

impl Owners {
    /// Takes the session from the outcome of the offer.
    pub(super) fn answered(&mut self, call: u64, outcome: &Outcome) {
        if let Some(outcome::Result::OpenSession(opened)) = &outcome.result
            && self.offer.is_some_and(|(offer, _)| offer == call)
        {
            self.session = SessionId::new(opened.session_id);
        }
    }
}

#[derive(Debug)]
pub(super) struct Running {
    pub(super) owner: Owner,
    /// The call of its last proposal, and when it stops waiting for it.
    pub(super) waits: Option<(u64, Instant)>,
}
