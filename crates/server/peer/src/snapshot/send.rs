//! Sends snapshots (Raft §7), each on a connection that exists only during its transfer.
//!
//! Chunks are read from one view of the state, only as fast as the receiver and the rate limit allow;
//! the limit is lifted while the quorum waits. No time limit bounds the size of a snapshot. If the stream
//! breaks, the transfer has failed, and the Raft core starts another.

use std::{convert::Infallible, sync::Arc};

use bytes::Bytes;
use tokio::{
    select,
    sync::{mpsc, watch},
    time::{Instant, sleep, sleep_until, timeout, timeout_at},
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;
use tracing::{info, warn};

use quorate_proto::raft::v1::{InstallSnapshotRequest, InstallSnapshotResponse};
use quorate_replica::{SnapshotChunks, SnapshotSource};
use quorate_store::StoreError;
use quorate_types::{Duration, LogIndex, NodeId};

use crate::{
    channel::{client, text},
    dial,
    faults::{Action, Flow, Kind, MessagePath},
    shared::TransportShared,
};

/// The maximum number of chunks that the receiver has not acknowledged.
const WINDOW_CHUNKS: u64 = 32;

/// The number of chunks that are read ahead.
const CHUNKS_AHEAD: usize = 4;

/// The time limit for the receiver's next response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// The delay before a receiver that is busy or has no disk space is offered another snapshot.
const OFFER_RETRY_DELAY: Duration = Duration::from_secs(3);

/// The interval at which a member that copies a state is asked whether it has finished.
const COPY_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Such a member counts as absent after this time, and that of its state at the least rate.
const COPY_TIMEOUT_MIN: Duration = Duration::from_secs(120);
const COPY_BYTES_PER_SECOND_MIN: u64 = 4 << 20;

/// Sends a snapshot and reports the result. If one is already being sent to the same peer, the new
/// one is dropped; the result of the first tells the Raft core how to continue.
pub(crate) fn start(shared: &Arc<TransportShared>, to: NodeId, source: SnapshotSource) {
    let started = shared.started.load();
    let Some(started) = started.as_ref() else { return };
    let Some(link) = shared.link(to) else {
        started.inbox.snapshot_sent(to, None);
        return;
    };
    let node = shared.directory.node_id;
    let index = source.index;
    let Some(turn) = link.snapshot_permit() else { return };
    info!(%node, peer = %to, %index, "sending snapshot");
    let inbox = Arc::clone(&started.inbox);
    let context = Arc::clone(shared);
    let task = async move {
        let transfer = Transfer::new(&context, to, &source);
        let outcome = transfer.run(source.chunks).await;
        // The permit is released before the report, because the response to it may be another
        // snapshot.
        drop(turn);
        if let Err(reason) = &outcome {
            warn!(%node, peer = %to, %index, reason, "snapshot transfer failed");
        }
        inbox.snapshot_sent(to, outcome.ok());
    };
    let stop = shared.stop.clone();
    let task = async move { stop.run_until_cancelled(task).await };
    shared.tasks.spawn_on(task, &started.runtime);
}

/// Why a stream has ended.
enum End {
    /// The receiver has a state that includes the snapshot.
    Installed,
    /// The receiver is busy with another node's snapshot up to this index.
    Busy(LogIndex),
    /// The receiver waits for disk space.
    NoSpace(String),
    /// The receiver stops, and copies a state in place of its own.
    GivesUpState,
    /// The receiver has refused the snapshot, or the state cannot be read.
    Failed(String),
    /// The receiver cannot be reached.
    Broken(String),
}

/// A chunk, and whether it is the last one.
struct Chunk {
    data: Bytes,
    is_last: bool,
}

/// A stream whose receiver has requested the first chunk.
struct Stream {
    requests: mpsc::Sender<InstallSnapshotRequest>,
    responses: Streaming<InstallSnapshotResponse>,
}

/// A snapshot that is being sent.
struct Transfer<'a> {
    shared: &'a Arc<TransportShared>,
    to: NodeId,
    head: InstallSnapshotRequest,
}

impl<'a> Transfer<'a> {
    fn new(shared: &'a Arc<TransportShared>, to: NodeId, source: &SnapshotSource) -> Self {
        let head = InstallSnapshotRequest {
            identity: Some(shared.directory.identity(to)),
            term: source.term.value(),
            leader_id: if source.is_repair { 0 } else { shared.directory.node_id.value() },
            last_included_index: source.index.value(),
            last_included_term: source.last_term.value(),
            size_bytes: source.stored_bytes,
            ..Default::default()
        };
        Self { shared, to, head }
    }

    /// Returns the index that the member has now, or is receiving from another node.
    ///
    /// # Errors
    /// Why the snapshot was not installed.
    async fn run(&self, chunks: SnapshotChunks) -> Result<LogIndex, String> {
        let node = self.shared.directory.node_id;
        let index = LogIndex::new(self.head.last_included_index);
        let was_awaited = self.is_awaited();
        // The view ends with the stream, because it keeps the store from reusing its pages.
        let Err(end) = self.send(chunks).await;
        match end {
            End::Installed => {
                self.shared.options.metrics.record_snapshot_sent();
                info!(%node, peer = %self.to, %index, "snapshot installed by peer");
                Ok(index)
            }
            End::Busy(other) => {
                let retry = Instant::now() + OFFER_RETRY_DELAY;
                // An offer that the quorum waits for can replace the other snapshot.
                if was_awaited {
                    sleep_until(retry).await;
                } else {
                    self.until_awaited(retry).await;
                }
                Ok(other)
            }
            End::NoSpace(reason) => {
                sleep(OFFER_RETRY_DELAY).await;
                Err(reason)
            }
            End::GivesUpState => {
                info!(%node, peer = %self.to, "peer gives up its state to copy another");
                self.await_copy().await.map(|()| index)
            }
            End::Failed(reason) | End::Broken(reason) => Err(reason),
        }
    }

    /// Waits until a member that has given up its state runs again. For the Raft core the snapshot is
    /// in flight meanwhile, so all members keep the log after it, which the member needs next.
    async fn await_copy(&self) -> Result<(), String> {
        let copy_time = Duration::from_secs(self.head.size_bytes / COPY_BYTES_PER_SECOND_MIN);
        let deadline = Instant::now() + COPY_TIMEOUT_MIN + copy_time;
        while Instant::now() < deadline && self.shared.link(self.to).is_some() {
            sleep(COPY_POLL_INTERVAL).await;
            match self.open().await {
                Err(End::Broken(_) | End::GivesUpState) => {}
                Err(End::Installed) => return Ok(()),
                Ok(_) | Err(End::Busy(_) | End::NoSpace(_) | End::Failed(_)) => break,
            }
        }
        Err("the member has not returned with a newer state".to_owned())
    }

    async fn send(&self, chunks: SnapshotChunks) -> Result<Infallible, End> {
        let Stream { requests, mut responses } = self.open().await?;
        let node = self.shared.directory.node_id;
        let index = self.head.last_included_index;
        info!(%node, peer = %self.to, %index, "snapshot stream opened");
        let (acknowledge, acknowledged) = watch::channel(0);
        let read_responses = async {
            loop {
                match self.next_response(&mut responses).await {
                    Ok(next_sequence) => acknowledge.send_replace(next_sequence),
                    Err(end) => return end,
                };
            }
        };
        select! {
            biased;
            end = read_responses => Err(end),
            // After the last chunk, and if the stream breaks, the responses have the result.
            Err(error) = self.send_chunks(chunks, &requests, acknowledged) => {
                Err(End::Failed(format!("cannot read the snapshot: {error}")))
            }
        }
    }

    /// Sends the head on a new connection, and waits for the request for the first chunk.
    async fn open(&self) -> Result<Stream, End> {
        let channel = dial::open(self.shared, self.to).await.map_err(End::Broken)?;
        let (requests, queued) = mpsc::channel(1);
        let head = InstallSnapshotRequest { awaited: self.is_awaited(), ..self.head.clone() };
        // The queue has space for one message.
        let _ = requests.try_send(head);
        let call = async {
            let responses = client(channel).install_snapshot(ReceiverStream::new(queued)).await;
            Ok(responses.map_err(|status| text(&status))?.into_inner())
        };
        let mut responses = with_response_timeout(call).await?;
        self.next_response(&mut responses).await?;
        Ok(Stream { requests, responses })
    }

    /// Sends all chunks, unless the stream breaks.
    async fn send_chunks(
        &self,
        chunks: SnapshotChunks,
        requests: &mpsc::Sender<InstallSnapshotRequest>,
        mut acknowledged: watch::Receiver<u64>,
    ) -> Result<(), StoreError> {
        let mut chunks = read_ahead(chunks);
        let mut sequence = 0_u64;
        while let Some(chunk) = chunks.recv().await {
            let Chunk { data, is_last } = chunk?;
            let fits_window = |next: &u64| sequence.saturating_sub(*next) < WINDOW_CHUNKS;
            if acknowledged.wait_for(fits_window).await.is_err() {
                break;
            }
            if !self.is_awaited() {
                self.until_awaited(Instant::now() + self.shared.pace_snapshot(data.len())).await;
            }
            if self.passes_lab().await {
                self.shared.options.metrics.record_snapshot_chunk_sent(data.len());
                let request = InstallSnapshotRequest {
                    sequence,
                    crc32c: crc32c::crc32c(&data),
                    data,
                    done: is_last,
                    awaited: self.is_awaited(),
                    ..Default::default()
                };
                if requests.send(request).await.is_err() {
                    break;
                }
            }
            sequence += 1;
        }
        Ok(())
    }

    /// Lets a lab delay the next chunk; `false` if the lab drops it.
    async fn passes_lab(&self) -> bool {
        let Some(lab) = &self.shared.options.lab else { return true };
        match lab.decide(MessagePath::to(self.to, Kind::Snapshot)) {
            Action::Deliver => true,
            Action::Lost => false,
            Action::Held { copies, .. } => {
                sleep_until(lab.deadline(copies[0])).await;
                true
            }
        }
    }

    /// The chunk that the receiver requests in its next response that is not dropped by a lab.
    async fn next_response(
        &self,
        responses: &mut Streaming<InstallSnapshotResponse>,
    ) -> Result<u64, End> {
        let response = async {
            loop {
                let message = select! {
                    () = self.shared.cut(self.to, Flow::To) => {
                        return Err("the lab cut the link".to_owned());
                    }
                    message = responses.message() => message,
                };
                let response =
                    message.map_err(|status| text(&status))?.ok_or("the stream ended")?;
                if self.shared.hold(MessagePath::from(self.to, Kind::SnapshotReply)).await {
                    return Ok(response);
                }
            }
        };
        requested_chunk(with_response_timeout(response).await?)
    }

    fn is_awaited(&self) -> bool {
        let is_repair = self.head.leader_id == 0;
        self.shared.awaited.borrow().contains(&self.to) || (is_repair && self.lacks_majority())
    }

    /// Whether the members that this node reaches are no majority without the receiver. That applies
    /// nothing during the snapshot of a repair, and so stops acknowledging entries.
    fn lacks_majority(&self) -> bool {
        let members = self.shared.directory.peers();
        let links =
            members.keys().filter(|id| **id != self.to).filter_map(|id| self.shared.link(*id));
        2 * (1 + links.filter(|link| link.control().is_some()).count()) <= members.len()
    }

    /// Waits until the quorum waits for this snapshot, or until the deadline.
    async fn until_awaited(&self, deadline: Instant) {
        let mut awaited = self.shared.awaited.subscribe();
        // Either end will do.
        let _ = timeout_at(deadline, awaited.wait_for(|members| members.contains(&self.to))).await;
    }
}

/// Reads chunks on a blocking thread, until the last one or until the queue is dropped.
fn read_ahead(chunks: SnapshotChunks) -> mpsc::Receiver<Result<Chunk, StoreError>> {
    let mut chunks = chunks.peekable();
    let marked = std::iter::from_fn(move || {
        let chunk = chunks.next()?;
        let is_last = chunks.peek().is_none();
        Some(chunk.map(|data| Chunk { data, is_last }))
    });
    let (queue, read) = mpsc::channel(CHUNKS_AHEAD);
    quorate_runtime::produce(marked, queue);
    read
}

/// The chunk that a response requests, unless it ends the transfer.
fn requested_chunk(response: InstallSnapshotResponse) -> Result<u64, End> {
    match response {
        InstallSnapshotResponse { done: false, next_sequence, .. } => Ok(next_sequence),
        InstallSnapshotResponse { installed: true, .. } => Err(End::Installed),
        InstallSnapshotResponse { gives_up_state: true, .. } => Err(End::GivesUpState),
        InstallSnapshotResponse { no_space: true, reason, .. } => Err(End::NoSpace(reason)),
        busy if busy.receiving_index > 0 => Err(End::Busy(LogIndex::new(busy.receiving_index))),
        refused => Err(End::Failed(refused.reason)),
    }
}

async fn with_response_timeout<T>(
    response: impl Future<Output = Result<T, String>>,
) -> Result<T, End> {
    let response = timeout(RESPONSE_TIMEOUT, response).await;
    response.unwrap_or_else(|_| Err("no response".to_owned())).map_err(End::Broken)
}
