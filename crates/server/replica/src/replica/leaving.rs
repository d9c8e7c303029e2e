//! Redirects the calls that wait for locks to other nodes, if this one stops or cannot serve. They
//! keep their positions in the queue, because their sessions live longer than a retry takes (the
//! state machine's `WAITING_TTL`).
//!
//! Only a retry with the same request id finds its position again. A waiter without an id leaves
//! the queue at once, and one with an id if its retry does not come. The cancellation names the
//! call, so it has no effect on a retry.

use prost::Message as _;

use crate::{
    calls::{Call, CallKind, CallStage, Cancellation, Reply},
    replica::{
        Jobs, Replica,
        state::{Outage, Reservation},
    },
};
use quorate_proto::{
    command::v1::{Command, Reason},
    refusal,
};
use quorate_state_machine::policy;
use quorate_types::{Duration, Instant};

/// How long a position or a grant is reserved for a retry, while there is a leader.
const RESERVATION_TTL: Duration = Duration::from_secs(10);
/// The interval at which these reservations are checked.
const RESERVATION_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The most reservations; further calls are cancelled at once.
const RESERVATIONS_MAX: usize = 65_536;

impl Replica {
    /// The node will stop: from now on no call waits here for a later command.
    pub(super) fn on_leaving(&mut self, now: Instant, jobs: &mut Jobs) {
        self.leaving.is_stopping = true;
        self.redirect_waiters(now, jobs);
    }

    /// While the node stops, rejects the calls that wait for a leader or for a later command. None
    /// of them was granted what it waits for.
    pub(super) fn redirect_waiters(&mut self, now: Instant, jobs: &mut Jobs) {
        if !self.leaving.is_stopping {
            return;
        }
        let waits = |call: &Call, stage| {
            stage != CallStage::Sent
                && matches!(call.kind, CallKind::Propose { cancellation: Some(_), .. })
        };
        for (Call { sequence, kind, .. }, stage) in self.calls.take(waits) {
            let message = "this node is stopping: retry on another node with the same request id, \
                         which keeps the position in the queue";
            let refusal = refusal(Reason::Draining, message);
            if stage == CallStage::Parked
                && let CallKind::Propose { command, cancellation: Some(cancellation) } = kind
                && !self.reserve_if_identified(now, sequence, &command)
            {
                jobs.refused_waiters.push((sequence, refusal, cancellation));
            } else {
                jobs.replies.push((sequence, Reply::Refused(refusal)));
            }
        }
    }

    /// Redirects the parked calls before their sessions expire, if this node's renewals do not reach
    /// the leader.
    pub(super) fn redirect_unrenewed_waiters(&mut self, now: Instant, jobs: &mut Jobs) {
        let parked = self.calls.take(|_, stage| stage == CallStage::Parked);
        let message = "no leader answers this node: retry at another node with the same \
                       request id, which keeps the position in the queue";
        self.end_as_unknown(now, parked.into_iter().map(|(call, _)| call).collect(), message, jobs);
    }

    /// Reserves what a call waits for, or was granted, if a retry can find it. Returns whether it did.
    pub(super) fn reserve_if_identified(
        &mut self,
        now: Instant,
        call: u64,
        command: &[u8],
    ) -> bool {
        let op = Command::decode(command).ok().and_then(|command| command.op);
        op.is_some_and(|op| !policy(&op).request_id().is_empty())
            && self.reserve_for_retry(now, call)
    }

    /// Reserves what a call waits for, or was granted. Returns whether the limit allowed it.
    pub(super) fn reserve_for_retry(&mut self, now: Instant, sequence: u64) -> bool {
        let fits = self.leaving.left.len() < RESERVATIONS_MAX;
        if fits {
            self.leaving.left.insert(sequence, Reservation { since: now, cancellation: None });
        }
        fits
    }

    /// No caller waits for a call any more. If it is parked, may still be granted, or was just
    /// granted, it is cancelled: at once, or when its reservation expires.
    pub(super) fn on_abandoned(&mut self, now: Instant, sequence: u64, cancellation: Cancellation) {
        let queued = self.calls.is_queued(sequence);
        self.calls.finish(sequence);
        if queued {
            // The call was not executed, so it holds no grant and no position.
            return;
        }
        let Some(cancellation) = cancellation else { return };
        match self.leaving.left.get_mut(&sequence) {
            Some(left) => left.cancellation = Some(cancellation),
            None => self.call_own(now, *cancellation),
        }
    }

    /// Cancels the calls whose reservation has expired.
    pub(super) fn end_reservations(&mut self, now: Instant) {
        if self.service.outage == Some(Outage::NoLeader) {
            // Perhaps no node has a leader, so that no retry can succeed yet.
            self.leaving.next_check = now.after(RESERVATION_TTL);
        }
        if now < self.leaving.next_check {
            return;
        }
        self.leaving.next_check = now.after(RESERVATION_CHECK_INTERVAL);
        let is_old = |_: &u64, left: &mut Reservation| now.since(left.since) >= RESERVATION_TTL;
        let old: Vec<_> = self.leaving.left.extract_if(.., is_old).collect();
        for cancellation in old.into_iter().filter_map(|(_, left)| left.cancellation) {
            self.call_own(now, *cancellation);
        }
    }
}
