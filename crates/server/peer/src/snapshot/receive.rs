//! Receives snapshots (Raft §7).
//!
//! Chunks are checked for order and CRC and stored in a file. The node is notified once the file is
//! complete. If a stream breaks, its chunks are kept for a limited time, so that another stream of
//! the same snapshot can continue. Nothing is kept across a restart: files of an earlier process
//! are deleted.

use std::sync::{Arc, atomic::Ordering};

use prost::Message as _;
use tokio::{
    fs::File,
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
use quorate_types::{Duration, LogIndex, NodeId, Term};

use crate::{
    channel::text,
    faults::{Kind, Line, Way},
    inbound,
    inbox::Inbox,
    link::lock,
    shared::{
        Shared,
        incoming::{Arrival, Key, NotEntered},
    },
};

/// The maximum number of queued responses. They are cumulative, so the next one makes up for a
/// lost one.
pub(crate) const ANSWERS_MAX: usize = 16;

/// How long chunks are kept after the sender has left; longer than it retries.
const KEPT_MAX: Duration = Duration::from_secs(90);

/// The interval at which the sender is notified that the installation is in progress.
const BEAT: Duration = Duration::from_secs(5);

type Answers = mpsc::Sender<Result<InstallSnapshotResponse, Status>>;

/// Receives a snapshot, or continues one, and waits until the node has installed it. If it was
/// refused, the last response has the reason; if another stream can continue it, this stream ends
/// with an error.
pub(crate) async fn receive(
    shared: Arc<Shared>,
    inbox: Arc<dyn Inbox>,
    mut chunks: Streaming<InstallSnapshotRequest>,
    answers: Answers,
) {
    let head = inbound::next(&shared, None, &mut chunks).await.unwrap_or_default();
    let from = head.identity.as_ref().map_or(0, |identity| identity.from_node);
    let back = Back { shared: &shared, inbox: &*inbox, to: NodeId::new(from), answers: &answers };
    let outcome = take(&back, Arc::clone(&inbox), &head, &mut chunks).await;
    let last = match outcome {
        Ok(()) => Ok(InstallSnapshotResponse { installed: true, done: true, ..back.answer(0) }),
        Err(End::Refused(reason)) => {
            warn!(node = %shared.directory.node_id, peer = from, reason, "snapshot rejected");
            Ok(InstallSnapshotResponse { reason, done: true, ..back.answer(0) })
        }
        Err(End::NoSpace(lack)) => Ok(InstallSnapshotResponse {
            reason: lack.to_string(),
            done: true,
            no_space: true,
            wants_size: lack.wants_size,
            ..back.answer(0)
        }),
        Err(End::Busy(Key { index, from, .. })) => Ok(InstallSnapshotResponse {
            reason: format!("already receiving a snapshot up to index {index} from node {from}"),
            done: true,
            receiving_index: index.value(),
            ..back.answer(0)
        }),
        Err(End::Broken(status)) => Err(status),
    };
    if shared.hold(Line::to(NodeId::new(from), Kind::SnapshotAnswer)).await {
        // If the sender has already left, there is no receiver.
        let _ = answers.send(last).await;
    }
}

/// Sends responses to the sender.
struct Back<'a> {
    shared: &'a Arc<Shared>,
    inbox: &'a dyn Inbox,
    to: NodeId,
    answers: &'a Answers,
}

impl Back<'_> {
    fn answer(&self, next_sequence: u64) -> InstallSnapshotResponse {
        InstallSnapshotResponse {
            identity: Some(self.shared.directory.identity(self.to)),
            term: self.inbox.status().term,
            next_sequence,
            ..Default::default()
        }
    }

    /// Requests the next chunk. Never waits.
    fn want(&self, sequence: u64) {
        let answer = self.answer(sequence);
        match &self.shared.options.lab {
            None => {
                let _ = self.answers.try_send(Ok(answer));
            }
            Some(lab) => {
                let (line, answers) =
                    (Line::to(self.to, Kind::SnapshotAnswer), self.answers.clone());
                lab.carry(line, move || answers.try_send(Ok(answer.clone())).is_ok());
            }
        }
    }
}

/// Why a stream ends without an installed snapshot.
enum End {
    /// The snapshot was refused permanently.
    Refused(String),
    /// The snapshot does not fit on the disk.
    NoSpace(NoSpace),
    /// Another node's snapshot is in progress.
    Busy(Key),
    /// Another stream may continue.
    Broken(Status),
}

impl From<String> for End {
    fn from(reason: String) -> Self {
        Self::Refused(reason)
    }
}

async fn take(
    back: &Back<'_>,
    inbox: Arc<dyn Inbox>,
    head: &InstallSnapshotRequest,
    chunks: &mut Streaming<InstallSnapshotRequest>,
) -> Result<(), End> {
    let shared = back.shared;
    let from = shared.directory.check(head.identity.as_ref())?;
    if head.leader_id != from.value() {
        let reason = format!("node {from} sent a snapshot on behalf of node {}", head.leader_id);
        return Err(reason.into());
    }
    let key = Key {
        index: LogIndex::new(head.last_included_index),
        last_term: Term::new(head.last_included_term),
        from,
        snapshot_id: head.snapshot_id,
    };
    if !key.index.is_zero() && inbox.status().applied_index >= key.index.value() {
        return Ok(()); // Not needed, or installed after the last stream broke.
    }
    let dir = &shared.options.incoming_dir;
    let arrival =
        shared.arrivals.enter(key, Term::new(head.term), dir).map_err(|why| match why {
            NotEntered::Busy(key) => End::Busy(key),
            NotEntered::Io(error) => End::Refused(error.to_string()),
        })?;
    let (turn, ended) = arrival.next_turn();
    let kept = keep_chunks(back, &arrival, &ended, head.size_bytes, chunks);
    let kept = shared.stop.run_until_cancelled(kept).await;
    match kept.unwrap_or_else(|| Err(End::Broken(Status::unavailable("the node is shutting down"))))
    {
        Ok(()) => {}
        Err(End::Broken(status)) => {
            forget_later(shared, &arrival, turn);
            return Err(End::Broken(status));
        }
        refused @ Err(End::Refused(_) | End::Busy(_) | End::NoSpace(_)) => {
            shared.arrivals.leave(&arrival);
            return refused;
        }
    }
    arrival.install_once(shared, inbox);
    arrival.installed(back).await
}

/// Receives chunks, starting where the previous stream ended, until the file is complete.
async fn keep_chunks(
    back: &Back<'_>,
    arrival: &Arrival,
    ended: &CancellationToken,
    total: u64,
    chunks: &mut Streaming<InstallSnapshotRequest>,
) -> Result<(), End> {
    let path = &arrival.file.0;
    let on_disk = |error: std::io::Error| format!("cannot write {}: {error}", path.display());
    // The previous stream releases this lock between two chunks.
    let mut spool = arrival.spool.lock().await;
    let admit = |stored| back.inbox.admit_snapshot(SnapshotSize { stored, total });
    if spool.file.is_none() && !spool.whole {
        admit(0).map_err(End::NoSpace)?;
        spool.file = Some(BufWriter::new(File::create(path).await.map_err(on_disk)?));
    }
    back.want(spool.next);
    while !spool.whole {
        let chunk = match ended.run_until_cancelled(next_chunk(back, chunks)).await {
            Some(Ok(Some(chunk))) => chunk,
            Some(Ok(None)) => {
                let words = format!("the stream ended before chunk {}", spool.next);
                return Err(End::Broken(Status::aborted(words)));
            }
            Some(Err(status)) => return Err(End::Broken(Status::aborted(text(&status)))),
            None => return Err(End::Broken(Status::aborted("replaced by another stream"))),
        };
        check(&chunk, spool.next).map_err(|words| End::Broken(Status::data_loss(words)))?;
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
        *lock(&arrival.moved) = Instant::now();
        spool.bytes += u64::from(length);
        admit(spool.bytes).map_err(End::NoSpace)?;
        back.shared.options.metrics.record_snapshot_chunk_received(chunk.data.len());
        back.want(spool.next);
    }
    Ok(())
}

/// The sender's next chunk that is not dropped by a lab.
async fn next_chunk(
    back: &Back<'_>,
    chunks: &mut Streaming<InstallSnapshotRequest>,
) -> Result<Option<InstallSnapshotRequest>, Status> {
    loop {
        let chunk = select! {
            () = back.shared.cut(back.to, Way::From) => {
                return Err(Status::unavailable("the lab cut the link"));
            }
            chunk = chunks.message() => chunk?,
        };
        if chunk.is_none() || back.shared.hold(Line::from(back.to, Kind::Snapshot)).await {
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
fn forget_later(shared: &Arc<Shared>, arrival: &Arc<Arrival>, turn: u64) {
    let (context, arrival) = (Arc::clone(shared), Arc::downgrade(arrival));
    let until = Instant::now() + KEPT_MAX;
    let forget = async move {
        if context.stop.run_until_cancelled(sleep_until(until)).await.is_none() {
            return;
        }
        if let Some(arrival) = arrival.upgrade()
            && arrival.turns.load(Ordering::Acquire) == turn
        {
            info!(node = %context.directory.node_id, "snapshot transfer abandoned by its sender");
            context.arrivals.leave(&arrival);
        }
    };
    shared.tasks.spawn(forget);
}

impl Arrival {
    /// Passes the complete snapshot to the node, in a separate task: the file is kept until the
    /// node has read it, even if the stream breaks.
    fn install_once(self: &Arc<Self>, shared: &Arc<Shared>, inbox: Arc<dyn Inbox>) {
        let begun = self.outcome.send_if_modified(|outcome| {
            let first = outcome.is_none();
            outcome.get_or_insert(None);
            first
        });
        if !begun {
            return;
        }
        let offer = SnapshotOffer {
            from: self.key.from,
            term: self.term,
            index: self.key.index,
            last_term: self.key.last_term,
            file: self.file.0.clone(),
        };
        let installing = Installing {
            arrival: Arc::clone(self),
            shared: Arc::clone(shared),
            outcome: Err("the installation was aborted".to_owned()),
        };
        shared.tasks.spawn(async move { installing.end(inbox.snapshot_received(offer).await) });
    }

    /// Waits for the installation, and notifies the sender regularly that it is in progress.
    async fn installed(&self, back: &Back<'_>) -> Result<(), End> {
        let chunks = self.spool.lock().await.next;
        let mut outcome = self.outcome.subscribe();
        loop {
            let done = timeout(BEAT, outcome.wait_for(|outcome| matches!(outcome, Some(Some(_)))));
            match back.shared.stop.run_until_cancelled(done).await {
                Some(Ok(Ok(outcome))) => {
                    let outcome = outcome.clone().flatten().expect("it was waited for");
                    return outcome.map_err(End::Refused);
                }
                Some(Ok(Err(_))) => return Err("the installation failed".to_owned().into()),
                Some(Err(_)) => back.want(chunks),
                None => return Err(End::Broken(Status::unavailable("the node is shutting down"))),
            }
        }
    }
}

/// Reports the result of the installation when dropped, even after a panic.
struct Installing {
    arrival: Arc<Arrival>,
    shared: Arc<Shared>,
    outcome: Result<(), String>,
}

impl Installing {
    fn end(mut self, outcome: Result<(), String>) {
        self.outcome = outcome;
    }
}

impl Drop for Installing {
    fn drop(&mut self) {
        self.shared.arrivals.leave(&self.arrival);
        let outcome = std::mem::replace(&mut self.outcome, Ok(()));
        self.arrival.outcome.send_replace(Some(Some(outcome)));
    }
}

/// Handles `SummarizeState`.
pub(crate) async fn summarize(
    shared: &Shared,
    inbox: Arc<dyn Inbox>,
    request: SummarizeStateRequest,
) -> Result<SummarizeStateResponse, Status> {
    let from = shared.directory.check(request.identity.as_ref());
    let from = from.map_err(Status::failed_precondition)?;
    if !shared.hold(Line::from(from, Kind::Control)).await {
        return Err(Status::unavailable("the lab dropped the request"));
    }
    let asked = request.encoded_len();
    let summary = quorate_runtime::blocking(move || inbox.summarize(&request)).await;
    let summary = summary.map_err(|_| Status::unavailable("the node is shutting down"))?;
    let summary = summary.map_err(Status::failed_precondition)?;
    shared.options.metrics.record_snapshot_compared(asked + summary.encoded_len());
    Ok(summary)
}
