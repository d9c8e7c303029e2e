//! Put streams: many puts over one stream, acknowledged in order.
//!
//! Waiting puts are combined into one log entry, and several entries are in flight at once. The
//! state machine enforces the order (`put_stream.rs` of `quorate-state-machine`): it refuses an entry
//! that overtook another one, and the entry is proposed again here. While the window is full or
//! acknowledgements are not read, no more messages are read, so the memory of a stream is bounded.

use core::{
    future::poll_fn,
    pin::{Pin, pin},
    task::Poll,
};
use std::{collections::VecDeque, sync::Arc};

use bytes::Bytes;
use bytes::BytesMut;
use prost::Message as _;
use tokio::{
    task::yield_now,
    time::{Instant, sleep, sleep_until},
};
use tokio_stream::{Stream, StreamExt as _};
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use crate::{
    call::Call,
    node::{Api, invalid},
    operation::Permission,
};
use quorate_proto::{
    MESSAGE_PUTS_MAX,
    command::v1::{Outcome, PutBatch, PutBatchDone, Reason, Refusal, command::Op, outcome},
    kv::v1::{PutStreamRequest, PutStreamResponse, StreamedPut},
    refusal,
    status::is_outcome_unknown,
};
use quorate_replica::{
    Needs, Proposal,
    streaming::{Guard as _, Queue, StreamScope, Updates, updates},
};
use quorate_state_machine::{COMMAND_BYTES_MAX, Rights, View, validate_streamed_put};
use quorate_types::Duration;

/// The maximum number of messages that are read before other tasks can run.
const MESSAGES_PER_POLL_MAX: usize = 64;

/// The maximum number of puts per log entry.
const ENTRY_PUTS_MAX: usize = 512;

/// The maximum size of a log entry in bytes; a larger put gets its own entry.
const ENTRY_BYTES_MAX: usize = 256 << 10;

/// The approximate overhead of a put besides its key and value, in bytes.
const PUT_OVERHEAD_BYTES: usize = 16;

/// The maximum number of entries in flight per stream.
const WINDOW_ENTRIES_MAX: usize = 32;

/// The maximum number of bytes in flight per stream, unless a single entry is larger.
const WINDOW_BYTES_MAX: usize = 4 << 20;

/// If this many entries are in flight, an entry that is not full waits for more puts.
const PARTIAL_ENTRIES_MAX: usize = 2;

/// How long an entry is retried if its outcome is unknown or a queue was full.
const RETRY_TIMEOUT: Duration = Duration::from_secs(5);

/// The pause before a retry.
const RETRY_BACKOFF: Duration = Duration::from_millis(20);

/// An entry in flight.
struct InFlight {
    batch: PutBatch,
    bytes: usize,
    proposal: Result<Proposal, Refusal>,
    /// When the retries of the entry began.
    retrying_since: Option<Instant>,
    /// Whether an earlier attempt may still take effect.
    unknown: bool,
    /// Whether the state knew the stream when the entry was first proposed.
    known: bool,
    /// Whether the entry was proposed again, and therefore after all earlier entries.
    is_reproposed: bool,
}

impl InFlight {
    fn last_sequence(&self) -> u64 {
        self.batch.first_sequence + self.batch.puts.len() as u64 - 1
    }

    /// Whether the oldest entry, on a connection that began with put `first`, was refused only
    /// because it arrived before an earlier one. The earlier ones are applied by now, so a retry
    /// succeeds. If it is refused again, or the state no longer knows the stream, the stream was
    /// forgotten.
    fn arrived_early(&self, refusal: &Refusal, first: u64) -> bool {
        // The state expects the first put of a stream that it does not know.
        let forgotten =
            || refusal.metadata.get("expected_sequence").is_some_and(|next| next == "1");
        refusal.reason() == Reason::PutStreamGap
            && self.batch.first_sequence > first
            && !self.is_reproposed
            && !(self.known && forgotten())
    }
}

impl Api {
    /// Applies the puts of `requests` in order, and acknowledges them once they are durable. An error
    /// among the requests ends the stream, after the puts before it.
    pub fn put_stream(
        self: &Arc<Self>,
        requests: impl Stream<Item = Result<PutStreamRequest, Refusal>> + Send + Unpin + 'static,
        call: Call,
    ) -> Updates<PutStreamResponse> {
        // The stream ends itself when the node drains or cannot serve, once the puts in flight have
        // their outcomes.
        let scope = StreamScope {
            drain: CancellationToken::new(),
            needs: Needs::Nothing,
            ..self.scope(call.clone())
        };
        let api = Arc::clone(self);
        updates(scope, async move |queue| {
            let rights = api.rights(&call)?;
            PutStream::new(api, call, rights, requests, queue).run().await
        })
    }
}

/// A stream of puts.
struct PutStream<S> {
    api: Arc<Api>,
    call: Call,
    /// The stream's id belongs to this user.
    rights: Arc<Rights>,
    /// A message that is delayed until this instant, because its namespace has exceeded its rate of
    /// writes.
    throttled: Option<(Instant, PutStreamRequest)>,
    /// `None` once no more messages are read.
    requests: Option<S>,
    responses: Queue<PutStreamResponse>,
    /// The stream's id, from the first message.
    id: Option<Uuid>,
    /// Whether the client has received the stream's id.
    id_sent: bool,
    /// The first put on this connection.
    first: u64,
    /// The number of the next put to receive.
    next: u64,
    waiting: VecDeque<StreamedPut>,
    waiting_bytes: usize,
    /// Whether the next entry waits because all streams of the node together have too much in
    /// flight.
    is_node_window_full: bool,
    window: VecDeque<InFlight>,
    window_bytes: usize,
    /// Whether a put was acknowledged on this connection.
    acknowledged: bool,
    /// The end of the stream, once everything in flight is acknowledged.
    end: Result<(), Refusal>,
}

impl<S> PutStream<S>
where
    S: Stream<Item = Result<PutStreamRequest, Refusal>> + Unpin,
{
    fn new(
        api: Arc<Api>,
        call: Call,
        rights: Arc<Rights>,
        requests: S,
        responses: Queue<PutStreamResponse>,
    ) -> Self {
        Self {
            api,
            call,
            rights,
            throttled: None,
            requests: Some(requests),
            responses,
            id: None,
            id_sent: false,
            first: 1,
            next: 1,
            waiting: VecDeque::new(),
            waiting_bytes: 0,
            is_node_window_full: false,
            window: VecDeque::new(),
            window_bytes: 0,
            acknowledged: false,
            end: Ok(()),
        }
    }

    /// Runs until the client has finished and everything is acknowledged, or a put is refused.
    async fn run(mut self) -> Result<(), Refusal> {
        let drain = self.api.drain().clone();
        let mut outage = pin!(self.api.node.outages().wait(Needs::CurrentState));
        let guard = self.api.guard(&self.call, None, Permission::Credential);
        let mut denied = guard.denied();
        loop {
            self.propose();
            if self.window.is_empty() && self.requests.is_none() && !self.is_node_window_full {
                return self.end;
            }
            let has_space =
                self.waiting.len() < ENTRY_PUTS_MAX && self.waiting_bytes < ENTRY_BYTES_MAX;
            let throttled = self.throttled.as_ref().map(|(until, _)| *until);
            tokio::select! {
                biased;
                outcome = outcome(&mut self.window) => self.handle_outcome(outcome).await?,
                () = drain.cancelled(), if self.requests.is_some() => self.finish(Err(draining())),
                refusal = &mut outage, if self.requests.is_some() => {
                    self.waiting.clear();
                    self.waiting_bytes = 0;
                    self.finish(Err(refusal));
                }
                () = self.api.node.wait_for_capacity(), if self.is_node_window_full => {}
                denial = &mut denied, if self.requests.is_some() => self.finish(Err(denial)),
                () = async { sleep_until(throttled.expect("it is set")).await }, if throttled.is_some() => {
                    let (_, request) = self.throttled.take().expect("it has waited");
                    self.offer(request).await;
                }
                request = next(&mut self.requests), if has_space && throttled.is_none() => {
                    self.take(request).await;
                }
            }
            self.take_ready().await;
        }
    }

    /// Reads the messages that are available without waiting. Counts messages, because they can be
    /// empty.
    async fn take_ready(&mut self) {
        for _ in 0..MESSAGES_PER_POLL_MAX {
            if self.waiting.len() >= ENTRY_PUTS_MAX || self.waiting_bytes >= ENTRY_BYTES_MAX {
                return;
            }
            if self.throttled.is_some() {
                return;
            }
            let Some(requests) = &mut self.requests else { return };
            let ready = poll_fn(|context| {
                Poll::Ready(match Pin::new(&mut *requests).poll_next(context) {
                    Poll::Ready(request) => Some(request),
                    Poll::Pending => None,
                })
            });
            let Some(request) = ready.await else { return };
            self.take(request).await;
        }
        yield_now().await;
    }

    /// Stops reading: the received puts are processed, then the stream ends.
    fn finish(&mut self, end: Result<(), Refusal>) {
        self.requests = None;
        self.throttled = None;
        self.end = end;
    }

    async fn take(&mut self, request: Option<Result<PutStreamRequest, Refusal>>) {
        match request.map(|request| request.and_then(|put| self.check(&put).map(|()| put))) {
            None => self.finish(Ok(())),
            Some(Err(refusal)) => self.finish(Err(refusal)),
            Some(Ok(request)) => self.offer(request).await,
        }
    }

    /// Queues the puts of a valid message, if its caller may write them now.
    async fn offer(&mut self, request: PutStreamRequest) {
        let api = &self.api;
        let call = &mut self.call;
        let limited = async {
            let find = |view: &View| api.auth.rights(view, &call.principal, call.rights.as_ref());
            let rights = api.node.read(call.deadline, find).await?;
            call.rights = Some(rights);
            let rights = api.authorize(call, &request.puts).await?;
            api.charge_batch(&request.puts, &rights, call).await
        };
        match limited.await {
            Err(refusal) => self.finish(Err(refusal)),
            Ok(Some(limited)) => self.throttled = Some((limited.until, request)),
            Ok(None) => self.queue(request),
        }
    }

    /// Validates a message.
    fn check(&mut self, request: &PutStreamRequest) -> Result<(), Refusal> {
        self.check_sequence(request)?;
        let count = request.puts.len();
        if count > MESSAGE_PUTS_MAX {
            let message = format!("a message can contain at most {MESSAGE_PUTS_MAX} puts");
            let refusal = refusal(Reason::InvalidArgument, message);
            return Err(refusal.with("limit", MESSAGE_PUTS_MAX).with("puts", count));
        }
        let bytes = request.encoded_len();
        if bytes > COMMAND_BYTES_MAX {
            return Err(too_large().with("bytes", bytes));
        }
        for (index, put) in request.puts.iter().enumerate() {
            validate_streamed_put(put).map_err(|mut refusal| {
                refusal.message = format!("puts[{index}]: {}", refusal.message);
                let sequence = self.next + index as u64;
                refusal.with("index", index).with("sequence", sequence)
            })?;
        }
        Ok(())
    }

    fn queue(&mut self, mut request: PutStreamRequest) {
        self.next += request.puts.len() as u64;
        self.waiting_bytes += request.puts.iter().map(size).sum::<usize>();
        // Keys and values are slices of the message, whose unknown fields may have megabytes.
        let mut copies = BytesMut::with_capacity(request.encoded_len());
        for part in request.puts.iter_mut().flat_map(|put| [&mut put.key, &mut put.value]) {
            copies.extend_from_slice(part);
            *part = copies.split().freeze();
        }
        self.waiting.extend(request.puts);
    }

    /// Checks that a message belongs to the stream and continues its numbering.
    fn check_sequence(&mut self, request: &PutStreamRequest) -> Result<(), Refusal> {
        let named = if request.stream_id.is_empty() {
            None
        } else {
            let id = Uuid::try_parse(&request.stream_id);
            Some(id.map_err(|_| invalid("stream_id is not a UUID"))?)
        };
        let first = request.first_sequence;
        if self.id.is_none() {
            if named.is_some() && first == 0 {
                return Err(invalid(
                    "first_sequence is required with a stream_id: use 1 for a new stream, otherwise the \
                     number of the first put that was not acknowledged",
                ));
            }
            if named.is_none() && first > 1 {
                return Err(invalid(
                    "first_sequence above 1 needs the stream_id of the stream to continue",
                ));
            }
            // The bound stays far below `u64::MAX`, so that counting never overflows.
            if first > u64::MAX / 2 {
                return Err(invalid("first_sequence is too large"));
            }
            self.first = first.max(1);
            self.next = self.first;
            self.id_sent = named.is_some();
            self.id = Some(named.unwrap_or_else(quorate_runtime::random));
            return Ok(());
        }
        if named.is_some() && named != self.id {
            return Err(invalid("stream_id differs from the first message"));
        }
        if first != 0 && first != self.next {
            let message = format!("puts must be numbered without gaps; expected {}", self.next);
            let refusal = refusal(Reason::InvalidArgument, message);
            return Err(refusal.with("expected_sequence", self.next));
        }
        Ok(())
    }

    /// Proposes queued puts as far as the window allows, but none after an entry that is being
    /// retried, because they would overtake it.
    fn propose(&mut self) {
        self.is_node_window_full = false;
        while !self.waiting.is_empty() && !self.is_blocked() {
            let full =
                self.waiting.len() >= ENTRY_PUTS_MAX || self.waiting_bytes >= ENTRY_BYTES_MAX;
            let entries_max = if full { WINDOW_ENTRIES_MAX } else { PARTIAL_ENTRIES_MAX };
            if self.window.len() >= entries_max || self.window_bytes >= WINDOW_BYTES_MAX {
                return;
            }
            let (count, bytes) = self.next_entry();
            let reserved = self.api.node.reserve(bytes);
            if reserved.is_none() {
                self.is_node_window_full = true;
                return;
            }
            let batch = self.take_batch(count, bytes);
            let proposal =
                self.api.node.begin_proposal(&self.rights, Op::PutBatch(batch.clone()), reserved);
            self.window_bytes += bytes;
            self.window.push_back(InFlight {
                batch,
                bytes,
                proposal,
                retrying_since: None,
                unknown: false,
                known: self.acknowledged,
                is_reproposed: false,
            });
        }
    }

    /// Whether the oldest entry must be proposed again, or a queue was full for the newest.
    fn is_blocked(&self) -> bool {
        self.window.front().is_some_and(|entry| entry.retrying_since.is_some())
            || self.window.back().is_some_and(|entry| entry.proposal.is_err())
    }

    /// The number of queued puts for the next entry, and their size.
    fn next_entry(&self) -> (usize, usize) {
        let mut count = 0;
        let mut bytes = 0;
        for put in self.waiting.iter().take(ENTRY_PUTS_MAX) {
            if count > 0 && bytes + size(put) > ENTRY_BYTES_MAX {
                break;
            }
            bytes += size(put);
            count += 1;
        }
        (count, bytes)
    }

    /// Removes the puts of one entry from the queue.
    fn take_batch(&mut self, count: usize, bytes: usize) -> PutBatch {
        let first_sequence = self.next - self.waiting.len() as u64;
        let puts = self.waiting.drain(..count).collect();
        self.waiting_bytes -= bytes;
        let id = self.id.expect("set by the first message");
        let stream_id = Bytes::copy_from_slice(id.as_bytes());
        PutBatch { stream_id, first_sequence, puts }
    }

    /// Processes the outcome of the oldest entry in flight.
    async fn handle_outcome(&mut self, outcome: Result<Outcome, Refusal>) -> Result<(), Refusal> {
        let entry = self.window.front_mut().expect("its outcome came");
        let refusal = match outcome.map(|outcome| outcome.result) {
            Ok(Some(outcome::Result::PutBatch(done))) => return self.acknowledge(done).await,
            Ok(Some(outcome::Result::Refusal(refusal))) | Err(refusal) => refusal,
            Ok(_) => {
                return Err(refusal(
                    Reason::Internal,
                    "the state machine returned a result of another kind",
                ));
            }
        };
        let reason = refusal.reason();
        let arrived_early = entry.arrived_early(&refusal, self.first);
        let unknown = is_outcome_unknown(reason);
        entry.unknown |= unknown;
        let since = *entry.retrying_since.get_or_insert_with(Instant::now);
        let is_retryable = arrived_early || unknown || reason == Reason::Overloaded;
        let serves = self.api.node.outages().current(Needs::CurrentState).is_none();
        if !is_retryable || !serves || since.elapsed() >= RETRY_TIMEOUT {
            return Err(self.api.refused(self.with_position(refusal)));
        }
        if !arrived_early {
            sleep(RETRY_BACKOFF).await;
        }
        let entry = self.window.front_mut().expect("it is still there");
        entry.is_reproposed = true;
        // A retried entry already counts in the stream's window, and has priority.
        let reserved = self.api.node.reserve(entry.bytes);
        entry.proposal =
            self.api.node.begin_proposal(&self.rights, Op::PutBatch(entry.batch.clone()), reserved);
        Ok(())
    }

    /// Adds the stream's position to a refusal of the oldest entry.
    fn with_position(&self, mut refusal: Refusal) -> Refusal {
        let entry = self.window.front().expect("it is still there");
        let acknowledged = entry.batch.first_sequence - 1;
        let is_definite =
            matches!(refusal.reason(), Reason::PutStreamGap | Reason::SessionNotFound);
        if entry.unknown && !is_definite {
            refusal.reason = Reason::OutcomeUnknown.into();
            refusal.message = format!(
                "the outcome of puts after {acknowledged} is unknown; continue from there with the same \
                 stream_id; last error: {}",
                refusal.message
            );
        }
        refusal.with("acknowledged_sequence", acknowledged)
    }

    async fn acknowledge(&mut self, done: PutBatchDone) -> Result<(), Refusal> {
        let entry = self.window.pop_front().expect("its outcome came");
        self.window_bytes -= entry.bytes;
        self.acknowledged = true;
        let id = if self.id_sent { None } else { self.id };
        self.id_sent = true;
        let first_sequence = done.first_sequence.min(entry.last_sequence() + 1);
        let response = PutStreamResponse {
            stream_id: id.map(|id| id.to_string()).unwrap_or_default(),
            first_sequence,
            // A resumed stream may already be further than this entry.
            last_sequence: done.last_sequence.min(entry.last_sequence()),
            first_revision: done.first_revision,
            last_revision: done.last_revision,
        };
        if self.responses.send(response).await.is_err() {
            // The client has left, so there is no receiver.
            self.window.clear();
            self.waiting.clear();
            self.finish(Ok(()));
        }
        Ok(())
    }
}

/// The outcome of the oldest entry in flight; pending forever if there is none.
async fn outcome(window: &mut VecDeque<InFlight>) -> Result<Outcome, Refusal> {
    match window.front_mut().map(|entry| &mut entry.proposal) {
        Some(Ok(proposal)) => proposal.await,
        Some(Err(refusal)) => Err(refusal.clone()),
        None => core::future::pending().await,
    }
}

/// The next message; pending forever if no more are read.
async fn next<S: Stream + Unpin>(requests: &mut Option<S>) -> Option<S::Item> {
    match requests {
        Some(requests) => requests.next().await,
        None => core::future::pending().await,
    }
}

fn size(put: &StreamedPut) -> usize {
    put.key.len() + put.value.len() + PUT_OVERHEAD_BYTES
}

fn too_large() -> Refusal {
    let message = format!("a message can have at most {COMMAND_BYTES_MAX} bytes");
    refusal(Reason::TooLarge, message).with("limit", COMMAND_BYTES_MAX)
}

fn draining() -> Refusal {
    refusal(
        Reason::Draining,
        "this node is shutting down; accepted puts are acknowledged: continue at another node with the same \
         stream_id",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(first_sequence: u64) -> InFlight {
        InFlight {
            batch: PutBatch { first_sequence, ..Default::default() },
            bytes: 0,
            proposal: Err(refusal(Reason::Overloaded, "full")),
            retrying_since: None,
            unknown: false,
            known: false,
            is_reproposed: false,
        }
    }

    #[test]
    fn an_entry_that_overtook_is_proposed_again_once_and_never_for_a_forgotten_stream() {
        let gap = |expected: u64| {
            refusal(Reason::PutStreamGap, "too early").with("expected_sequence", expected)
        };
        assert!(entry(9).arrived_early(&gap(5), 1));
        assert!(
            entry(9).arrived_early(&gap(1), 1),
            "the stream's first entry fell with its leader"
        );
        assert!(!entry(9).arrived_early(&gap(5), 9), "nothing goes before it over this connection");
        assert!(!entry(9).arrived_early(&refusal(Reason::Overloaded, "full"), 1));
        let again = InFlight { is_reproposed: true, ..entry(9) };
        assert!(!again.arrived_early(&gap(5), 1), "what goes before it was acknowledged");
        let known = InFlight { known: true, ..entry(9) };
        assert!(known.arrived_early(&gap(5), 1));
        assert!(!known.arrived_early(&gap(1), 1), "the state knew the stream and does no longer");
    }
}
