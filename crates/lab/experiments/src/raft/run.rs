//! The members, links and clients of a script. Time passes in steps of a millisecond.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    clients::Clients,
    member::{Member, Reply, describe},
    script::Settings,
};
use crate::{
    cluster::{Cluster, Packet},
    recorder::Recorder,
};
use quorate_raft::{Config, Input, Message, Ticket};
use quorate_timeline::{Node, What};
use quorate_types::{Duration, Instant, LogTime, NodeId};

/// The interval between the points of a chart.
const SAMPLE_MS: u64 = 200;

#[derive(Debug)]
pub(super) struct Run<'a> {
    settings: &'a Settings,
    pub(super) scene: Recorder,
    pub(super) clients: Clients,
    pub(super) cluster: Cluster<Member, Message>,
    pub(super) cut: BTreeSet<(u64, u64)>,
    /// Whether election timers fire by themselves.
    pub(super) timers: bool,
    /// The interval between writes to the leader.
    pub(super) load_ms: Option<u64>,
    cards: BTreeMap<u64, Node>,
}

impl<'a> Run<'a> {
    pub(super) fn new(settings: &'a Settings) -> Self {
        let mut run = Self {
            settings,
            scene: Recorder::default(),
            clients: Clients::new(),
            cluster: Cluster::new(settings.nodes - settings.learners, settings.learners),
            cut: BTreeSet::new(),
            timers: false,
            load_ms: None,
            cards: BTreeMap::new(),
        };
        (1..=settings.nodes).for_each(|id| run.start(id));
        run
    }

    pub(super) fn start(&mut self, id: u64) {
        if !self.cluster.members.contains_key(&id) {
            let config = Config {
                seed: self.settings.seed << 8 | id,
                append_entries_max: self.settings.append_entries as usize,
                ..Config::new(NodeId::new(id))
            };
            let lease = Duration::from_millis(self.settings.lease_ms);
            self.cluster
                .start(config, Instant::ZERO, |consensus| Member::new(consensus, lease))
                .expect("the disk is intact");
        }
        self.give(id, Input::Tick);
    }

    /// Ends a process. Its messages in flight are lost.
    pub(super) fn crash(&mut self, id: u64) {
        self.cluster.members.remove(&id);
        self.cluster.lose_packets_from(id);
        self.clients.give_up(&mut self.scene, "connection lost", |open| open.node == id);
        self.show(Node { role: "down".to_owned(), ..self.cards[&id].clone() });
    }

    /// Among the members that believe that they lead, the one with the highest term.
    pub(super) fn leader(&self) -> Option<u64> {
        let leaders = self.cluster.members.iter().filter(|(_, member)| member.leads());
        leaders.max_by_key(|(_, member)| member.consensus.raft.hard_state().term).map(|(&id, _)| id)
    }

    /// The highest term.
    pub(super) fn term(&self) -> u64 {
        self.cards.values().map(|card| card.term).max().unwrap_or_default()
    }

    /// A client writes a value, or reads if there is none.
    pub(super) fn call(&mut self, node: u64, value: Option<&str>) {
        let ticket = Ticket(self.clients.call(&mut self.scene, node, value));
        if !self.cluster.members.contains_key(&node) {
            return self.clients.reply(&mut self.scene, ticket.0, Reply::Refused("down"));
        }
        let input = value.map_or(Input::Read { ticket }, |value| Input::Propose {
            time: LogTime::ZERO,
            expected_term: None,
            commands: vec![(ticket, value.to_owned().into())],
        });
        self.give(node, input);
    }

    pub(super) fn give(&mut self, id: u64, input: Input) {
        let Some(member) = self.cluster.members.get_mut(&id) else { return };
        let out = member.handle(input);
        let card = member.card(id);
        self.show(card);
        for (to, message) in out.messages {
            let to = to.value();
            let packet = Packet { from: id, to, body: message };
            // On a cut link, `arrive` records the loss at once.
            if self.cut.contains(&(id, to)) {
                self.arrive(packet);
            } else {
                self.cluster.send(self.scene.now, packet);
            }
        }
        for (ticket, reply) in out.replies {
            self.clients.reply(&mut self.scene, ticket.0, reply);
        }
    }

    /// Lets a millisecond pass.
    pub(super) fn tick(&mut self) {
        self.scene.now += 1;
        let now = self.scene.now;
        for id in 1..=self.settings.nodes {
            let Some(member) = self.cluster.members.get_mut(&id) else { continue };
            member.advance(self.timers);
            if member.paused.is_none() && member.clock >= member.consensus.raft.next_deadline() {
                self.give(id, Input::Tick);
            }
        }
        for packet in self.cluster.take_arrived(now) {
            self.arrive(packet);
        }
        let timeout_ms = self.settings.client_timeout_ms;
        self.clients.give_up(&mut self.scene, "timeout", |open| now - open.since >= timeout_ms);
        let Some(interval) = self.load_ms else { return };
        if now.is_multiple_of(interval) {
            let node = self.leader().or(self.cluster.members.keys().next().copied()).unwrap_or(1);
            self.call(node, Some(&(self.clients.calls + 1).to_string()));
        }
        if now.is_multiple_of(SAMPLE_MS) {
            let recent = self.clients.written().filter(|(_, at)| now - at < SAMPLE_MS).count();
            let rate = recent as f64 * 1_000.0 / SAMPLE_MS as f64;
            self.scene.sample("Throughput", "ops/s", [("writes", rate)]);
            let terms = self.cards.values().map(|card| (format!("n{}", card.id), card.term as f64));
            self.scene.sample("Term", "", terms);
        }
    }

    /// Delivers a message, or loses it.
    fn arrive(&mut self, Packet { from, to, body: message }: Packet<Message>) {
        let lost = self.cut.contains(&(from, to)) || !self.cluster.members.contains_key(&to);
        let shown = quorate_sim::raft_message(&message, describe);
        self.scene.add(What::Message(quorate_timeline::Message { from, to, lost, ..shown }));
        if !lost {
            self.give(to, Input::Message { from: NodeId::new(from), message });
        }
    }

    /// Records a member's card if it has changed. An unchanged log is left out.
    fn show(&mut self, mut card: Node) {
        let before = self.cards.insert(card.id, card.clone()).unwrap_or_default();
        if card != before {
            card.log.take_if(|log| before.log.as_ref() == Some(log));
            self.scene.add(What::Node(card));
        }
    }
}
