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
pub(super) enum Due {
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
pub(super) struct Attempt {
    pub(super) client: usize,
    pub(super) call: u64,
    pub(super) attempt: u64,
}

/// All clients and their shared state.
#[derive(Debug)]
pub(super) struct Clients {
    pub(super) clients: Vec<Actor>,
    pub(super) root: Rng,
    /// The largest token that each protected resource has seen.
    pub(super) resources: BTreeMap<String, u64>,
    /// The time in the last request id.
    pub(super) drawn_at: LogTime,
}

#[derive(Debug)]
pub(super) struct Actor {
    pub(super) client: Client,
    /// Its number in the history.
    pub(super) number: u64,
    pub(super) intents: VecDeque<Planned>,
    pub(super) rng: Rng,
    pub(super) node: usize,
    /// The node and its process that responded last: reads there are not older than that response.
    pub(super) answered_at: Option<(usize, u64)>,
    pub(super) open: Option<Open>,
}

/// An open call.
#[derive(Debug)]
pub(super) struct Open {
    pub(super) id: u64,
    /// The number in the history of its event in a second stream.
    pub(super) second: Option<u64>,
    pub(super) call: Call,
    pub(super) request_id: String,
    pub(super) until: Instant,
    /// When the last attempt began, and the committed index at that time.
    pub(super) asked: Instant,
    pub(super) committed: (LogIndex, Term),
    /// The current attempt, its node and its number there.
    pub(super) attempt: u64,
    pub(super) at: Option<(usize, u64, u64)>,
    /// Whether the lock was held, and its session must be renewed.
    pub(super) renewing: bool,
    /// Whether an attempt had an unknown outcome.
    pub(super) doubtful: bool,
    pub(super) confirming: Option<Confirming>,
}

/// A late grant that a node confirms before it responds.
#[derive(Debug)]
pub(super) struct Confirming {
    pub(super) grant: quorate_replica::grant::Grant,
    pub(super) answer: crate::history::Answer,
    /// The number of the call that got it.
    pub(super) sequence: u64,
    pub(super) since: Instant,
}

impl Clients {
    pub(super) fn new(plan: &Plan) -> Self {
        let root = Rng::new(plan.settings.seed).stream("clients");
        let mut clients: BTreeMap<u64, Actor> = BTreeMap::new();
        for planned in &plan.intents {
            let actor = clients.entry(planned.client).or_insert_with(|| Actor {
                client: Client::new(planned.client),
                number: planned.client,
                intents: VecDeque::new(),
                rng: root.stream(&format!("client {}", planned.client)),
                node: (planned.client % plan.settings.nodes) as usize,
                answered_at: None,
                open: None,
            });
            actor.intents.push_back(planned.clone());
        }
        Self {
            clients: clients.into_values().collect(),
            root,
            resources: BTreeMap::new(),
            drawn_at: LogTime::ZERO,
        }
    }

    /// Adds a client with its own intents, starting at a node.
    pub(super) fn add(&mut self, number: u64, node: usize, intents: Vec<Planned>) -> usize {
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

    /// Whether all clients have completed their intents.
    pub(super) fn all_done(&self) -> bool {
        self.clients.iter().all(|actor| actor.open.is_none() && actor.intents.is_empty())
    }

    /// Removes the pauses of all clients.
    pub(super) fn hurry(&mut self) {
        let intents = self.clients.iter_mut().flat_map(|actor| &mut actor.intents);
        intents.for_each(|intent| intent.think_ms = 0);
    }
}
