//! Records the world for a scene, if one is requested. Nothing here changes the run.

use crate::{
    describe,
    scene::{fault as fault_card, member_card, raft_message},
};
use quorate_raft::Entry;
use quorate_timeline::{Fault, Message, Node, What};

use super::{World, links::Cargo};

impl World {
    /// Records the node that has taken a turn, and those that have stopped.
    pub(super) fn film_nodes(&mut self, turned: Option<usize>) {
        let Some(film) = &mut self.film else { return };
        for (at, node) in self.nodes.iter().enumerate() {
            let id = at as u64 + 1;
            let before = film.card(id);
            let running = if node.paused_until.is_none() { node.process.as_ref() } else { None };
            let Some(process) = running else {
                let role = if node.process.is_some() { "paused" } else { "down" };
                if before.is_none_or(|card| card.role != role) {
                    let before = before.cloned().unwrap_or_default();
                    film.show(self.now, Node { id, role: role.to_owned(), ..before });
                }
                continue;
            };
            if turned == Some(at) {
                // Decoding a command takes much longer than copying its text.
                let known = before.and_then(|card| card.log.as_deref()).unwrap_or_default();
                let text = |entry: &Entry| {
                    let place = (entry.index.value(), entry.term.value());
                    let found = known.iter().find(|known| (known.0, known.1) == place);
                    found.map_or_else(|| describe::payload(entry), |known| known.2.clone())
                };
                let card = member_card(id, process.replica.raft(), text);
                film.show(self.now, card);
            }
        }
    }

    pub(super) fn film_message(&mut self, from: usize, to: usize, cargo: &Cargo, lost: bool) {
        let Some(film) = &mut self.film else { return };
        let plain = |kind: &str| Message { kind: kind.to_owned(), count: 1, ..Message::default() };
        let message = match cargo {
            Cargo::Message(message) => raft_message(message, describe::payload),
            Cargo::Forward(_) => plain("forward"),
            Cargo::Answer(_) => plain("forward_answer"),
            Cargo::Snapshot(_) => plain("snapshot"),
            Cargo::SnapshotDone(_) => plain("snapshot_answer"),
            Cargo::Repair(_) => return,
        };
        let message = Message { from: from as u64 + 1, to: to as u64 + 1, lost, ..message };
        film.add(self.now, What::Message(message));
    }

    /// Records that this fault of the plan begins.
    pub(super) fn film_fault(&mut self, at: usize) {
        let Some(film) = &mut self.film else { return };
        let fault = &self.plan.faults[at].fault;
        let now = self.now.as_nanos() / 1_000_000;
        let end = (now + fault.lasts_ms().unwrap_or(0)).min(self.plan.settings.faults_until_ms);
        let shown = fault_card(fault, self.plan.settings.nodes);
        let shown = Fault { id: at as u64 + 1, until: end.max(now) as f64, ..shown };
        film.add(self.now, What::Fault(shown));
    }
}
