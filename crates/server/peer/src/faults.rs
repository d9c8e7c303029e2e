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
const SPREAD: Duration = Duration::from_millis(50);

/// The resolution of [`Share`].
const PARTS: u32 = 1_000_000;

/// The direction between this node and a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Way {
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
    VoteAnswer,
    Heartbeat,
    HeartbeatAnswer,
    Append,
    AppendAnswer,
    Transfer,
    Forward,
    ForwardAnswer,
    Snapshot,
    SnapshotAnswer,
}

impl Kind {
    /// The kind's name in the API.
    pub(crate) const fn wire(self) -> MessageKind {
        match self {
            Self::Control => MessageKind::Control,
            Self::Vote => MessageKind::Vote,
            Self::VoteAnswer => MessageKind::VoteAnswer,
            Self::Heartbeat => MessageKind::Heartbeat,
            Self::HeartbeatAnswer => MessageKind::HeartbeatAnswer,
            Self::Append => MessageKind::Append,
            Self::AppendAnswer => MessageKind::AppendAnswer,
            Self::Transfer => MessageKind::Transfer,
            Self::Forward => MessageKind::Forward,
            Self::ForwardAnswer => MessageKind::ForwardAnswer,
            Self::Snapshot => MessageKind::Snapshot,
            Self::SnapshotAnswer => MessageKind::SnapshotAnswer,
        }
    }

    /// Whether this is a Raft message, which may arrive twice and out of order. A duplicated
    /// forward could apply a request twice, and snapshots and responses to forwards use ordered
    /// streams.
    const fn is_of_raft(self) -> bool {
        match self {
            Self::Vote
            | Self::VoteAnswer
            | Self::Heartbeat
            | Self::HeartbeatAnswer
            | Self::Append
            | Self::AppendAnswer
            | Self::Transfer => true,
            Self::Control
            | Self::Forward
            | Self::ForwardAnswer
            | Self::Snapshot
            | Self::SnapshotAnswer => false,
        }
    }
}

/// One kind of message in one direction between this node and a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Line {
    pub(crate) peer: NodeId,
    pub(crate) way: Way,
    pub(crate) kind: Kind,
}

impl Line {
    /// From this node to a peer.
    pub(crate) const fn to(peer: NodeId, kind: Kind) -> Self {
        Self { peer, way: Way::To, kind }
    }

    /// From a peer to this node.
    pub(crate) const fn from(peer: NodeId, kind: Kind) -> Self {
        Self { peer, way: Way::From, kind }
    }

    /// The sender and the receiver, if this node is `here`.
    pub(crate) const fn ends(self, here: NodeId) -> (NodeId, NodeId) {
        match self.way {
            Way::To => (here, self.peer),
            Way::From => (self.peer, here),
        }
    }
}

/// A probability.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Share(u32);

impl Share {
    /// Converts a number from 0 to 1; `None` for any other value.
    pub(crate) fn of(share: f64) -> Option<Self> {
        if !(0.0..=1.0).contains(&share) {
            return None;
        }
        #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "0 to PARTS")]
        let parts = (share * f64::from(PARTS)).round() as u32;
        Some(Self(parts))
    }

    /// The probability as a number from 0 to 1.
    pub(crate) fn value(self) -> f64 {
        f64::from(self.0) / f64::from(PARTS)
    }

    fn hits(self, rng: &mut Rng) -> bool {
        self.0 > 0 && rng.below(u64::from(PARTS)) < u64::from(self.0)
    }
}

/// A fault in one direction between this node and a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Rule {
    pub(crate) peer: NodeId,
    pub(crate) way: Way,
    /// The affected kinds; empty for all.
    pub(crate) kinds: BTreeSet<Kind>,
    pub(crate) drop: Share,
    pub(crate) delay: Duration,
    pub(crate) jitter: Duration,
    pub(crate) duplicate: Share,
    pub(crate) reorder: Share,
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
        let none = Share::default();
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
        let bears = self.kinds.is_empty() || self.kinds.iter().any(|kind| kind.is_of_raft());
        if of_raft && !bears {
            return Err("only Raft messages can be duplicated and reordered");
        }
        Ok(())
    }

    fn concerns(&self, line: Line) -> bool {
        let same = self.peer == line.peer && self.way == line.way;
        same && (self.kinds.is_empty() || self.kinds.contains(&line.kind))
    }
}

/// What happens to a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// The message is delivered immediately.
    Passes,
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
struct InForce {
    rule: Rule,
    rng: Rng,
    until: Instant,
}

/// The active rules of a node, and their effects.
#[derive(Debug, Default)]
pub(crate) struct LinkFaults {
    rules: BTreeMap<u64, InForce>,
    last: u64,
    counts: BTreeMap<Line, Counts>,
    /// The delivery time of the latest message that must keep its order.
    latest: BTreeMap<Line, Instant>,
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
        self.rules.insert(self.last, InForce { rule, rng, until: now.after(lease) });
        Some(self.last)
    }

    /// Removes the rules with these numbers, or all if `numbers` is empty.
    pub(crate) fn clear(&mut self, now: Instant, numbers: &[u64]) -> usize {
        self.expire(now);
        let before = self.rules.len();
        self.rules.retain(|number, _| !numbers.is_empty() && !numbers.contains(number));
        let mut latest = core::mem::take(&mut self.latest);
        latest.retain(|&line, _| self.delays(line));
        self.latest = latest;
        before - self.rules.len()
    }

    /// Whether a rule delays the messages of a path.
    pub(crate) fn delays(&self, line: Line) -> bool {
        self.rules.values().any(|InForce { rule, .. }| {
            rule.concerns(line) && !(rule.delay + rule.jitter).is_zero()
        })
    }

    /// The active rules with their numbers and remaining time.
    pub(crate) fn rules(&mut self, now: Instant) -> Vec<(u64, Rule, Duration)> {
        self.expire(now);
        let row = |(number, active): (&u64, &InForce)| {
            (*number, active.rule.clone(), active.until.since(now))
        };
        self.rules.iter().map(row).collect()
    }

    /// The effects of all faults so far, including ended ones.
    pub(crate) const fn counts(&self) -> &BTreeMap<Line, Counts> {
        &self.counts
    }

    /// Whether connections in this direction are cut.
    pub(crate) fn is_cut(&mut self, now: Instant, peer: NodeId, way: Way) -> bool {
        self.expire(now);
        let cuts = |active: &InForce| {
            active.rule.cut && active.rule.peer == peer && active.rule.way == way
        };
        self.rules.values().any(cuts)
    }

    /// Counts a connection that was closed or rejected by a cut.
    pub(crate) fn count_cut(&mut self, peer: NodeId, way: Way) {
        self.counts.entry(Line { peer, way, kind: Kind::Control }).or_default().cut += 1;
    }

    /// Decides what happens to a message that is sent or received now.
    pub(crate) fn judge(&mut self, now: Instant, line: Line) -> Action {
        self.expire(now);
        let mut hit = Counts::default();
        let (mut at, mut twin, mut held_back) = (now, None, None);
        for InForce { rule, rng, until } in self.rules.values_mut() {
            if !rule.concerns(line) {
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
            if line.kind.is_of_raft() {
                let spread = |rng: &mut Rng| rng.between(SPREAD / 50, SPREAD);
                if rule.duplicate.hits(rng) {
                    twin = Some(spread(rng));
                }
                if rule.reorder.hits(rng) {
                    held_back = Some(spread(rng));
                }
            }
        }
        if hit.cut + hit.dropped > 0 {
            let counts = self.counts.entry(line).or_default();
            if hit.cut > 0 {
                counts.cut += 1;
            } else {
                counts.dropped += 1;
            }
            return Action::Lost;
        }
        (hit.duplicated, hit.reordered) = (twin.is_some().into(), held_back.is_some().into());
        if hit != Counts::default() {
            let counts = self.counts.entry(line).or_default();
            counts.delayed += hit.delayed;
            counts.duplicated += hit.duplicated;
            counts.reordered += hit.reordered;
        }
        let in_order = held_back.is_none();
        let first = match held_back {
            Some(span) => at.after(span),
            None => self.in_turn(line, now, at),
        };
        let copies: Vec<_> =
            [Some(first), twin.map(|span| at.after(span))].into_iter().flatten().collect();
        if copies == [now] { Action::Passes } else { Action::Held { copies, in_order } }
    }

    /// The delivery time of a message due at `at`, after earlier messages of its path.
    fn in_turn(&mut self, line: Line, now: Instant, at: Instant) -> Instant {
        let latest = self.latest.remove(&line).unwrap_or(now);
        let at = at.max(latest);
        if at > now {
            self.latest.insert(line, at);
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
        Message::VoteResponse(_) => Kind::VoteAnswer,
        Message::Heartbeat(_) => Kind::Heartbeat,
        Message::HeartbeatResponse(_) => Kind::HeartbeatAnswer,
        Message::AppendRequest(_) => Kind::Append,
        Message::AppendResponse(_) => Kind::AppendAnswer,
        Message::TimeoutNow(_) => Kind::Transfer,
    }
}
