//! Receives snapshots (Raft §7).
//!
//! Chunks are checked for order and CRC and stored in a file. The node is notified once the file is
//! complete. If a stream breaks, its chunks are kept for a limited time, so that another stream of
//! the same snapshot can continue, or another snapshot can use its rows (`resume.rs`). Nothing is kept
//! across a restart: files of an earlier process are deleted.

use std::sync::{Arc, atomic::Ordering};

use prost::Message as _;
use tokio::{
    fs::OpenOptions,
    io::{AsyncWriteExt as _, BufWriter},
    select,
    sync::mpsc,
    time::{Instant, sleep_until, timeout},
};
use tokio_util::sync::CancellationToken;
use tonic::{Status, Streaming};
use tracing::{info, warn};

use quorate_proto::raft::v1::{
    InstallSnapshotRequest, InstallSnapshotResponse, SummarizeStateRequest, SummarizeStateResponse,
};
use quorate_replica::{NoSpace, SnapshotOffer, SnapshotSize};
use quorate_runtime::{boxed, private};
use quorate_state_machine::ReceivedRows;
use quorate_types::{Duration, LogIndex, NodeId, Term, lock};

use crate::{
    channel::text,
    faults::{Flow, Kind, MessagePath},
    inbound,
    inbox::Inbox,
    shared::{
        TransportShared,
        incoming::{BeginError, IncomingSnapshot, SnapshotKey},
    },
    snapshot::resume,
};

/// The maximum number of queued responses. They are cumulative, so the next one makes up for a
/// lost one.
pub(crate) const RESPONSES_MAX: usize = 16;

/// How long chunks are kept after the sender has left; longer than it retries.
const CHUNKS_TTL: Duration = Duration::from_secs(90);

/// The interval at which the sender is notified that the installation is in progress.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(5);

type ResponseSender = mpsc::Sender<Result<InstallSnapshotResponse, Status>>;

/// Receives a snapshot, or continues one, and waits until the node has installed it. If it was
/// refused, the last response has the reason; if another stream can continue it, this stream ends
/// with an error.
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
    let from = head.identity.as_ref().map_or(0, |identity| identity.from_node);
    let responder =
        Responder { shared: &shared, inbox: &*inbox, to: NodeId::new(from), responses: &responses };
    let outcome = take(&responder, Arc::clone(&inbox), &head, &mut chunks).await;
    let last = match outcome {
        Ok(()) => {
            Ok(InstallSnapshotResponse { installed: true, done: true, ..responder.response_for(0) })
        }
        Err(ReceiveEnd::Refused(reason)) => {
            warn!(node = %shared.directory.node_id, peer = from, reason, "snapshot rejected");
            Ok(InstallSnapshotResponse { reason, done: true, ..responder.response_for(0) })
        }
        Err(ReceiveEnd::NoSpace(lack)) => Ok(InstallSnapshotResponse {
            reason: lack.to_string(),
            done: true,
            no_space: true,
            wants_size: lack.wants_size,
            ..responder.response_for(0)
        }),
        Err(ReceiveEnd::Busy(SnapshotKey { index, from, .. })) => Ok(InstallSnapshotResponse {
            reason: format!("already receiving a snapshot up to index {index} from node {from}"),
            done: true,
            receiving_index: index.value(),
            ..responder.response_for(0)
        }),
        Err(ReceiveEnd::Broken(status)) => Err(status),
    };
    if shared.hold(MessagePath::to(NodeId::new(from), Kind::SnapshotReply)).await {
        // If the sender has already left, there is no receiver.
        let _ = responses.send(last).await;
    }
}

/// Sends responses to the sender.
struct Responder<'a> {
    shared: &'a Arc<TransportShared>,
    inbox: &'a dyn Inbox,
    to: NodeId,
    responses: &'a ResponseSender,
}

impl Responder<'_> {
    fn response_for(&self, next_sequence: u64) -> InstallSnapshotResponse {
        InstallSnapshotResponse {
            identity: Some(self.shared.directory.identity(self.to)),
            term: self.inbox.status().term,
            next_sequence,
            ..Default::default()
        }
    }

    /// Requests the next chunk. Never waits.
    fn request_chunk(&self, sequence: u64) {
        let response = self.response_for(sequence);
        match &self.shared.options.lab {
            None => {
                let _ = self.responses.try_send(Ok(response));
            }
            Some(lab) => {
                let path = MessagePath::to(self.to, Kind::SnapshotReply);
                let responses = self.responses.clone();
                lab.transmit(path, move || responses.try_send(Ok(response.clone())).is_ok());
            }
        }
    }
}

/// Why a stream ends without an installed snapshot.
enum ReceiveEnd {
    /// The snapshot was refused permanently.
    Refused(String),
    /// The snapshot does not fit on the disk.
    NoSpace(NoSpace),
    /// Another node's snapshot is in progress.
    Busy(SnapshotKey),
    /// Another stream may continue.
    Broken(Status),
}

impl From<String> for ReceiveEnd {
    fn from(reason: String) -> Self {
        Self::Refused(reason)
    }
}

async fn take(
    responder: &Responder<'_>,
    inbox: Arc<dyn Inbox>,
    head: &InstallSnapshotRequest,
    chunks: &mut Streaming<InstallSnapshotRequest>,
) -> Result<(), ReceiveEnd> {
    let shared = responder.shared;
    let from = shared.directory.check(head.identity.as_ref()).map_err(String::from)?;
    let is_repair = head.leader_id == 0;
    if is_repair && !inbox.wants_snapshot() {
        return Err(format!("node {from} sent a snapshot for which no repair waits").into());
    }
    if !is_repair && head.leader_id != from.value() {
        let reason = format!("node {from} sent a snapshot on behalf of node {}", head.leader_id);
        return Err(reason.into());
    }
    let key = SnapshotKey {
        index: LogIndex::new(head.last_included_index),
        last_term: Term::new(head.last_included_term),
        from,
        snapshot_id: head.snapshot_id,
    };
    if !is_repair && !key.index.is_zero() && inbox.status().applied_index >= key.index.value() {
        return Ok(()); // Not needed, or installed after the last stream broke.
    }
    let dir = &shared.options.incoming_dir;
    let transfer = shared.incoming.enter(key, Term::new(head.term), head.awaited, dir).map_err(
        |why| match why {
            BeginError::Busy(key) => ReceiveEnd::Busy(key),
            BeginError::Io(error) => ReceiveEnd::Refused(error.to_string()),
        },
    )?;
    resume::begin(shared, &inbox, &transfer);
    let (turn, ended) = transfer.take_over();
    let kept = store_chunks(responder, &transfer, &ended, head.size_bytes, chunks);
    let kept = shared.stop.run_until_cancelled(kept).await;
    match kept.unwrap_or_else(|| {
        Err(ReceiveEnd::Broken(Status::unavailable("the node is shutting down")))
    }) {
        Ok(()) => {}
        Err(ReceiveEnd::Broken(status)) => {
            delete_if_abandoned(shared, &transfer, turn);
            return Err(ReceiveEnd::Broken(status));
        }
        refused @ Err(ReceiveEnd::Refused(_) | ReceiveEnd::Busy(_) | ReceiveEnd::NoSpace(_)) => {
            shared.incoming.leave(&transfer);
            return refused;
        }
    }
    transfer.install_once(shared, inbox, is_repair);
    transfer.installed(responder).await
}

/// Receives chunks, starting where the previous stream ended, until the file is complete.
async fn store_chunks(
    responder: &Responder<'_>,
    transfer: &IncomingSnapshot,
    ended: &CancellationToken,
    total: u64,
    chunks: &mut Streaming<InstallSnapshotRequest>,
) -> Result<(), ReceiveEnd> {
    let path = &transfer.file.0;
    let on_disk = |error: std::io::Error| format!("cannot write {}: {error}", path.display());
    // The previous stream releases this lock between two chunks.
    let mut spool = transfer.spool.lock().await;
    let admit = |stored| responder.inbox.admit_snapshot(SnapshotSize { stored, total });
    if spool.file.is_none() && !spool.whole {
        admit(0).map_err(ReceiveEnd::NoSpace)?;
        let mut options = OpenOptions::from(private::options());
        let file = options.write(true).create(true).truncate(true).open(path).await;
        spool.file = Some(BufWriter::new(file.map_err(on_disk)?));
    }
    responder.request_chunk(spool.next);
    while !spool.whole {
        let chunk = match ended.run_until_cancelled(next_chunk(responder, chunks)).await {
            Some(Ok(Some(chunk))) => chunk,
            Some(Ok(None)) => {
                let reason_text = format!("the stream ended before chunk {}", spool.next);
                return Err(ReceiveEnd::Broken(Status::aborted(reason_text)));
            }
            Some(Err(status)) => return Err(ReceiveEnd::Broken(Status::aborted(text(&status)))),
            None => return Err(ReceiveEnd::Broken(Status::aborted("replaced by another stream"))),
        };
        check(&chunk, spool.next)
            .map_err(|reason_text| ReceiveEnd::Broken(Status::data_loss(reason_text)))?;
        let length = u32::try_from(chunk.data.len()).expect("messages are far smaller");
        // This write must not be interrupted: the file and its number of chunks must stay
        // consistent.
        let file = spool.file.as_mut().expect("it was opened above");
        if length > 0 {
            file.write_all(&length.to_le_bytes()).await.map_err(on_disk)?;
            file.write_all(&chunk.data).await.map_err(on_disk)?;
        }
        if chunk.done {
            file.flush().await.map_err(on_disk)?;
            spool.whole = true;
            spool.file = None;
        }
        spool.next += 1;
        *lock(&transfer.progress_at) = Instant::now();
        spool.bytes += u64::from(length);
        admit(spool.bytes).map_err(ReceiveEnd::NoSpace)?;
        let kept = transfer.kept.borrow().clone().flatten();
        if let Some(kept) = kept {
            resume::check_space(responder.shared, responder.inbox, kept.bytes + spool.bytes)?;
        }
        responder.shared.options.metrics.record_snapshot_chunk_received(chunk.data.len());
        responder.request_chunk(spool.next);
    }
    Ok(())
}

/// The sender's next chunk that is not dropped by a lab.
async fn next_chunk(
    responder: &Responder<'_>,
    chunks: &mut Streaming<InstallSnapshotRequest>,
) -> Result<Option<InstallSnapshotRequest>, Status> {
    loop {
        let chunk = select! {
            () = responder.shared.cut(responder.to, Flow::From) => {
                return Err(Status::unavailable("the lab cut the link"));
            }
            chunk = chunks.message() => chunk?,
        };
        if chunk.is_none()
            || responder.shared.hold(MessagePath::from(responder.to, Kind::Snapshot)).await
        {
            return Ok(chunk);
        }
    }
}

fn check(chunk: &InstallSnapshotRequest, due: u64) -> Result<(), String> {
    if chunk.sequence != due {
        return Err(format!("received chunk {} instead of chunk {due}", chunk.sequence));
    }
    if crc32c::crc32c(&chunk.data) != chunk.crc32c {
        return Err(format!("chunk {due} was damaged in transit"));
    }
    Ok(())
}

/// Deletes the chunks if no other stream continues in time.
fn delete_if_abandoned(shared: &Arc<TransportShared>, transfer: &Arc<IncomingSnapshot>, turn: u64) {
    let context = Arc::clone(shared);
    let transfer = Arc::downgrade(transfer);
    let until = Instant::now() + CHUNKS_TTL;
    let forget = async move {
        if context.stop.run_until_cancelled(sleep_until(until)).await.is_none() {
            return;
        }
        if let Some(transfer) = transfer.upgrade()
            && transfer.stream_count.load(Ordering::Acquire) == turn
        {
            info!(node = %context.directory.node_id, "snapshot transfer abandoned by its sender");
            context.incoming.leave(&transfer);
        }
    };
    shared.tasks.spawn(boxed(forget));
}

impl IncomingSnapshot {
    /// Passes the complete snapshot to the node, in a separate task: the file is kept until the
    /// node has read it, even if the stream breaks.
    fn install_once(
        self: &Arc<Self>,
        shared: &Arc<TransportShared>,
        inbox: Arc<dyn Inbox>,
        is_repair: bool,
    ) {
        let begun = self.outcome.send_if_modified(|outcome| {
            let first = outcome.is_none();
            outcome.get_or_insert(None);
            first
        });
        if !begun {
            return;
        }
        let mut offer = SnapshotOffer {
            from: if is_repair { NodeId::ZERO } else { self.key.from },
            term: self.term,
            index: self.key.index,
            last_term: self.key.last_term,
            file: self.file.0.clone(),
        };
        let installing = Installing {
            transfer: Arc::clone(self),
            shared: Arc::clone(shared),
            outcome: Err("the installation was aborted".to_owned()),
        };
        shared.tasks.spawn(boxed(async move {
            let install = async {
                let combined = resume::complete(&installing.shared, &installing.transfer).await?;
                if let Some(file) = &combined {
                    offer.file.clone_from(&file.0);
                }
                inbox.snapshot_received(offer).await
            };
            let outcome = install.await;
            installing.end(outcome);
        }));
    }

    /// Waits for the installation, and notifies the sender regularly that it is in progress.
    async fn installed(&self, responder: &Responder<'_>) -> Result<(), ReceiveEnd> {
        let chunks = self.spool.lock().await.next;
        let mut outcome = self.outcome.subscribe();
        loop {
            let done = timeout(
                KEEP_ALIVE_INTERVAL,
                outcome.wait_for(|outcome| matches!(outcome, Some(Some(_)))),
            );
            match responder.shared.stop.run_until_cancelled(done).await {
                Some(Ok(Ok(outcome))) => {
                    let outcome = outcome.clone().flatten().expect("it was waited for");
                    return outcome.map_err(ReceiveEnd::Refused);
                }
                Some(Ok(Err(_))) => return Err("the installation failed".to_owned().into()),
                Some(Err(_)) => responder.request_chunk(chunks),
                None => {
                    return Err(ReceiveEnd::Broken(Status::unavailable(
                        "the node is shutting down",
                    )));
                }
            }
        }
    }
}

/// Reports the result of the installation when dropped, even after a panic.
struct Installing {
    transfer: Arc<IncomingSnapshot>,
    shared: Arc<TransportShared>,
    outcome: Result<(), String>,
}

impl Installing {
    fn end(mut self, outcome: Result<(), String>) {
        self.outcome = outcome;
    }
}

impl Drop for Installing {
    fn drop(&mut self) {
        self.shared.incoming.leave(&self.transfer);
        let outcome = std::mem::replace(&mut self.outcome, Ok(()));
        self.transfer.outcome.send_replace(Some(Some(outcome)));
    }
}

/// Handles `SummarizeState`.
pub(crate) async fn summarize(
    shared: &TransportShared,
    inbox: Arc<dyn Inbox>,
    request: SummarizeStateRequest,
) -> Result<SummarizeStateResponse, Status> {
    let from = shared.directory.check(request.identity.as_ref());
    let from = from.map_err(Status::failed_precondition)?;
    if !shared.hold(MessagePath::from(from, Kind::Control)).await {
        return Err(Status::unavailable("the lab dropped the request"));
    }
    let asked = request.encoded_len();
    let kept = shared.incoming.kept_for(from).await;
    let summary = quorate_runtime::blocking(move || {
        let received = kept.as_ref().map(|kept| &kept.rows);
        match received.and_then(ReceivedRows::alone) {
            Some(rows) => quorate_state_machine::summarize(&*rows, &request)
                .map_err(|error| error.to_string()),
            None => inbox.summarize(&request, received),
        }
    })
    .await;
    let summary = summary.map_err(|_| Status::unavailable("the node is shutting down"))?;
    let summary = summary.map_err(Status::failed_precondition)?;
    shared.options.metrics.record_snapshot_compared(asked + summary.encoded_len());
    Ok(summary)
}
