//! The state of the simulated clients.

use std::collections::{BTreeMap, VecDeque};

use crate::{
    history::Call,
    plan::Plan,
    workload::{Client, Planned},
};
use quorate_types::{Instant, LogIndex, LogTime, Rng, Term};

/// A scheduled action of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::world) enum Due {
    /// Its next intent.
    Next,
    /// Retry its call.
    Retry { call: u64 },
    /// An attempt has timed out.
    Timeout { call: u64, attempt: u64 },
    /// Its write reaches the protected resource.
    Resource { call: u64 },
}

/// A call as a node knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::world) struct Attempt {
    pub(in crate::world) client: usize,
    pub(in crate::world) call: u64,
    pub(in crate::world) attempt: u64,
}

/// All clients and their shared state.
#[derive(Debug)]
pub(in crate::world) struct Clients {
    pub(in crate::world) clients: Vec<Actor>,
    pub(in crate::world) root: Rng,
    /// The largest token that each protected resource has seen.
    pub(in crate::world) resources: BTreeMap<String, u64>,
    /// The time in the last request id.
    pub(in crate::world) drawn_at: LogTime,
}

#[derive(Debug)]
pub(in crate::world) struct Actor {
    pub(in crate::world) client: Client,
    /// Its number in the history.
    pub(in crate::world) number: u64,
    pub(in crate::world) intents: VecDeque<Planned>,
    pub(in crate::world) rng: Rng,
    pub(in crate::world) node: usize,
    /// The node and its process that responded last: reads there are not older than that response.
    pub(in crate::world) answered_at: Option<(usize, u64)>,
    pub(in crate::world) open: Option<Open>,
}

/// An open call.
#[derive(Debug)]
pub(in crate::world) struct Open {
    pub(in crate::world) id: u64,
    /// The number in the history of its event in a second stream.
    pub(in crate::world) second: Option<u64>,
    pub(in crate::world) call: Call,
    pub(in crate::world) request_id: String,
    pub(in crate::world) until: Instant,
    /// When the last attempt began, and the committed index at that time.
    pub(in crate::world) asked: Instant,
    pub(in crate::world) committed: (LogIndex, Term),
    /// The number of the current attempt.
    pub(in crate::world) attempt: u64,
    /// Where the current attempt runs: the node, the boot of its process, and the call's sequence.
    pub(in crate::world) at: Option<(usize, u64, u64)>,
    /// Whether the lock was held, and its session must be renewed.
    pub(in crate::world) renewing: bool,
    /// Whether an attempt had an unknown outcome.
    pub(in crate::world) doubtful: bool,
    pub(in crate::world) confirming: Option<Confirming>,
}

/// A late grant that a node confirms before it responds.
#[derive(Debug)]
pub(in crate::world) struct Confirming {
    pub(in crate::world) grant: quorate_replica::calls::grant::Grant,
    pub(in crate::world) answer: crate::history::Answer,
    /// The number of the call that got it.
    pub(in crate::world) sequence: u64,
    pub(in crate::world) since: Instant,
}

impl Clients {
    pub(in crate::world) fn new(plan: &Plan) -> Self {
        let root = Rng::new(plan.settings.seed).stream("clients");
        let mut intents: BTreeMap<u64, Vec<Planned>> = BTreeMap::new();
        for planned in &plan.intents {
            intents.entry(planned.client).or_default().push(planned.clone());
        }
        let mut all =
            Self { clients: Vec::new(), root, resources: BTreeMap::new(), drawn_at: LogTime::ZERO };
        for (number, intents) in intents {
            all.add(number, (number % plan.settings.nodes) as usize, intents);
        }
        all
    }

    /// Adds a client with its own intents, starting at a node.
    pub(in crate::world) fn add(
        &mut self,
        number: u64,
        node: usize,
        intents: Vec<Planned>,
    ) -> usize {
        let client = Client::new(number);
        let intents = intents.into();
        let rng = self.root.stream(&format!("client {number}"));
        self.clients.push(Actor {
            client,
            number,
            intents,
            rng,
            node,
            answered_at: None,
            open: None,
        });
        self.clients.len() - 1
    }

    /// The open call of a client, if `at` is its current attempt.
    pub(in crate::world) fn current(&mut self, at: Attempt) -> Option<&mut Open> {
        let open = self.clients[at.client].open.as_mut();
        open.filter(|open| (open.id, open.attempt) == (at.call, at.attempt))
    }

    /// Whether all clients have completed their intents.
    pub(in crate::world) fn all_done(&self) -> bool {
        self.clients.iter().all(|actor| actor.open.is_none() && actor.intents.is_empty())
    }

    /// Removes the pauses of all clients.
    pub(in crate::world) fn hurry(&mut self) {
        let intents = self.clients.iter_mut().flat_map(|actor| &mut actor.intents);
        intents.for_each(|intent| intent.think_ms = 0);
    }
}
