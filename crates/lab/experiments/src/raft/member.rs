//! The process of a member: the Raft core, its log on a disk that syncs at once, and the register.

use std::collections::BTreeMap;

use crate::cluster::Consensus;
use quorate_raft::{Entry, Input, Message, Payload, ProposeOutcome, ReadOutcome, RoleKind, Ticket};
use quorate_timeline::Node;
use quorate_types::{Duration, Instant, LogIndex, NodeId, Term};

/// The answer to a client.
#[derive(Debug)]
pub(super) enum Reply {
    Written,
    Read(Option<String>),
    Refused(&'static str),
    Unknown(&'static str),
}

/// What leaves a process.
#[derive(Debug, Default)]
pub(super) struct Output {
    pub(super) messages: Vec<(NodeId, Message)>,
    pub(super) replies: Vec<(Ticket, Reply)>,
}

#[derive(Debug)]
pub(super) struct Member {
    pub(super) consensus: Consensus,
    pub(super) clock: Instant,
    /// The speed of its clock.
    pub(super) percent: u64,
    /// While it is paused, the inputs that wait for it.
    pub(super) paused: Option<Vec<Input>>,
    value: Option<String>,
    writes: Vec<(Ticket, LogIndex, Term)>,
    /// When each open read arrived.
    reads: BTreeMap<Ticket, Instant>,
    /// Quorate has no lease reads, so they are added here.
    lease: Duration,
    lease_ends: Instant,
}

impl Member {
    pub(super) fn new(consensus: Consensus, lease: Duration) -> Self {
        Self {
            consensus,
            clock: Instant::ZERO,
            percent: 100,
            paused: None,
            value: None,
            writes: Vec::new(),
            reads: BTreeMap::new(),
            lease,
            lease_ends: Instant::ZERO,
        }
    }

    pub(super) fn leads(&self) -> bool {
        self.consensus.raft.status().role == RoleKind::Leader
    }

    /// Lets a millisecond pass. Without `timers`, the clock stops just before an election timeout.
    pub(super) fn advance(&mut self, timers: bool) {
        let next = self.clock.after(Duration::from_micros(10 * self.percent));
        if timers || next < self.consensus.raft.next_deadline() || self.leads() {
            self.clock = next;
        }
    }

    /// Handles an input, and the writes and committed entries that follow from it.
    pub(super) fn handle(&mut self, input: Input) -> Output {
        let mut out = Output::default();
        if let Some(waiting) = &mut self.paused {
            waiting.push(input);
            return out;
        }
        if let Input::Read { ticket } = input {
            if self.clock < self.lease_ends && self.leads() {
                out.replies.push((ticket, Reply::Read(self.value.clone())));
                return out;
            }
            self.reads.insert(ticket, self.clock);
        }
        let effects = self.consensus.step(self.clock, input, Duration::ZERO);
        out.messages = effects.messages;
        for (ticket, outcome) in effects.proposals {
            match outcome {
                ProposeOutcome::Accepted { index, term } => self.writes.push((ticket, index, term)),
                _ => out.replies.push((ticket, Reply::Refused("not the leader"))),
            }
        }
        effects.committed.iter().for_each(|entry| self.apply(entry, &mut out));
        // Every committed entry is applied by now, so no read has to wait for its index.
        for (ticket, outcome) in effects.reads {
            let arrived = self.reads.remove(&ticket).expect("a read has one outcome");
            let reply = match outcome {
                ReadOutcome::Ready { .. } => {
                    self.lease_ends = arrived.after(self.lease);
                    Reply::Read(self.value.clone())
                }
                ReadOutcome::NotLeader { .. } => Reply::Refused("not the leader"),
            };
            out.replies.push((ticket, reply));
        }
        out
    }

    fn apply(&mut self, entry: &Entry, out: &mut Output) {
        if let Payload::Command(value) = &entry.payload {
            self.value = Some(String::from_utf8_lossy(value).into_owned());
        }
        for (ticket, _, term) in self.writes.extract_if(.., |(_, index, _)| *index == entry.index) {
            let kept = term == entry.term;
            out.replies
                .push((ticket, if kept { Reply::Written } else { Reply::Refused("overwritten") }));
        }
    }

    pub(super) fn card(&self, id: u64) -> Node {
        let mut card = quorate_sim::member_card(id, &self.consensus.raft, describe);
        card.details.insert("x".to_owned(), self.value.as_deref().unwrap_or("nothing").to_owned());
        if self.clock < self.lease_ends {
            card.details.insert("lease".to_owned(), "valid by its own clock".to_owned());
        }
        if self.paused.is_some() {
            card.role = "paused".to_owned();
        }
        card
    }
}

pub(super) fn describe(entry: &Entry) -> String {
    match &entry.payload {
        Payload::Noop => "the term begins".to_owned(),
        Payload::Command(value) => format!("x = {}", String::from_utf8_lossy(value)),
        Payload::Membership(members) if members.is_joint() => "old and new voters".to_owned(),
        Payload::Membership(_) => "new voters".to_owned(),
    }
}
