//! A call from its admission until its response, and the refusals with which it can end.
//!
//! A call that is dropped before its response notifies the replica, which revokes what it was granted.

use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::time::Instant as Deadline;

use crate::{
    calls::{
        Call, CallKind, Cancellation, Reply,
        pending::{CallResult, StageTimes},
        stamps::{SentKind, SlotId},
    },
    replica::Event,
    threads::shared::NodeShared,
};
use quorate_metrics::ReadStage;
use quorate_proto::{
    command::v1::{Reason, Refusal},
    refusal,
};
use quorate_types::{Instant, NodeId};

/// An open call. Dropping it cancels it.
pub(super) struct OpenCall<'a> {
    shared: &'a NodeShared,
    counter: &'a AtomicUsize,
    pub(super) sequence: u64,
    /// What to propose if it is dropped before its response arrives.
    pub(super) cancellation: Cancellation,
    taken: Instant,
    slot: SlotId,
    settled: bool,
}

impl<'a> OpenCall<'a> {
    pub(super) fn begin(
        shared: &'a NodeShared,
        counter: &'a AtomicUsize,
        max: usize,
    ) -> Result<Self, Refusal> {
        if counter.fetch_add(1, Ordering::Relaxed) >= max {
            counter.fetch_sub(1, Ordering::Relaxed);
            return Err(overloaded(max));
        }
        let sequence = shared.sequence.fetch_add(1, Ordering::Relaxed) + 1;
        Ok(Self {
            shared,
            counter,
            sequence,
            cancellation: None,
            taken: Instant::ZERO,
            slot: SlotId::NONE,
            settled: false,
        })
    }

    pub(super) async fn call(
        mut self,
        kind: CallKind,
        deadline: Option<Deadline>,
    ) -> Result<CallResult, Refusal> {
        let receiver = self.shared.pending.open(self.sequence, None);
        let until = deadline.map_or(Instant::FAR, |at| self.shared.clock.of(at));
        let changes = matches!(kind, CallKind::Propose { .. } | CallKind::Transfer { .. });
        let moment = Deadline::now();
        let sent_kind = kind.sent();
        self.taken = self.shared.clock.of(moment);
        self.slot = self.shared.stamps.claim(self.sequence, self.taken);
        quorate_metrics::note(|trace| trace.taken = Some(moment));
        let call = Call { sequence: self.sequence, deadline: until, slot: self.slot, kind };
        if !self.shared.try_call(call) {
            self.settled = true;
            self.shared.pending.forget(self.sequence);
            return Err(overloaded(self.shared.tuning.calls_max));
        }
        match within(deadline, receiver).await {
            Some(Ok((settled, marks))) => {
                self.settled = true;
                self.record_stages(sent_kind, marks);
                Ok(settled)
            }
            Some(Err(_)) => Err(stopping()),
            None if changes => Err(refusal(
                Reason::DeadlineExceeded,
                "the deadline has passed and the outcome is unknown: retry with the same request id, or \
                 read the state",
            )),
            None => Err(refusal(Reason::DeadlineExceeded, "the deadline has passed: try again")),
        }
    }

    /// Adds the call's progress to the trace of its request.
    fn trace_sent(&self) -> Option<(Instant, NodeId)> {
        let sent = self.shared.stamps.sent(self.slot);
        let own_id = self.shared.directory.node_id;
        quorate_metrics::note(|trace| {
            trace.sent = sent.map(|(at, _)| at);
            let leader = sent.map(|(_, leader)| leader).filter(|leader| *leader != own_id);
            trace.forwarded_to = leader.map_or(0, NodeId::value);
            trace.queue = sent.map(|(at, _)| at.since(self.taken));
        });
        sent
    }

    /// Records the stages of a completed call.
    fn record_stages(&self, sent_kind: SentKind, marks: StageTimes) {
        let sent = self.trace_sent();
        let after = |later: Instant| sent.map(|(at, _)| later.since(at));
        if sent_kind == SentKind::Read
            && let Some(confirm) = after(marks.settled)
        {
            self.shared.metrics.observe_read_stage(ReadStage::Confirm, confirm);
        }
        quorate_metrics::note(|trace| {
            trace.settled = Some(marks.settled.since(self.taken));
            trace.waited |= marks.waited;
            match sent_kind {
                SentKind::Write if marks.committed != Instant::ZERO => {
                    trace.replicate = after(marks.committed);
                    trace.apply = Some(marks.settled.since(marks.committed));
                }
                SentKind::Write => {}
                SentKind::Read | SentKind::Other => trace.confirm = after(marks.settled),
            }
        });
    }
}

impl Drop for OpenCall<'_> {
    fn drop(&mut self) {
        self.counter.fetch_sub(1, Ordering::Relaxed);
        if !self.settled {
            self.trace_sent();
        }
        self.shared.stamps.release(self.slot);
        if !self.settled {
            self.shared.pending.forget(self.sequence);
            let cancellation = self.cancellation.take();
            self.shared.send(Event::Abandoned { sequence: self.sequence, cancellation });
        }
    }
}

pub(super) async fn within<T>(
    deadline: Option<Deadline>,
    future: impl Future<Output = T>,
) -> Option<T> {
    match deadline {
        Some(deadline) => tokio::time::timeout_at(deadline, future).await.ok(),
        None => Some(future.await),
    }
}

pub(super) fn refused(reply: Reply) -> Refusal {
    match reply {
        Reply::Refused(refusal) => refusal,
        other => refusal(Reason::OutcomeUnknown, format!("an answer of another kind: {other:?}")),
    }
}

pub(super) fn overloaded(max: usize) -> Refusal {
    let message =
        format!("this node has {max} open calls already: retry later, or use another node");
    refusal(Reason::Overloaded, message).with("limit", max)
}

pub(super) fn stopping() -> Refusal {
    refusal(
        Reason::OutcomeUnknown,
        "the node stopped before it knew the outcome: retry on another node with the same request id",
    )
}
