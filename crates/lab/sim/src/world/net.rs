//! The simulated network. Raft messages can be lost, duplicated and reordered; data on streams
//! (forwarded calls, their responses, snapshots) arrives in order, or the connection closes.

use prost::Message as _;

use crate::{describe, invariants::Broken};
use quorate_proto::raft::v1::{ForwardRequest, forward_request::Space};
use quorate_raft::Message;
use quorate_replica::{calls::forwards::join, replica::Event};
use quorate_types::{Duration, NodeId};

use super::{
    World, WorldEvent,
    links::{Cargo, Packet, Pair, Transfer, lane, pair},
    node::Node,
};

/// The maximum time until a stream closes on which no data gets through.
const KEEPALIVE: Duration = Duration::from_secs(4);
/// The delay after which a stream retransmits lost data.
const SENT_AGAIN: Duration = Duration::from_millis(200);
/// The approximate duration of sending a snapshot chunk.
const CHUNK_US: u64 = 2_000;

impl World {
    /// Sends a packet, or drops it.
    pub(super) fn send(&mut self, from: usize, to: usize, cargo: Cargo) {
        if from == to || to >= self.nodes.len() {
            return;
        }
        let loose = cargo.is_loose();
        let link = self.net.link(from, to);
        let (Some(sender), receiver) = (&self.nodes[from].process, &self.nodes[to].process) else {
            return;
        };
        let boots = (sender.boot, receiver.as_ref().map_or(0, |process| process.boot));
        let vote = matches!(cargo, Cargo::Message(Message::VoteRequest(_)));
        if !link.up || vote && !sender.directory.may_vote() {
            return;
        }
        if loose && self.net.is_cut(from, to) {
            self.counts.count("message cut off");
            return self.film_message(from, to, &cargo, true);
        }
        if loose && self.net.strikes(from, to, |net| &net.loss) {
            self.counts.count("message lost");
            return self.film_message(from, to, &cargo, true);
        }
        let span = self.net.latency(from, to) + cargo_span(&cargo);
        let mut at = self.now.after(span);
        if !self.net.delay_ms.is_empty() {
            self.counts.count("message delayed");
        }
        let packet = Packet { from, to, cargo, epoch: link.epoch, boots };
        if loose && self.net.strikes(from, to, |net| &net.duplicate) {
            let again = self.now.after(self.net.latency(from, to) * 3);
            self.counts.count("message repeated");
            self.at(again, WorldEvent::Arrives(Box::new(packet.clone())));
        }
        if loose && self.net.strikes(from, to, |net| &net.reorder) {
            self.counts.count("message overtaken");
            at = at.after(self.net.latency(from, to) * 4);
        } else {
            let lane = self.net.lanes.entry((from, to, lane(&packet.cargo))).or_default();
            at = at.max(*lane);
            *lane = at;
        }
        self.at(at, WorldEvent::Arrives(Box::new(packet)));
    }

    /// Forwards calls to the leader; returns them if there is no connection. Calls that arrive
    /// while the stream is busy are sent as one message, as in the real transport.
    pub(super) fn forward(&mut self, from: usize, to: usize, request: ForwardRequest) {
        if to >= self.nodes.len() || !self.net.link(from, to).up {
            return self.give(from, Event::NotForwarded { request });
        }
        let epoch = self.net.link(from, to).epoch;
        let stream = self.net.forwards.entry((from, to)).or_default();
        stream.waiting.push((epoch, request));
        if stream.waiting.len() == 1 {
            let at = self.now.max(stream.busy_until);
            self.at(at, WorldEvent::ForwardsLeave { from, to });
        }
    }

    /// Sends the queued forwards when the stream to a leader is free.
    pub(super) fn forwards_leave(&mut self, from: usize, to: usize) {
        let now = self.net.link(from, to).epoch;
        // Usually it is free again immediately; sometimes the receiver reads slowly.
        let busy = if self.net.busy_rng.below(4) == 0 { 50_000 } else { 500 };
        let busy = Duration::from_micros(self.net.busy_rng.below(busy));
        let Some(stream) = self.net.forwards.get_mut(&(from, to)) else { return };
        stream.busy_until = self.now.after(busy);
        // Requests for a closed connection are lost with it.
        let waiting = core::mem::take(&mut stream.waiting).into_iter();
        let waiting = waiting.filter(|(epoch, _)| *epoch == now);
        let requests: Vec<ForwardRequest> = waiting.map(|(_, request)| request).collect();
        let mut messages: Vec<ForwardRequest> = Vec::new();
        for request in requests.iter().cloned() {
            let rest = match messages.last_mut() {
                Some(batch) => join(batch, request),
                None => Some(request),
            };
            messages.extend(rest);
        }
        if messages.len() < requests.len() {
            self.counts.count("forwards joined");
        }
        if content(&messages) != content(&requests) {
            let message = format!("{requests:?} of n{} leave as {messages:?}", from + 1);
            self.found = Some(Broken::new("forwards-are-whole", message));
        }
        for message in messages {
            self.send(from, to, Cargo::Forward(message));
        }
    }

    /// Sends a snapshot.
    pub(super) fn transfer(&mut self, to: usize, transfer: Transfer) {
        let from = transfer.from;
        let reaches = self.net.link(from, to).up && !self.net.is_cut(from, to);
        if reaches {
            self.net.transfers.insert((from, to));
            self.send(from, to, Cargo::Snapshot(transfer));
        } else {
            let peer = NodeId::new(to as u64 + 1);
            self.give(from, Event::SnapshotSent { peer, installed: None });
        }
    }

    /// Handles the end of a snapshot transfer at its receiver.
    pub(super) fn transfer_ends(&mut self, node: usize, transfer: &Transfer, installed: bool) {
        let installed = installed.then_some(transfer.index);
        self.send(node, transfer.from, Cargo::SnapshotDone(installed));
    }

    pub(super) fn arrives(&mut self, packet: Packet) -> Result<(), Broken> {
        let from = packet.from;
        let to = packet.to;
        let epoch = packet.epoch;
        let boots = packet.boots;
        let stream = !packet.cargo.is_loose();
        if !stream && self.net.is_cut(from, to) {
            self.counts.count("message cut off");
            self.film_message(from, to, &packet.cargo, true);
            return Ok(());
        }
        let running = |world: &Self, node: usize| {
            world.nodes[node].process.as_ref().map_or(0, |process| process.boot)
        };
        let same = (running(self, from), running(self, to)) == boots;
        let connected = self.net.link(from, to).epoch == epoch;
        if running(self, to) == 0 || stream && !(same && connected) {
            return Ok(());
        }
        if stream && self.is_held(&packet) {
            return Ok(());
        }
        let cargo = packet.cargo;
        if !self.is_known(from, to) {
            return Ok(());
        }
        self.film_message(from, to, &cargo, false);
        let peer = NodeId::new(from as u64 + 1);
        let votes =
            |node: &Node| node.process.as_ref().is_some_and(|process| process.directory.may_vote());
        match cargo {
            Cargo::Message(Message::VoteRequest(_)) if !votes(&self.nodes[to]) => {}
            Cargo::Message(message) => {
                self.trace_line(|| {
                    let text = describe::message(&message, describe::payload);
                    format!("n{} -> n{}: {text}", from + 1, to + 1)
                });
                self.give(to, Event::Message { from: peer, message });
            }
            Cargo::Forward(request) => {
                self.trace_line(|| format!("n{} -> n{}: forwards calls", from + 1, to + 1));
                self.renewals_arrived(to, from, &request);
                self.give(to, Event::Forwarded { from: peer, request });
            }
            Cargo::Answer(response) => {
                self.trace_line(|| format!("n{} -> n{}: answers calls", from + 1, to + 1));
                self.give(to, Event::Answered { from: peer, response });
            }
            Cargo::Snapshot(transfer) => {
                self.trace_line(|| format!("n{} -> n{}: a snapshot", from + 1, to + 1));
                self.snapshot_arrived(to, transfer)?;
            }
            Cargo::Repair(message) => self.repair_message(from, to, message),
            Cargo::SnapshotDone(installed) => {
                self.net.transfers.remove(&(to, from));
                self.give(to, Event::SnapshotSent { peer, installed });
            }
        }
        Ok(())
    }

    /// Whether a packet is delayed because its stream retransmits earlier data.
    fn is_held(&mut self, packet: &Packet) -> bool {
        let key = (packet.from, packet.to, lane(&packet.cargo));
        let held = self.net.held.get(&key).copied().unwrap_or_default();
        let until = if held > self.now {
            held
        } else if self.net.is_cut(packet.from, packet.to) {
            self.now.after(SENT_AGAIN)
        } else {
            return false;
        };
        self.counts.count("stream held up");
        self.net.held.insert(key, until);
        let lane = self.net.lanes.entry(key).or_default();
        *lane = until.max(*lane);
        self.at(until, WorldEvent::Arrives(Box::new(packet.clone())));
        true
    }

    /// Whether the receiver accepts the sender's identity (rule 20). Only a wiped disk or a removed
    /// member can be rejected.
    fn is_known(&mut self, from: usize, to: usize) -> bool {
        let wiped = self.nodes[from].wiped || self.nodes[to].wiped;
        if !wiped && self.plan.settings.founders == 0 {
            return true;
        }
        let (Some(sender), Some(receiver)) = (&self.nodes[from].process, &self.nodes[to].process)
        else {
            return false;
        };
        let identity = sender.directory.identity(NodeId::new(to as u64 + 1));
        let Err(message) = receiver.directory.check(Some(&identity)) else { return true };
        self.trace_line(|| format!("n{} refuses n{}: {message}", to + 1, from + 1));
        if !wiped {
            return false;
        }
        self.counts.count("wiped disk refused");
        self.nodes[from].refused_by.insert(to);
        // A node that is rejected by a majority ends.
        if self.nodes[from].refused_by.len() * 2 > self.nodes.len() {
            self.die(from, "stops: its disk was wiped, and the other nodes refuse it");
            self.lose(from);
        }
        false
    }

    /// The handshake of a new connection: the receiver remembers the sender's disk, durably.
    fn introduce(&mut self, from: usize, to: usize) {
        let (Some(sender), Some(receiver)) = (&self.nodes[from].process, &self.nodes[to].process)
        else {
            return;
        };
        let sender = &sender.directory;
        let receiver = &receiver.directory;
        receiver.meet(&sender.identity(receiver.node_id));
        sender.accepted_by(receiver.node_id);
        let sender = sender.disks();
        let receiver = receiver.disks();
        self.nodes[from].disks = sender;
        self.nodes[to].disks = receiver;
    }

    /// Cuts a direction, or removes the cut.
    pub(super) fn cut(&mut self, from: usize, to: usize, cut: bool) {
        if from == to {
            return;
        }
        let cuts = self.net.cut.entry((from, to)).or_default();
        *cuts = if cut { *cuts + 1 } else { cuts.saturating_sub(1) };
        let epoch = self.net.link(from, to).epoch;
        if cut {
            // A silent cut closes the streams in this direction after a while.
            self.after(KEEPALIVE, WorldEvent::ConnectionBreaks { a: from, b: to, epoch });
        } else {
            self.connect_soon(from, to);
        }
    }

    /// Removes all cuts.
    pub(super) fn mend(&mut self) {
        self.net.cut.clear();
        self.net.loss.clear();
        self.net.duplicate.clear();
        self.net.reorder.clear();
        self.net.delay_ms.clear();
        let pairs: Vec<_> = self.net.pairs.keys().copied().collect();
        for (a, b) in pairs {
            self.connect_soon(a, b);
        }
    }

    /// Closes a connection; both ends notice it after a moment.
    pub(super) fn break_connection(&mut self, a: usize, b: usize) {
        if a == b {
            return;
        }
        let link = self.net.pairs.get_mut(&pair(a, b)).expect("a pair of nodes");
        if !link.up {
            return;
        }
        link.up = false;
        link.epoch += 1;
        let peer = |of: usize| NodeId::new(of as u64 + 1);
        for (node, other) in [(a, b), (b, a)] {
            self.give(node, Event::Disconnected { peer: peer(other) });
            self.give(node, Event::ForwardBroken { leader: peer(other) });
            if self.net.transfers.remove(&(node, other)) {
                self.give(node, Event::SnapshotSent { peer: peer(other), installed: None });
            }
        }
        self.trace_line(|| format!("n{} and n{} lose their connection", a + 1, b + 1));
        self.connect_soon(a, b);
    }

    pub(super) fn connection_breaks(&mut self, a: usize, b: usize, epoch: u64) {
        let cut = self.net.is_cut(a, b) || self.net.is_cut(b, a);
        if cut && self.net.link(a, b).epoch == epoch {
            self.break_connection(a, b);
        }
    }

    fn connect_soon(&mut self, a: usize, b: usize) {
        let epoch = self.net.link(a, b).epoch;
        let rng = self.net.rngs.get_mut(&(a, b)).expect("a link");
        let span = Duration::from_millis(5 + rng.below(150));
        self.after(span, WorldEvent::Connects { a, b, epoch });
    }

    pub(super) fn connects(&mut self, a: usize, b: usize, epoch: u64) {
        let link = self.net.link(a, b);
        let runs = |node: &Node| node.process.is_some();
        let cut = self.net.is_cut(a, b) || self.net.is_cut(b, a);
        if link.up || link.epoch != epoch || cut || !runs(&self.nodes[a]) || !runs(&self.nodes[b]) {
            return;
        }
        if !self.is_known(a, b) || !self.is_known(b, a) {
            self.connect_soon(a, b);
            return;
        }
        self.introduce(a, b);
        self.introduce(b, a);
        self.net.pairs.insert(pair(a, b), Pair { up: true, ..link });
        for (node, other) in [(a, b), (b, a)] {
            self.announce(other, node);
            self.give(node, Event::Connected { peer: NodeId::new(other as u64 + 1) });
        }
    }

    /// Closes the connections of a process that has ended, immediately.
    pub(super) fn cut_off(&mut self, node: usize) {
        for other in 0..self.nodes.len() {
            self.break_connection(node, other);
        }
    }

    /// Connects a new process with the others.
    pub(super) fn reconnect(&mut self, node: usize) {
        for other in 0..self.nodes.len() {
            if other != node {
                self.connect_soon(node, other);
            }
        }
    }
}

/// The combined content of messages to a leader: the latest report of disk space, and the number
/// of other bytes.
fn content(requests: &[ForwardRequest]) -> (Option<Space>, usize) {
    let space = requests.iter().rev().find_map(|request| request.space);
    let others = requests.iter().cloned().map(|request| ForwardRequest { space: None, ..request });
    (space, others.map(|request| request.encoded_len()).sum())
}

fn cargo_span(cargo: &Cargo) -> Duration {
    match cargo {
        Cargo::Snapshot(transfer) => Duration::from_micros(CHUNK_US * transfer.chunks.len() as u64),
        _ => Duration::ZERO,
    }
}
