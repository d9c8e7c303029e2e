//! Sends snapshots (Raft §7), on separate connections that exist only during the transfer.
//!
//! One view of the state is kept as long as the transfer makes progress. Unacknowledged chunks are
//! kept too, so that a transfer whose stream breaks continues on another connection at the chunk
//! that the receiver needs. Chunks are read only as fast as the receiver and the rate limit allow;
//! the limit is lifted while the quorum waits. Only a receiver that stops responding ends a transfer, so no time
//! limit bounds its size.

use std::{collections::VecDeque, sync::Arc};

use tokio::{
    select,
    sync::mpsc,
    time::{Instant, sleep, sleep_until, timeout, timeout_at},
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Streaming, transport::Channel};
use tracing::{info, warn};

use quorate_proto::raft::v1::{
    InstallSnapshotRequest, InstallSnapshotResponse, SummarizeStateRequest, SummarizeStateResponse,
};
use quorate_replica::SnapshotSource;
use quorate_types::{Duration, LogIndex, NodeId, Rng};

use crate::{
    channel::{backoff, client, text},
    dial,
    faults::{Action, Flow, Kind, MessagePath},
    shared::TransportShared,
    snapshot::chunks::{Chunk, ChunkReceiver, Summaries, make},
};

/// The maximum number of unacknowledged chunks; they are kept in memory, up to 8 MiB.
const WINDOW_CHUNKS: usize = 32;

/// The time limit for the receiver's next response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// How long an interrupted transfer is retried without progress. The view of the state is kept as
/// long, and with it all pages of the store that were replaced since.
const RESUME_TIMEOUT: Duration = Duration::from_secs(60);

/// The delay before a receiver that is busy or has no disk space is offered another snapshot.
const OFFER_RETRY_DELAY: Duration = Duration::from_secs(3);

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
    let Some(turn) = link.snapshot_permit() else {
        info!(%node, peer = %to, index = %source.index, "sending snapshot");
        return;
    };
    let inbox = Arc::clone(&started.inbox);
    let context = Arc::clone(shared);
    let task = async move {
        let index = source.index;
        let outcome = OutgoingSnapshot::new(&context, to, source).run().await;
        // The permit is released before the report, because the response to it may be another
        // snapshot.
        drop(turn);
        let installed = match outcome {
            Ok(Some(other)) => Some(other),
            Ok(None) => {
                context.options.metrics.record_snapshot_sent();
                info!(%node, peer = %to, %index, "snapshot installed by peer");
                Some(index)
            }
            Err(reason) => {
                warn!(%node, peer = %to, %index, reason, "snapshot transfer failed");
                None
            }
        };
        inbox.snapshot_sent(to, installed);
    };
    let stop = shared.stop.clone();
    let task = async move { stop.run_until_cancelled(task).await };
    shared.tasks.spawn_on(task, &started.runtime);
}

/// Why an attempt ended.
enum AttemptEnd {
    /// The receiver has reported the final result.
    Finished(Result<(), String>),
    /// The receiver has too little disk space.
    NoSpace { reason: String, wants_size: bool },
    /// The receiver is busy with another node's snapshot up to this index.
    Busy(LogIndex),
    /// The stream broke; another one may continue.
    Broken(String),
}

impl From<String> for AttemptEnd {
    fn from(reason: String) -> Self {
        Self::Broken(reason)
    }
}

/// A snapshot that is being sent.
struct OutgoingSnapshot<'a> {
    shared: &'a Arc<TransportShared>,
    to: NodeId,
    head: InstallSnapshotRequest,
    /// `None` once the receiver has all chunks: the installation must not hold the view.
    source: Option<SnapshotSource>,
    /// `None` until the first chunk is needed.
    chunk_queue: Option<ChunkReceiver>,
    read_bytes: u64,
    /// The unacknowledged chunks; the first has the number `confirmed`.
    unacknowledged: VecDeque<Chunk>,
    confirmed: u64,
    /// The number of the next chunk to send.
    next: u64,
    /// Whether all chunks have been read.
    all_read: bool,
    /// When the rate limit allows the next chunk.
    due: Option<Instant>,
    /// When the lab allows it.
    held_until: Option<Instant>,
    /// Whether the last head said that the quorum waits.
    was_awaited: bool,
    /// Whether the lab drops the next chunk.
    lost: bool,
    /// Since when an interrupted transfer has made no progress.
    stalled_since: Option<Instant>,
}

impl<'a> OutgoingSnapshot<'a> {
    fn new(shared: &'a Arc<TransportShared>, to: NodeId, source: SnapshotSource) -> Self {
        let head = InstallSnapshotRequest {
            identity: Some(shared.directory.identity(to)),
            term: source.term.value(),
            leader_id: if source.is_repair { 0 } else { shared.directory.node_id.value() },
            last_included_index: source.index.value(),
            last_included_term: source.last_term.value(),
            snapshot_id: quorate_runtime::seed(),
            ..Default::default()
        };
        Self {
            shared,
            to,
            head,
            chunk_queue: None,
            read_bytes: 0,
            source: Some(source),
            unacknowledged: VecDeque::new(),
            confirmed: 0,
            next: 0,
            all_read: false,
            due: None,
            held_until: None,
            was_awaited: false,
            lost: false,
            stalled_since: None,
        }
    }

    /// Sends the snapshot over as many connections as necessary. Returns the index of another
    /// node's snapshot if the member is receiving that instead.
    ///
    /// # Errors
    /// Why the snapshot was not installed.
    async fn run(mut self) -> Result<Option<LogIndex>, String> {
        let mut backoff = backoff();
        let mut rng = Rng::new(self.head.snapshot_id);
        loop {
            let reason = match self.attempt().await {
                Err(AttemptEnd::Finished(outcome)) => return outcome.map(|()| None),
                Err(AttemptEnd::Busy(index)) => {
                    let shared = self.shared;
                    let to = self.to;
                    let was_awaited = self.was_awaited;
                    drop(self);
                    let retry = Instant::now() + OFFER_RETRY_DELAY;
                    // An offer that the quorum waits for can replace the other snapshot.
                    if was_awaited {
                        sleep_until(retry).await;
                    } else {
                        until_awaited(shared, to, retry).await;
                    }
                    return Ok(Some(index));
                }
                Err(AttemptEnd::Broken(reason)) => reason,
                Err(AttemptEnd::NoSpace { wants_size: true, .. }) if self.head.size_bytes == 0 => {
                    while !self.all_read {
                        self.read_next().await?;
                    }
                    self.head.size_bytes = self.read_bytes;
                    self.rewind();
                    continue;
                }
                Err(AttemptEnd::NoSpace { reason, .. }) => {
                    // The view would keep the store from reusing its pages.
                    drop(self);
                    sleep(OFFER_RETRY_DELAY).await;
                    return Err(reason);
                }
                Ok(never) => match never {},
            };
            let since = *self.stalled_since.get_or_insert_with(Instant::now);
            if since.elapsed() >= RESUME_TIMEOUT {
                return Err(format!("gave up at chunk {}: {reason}", self.confirmed));
            }
            info!(
                node = %self.shared.directory.node_id, peer = %self.to, chunk = self.confirmed,
                reason, "snapshot stream broke"
            );
            sleep(backoff.next_pause(&mut rng)).await;
        }
    }

    /// Sends on one connection until the receiver ends the transfer or the connection breaks.
    async fn attempt(&mut self) -> Result<std::convert::Infallible, AttemptEnd> {
        let channel = dial::open(self.shared, self.to).await?;
        let (stream, requests) = mpsc::channel(1);
        self.was_awaited = self.is_awaited();
        // The queue has space for one message.
        let _ = stream
            .try_send(InstallSnapshotRequest { awaited: self.was_awaited, ..self.head.clone() });
        let call = async {
            let mut client = client(channel);
            let responses = client.install_snapshot(ReceiverStream::new(requests)).await;
            Ok(responses.map_err(|status| text(&status))?.into_inner())
        };
        let mut responses = with_response_timeout(call).await?;
        let first = next_response(self.shared, self.to, &mut responses).await?;
        self.resume(&first)?;
        loop {
            let may_send = self.may_send();
            select! {
                biased;
                response = next_response(self.shared, self.to, &mut responses) => self.confirm(&response?)?,
                sent = self.send_next(&stream), if may_send => sent?,
            }
        }
    }

    /// Waits for the next new chunk. Cancel safe.
    async fn read_next(&mut self) -> Result<Chunk, String> {
        let source = self.source.as_ref().ok_or("it has lost the complete snapshot")?;
        let chunk_queue = self.chunk_queue.get_or_insert_with(|| {
            let receiver = Receiver { shared: Arc::clone(self.shared), id: self.to, channel: None };
            make(&self.shared.tasks, receiver, source)
        });
        let chunk = chunk_queue.recv().await.ok_or("cannot read the snapshot")??;
        self.all_read = chunk.last;
        self.read_bytes += chunk.data.len() as u64;
        Ok(chunk)
    }

    /// Starts again at the first chunk.
    fn rewind(&mut self) {
        self.unacknowledged.clear();
        self.chunk_queue = None;
        self.read_bytes = 0;
        self.confirmed = 0;
        self.all_read = false;
    }

    /// Moves to the chunk that the receiver needs.
    fn resume(&mut self, response: &InstallSnapshotResponse) -> Result<(), AttemptEnd> {
        ended(response)?;
        let wanted = response.next_sequence;
        let unacknowledged = self.confirmed..=self.confirmed + self.unacknowledged.len() as u64;
        if !unacknowledged.contains(&wanted) {
            if wanted != 0 {
                let reason = format!("it requests chunk {wanted}, which is no longer kept");
                return Err(AttemptEnd::Finished(Err(reason)));
            }
            // The receiver has restarted and lost its chunks. The view is still the same.
            self.rewind();
        }
        self.next = wanted;
        self.confirm(response)?;
        if wanted > 0 {
            self.shared.options.metrics.record_snapshot_resumed();
        }
        let node = self.shared.directory.node_id;
        let index = self.head.last_included_index;
        info!(%node, peer = %self.to, %index, chunk = wanted, "snapshot stream opened");
        Ok(())
    }

    /// Drops the chunks that the receiver has stored.
    fn confirm(&mut self, response: &InstallSnapshotResponse) -> Result<(), AttemptEnd> {
        ended(response)?;
        let wanted = response.next_sequence;
        if wanted > self.next {
            let reason = format!("it acknowledges chunk {wanted}, which was not sent");
            return Err(AttemptEnd::Finished(Err(reason)));
        }
        // The installation is progress too.
        if wanted > self.confirmed || (self.all_read && self.unacknowledged.is_empty()) {
            self.stalled_since = None;
        }
        while self.confirmed < wanted {
            self.unacknowledged.pop_front();
            self.confirmed += 1;
        }
        if self.all_read && self.unacknowledged.is_empty() {
            self.source = None;
        }
        Ok(())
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

    fn may_send(&self) -> bool {
        let unsent = self.next < self.confirmed + self.unacknowledged.len() as u64;
        unsent || (!self.all_read && self.unacknowledged.len() < WINDOW_CHUNKS)
    }

    /// Sends the next chunk when the rate limit and the stream allow it. Cancel safe: no chunk is
    /// lost if the future is dropped.
    async fn send_next(
        &mut self,
        stream: &mpsc::Sender<InstallSnapshotRequest>,
    ) -> Result<(), AttemptEnd> {
        let at = usize::try_from(self.next - self.confirmed).expect("a window fits");
        if at == self.unacknowledged.len() {
            let chunk =
                self.read_next().await.map_err(|reason| AttemptEnd::Finished(Err(reason)))?;
            self.unacknowledged.push_back(chunk);
        }
        let Chunk { data, last } = self.unacknowledged[at].clone();
        if self.due.is_none() {
            let pause = if self.is_awaited() {
                Duration::ZERO
            } else {
                self.shared.pace_snapshot(data.len())
            };
            self.due = Some(Instant::now() + pause);
            self.apply_fault_to_next();
        }
        if let Some(due) = self.due {
            until_awaited(self.shared, self.to, due).await;
        }
        if let Some(held_until) = self.held_until {
            sleep_until(held_until).await;
        }
        let Ok(slot) = stream.reserve().await else {
            // The responses have the reason.
            return std::future::pending().await;
        };
        if !self.lost {
            self.shared.options.metrics.record_snapshot_chunk_sent(data.len());
            slot.send(InstallSnapshotRequest {
                sequence: self.next,
                crc32c: crc32c::crc32c(&data),
                data,
                done: last,
                ..Default::default()
            });
        }
        self.next += 1;
        self.due = None;
        Ok(())
    }

    /// Lets a lab delay or drop the next chunk.
    fn apply_fault_to_next(&mut self) {
        self.lost = false;
        self.held_until = None;
        let Some(lab) = &self.shared.options.lab else { return };
        match lab.decide(MessagePath::to(self.to, Kind::Snapshot)) {
            Action::Deliver => {}
            Action::Lost => self.lost = true,
            Action::Held { copies, .. } => self.held_until = Some(lab.deadline(copies[0])),
        }
    }
}

/// Ends an attempt if the receiver has ended the transfer.
fn ended(response: &InstallSnapshotResponse) -> Result<(), AttemptEnd> {
    match response {
        InstallSnapshotResponse { done: false, .. } => Ok(()),
        InstallSnapshotResponse { installed: true, .. } => Err(AttemptEnd::Finished(Ok(()))),
        InstallSnapshotResponse { no_space: true, wants_size, reason, .. } => {
            Err(AttemptEnd::NoSpace { reason: reason.clone(), wants_size: *wants_size })
        }
        busy if busy.receiving_index > 0 => {
            Err(AttemptEnd::Busy(LogIndex::new(busy.receiving_index)))
        }
        refused => Err(AttemptEnd::Finished(Err(refused.reason.clone()))),
    }
}

/// The receiver's next response that is not dropped by a lab.
async fn next_response(
    shared: &TransportShared,
    from: NodeId,
    responses: &mut Streaming<InstallSnapshotResponse>,
) -> Result<InstallSnapshotResponse, String> {
    let response = async {
        loop {
            let message = select! {
                () = shared.cut(from, Flow::To) => return Err("the lab cut the link".to_owned()),
                message = responses.message() => message,
            };
            match message {
                Ok(Some(response)) => {
                    if shared.hold(MessagePath::from(from, Kind::SnapshotReply)).await {
                        return Ok(response);
                    }
                }
                Ok(None) => return Err("the stream ended".to_owned()),
                Err(status) => return Err(text(&status)),
            }
        }
    };
    with_response_timeout(response).await
}

async fn with_response_timeout<T>(
    response: impl Future<Output = Result<T, String>>,
) -> Result<T, String> {
    timeout(RESPONSE_TIMEOUT, response).await.unwrap_or_else(|_| Err("no response".to_owned()))
}

/// Waits until the quorum waits for a member's snapshot, or until the deadline.
async fn until_awaited(shared: &TransportShared, member: NodeId, deadline: Instant) {
    let mut awaited = shared.awaited.subscribe();
    // Either end will do.
    let _ = timeout_at(deadline, awaited.wait_for(|members| members.contains(&member))).await;
}

/// The member whose state is compared.
struct Receiver {
    shared: Arc<TransportShared>,
    id: NodeId,
    channel: Option<Channel>,
}

impl Summaries for Receiver {
    async fn ask(
        &mut self,
        mut request: SummarizeStateRequest,
    ) -> Result<SummarizeStateResponse, String> {
        request.identity = Some(self.shared.directory.identity(self.id));
        let mut backoff = backoff();
        let mut rng = Rng::new(request.seed);
        loop {
            if self.channel.is_none() {
                self.channel = dial::open(&self.shared, self.id).await.ok();
            }
            if let Some(channel) = self.channel.clone()
                && self.shared.hold(MessagePath::to(self.id, Kind::Control)).await
            {
                match client(channel).summarize_state(request.clone()).await {
                    Ok(summary) => return Ok(summary.into_inner()),
                    Err(status) => match status.code() {
                        Code::FailedPrecondition => {
                            return Err(text(&status));
                        }
                        _ => self.channel = None,
                    },
                }
            }
            sleep(backoff.next_pause(&mut rng)).await;
        }
    }
}
