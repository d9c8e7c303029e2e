//! Reads that this node cannot serve because it knows no leader, cannot reach it, or lags behind.
//!
//! Such a read waits here and is sent to another node at the same time; the first response wins.
//! So does a read that has met damage. Only unary reads are forwarded, as linearizable ones, and only once:
//! a node that receives a forwarded read refuses it immediately if it would have to wait too.
//!
//! The renewal of a lock or an instance is forwarded in the same way, because it reads the current holder.

use std::{any::Any, fmt};

use bytes::Bytes;
use prost::{DecodeError, Message};
use tokio::time::{Instant, sleep, sleep_until};

use crate::{auth::principal::Principal, call::Call, peers::Pending};
use quorate_proto::{
    Unary,
    command::v1::{Reason, Refusal},
    refusal,
};
use quorate_resilience::backoff;
use quorate_types::Duration;

/// A larger request is not forwarded. The limit bounds the memory of decoding one, in bytes.
pub const FORWARDED_BYTES_MAX: usize = 256 << 10;

/// How long a read waits before it is forwarded although no problem is known; at most half of the
/// read's remaining time.
const FORWARD_DELAY: Duration = Duration::from_millis(500);

/// The backoff before the other nodes are asked again if none of them could respond; doubled each
/// time.
const PAUSE_MIN: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(4);

/// Another node's encoded response or refusal. `None` if no other node could respond.
pub type PeerResponse<'a> = Pending<'a, Option<Result<Bytes, Refusal>>>;

/// Forwards reads that this node cannot serve to other nodes.
pub trait PeerReads: fmt::Debug + Send + Sync + 'static {
    /// Whether a read that begins now would have to wait. Cheap: sends no request.
    fn is_needed(&self) -> bool;

    /// Asks other nodes, one after another, until one has a response for the client. Dropping the
    /// future cancels the request.
    fn ask(
        &self,
        method: &'static str,
        message: Bytes,
        client: Principal,
        deadline: Option<Instant>,
    ) -> PeerResponse<'_>;
}

/// The response to a read of any type.
pub(crate) type AnyResponse = Box<dyn Any + Send>;

/// A request of any type, as far as forwarding needs it.
pub(crate) trait Forwardable: Send + Sync {
    fn path(&self) -> &'static str;

    /// The encoded request; `None` if it is too large to be forwarded.
    fn to_forwarded(&self) -> Option<Bytes>;

    fn decode_response(&self, encoded: Bytes) -> Result<AnyResponse, DecodeError>;
}

impl<R: Unary> Forwardable for R {
    fn path(&self) -> &'static str {
        R::METHOD.path
    }

    fn to_forwarded(&self) -> Option<Bytes> {
        (self.encoded_len() <= FORWARDED_BYTES_MAX).then(|| self.encode_to_vec().into())
    }

    fn decode_response(&self, encoded: Bytes) -> Result<AnyResponse, DecodeError> {
        Ok(Box::new(R::Response::decode(encoded)?))
    }
}

/// The source of a read's response.
#[derive(Debug)]
pub(crate) enum ReadSource {
    /// This node's state.
    Local,
    /// Another node's response.
    Peer(AnyResponse),
}

/// Waits for this node's state, and forwards the read if that takes long.
pub(crate) async fn find(
    peer_reads: &dyn PeerReads,
    request: &dyn Forwardable,
    call: &Call,
    local: impl Future<Output = Result<(), Refusal>>,
) -> Result<ReadSource, Refusal> {
    if matches!(call.principal, Principal::Forwarded(..)) {
        if peer_reads.is_needed() {
            let message = "the fallback node cannot reach the leader either";
            return Err(refusal(Reason::NotLeader, message));
        }
        return local.await.map(|()| ReadSource::Local);
    }
    tokio::select! {
        biased;
        current = local => current.map(|()| ReadSource::Local),
        answer = read_from_peer(peer_reads, request, call) => answer.map(ReadSource::Peer),
    }
}

/// Another node's response, which is requested after a delay unless a problem is known.
async fn read_from_peer(
    peer_reads: &dyn PeerReads,
    request: &dyn Forwardable,
    call: &Call,
) -> Result<AnyResponse, Refusal> {
    if !peer_reads.is_needed() {
        let now = Instant::now();
        let half = call.deadline.map(|deadline| deadline.saturating_duration_since(now) / 2);
        sleep_until(now + half.map_or(FORWARD_DELAY, |half| half.min(FORWARD_DELAY))).await;
    }
    // Boxed, so that the future of a local read stays small.
    Box::pin(ask_peers(peer_reads, request, call)).await
}

/// Another node's response. Retries until a node has one.
pub(crate) async fn ask_peers(
    peer_reads: &dyn PeerReads,
    request: &dyn Forwardable,
    call: &Call,
) -> Result<AnyResponse, Refusal> {
    let deadline = call.deadline;
    let Some(message) = request.to_forwarded() else { return core::future::pending().await };
    let mut failures = 0;
    loop {
        match peer_reads
            .ask(request.path(), message.clone(), call.principal.clone(), deadline)
            .await
        {
            Some(Ok(response)) => match request.decode_response(response) {
                Ok(response) => return Ok(response),
                Err(error) => tracing::warn!(%error, "malformed response from another node"),
            },
            Some(Err(refused)) => return Err(refused),
            None => {}
        }
        sleep(backoff::doubled(PAUSE_MIN, failures, PAUSE_MAX)).await;
        failures += 1;
    }
}

#[cfg(test)]
mod tests;
