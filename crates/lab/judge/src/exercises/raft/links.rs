//! One relay for each direction between two copies. It shows each message to the rules, and can be cut.

use std::{
    collections::BTreeMap,
    io,
    sync::{Arc, Mutex},
};

use bytes::Bytes;
use futures_util::FutureExt as _;
use prost::Message as _;
use tonic::Request;

use super::{
    messages::{APPEND_ENTRIES, AppendEntries, REQUEST_VOTE, Reply, RequestVote},
    rules::Rules,
};
use crate::{
    rpc::{self, Answer, Connection, Gate},
    run::{Run, Stop, Violation},
};
use quorate_timeline::Message;
use quorate_types::lock;

/// The most messages that the page gets. The rules see all.
const MESSAGES_MAX: usize = 100_000;

pub(super) struct Links {
    pub(super) run: Arc<Run>,
    pub(super) rules: Mutex<Rules>,
    /// The connection to each copy.
    pub(super) connections: BTreeMap<u64, Connection>,
    /// By sender and receiver of the requests. A response takes the link of its request.
    gates: BTreeMap<(u64, u64), Gate>,
}

impl Links {
    pub(super) fn new(run: Arc<Run>, addresses: &BTreeMap<u64, String>) -> Self {
        let pairs = addresses.keys().flat_map(|from| addresses.keys().map(|to| (*from, *to)));
        Self {
            run,
            rules: Mutex::new(Rules::new(addresses.len() as u64)),
            connections: addresses
                .iter()
                .map(|(copy, address)| (*copy, Connection::to(address)))
                .collect(),
            gates: pairs.map(|pair| (pair, Gate::default())).collect(),
        }
    }

    /// Starts the relay of a link, and returns its address.
    pub(super) fn relay(self: &Arc<Self>, from: u64, to: u64) -> io::Result<String> {
        let (incoming, address) = rpc::bind()?;
        let links = Arc::clone(self);
        rpc::serve(incoming, self.run.over.clone(), move |call| {
            let path = call.path();
            let links = Arc::clone(&links);
            call.unary(move |request| {
                Arc::clone(&links).forward(from, to, path.clone(), request).boxed()
            })
            .boxed()
        });
        Ok(address.to_string())
    }

    /// Cuts the links for which `is_cut(from, to)`, and restores the others.
    pub(super) fn cut(&self, is_cut: impl Fn(u64, u64) -> bool) {
        for ((from, to), gate) in &self.gates {
            gate.set_cut(is_cut(*from, *to));
        }
    }

    async fn forward(
        self: Arc<Self>,
        from: u64,
        to: u64,
        path: String,
        request: Request<Bytes>,
    ) -> Answer {
        let gate = &self.gates[&(from, to)];
        let message = request.get_ref().clone();
        let vote =
            if path == REQUEST_VOTE { RequestVote::decode(message.clone()).ok() } else { None };
        let append =
            if path == APPEND_ENTRIES { AppendEntries::decode(message).ok() } else { None };
        if let Some(vote) = vote {
            self.show(from, to, "vote", vote.term, "candidate", gate.is_cut());
            self.vote(from, RequestVote { candidate_id: from, ..vote });
        }
        if let Some(append) = &append {
            let kind = if append.entries.is_empty() { "heartbeat" } else { "append" };
            self.show(from, to, kind, append.term, "leader", gate.is_cut());
            let checked = lock(&self.rules).lead(self.run.now(), from, append.term);
            self.report(checked);
        }
        let response = gate.pass(self.connections[&to].unary(&path, request), || {}).await?;
        let reply = Reply::decode(response.get_ref().clone()).unwrap_or_default();
        if let Some(vote) = vote
            && reply.agrees
        {
            self.show(to, from, "vote_answer", vote.term, "follower", false);
            self.vote(to, RequestVote { candidate_id: from, ..vote });
        }
        if append.is_some_and(|append| append.term == reply.term) {
            self.show(to, from, "append_answer", reply.term, "follower", false);
            lock(&self.rules).follow(self.run.now(), to, reply.term);
        }
        Ok(response)
    }

    pub(super) fn vote(&self, voter: u64, request: RequestVote) {
        let checked = lock(&self.rules).vote(self.run.now(), voter, request);
        self.report(checked);
    }

    fn report(&self, checked: Result<(), Box<Violation>>) {
        if let Err(violation) = checked {
            self.run.stop(Stop::Failed(violation));
        }
    }

    /// Records a message for the page, and the role that it reveals of its sender.
    fn show(&self, from: u64, to: u64, kind: &str, term: u64, role: &str, lost: bool) {
        let mut history = self.run.history();
        history.set_state(self.run.now(), from, &format!("{role} in term {term}"));
        if history.messages.len() < MESSAGES_MAX {
            let message = Message {
                from,
                to,
                kind: kind.to_owned(),
                count: 1,
                lost,
                text: format!("term {term}"),
            };
            history.messages.push((self.run.now(), message));
        }
    }
}
