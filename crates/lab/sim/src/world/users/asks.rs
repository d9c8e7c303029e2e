//! Calls to a node that do not come from clients: an operator's, and queries for the live end of
//! streams.

use prost::Message as _;

use quorate_proto::command::v1::{Actor, Command, Origin, command::Op};
use quorate_replica::{
    calls::{Call, CallKind, stamps::SlotId},
    replica::Event,
};

use super::clients::ATTEMPT;
use crate::world::{World, WorldEvent, node::Boot, state::Phase};

impl World {
    /// Proposes a command at a node. Returns the call's number if the node runs.
    pub(in crate::world) fn propose(&mut self, node: usize, op: Op) -> Option<u64> {
        self.propose_as(node, None, op)
    }

    /// Proposes for a user. It skips the node's own check, as if the node's state were old.
    pub(in crate::world) fn propose_as(
        &mut self,
        node: usize,
        actor: Option<Actor>,
        op: Op,
    ) -> Option<u64> {
        let sequence = self.ask(node, |origin| {
            let cancellation = quorate_state_machine::cancellation(&op, origin).map(Box::new);
            let command = Command {
                version: 1,
                actor,
                origin: Some(origin),
                op: Some(op),
                ..Default::default()
            };
            CallKind::Propose { command: command.encode_to_vec().into(), cancellation }
        })?;
        let process = self.nodes[node].process.as_deref_mut()?;
        process.of_tenants.extend(actor.map(|_| sequence));
        Some(sequence)
    }

    /// Proposes a delayed command, unless the faults have stopped.
    pub(in crate::world) fn propose_late(&mut self, node: usize, op: Op) {
        if self.phase == Phase::Faults {
            self.propose(node, op);
        }
    }

    /// Requests a read index at a node for one of its readers. Returns the call's number; the node
    /// must be running.
    pub(in crate::world) fn ask_read_index(&mut self, node: usize, reader: usize) -> u64 {
        let sequence = self.ask(node, |_| CallKind::Read).expect("the reader's node runs");
        let process = self.nodes[node].process.as_deref_mut().expect("as just seen");
        process.asking.insert(sequence, reader);
        sequence
    }

    /// Opens a call without a client, which is abandoned after a while.
    pub(in crate::world) fn ask(
        &mut self,
        node: usize,
        kind: impl FnOnce(Origin) -> CallKind,
    ) -> Option<u64> {
        let shown = self.nodes[node].clock.monotonic(self.now);
        let process = self.nodes[node].process.as_deref_mut()?;
        process.sequence += 1;
        let sequence = process.sequence;
        let kind = kind(Origin { node_id: node as u64 + 1, boot: process.name, sequence });
        let deadline = shown.after(ATTEMPT);
        let boot = Boot { node, count: process.boot };
        let call = Call { sequence, deadline, slot: SlotId::NONE, kind };
        self.give(node, Event::Call(call));
        self.after(ATTEMPT, WorldEvent::GivesUp { boot, sequence });
        Some(sequence)
    }

    pub(in crate::world) fn gives_up(&mut self, boot: Boot, sequence: u64) {
        let Some(process) = self.nodes[boot.node].running(boot.count) else { return };
        let reader = process.asking.remove(&sequence);
        process.of_tenants.remove(&sequence);
        self.give(boot.node, Event::Abandoned { sequence, cancellation: None });
        if let Some(reader) = reader {
            self.live_end_found(reader, sequence, None);
        }
    }
}
