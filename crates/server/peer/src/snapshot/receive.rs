//! Receives snapshots (Raft §7).
//!
//! Chunks are checked for order and CRC, and passed to the node, which loads them at once. Nothing is
//! kept of a stream that breaks: the next one starts again.

use std::{pin::pin, sync::Arc};

use tokio::{
    select,
    sync::mpsc,
    time::{sleep, timeout},
};
use tonic::{Status, Streaming};
use tracing::warn;

use quorate_proto::raft::v1::{InstallSnapshotRequest, InstallSnapshotResponse};
use quorate_replica::{InstallError, SnapshotOffer};
use quorate_types::{Duration, LogIndex, NodeId, Term};

use crate::{
    channel::text,
    faults::{Flow, Kind, MessagePath},
    inbound,
    inbox::Inbox,
    shared::{
        TransportShared,
        incoming::{Busy, Turn},
    },
};

/// The maximum number of queued responses. They are cumulative, so the next one makes up for a
/// lost one.
pub(crate) const RESPONSES_MAX: usize = 16;

/// The time limit for the next chunk. A transfer holds disk space, and keeps other senders away.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(20);

/// The interval at which the sender is notified while the node works.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(5);

type ResponseSender = mpsc::Sender<Result<InstallSnapshotResponse, Status>>;

/// Why a stream ends without an installed snapshot.
#[derive(Debug, thiserror::Error)]
enum ReceiveError {
    #[error("{0}")]
    Refused(String),
    #[error(transparent)]
    Install(#[from] InstallError),
    #[error(transparent)]
    Busy(#[from] Busy),
    #[error(transparent)]
    Broken(#[from] Status),
}

/// Receives a snapshot, and waits until the node has installed it. If it was refused, the last response
/// has the reason. A broken transfer ends with an error.
pub(crate) async fn receive(
    shared: Arc<TransportShared>,
    inbox: Arc<dyn Inbox>,
    connection: quorate_net::Caller,
    mut chunks: Streaming<InstallSnapshotRequest>,
    responses: ResponseSender,
) {
    let head = inbound::next(&shared, None, &mut chunks).await.unwrap_or_default();
    if shared.directory.check(head.identity.as_ref()).is_ok() {
        connection.authenticate();
    }
    let from = NodeId::new(head.identity.as_ref().map_or(0, |identity| identity.from_node));
    let stream = Stream { shared: &shared, inbox: &*inbox, from, responses: &responses };
    let last = match shared.stop.run_until_cancelled(stream.install(&head, &mut chunks)).await {
        Some(outcome) => stream.last_response(outcome),
        None => Err(Status::unavailable("the node is shutting down")),
    };
    if shared.hold(MessagePath::to(from, Kind::SnapshotReply)).await {
        // If the sender has already left, there is no receiver.
        let _ = responses.send(last).await;
    }
}

/// The stream of one sender.
struct Stream<'a> {
    shared: &'a Arc<TransportShared>,
    inbox: &'a dyn Inbox,
    from: NodeId,
    responses: &'a ResponseSender,
}

impl Stream<'_> {
    async fn install(
        &self,
        head: &InstallSnapshotRequest,
        chunks: &mut Streaming<InstallSnapshotRequest>,
    ) -> Result<(), ReceiveError> {
        let offer = self.offer(head).map_err(ReceiveError::Refused)?;
        if !offer.from.is_zero() && self.inbox.status().applied_index >= offer.index.value() {
            return Ok(());
        }
        let turn = self.shared.incoming.enter(self.from, &offer)?;
        let begun = self.keep_alive(0, self.inbox.begin_snapshot(offer)).await?;
        let Some(mut installation) = begun else { return Ok(()) };
        let mut due = 0;
        loop {
            self.request_chunk(due);
            let chunk = self.next_chunk(&turn, chunks).await?;
            check(&chunk, due)?;
            let bytes = chunk.data.len();
            self.keep_alive(due, installation.load(chunk.data, chunk.awaited)).await?;
            self.shared.options.metrics.record_snapshot_chunk_received(bytes);
            due += 1;
            if chunk.done {
                return Ok(self.keep_alive(due, installation.finish()).await?);
            }
        }
    }

    /// The offer in a head, or the reason why its sender may not make it.
    fn offer(&self, head: &InstallSnapshotRequest) -> Result<SnapshotOffer, String> {
        let from = self.shared.directory.check(head.identity.as_ref()).map_err(String::from)?;
        let leader = NodeId::new(head.leader_id);
        if leader.is_zero() && !self.inbox.wants_snapshot() {
            return Err(format!("node {from} sent a snapshot for which no repair waits"));
        }
        if !leader.is_zero() && leader != from {
            return Err(format!("node {from} sent a snapshot on behalf of node {leader}"));
        }
        Ok(SnapshotOffer {
            from: leader,
            term: Term::new(head.term),
            index: LogIndex::new(head.last_included_index),
            last_term: Term::new(head.last_included_term),
            stored_bytes: head.size_bytes,
            is_awaited: head.awaited,
        })
    }

    /// The sender's next chunk that is not dropped by a lab.
    async fn next_chunk(
        &self,
        turn: &Turn<'_>,
        chunks: &mut Streaming<InstallSnapshotRequest>,
    ) -> Result<InstallSnapshotRequest, Status> {
        loop {
            let message = select! {
                biased;
                () = turn.replaced() => return Err(Status::aborted("replaced by another snapshot")),
                () = self.shared.cut(self.from, Flow::From) => {
                    return Err(Status::unavailable("the lab cut the link"));
                }
                message = timeout(CHUNK_TIMEOUT, chunks.message()) => message,
            };
            let chunk = message
                .map_err(|_| Status::aborted("no chunk arrived in time"))?
                .map_err(|status| Status::aborted(text(&status)))?
                .ok_or_else(|| Status::aborted("the stream ended before its last chunk"))?;
            if self.shared.hold(MessagePath::from(self.from, Kind::Snapshot)).await {
                return Ok(chunk);
            }
        }
    }

    /// Waits for the node, and meanwhile repeats the request for the chunk `due`.
    async fn keep_alive<T>(&self, due: u64, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        loop {
            select! {
                biased;
                done = &mut work => return done,
                () = sleep(KEEP_ALIVE_INTERVAL) => self.request_chunk(due),
            }
        }
    }

    /// Requests the next chunk. Never waits.
    fn request_chunk(&self, sequence: u64) {
        let response = InstallSnapshotResponse { next_sequence: sequence, ..self.response() };
        match &self.shared.options.lab {
            None => {
                let _ = self.responses.try_send(Ok(response));
            }
            Some(lab) => {
                let path = MessagePath::to(self.from, Kind::SnapshotReply);
                let responses = self.responses.clone();
                lab.transmit(path, move || responses.try_send(Ok(response.clone())).is_ok());
            }
        }
    }

    fn response(&self) -> InstallSnapshotResponse {
        InstallSnapshotResponse {
            identity: Some(self.shared.directory.identity(self.from)),
            term: self.inbox.status().term,
            ..Default::default()
        }
    }

    fn last_response(
        &self,
        outcome: Result<(), ReceiveError>,
    ) -> Result<InstallSnapshotResponse, Status> {
        let mut response = InstallSnapshotResponse { done: true, ..self.response() };
        let Err(error) = outcome else {
            return Ok(InstallSnapshotResponse { installed: true, ..response });
        };
        response.reason = error.to_string();
        match error {
            ReceiveError::Broken(status) => return Err(status),
            ReceiveError::Busy(other) => response.receiving_index = other.index.value(),
            ReceiveError::Install(InstallError::NoSpace { .. }) => response.no_space = true,
            ReceiveError::Install(InstallError::GivesUpState) => {
                response.no_space = true;
                response.gives_up_state = true;
            }
            ReceiveError::Refused(reason) | ReceiveError::Install(InstallError::Failed(reason)) => {
                let node = self.shared.directory.node_id;
                warn!(%node, peer = %self.from, reason, "snapshot rejected");
            }
        }
        Ok(response)
    }
}

fn check(chunk: &InstallSnapshotRequest, due: u64) -> Result<(), Status> {
    if chunk.sequence != due {
        let sequence = chunk.sequence;
        return Err(Status::data_loss(format!("received chunk {sequence} instead of chunk {due}")));
    }
    if crc32c::crc32c(&chunk.data) != chunk.crc32c {
        return Err(Status::data_loss(format!("chunk {due} was damaged in transit")));
    }
    Ok(())
}
