//! Rules for faults of the links to peers: which messages are dropped, delayed, duplicated or
//! reordered.
//!
//! Deterministic: the time is an argument, and each rule has its own random seed. This module only
//! decides; it sends and delays nothing. Every rule expires with its lease.

use std::collections::{BTreeMap, BTreeSet};

use quorate_proto::lab::v1::MessageKind;
use quorate_raft::Message;
use quorate_types::{Duration, Instant, NodeId, Rng};

#[cfg(test)]
mod tests;

/// The maximum number of active rules.
pub(crate) const RULES_MAX: usize = 256;

/// The maximum lease.
pub(crate) const LEASE_MAX: Duration = Duration::from_secs(600);

/// The maximum delay, and the maximum jitter.
pub(crate) const DELAY_MAX: Duration = Duration::from_secs(60);

/// The maximum delay of a duplicate, and how long a message is held back for reordering.
const REORDER_DELAY_MAX: Duration = Duration::from_millis(50);

/// The resolution of [`Probability`].
const PROBABILITY_SCALE: u32 = 1_000_000;

/// The direction between this node and a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Flow {
    /// From this node to the peer.
    To,
    /// From the peer to this node.
    From,
}

/// A kind of message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    /// Handshakes and status requests.
    Control,
    Vote,
    VoteReply,
    Heartbeat,
    HeartbeatReply,
    Append,
    AppendReply,
    Transfer,
    Forward,
    ForwardReply,
    Snapshot,
    SnapshotReply,
}

impl Kind {
    /// The kind's name in the API.
    pub(crate) const fn wire(self) -> MessageKind {
        match self {
            Self::Control => MessageKind::Control,
            Self::Vote => MessageKind::Vote,
            Self::VoteReply => MessageKind::VoteAnswer,
            Self::Heartbeat => MessageKind::Heartbeat,
            Self::HeartbeatReply => MessageKind::HeartbeatAnswer,
            Self::Append => MessageKind::Append,
            Self::AppendReply => MessageKind::AppendAnswer,
            Self::Transfer => MessageKind::Transfer,
            Self::Forward => MessageKind::Forward,
            Self::ForwardReply => MessageKind::ForwardAnswer,
            Self::Snapshot => MessageKind::Snapshot,
            Self::SnapshotReply => MessageKind::SnapshotAnswer,
        }
    }

    /// Whether this is a Raft message, which may arrive twice and out of order. A duplicated
    /// forward could apply a request twice, and snapshots and responses to forwards use ordered
    /// streams.
    const fn is_raft_message(self) -> bool {
        match self {
            Self::Vote
            | Self::VoteReply
            | Self::Heartbeat
            | Self::HeartbeatReply
            | Self::Append
            | Self::AppendReply
            | Self::Transfer => true,
            Self::Control
            | Self::Forward
            | Self::ForwardReply
            | Self::Snapshot
            | Self::SnapshotReply => false,
        }
    }
}

/// One kind of message in one direction between this node and a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct MessagePath {
    pub(crate) peer: NodeId,
    pub(crate) flow: Flow,
    pub(crate) kind: Kind,
}

impl MessagePath {
    /// From this node to a peer.
    pub(crate) const fn to(peer: NodeId, kind: Kind) -> Self {
        Self { peer, flow: Flow::To, kind }
    }

    /// From a peer to this node.
    pub(crate) const fn from(peer: NodeId, kind: Kind) -> Self {
        Self { peer, flow: Flow::From, kind }
    }

    /// The sender and the receiver, if this node is `here`.
    pub(crate) const fn ends(self, here: NodeId) -> (NodeId, NodeId) {
        match self.flow {
            Flow::To => (here, self.peer),
            Flow::From => (self.peer, here),
        }
    }
}

/// A probability.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Probability(u32);

impl Probability {
    /// Converts a number from 0 to 1; `None` for any other value.
    pub(crate) fn of(share: f64) -> Option<Self> {
        if !(0.0..=1.0).contains(&share) {
            return None;
        }
        #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "0 to PARTS")]
        let parts = (share * f64::from(PROBABILITY_SCALE)).round() as u32;
        Some(Self(parts))
    }

    /// The probability as a number from 0 to 1.
    pub(crate) fn value(self) -> f64 {
        f64::from(self.0) / f64::from(PROBABILITY_SCALE)
    }

    fn hits(self, rng: &mut Rng) -> bool {
        self.0 > 0 && rng.below(u64::from(PROBABILITY_SCALE)) < u64::from(self.0)
    }
}

/// A fault in one direction between this node and a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Rule {
    pub(crate) peer: NodeId,
    pub(crate) flow: Flow,
    /// The affected kinds; empty for all.
    pub(crate) kinds: BTreeSet<Kind>,
    pub(crate) drop: Probability,
    pub(crate) delay: Duration,
    pub(crate) jitter: Duration,
    pub(crate) duplicate: Probability,
    pub(crate) reorder: Probability,
    /// Closes connections and rejects new ones.
    pub(crate) cut: bool,
    pub(crate) seed: u64,
}

impl Rule {
    /// Rejects a rule without an effect, or with effects that cannot be combined.
    ///
    /// # Errors
    /// The reason why the rule is invalid.
    pub(crate) fn check(&self) -> Result<(), &'static str> {
        let none = Probability::default();
        let slower = !self.delay.is_zero() || !self.jitter.is_zero();
        let of_raft = self.duplicate != none || self.reorder != none;
        let other = self.drop != none || slower || of_raft;
        if self.cut && (other || !self.kinds.is_empty()) {
            return Err(
                "a cut applies to all kinds of messages and cannot be combined with other effects",
            );
        }
        if !self.cut && !other {
            return Err(
                "the fault has no effect; set cut, drop, delay, jitter, duplicate or reorder",
            );
        }
        if self.delay > DELAY_MAX || self.jitter > DELAY_MAX {
            return Err("delay and jitter must not be longer than 60 s");
        }
        let is_supported =
            self.kinds.is_empty() || self.kinds.iter().any(|kind| kind.is_raft_message());
        if of_raft && !is_supported {
            return Err("only Raft messages can be duplicated and reordered");
        }
        Ok(())
    }

    fn matches_path(&self, path: MessagePath) -> bool {
        let same = self.peer == path.peer && self.flow == path.flow;
        same && (self.kinds.is_empty() || self.kinds.contains(&path.kind))
    }
}

/// What happens to a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// The message is delivered immediately.
    Deliver,
    /// The message is dropped.
    Lost,
    /// The message is delivered at these times, one copy each. With `in_order`, the first copy must
    /// not overtake messages of the same path that are still delayed.
    Held { copies: Vec<Instant>, in_order: bool },
}

/// The effects of faults on one path.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    pub(crate) dropped: u64,
    pub(crate) delayed: u64,
    pub(crate) duplicated: u64,
    pub(crate) reordered: u64,
    pub(crate) cut: u64,
}

#[derive(Debug)]
struct ActiveRule {
    rule: Rule,
    rng: Rng,
    until: Instant,
}

/// The active rules of a node, and their effects.
#[derive(Debug, Default)]
pub(crate) struct LinkFaults {
    rules: BTreeMap<u64, ActiveRule>,
    last: u64,
    counts: BTreeMap<MessagePath, Counts>,
    /// The delivery time of the latest message that must keep its order.
    latest: BTreeMap<MessagePath, Instant>,
}

impl LinkFaults {
    /// Activates a valid rule and returns its number; `None` if there are too many.
    pub(crate) fn add(&mut self, now: Instant, rule: Rule, lease: Duration) -> Option<u64> {
        self.expire(now);
        if self.rules.len() >= RULES_MAX {
            return None;
        }
        self.last += 1;
        let rng = Rng::new(rule.seed);
        self.rules.insert(self.last, ActiveRule { rule, rng, until: now.after(lease) });
        Some(self.last)
    }

    /// Removes the rules with these numbers, or all if `numbers` is empty.
    pub(crate) fn clear(&mut self, now: Instant, numbers: &[u64]) -> usize {
        self.expire(now);
        let before = self.rules.len();
        self.rules.retain(|number, _| !numbers.is_empty() && !numbers.contains(number));
        let mut latest = core::mem::take(&mut self.latest);
        latest.retain(|&path, _| self.delays(path));
        self.latest = latest;
        before - self.rules.len()
    }

    /// Whether a rule delays the messages of a path.
    pub(crate) fn delays(&self, path: MessagePath) -> bool {
        self.rules.values().any(|ActiveRule { rule, .. }| {
            rule.matches_path(path) && !(rule.delay + rule.jitter).is_zero()
        })
    }

    /// The active rules with their numbers and remaining time.
    pub(crate) fn rules(&mut self, now: Instant) -> Vec<(u64, Rule, Duration)> {
        self.expire(now);
        self.rules
            .iter()
            .map(|(number, active)| (*number, active.rule.clone(), active.until.since(now)))
            .collect()
    }

    /// The effects of all faults so far, including ended ones.
    pub(crate) const fn counts(&self) -> &BTreeMap<MessagePath, Counts> {
        &self.counts
    }

    /// Whether connections in this direction are cut.
    pub(crate) fn is_cut(&mut self, now: Instant, peer: NodeId, flow: Flow) -> bool {
        self.expire(now);
        let cuts = |active: &ActiveRule| {
            active.rule.cut && active.rule.peer == peer && active.rule.flow == flow
        };
        self.rules.values().any(cuts)
    }

    /// Counts a connection that was closed or rejected by a cut.
    pub(crate) fn count_cut(&mut self, peer: NodeId, flow: Flow) {
        self.counts.entry(MessagePath { peer, flow, kind: Kind::Control }).or_default().cut += 1;
    }

    /// Decides what happens to a message that is sent or received now.
    pub(crate) fn decide(&mut self, now: Instant, path: MessagePath) -> Action {
        self.expire(now);
        let mut hit = Counts::default();
        let mut at = now;
        let mut duplicate_at = None;
        let mut held_back = None;
        for ActiveRule { rule, rng, until } in self.rules.values_mut() {
            if !rule.matches_path(path) {
                continue;
            }
            hit.cut += u64::from(rule.cut);
            hit.dropped += u64::from(rule.drop.hits(rng));
            if !rule.delay.is_zero() || !rule.jitter.is_zero() {
                hit.delayed = 1;
                let due = at.after(rule.delay).after(rng.between(Duration::ZERO, rule.jitter));
                // Later messages queue behind this one, so it must not outlast the fault.
                at = due.min(*until).max(at);
            }
            if path.kind.is_raft_message() {
                let spread = |rng: &mut Rng| rng.between(REORDER_DELAY_MAX / 50, REORDER_DELAY_MAX);
                if rule.duplicate.hits(rng) {
                    duplicate_at = Some(spread(rng));
                }
                if rule.reorder.hits(rng) {
                    held_back = Some(spread(rng));
                }
            }
        }
        if hit.cut + hit.dropped > 0 {
            let counts = self.counts.entry(path).or_default();
            if hit.cut > 0 {
                counts.cut += 1;
            } else {
                counts.dropped += 1;
            }
            return Action::Lost;
        }
        hit.duplicated = duplicate_at.is_some().into();
        hit.reordered = held_back.is_some().into();
        if hit != Counts::default() {
            let counts = self.counts.entry(path).or_default();
            counts.delayed += hit.delayed;
            counts.duplicated += hit.duplicated;
            counts.reordered += hit.reordered;
        }
        let in_order = held_back.is_none();
        let first = match held_back {
            Some(span) => at.after(span),
            None => self.ordered_delivery_time(path, now, at),
        };
        let copies: Vec<_> =
            [Some(first), duplicate_at.map(|span| at.after(span))].into_iter().flatten().collect();
        if copies == [now] { Action::Deliver } else { Action::Held { copies, in_order } }
    }

    /// The delivery time of a message due at `at`, after earlier messages of its path.
    fn ordered_delivery_time(&mut self, path: MessagePath, now: Instant, at: Instant) -> Instant {
        let latest = self.latest.remove(&path).unwrap_or(now);
        let at = at.max(latest);
        if at > now {
            self.latest.insert(path, at);
        }
        at
    }

    fn expire(&mut self, now: Instant) {
        self.rules.retain(|_, active| active.until > now);
    }
}

/// The kind of a Raft message.
pub(crate) const fn kind_of(message: &Message) -> Kind {
    match message {
        Message::VoteRequest(_) => Kind::Vote,
        Message::VoteResponse(_) => Kind::VoteReply,
        Message::Heartbeat(_) => Kind::Heartbeat,
        Message::HeartbeatResponse(_) => Kind::HeartbeatReply,
        Message::AppendRequest(_) => Kind::Append,
        Message::AppendResponse(_) => Kind::AppendReply,
        Message::TimeoutNow(_) => Kind::Transfer,
    }
}
