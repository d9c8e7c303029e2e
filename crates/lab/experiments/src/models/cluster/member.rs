//! The process of a member: its Raft core, log and state machine.
//!
//! The state is only in memory, so a restart applies the whole log again.

use std::collections::BTreeSet;

use prost::Message as _;

use crate::cluster::Consensus;
use crate::models::{
    parameters::instant,
    service::{Answer, empty_machine, hash},
};
use quorate_proto::command::v1::Command;
use quorate_raft::{Entry, Input, Message, Payload};
use quorate_state_machine::Machine;
use quorate_timeline::Node;
use quorate_types::{Duration, NodeId};

pub(super) const MEMBERS: u64 = 3;

pub(super) struct Member {
    id: u64,
    pub(super) consensus: Consensus,
    pub(super) machine: Machine,
    hash: String,
    /// The orders whose client waits for this process.
    calls: BTreeSet<u64>,
}

/// What a member sends.
pub(super) struct Output {
    pub(super) messages: Vec<(NodeId, Message)>,
    /// The orders that it proposed and has now applied, with their versions in the stream.
    pub(super) answers: Vec<(u64, u64)>,
}

impl Member {
    pub(super) fn new(id: u64, consensus: Consensus) -> Self {
        let machine = empty_machine();
        let hash = hash(&machine);
        Self { id, consensus, machine, hash, calls: BTreeSet::new() }
    }

    /// Handles an input. An error is the reason for which the process must stop.
    pub(super) fn step(&mut self, now: u64, input: Input, sync_ms: u64) -> Result<Output, String> {
        let sync_time = Duration::from_millis(sync_ms);
        if let Input::Propose { commands, .. } = &input {
            self.calls.extend(commands.iter().map(|(ticket, _)| ticket.0));
        }
        let effects = self.consensus.step(instant(now), input, sync_time);
        if let Some(index) = effects.diverged {
            return Err(format!("its committed entry {index} is not the leader's"));
        }
        let mut output = Output { messages: effects.messages, answers: Vec::new() };
        if !effects.committed.is_empty() {
            let applied = self.machine.apply(&effects.committed).map_err(|e| e.to_string())?;
            for (origin, outcome) in applied.outcomes {
                if let Some(Answer::Append(done)) = outcome.result
                    && origin.node_id == self.id
                    && self.calls.remove(&origin.sequence)
                {
                    output.answers.push((origin.sequence, done.last_version));
                }
            }
            self.hash = hash(&self.machine);
        }
        Ok(output)
    }

    pub(super) fn card(&self, sync_ms: u64) -> Node {
        let mut card = quorate_sim::member_card(self.id, &self.consensus.raft, name);
        card.disk_ms = Some(sync_ms as f64);
        card.details.insert("state hash".into(), self.hash.clone());
        card
    }
}

/// The number of the order in an entry.
pub(super) fn order_in(entry: &Entry) -> Option<u64> {
    let Payload::Command(bytes) = &entry.payload else { return None };
    Some(Command::decode(bytes.clone()).ok()?.origin?.sequence)
}

pub(super) fn name(entry: &Entry) -> String {
    match order_in(entry) {
        Some(order) => format!("order {order}"),
        None if entry.payload == Payload::Noop => "the start of a term".into(),
        None => "an unreadable entry".into(),
    }
}
