//! Proposals whose outcome is awaited later, so that one caller can propose several in order.
//!
//! The order is only guaranteed up to the log. When a leader fails, an earlier proposal may be lost
//! and a later one executed. If that matters, the state machine must reject commands that arrive
//! too early.

use core::{
    pin::Pin,
    sync::atomic::Ordering,
    task::{Context, Poll, ready},
    time::Duration,
};
use std::{net::IpAddr, sync::Arc};

use prost::Message as _;
use tokio::{sync::oneshot, time::Instant as Deadline};

use crate::{
    Handle,
    calls::{
        Call, CallKind,
        capacity::Reserved,
        pending::{CallResult, StageTimes},
        stamps::SlotId,
    },
    handle::open_call::{OpenCall, overloaded, refused, stopping},
    replica::Event,
    threads::shared::NodeShared,
};
use quorate_proto::command::v1::{Command, Outcome, Refusal, command};
use quorate_state_machine::{Rights, encode_caller_address};
use quorate_types::Instant;

/// What an entry of a put stream reserves at least, so that the capacity also bounds their number.
const ENTRY_BYTES_MIN: usize = 4 << 10;

/// A proposed command. Dropping it stops waiting, but the command may still take effect.
#[derive(Debug)]
pub struct Proposal {
    shared: Arc<NodeShared>,
    sequence: u64,
    answer: oneshot::Receiver<(CallResult, StageTimes)>,
    slot: SlotId,
    /// Whether the node no longer tracks the call, so that a drop has nothing to abandon.
    is_finished: bool,
}

/// A unique command without an effect, which is not proposed yet.
pub(crate) struct Marker<F> {
    /// The encoded command, by which members recognize its entry.
    pub(crate) command: bytes::Bytes,
    /// A future that proposes the command and waits until it is applied.
    pub(crate) propose: F,
}

impl Handle {
    /// Creates a marker, whose proposal may take up to `timeout`.
    pub(crate) fn prepare_marker(
        &self,
        timeout: Duration,
    ) -> Result<Marker<impl Future<Output = Result<(), Refusal>>>, Refusal> {
        let open =
            OpenCall::begin(&self.shared, &self.shared.open_calls, self.shared.tuning.calls_max)?;
        let command =
            self.encode(open.sequence, None, command::Op::AdvanceTime(Default::default()));
        let kind = CallKind::Propose { command: command.clone(), cancellation: None };
        let propose = async move {
            match open.call(kind, Some(Deadline::now() + timeout)).await? {
                CallResult::Outcome(..) => Ok(()),
                CallResult::Reply(reply) => Err(refused(reply)),
            }
        };
        Ok(Marker { command, propose })
    }

    /// The entry for a command of this node, or of a caller with its address.
    pub(super) fn encode(
        &self,
        sequence: u64,
        caller: Option<(&Rights, Option<IpAddr>)>,
        op: command::Op,
    ) -> bytes::Bytes {
        let origin = Some(self.origin(sequence));
        let (rights, address) = caller.unzip();
        let actor = rights.map(Rights::actor);
        let jwt = rights.and_then(Rights::carried_jwt).cloned();
        let caller_address = encode_caller_address(&op, address.flatten());
        Command { version: 1, actor, jwt, origin, caller_address, level: 0, op: Some(op) }
            .encode_to_vec()
            .into()
    }

    /// Reserves bytes from the common limit of put streams; `None` if the limit is reached.
    pub fn reserve(&self, bytes: usize) -> Option<Reserved> {
        self.shared.streamed.reserve(bytes.max(ENTRY_BYTES_MIN))
    }

    /// Waits until put streams may have more bytes in flight.
    pub async fn wait_for_capacity(&self) {
        self.shared.streamed.freed().await;
    }

    /// Proposes a command and returns at once. The outcome is the same as for [`Handle::propose`]
    /// without a deadline. The reserved capacity is released when the command is applied.
    ///
    /// The proposal does not count against the limit of open calls. Otherwise a client that never
    /// reads its acknowledgements could exhaust that limit for all other clients.
    ///
    /// # Errors
    /// If this node has a full queue, or no memory for new keys: the command was not proposed.
    pub fn begin_proposal(
        &self,
        rights: &Rights,
        op: command::Op,
        reserved: Option<Reserved>,
    ) -> Result<Proposal, Refusal> {
        let shared = &self.shared;
        shared.admit_keys(&op)?;
        let sequence = shared.sequence.fetch_add(1, Ordering::Relaxed) + 1;
        let response = shared.pending.open(sequence, reserved);
        let slot = shared.stamps.claim(sequence, shared.clock.now());
        let mut proposal = Proposal {
            shared: Arc::clone(shared),
            sequence,
            answer: response,
            slot,
            is_finished: false,
        };
        let kind = CallKind::Propose {
            command: self.encode(sequence, Some((rights, None)), op),
            cancellation: None,
        };
        if !shared.try_call(Call { sequence, deadline: Instant::FAR, slot, kind }) {
            proposal.is_finished = true;
            shared.pending.forget(sequence);
            return Err(overloaded(shared.tuning.calls_max));
        }
        Ok(proposal)
    }
}

impl Future for Proposal {
    type Output = Result<Outcome, Refusal>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let response = ready!(Pin::new(&mut self.answer).poll(context));
        Poll::Ready(match response {
            Ok((result, _)) => {
                self.is_finished = true;
                match result {
                    CallResult::Outcome(outcome, _) => Ok(outcome),
                    CallResult::Reply(reply) => Err(refused(reply)),
                }
            }
            Err(_) => Err(stopping()),
        })
    }
}

impl Drop for Proposal {
    fn drop(&mut self) {
        self.shared.stamps.release(self.slot);
        if !self.is_finished {
            self.shared.pending.forget(self.sequence);
            let abandoned = Event::Abandoned { sequence: self.sequence, cancellation: None };
            self.shared.send(abandoned);
        }
    }
}
