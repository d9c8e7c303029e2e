//! The open calls of this node.
//!
//! A call waits for a leader, is in flight to one, or is in the log. Each gets exactly one
//! response: a proposal when this node applies its entry, every other call from here.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::calls::stamps::{SentKind, SlotId};
use quorate_proto::command::v1::{Refusal, command};
use quorate_types::{Duration, Instant, LogIndex, NodeId, SessionId, Term};

/// Marks calls that the node makes itself; no client waits for them.
const INTERNAL: u64 = 1 << 63;
/// The approximate size of a forwarded call without its command, in bytes.
const CALL_OVERHEAD_BYTES: usize = 32;

/// The number of a process's first call. Each process starts at a different number, because the
/// leader may still answer calls from before a restart. Such a response must not match a new call:
/// its read index does not cover what was written since.
pub const fn first_sequence(boot: u64) -> u64 {
    // The two highest bits start clear, so that counting never reaches `INTERNAL`.
    boot >> 2
}

/// A request of this node's own services.
#[derive(Clone, Debug)]
pub struct Call {
    /// The call's number, which its outcome repeats.
    pub sequence: u64,
    /// The call is not tried again after this time.
    pub deadline: Instant,
    /// The slot for its timestamps.
    pub slot: SlotId,
    /// The request.
    pub kind: CallKind,
}

impl Call {
    /// The call's approximate size in a message to the leader, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        match &self.kind {
            CallKind::Propose { command, .. } => command.len() + CALL_OVERHEAD_BYTES,
            _ => CALL_OVERHEAD_BYTES,
        }
    }
}

/// The command to propose if the caller of a proposal is gone before it received the outcome;
/// `None` if nothing has to be revoked.
pub type Cancellation = Option<Box<command::Op>>;

/// The request of a call.
#[derive(Clone, Debug)]
pub enum CallKind {
    /// Appends an encoded command.
    Propose {
        /// The command.
        command: Bytes,
        /// What to propose if its caller leaves.
        cancellation: Cancellation,
    },
    /// Asks for a read index.
    Read,
    /// Renews a session.
    Renew {
        /// The session.
        session: SessionId,
    },
    /// Asks for the remaining time of a session. It is routed like a renewal, but does not renew.
    TimeLeft {
        /// The session.
        session: SessionId,
    },
    /// Transfers leadership.
    Transfer {
        /// The new leader; `None` lets the leader choose.
        target: Option<NodeId>,
    },
}

impl CallKind {
    const fn is_proposal(&self) -> bool {
        matches!(self, Self::Propose { .. })
    }

    /// The kind under which its stages are counted.
    pub(crate) const fn sent(&self) -> SentKind {
        match self {
            Self::Propose { .. } => SentKind::Write,
            Self::Read => SentKind::Read,
            Self::Renew { .. } | Self::TimeLeft { .. } | Self::Transfer { .. } => SentKind::Other,
        }
    }
}

/// The response to a call, except for the outcome of a proposal.
#[derive(Clone, Debug, PartialEq)]
pub enum Reply {
    /// The call was refused.
    Refused(Refusal),
    /// The index for a read.
    ReadIndex(LogIndex),
    /// The TTL of a renewed session, or the remaining time that was asked for.
    Renewed(Duration),
    /// The new leader.
    Transferred(NodeId),
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum CallState {
    /// Waiting for a leader.
    Queued,
    /// In flight to a leader of this term, or in that leader's log. `uncertain_since` is set if the
    /// connection broke before the leader confirmed that it has the call.
    Sent { leader: NodeId, term: Term, accepted: bool, uncertain_since: Option<Instant> },
    /// Parked in the state machine, with a session that this node renews.
    Parked { session: SessionId, renew_at: Instant },
}

/// A call's progress: its `CallState` without the details.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CallStage {
    Queued,
    Sent,
    Parked,
}

#[derive(Clone, Debug)]
struct TrackedCall {
    call: Call,
    state: CallState,
    /// When the call started to wait for a leader.
    since: Instant,
}

impl TrackedCall {
    /// When the call's wait for a leader times out. The node's own commands wait without a limit.
    fn expires_at(&self, timeouts: CallTimeouts) -> Instant {
        let Call { sequence, deadline, kind, .. } = &self.call;
        if is_internal(*sequence) && kind.is_proposal() {
            return *deadline;
        }
        self.since.after(timeouts.leader).min(deadline.before(timeouts.deadline_margin))
    }
}

/// The timeouts of calls.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CallTimeouts {
    /// How long a call waits for a leader, or for the leader's response.
    pub(crate) leader: Duration,
    /// A call that waits for a leader is rejected this long before its deadline.
    pub(crate) deadline_margin: Duration,
}

/// All open calls. A turn visits only the calls that it concerns, because thousands may be parked.
#[derive(Debug)]
pub(crate) struct Calls {
    calls: BTreeMap<u64, TrackedCall>,
    indexes: CallIndexes,
    internal: u64,
    timeouts: CallTimeouts,
    /// No queued call times out before this time.
    next_expiry_check: Instant,
}

/// Calls by the event that they wait for.
#[derive(Debug, Default)]
struct CallIndexes {
    queue: BTreeSet<u64>,
    parked: BTreeSet<(Instant, u64)>,
    /// Proposals in flight or in a log, by the term of their leader.
    proposed: BTreeSet<(Term, u64)>,
    /// The proposals whose outcome is uncertain, with the time since when.
    uncertain: BTreeSet<(Instant, u64)>,
}

impl CallIndexes {
    fn add(&mut self, sequence: u64, kind: &CallKind, state: &CallState) {
        match *state {
            CallState::Queued => {
                self.queue.insert(sequence);
            }
            CallState::Sent { term, uncertain_since, .. } if kind.is_proposal() => {
                self.proposed.insert((term, sequence));
                self.uncertain.extend(uncertain_since.map(|since| (since, sequence)));
            }
            CallState::Sent { .. } => {}
            CallState::Parked { renew_at, .. } => {
                self.parked.insert((renew_at, sequence));
            }
        }
    }

    fn remove(&mut self, sequence: u64, state: &CallState) {
        match *state {
            CallState::Queued => {
                assert!(self.queue.remove(&sequence), "a queued call is in the queue");
            }
            CallState::Sent { term, uncertain_since, .. } => {
                self.proposed.remove(&(term, sequence));
                if let Some(since) = uncertain_since {
                    self.uncertain.remove(&(since, sequence));
                }
            }
            CallState::Parked { renew_at, .. } => {
                assert!(self.parked.remove(&(renew_at, sequence)), "a parked call has a renewal");
            }
        }
    }
}

impl Calls {
    /// An empty list for a process that starts now.
    pub(crate) fn of(boot: u64, timeouts: CallTimeouts) -> Self {
        Self {
            calls: BTreeMap::new(),
            indexes: CallIndexes::default(),
            internal: first_sequence(boot),
            timeouts,
            next_expiry_check: Instant::FAR,
        }
    }

    /// A number for one of the node's own calls.
    pub(crate) const fn internal_sequence(&mut self) -> u64 {
        self.internal += 1;
        INTERNAL | self.internal
    }

    /// Adds a call.
    pub(crate) fn insert(&mut self, now: Instant, call: Call) {
        let sequence = call.sequence;
        let tracked = TrackedCall { call, state: CallState::Queued, since: now };
        self.next_expiry_check = self.next_expiry_check.min(tracked.expires_at(self.timeouts));
        let known = self.calls.insert(sequence, tracked);
        assert!(known.is_none(), "open calls have different numbers");
        self.indexes.queue.insert(sequence);
    }

    /// Changes a call's state and its indexes.
    fn change(&mut self, sequence: u64, state: CallState) {
        let Some(tracked) = self.calls.get_mut(&sequence) else { return };
        self.indexes.remove(sequence, &tracked.state);
        self.indexes.add(sequence, &tracked.call.kind, &state);
        tracked.state = state;
    }

    /// The calls that wait for a leader, in the order of their numbers.
    pub(crate) fn queued(&self) -> Vec<u64> {
        self.indexes.queue.iter().copied().collect()
    }

    /// The sessions of the renewals that wait for a leader.
    pub(crate) fn queued_renewals(&self) -> impl Iterator<Item = SessionId> {
        self.indexes.queue.iter().filter_map(|sequence| match self.calls[sequence].call.kind {
            CallKind::Renew { session } => Some(session),
            _ => None,
        })
    }

    /// Calls of clients without a response.
    pub(crate) fn open(&self) -> impl Iterator<Item = &Call> {
        let calls = self.calls.values().map(|tracked| &tracked.call);
        calls.filter(|call| !is_internal(call.sequence))
    }

    /// How many calls wait for a leader or for its response.
    pub(crate) fn len(&self) -> usize {
        self.calls.len()
    }

    /// Whether any call waits for a leader.
    pub(crate) fn any_queued(&self) -> bool {
        !self.indexes.queue.is_empty()
    }

    /// Whether a call waits for a leader.
    pub(crate) fn is_queued(&self, sequence: u64) -> bool {
        self.indexes.queue.contains(&sequence)
    }

    /// The call with this number.
    pub(crate) fn call(&self, sequence: u64) -> Option<&Call> {
        self.calls.get(&sequence).map(|tracked| &tracked.call)
    }

    /// A queued call was sent.
    pub(crate) fn sent(&mut self, sequence: u64, leader: NodeId, term: Term) {
        assert!(self.is_queued(sequence), "a call that may have been executed is not sent again");
        self.change(
            sequence,
            CallState::Sent { leader, term, accepted: false, uncertain_since: None },
        );
    }

    /// Whether a response from `from` belongs to the latest attempt. The response to a proposal
    /// contains the expected term, because a response to an earlier attempt does not apply to the
    /// later one.
    pub(crate) fn awaits(&self, sequence: u64, from: NodeId, expected_term: Term) -> bool {
        self.calls.get(&sequence).is_some_and(|tracked| match tracked.state {
            CallState::Sent { leader, term, .. } => {
                leader == from && (!tracked.call.kind.is_proposal() || term == expected_term)
            }
            _ => false,
        })
    }

    /// Records that the leader has appended a proposal.
    pub(crate) fn accepted(&mut self, sequence: u64) {
        let state = self.calls.get(&sequence).map(|tracked| &tracked.state);
        if let Some(&CallState::Sent { leader, term, .. }) = state {
            self.change(
                sequence,
                CallState::Sent { leader, term, accepted: true, uncertain_since: None },
            );
        }
    }

    /// Queues a call again that was certainly not executed.
    pub(crate) fn requeue(&mut self, now: Instant, sequence: u64) {
        if let Some(tracked) = self.calls.get_mut(&sequence) {
            tracked.since = now;
        }
        self.queue_again(sequence);
    }

    /// A call did not leave this node: it keeps waiting as if it had not been sent. A parked call
    /// was executed and stays parked.
    pub(crate) fn queue_again(&mut self, sequence: u64) {
        let Some(tracked) = self.calls.get(&sequence) else { return };
        if matches!(tracked.state, CallState::Sent { .. }) {
            self.next_expiry_check = self.next_expiry_check.min(tracked.expires_at(self.timeouts));
            self.change(sequence, CallState::Queued);
        }
    }

    /// The connection to a leader broke, so calls that it has not accepted may be lost. A later
    /// term decides that; without one, their outcome is unknown.
    pub(crate) fn mark_uncertain(&mut self, now: Instant, broken: NodeId) {
        let sent: Vec<u64> = self.indexes.proposed.iter().map(|&(_, sequence)| sequence).collect();
        for sequence in sent {
            if let CallState::Sent { leader, term, accepted: false, uncertain_since: None } =
                self.calls[&sequence].state
                && leader == broken
            {
                let uncertain_since = Some(now);
                self.change(
                    sequence,
                    CallState::Sent { leader, term, accepted: false, uncertain_since },
                );
            }
        }
    }

    /// Removes and returns the proposals that have been uncertain for longer than the leader
    /// timeout.
    pub(crate) fn take_uncertain(&mut self, now: Instant) -> Vec<Call> {
        let mut late = Vec::new();
        while let Some(&(since, sequence)) = self.indexes.uncertain.first()
            && since.after(self.timeouts.leader) <= now
        {
            late.extend(self.finish(sequence));
        }
        late
    }

    /// Removes a call that has its response.
    pub(crate) fn finish(&mut self, sequence: u64) -> Option<Call> {
        let tracked = self.calls.remove(&sequence)?;
        self.indexes.remove(sequence, &tracked.state);
        let CallIndexes { queue, parked, proposed, uncertain } = &self.indexes;
        let indexed = queue.len() + parked.len() + proposed.len();
        assert!(indexed <= self.calls.len(), "a finished call is in no index");
        assert!(uncertain.len() <= proposed.len(), "only proposals in flight are in doubt");
        Some(tracked.call)
    }

    /// A proposal waits in the state machine, and this node renews its session.
    pub(crate) fn park(&mut self, sequence: u64, session: SessionId, renew_at: Instant) {
        self.change(sequence, CallState::Parked { session, renew_at });
    }

    /// Removes and returns the calls that match `wanted`, each with its stage.
    pub(crate) fn take(
        &mut self,
        wanted: impl Fn(&Call, CallStage) -> bool,
    ) -> Vec<(Call, CallStage)> {
        let indexes = self.calls.iter().filter_map(|(&sequence, tracked)| {
            let stage = match tracked.state {
                CallState::Queued => CallStage::Queued,
                CallState::Sent { .. } => CallStage::Sent,
                CallState::Parked { .. } => CallStage::Parked,
            };
            wanted(&tracked.call, stage).then_some((sequence, stage))
        });
        let indexes: Vec<_> = indexes.collect();
        let take = |(sequence, stage)| Some((self.finish(sequence)?, stage));
        indexes.into_iter().filter_map(take).collect()
    }

    /// The parked sessions that are due for renewal; the next renewal is `interval` later.
    pub(crate) fn renewals(&mut self, now: Instant, interval: Duration) -> Vec<SessionId> {
        let mut due = Vec::new();
        while let Some(&(renew_at, sequence)) = self.indexes.parked.first()
            && renew_at <= now
        {
            let CallState::Parked { session, .. } = self.calls[&sequence].state else {
                unreachable!("it is found among the parked ones");
            };
            due.push(session);
            self.change(sequence, CallState::Parked { session, renew_at: now.after(interval) });
        }
        due
    }

    /// An entry of this term was applied. A proposal of an earlier term that has no outcome by now
    /// never gets one, and may be proposed again: only the leader of the expected term accepts a
    /// proposal, and all entries of that term precede those of later terms.
    pub(crate) fn requeue_older_terms(&mut self, now: Instant, applied_term: Term) {
        while let Some(&(term, sequence)) = self.indexes.proposed.first()
            && term < applied_term
        {
            self.requeue(now, sequence);
        }
    }

    /// Whether a proposal that was sent before this term may still have to be sent again.
    pub(crate) fn has_older(&self, term: Term) -> bool {
        self.indexes.proposed.first().is_some_and(|&(sent, _)| sent < term)
    }

    /// A snapshot replaced part of the log, and proposals in flight may be covered by it. `waiting`
    /// are the calls that wait in the new state; those stay, and their sessions
    /// are renewed from `renew_at` on. Returns the others, whose outcome is unknown.
    pub(crate) fn overtaken(
        &mut self,
        waiting: &[(u64, SessionId)],
        renew_at: Instant,
    ) -> Vec<Call> {
        let parked = self.indexes.parked.iter().map(|&(_, sequence)| sequence);
        let proposed = self.indexes.proposed.iter().map(|&(_, sequence)| sequence);
        let mut lost: BTreeSet<u64> = parked.chain(proposed).collect();
        for &(sequence, session) in waiting {
            if lost.remove(&sequence) {
                self.park(sequence, session, renew_at);
            }
        }
        lost.into_iter().filter_map(|sequence| self.finish(sequence)).collect()
    }

    /// Another node leads now, so transfers requested from its predecessor have ended. Returns
    /// those transfers and their targets.
    pub(crate) fn transferred(&mut self, term_now: Term) -> Vec<(u64, Option<NodeId>)> {
        let ended = self.calls.iter().filter_map(|(&sequence, tracked)| {
            let CallKind::Transfer { target } = tracked.call.kind else { return None };
            let sent = matches!(tracked.state, CallState::Sent { term, .. } if term < term_now);
            sent.then_some((sequence, target))
        });
        ended.collect()
    }

    /// The connection to a leader broke, or it no longer leads: calls that change nothing are sent
    /// again.
    pub(crate) fn leader_lost(&mut self, now: Instant, gone: impl Fn(NodeId, Term) -> bool) {
        let again = self.calls.iter().filter(|(_, tracked)| {
            matches!(
                tracked.call.kind,
                CallKind::Read | CallKind::Renew { .. } | CallKind::TimeLeft { .. }
            ) && matches!(tracked.state, CallState::Sent { leader, term, .. } if gone(leader, term))
        });
        for sequence in again.map(|(&sequence, _)| sequence).collect::<Vec<_>>() {
            self.requeue(now, sequence);
        }
    }

    /// The queued calls whose deadline has passed, so that no caller waits for them.
    pub(crate) fn take_late(&mut self, now: Instant) -> Vec<Call> {
        if now < self.next_expiry_check {
            return Vec::new();
        }
        self.take_queued_if(|tracked| tracked.call.deadline <= now)
    }

    /// The queued calls that have waited too long for a leader, or whose deadline is near. Their
    /// answer is that they were certainly not executed; at the deadline itself, the outcome could
    /// only be reported as unknown.
    pub(crate) fn take_expired(&mut self, now: Instant) -> Vec<Call> {
        if now < self.next_expiry_check {
            return Vec::new();
        }
        let timeouts = self.timeouts;
        let late = self.take_queued_if(|tracked| tracked.expires_at(timeouts) <= now);
        let queued = self.indexes.queue.iter().map(|sequence| &self.calls[sequence]);
        let next = queued.map(|tracked| tracked.expires_at(timeouts)).min();
        self.next_expiry_check = next.unwrap_or(Instant::FAR);
        late
    }

    fn take_queued_if(&mut self, is_late: impl Fn(&TrackedCall) -> bool) -> Vec<Call> {
        let queue = self.indexes.queue.iter().copied();
        let late: Vec<u64> = queue.filter(|sequence| is_late(&self.calls[sequence])).collect();
        late.into_iter().filter_map(|sequence| self.finish(sequence)).collect()
    }

    /// When the next parked session is due for renewal.
    pub(crate) fn next_renewal(&self) -> Instant {
        self.indexes.parked.first().map_or(Instant::FAR, |&(renew_at, _)| renew_at)
    }
}

/// Whether a call is one of the node's own.
pub(crate) const fn is_internal(sequence: u64) -> bool {
    sequence & INTERNAL != 0
}
