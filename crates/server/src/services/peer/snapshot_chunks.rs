//! Makes the chunks of a snapshot: an incremental one if the receiver summarizes its state, and a
//! full one if it refuses to or does not know the call. Also answers that call.

use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;
use tokio::{
    select,
    sync::mpsc,
    time::{Instant, sleep_until, timeout},
};
use tonic::{Code, Status, transport::Channel};
use tracing::info;

use quorate_host as host;
use quorate_machine::{DeltaStep, DeltaWriter, SnapshotError};
use quorate_node::{SnapshotChunks, SnapshotSource};
use quorate_proto::raft::v1::{SummarizeStateRequest, SummarizeStateResponse};
use quorate_types::{Duration, NodeId, Rng};

use super::{
    channel::{backoff, client, connect},
    faults::{Kind, Line},
    inbox::Inbox,
    lanes::text,
    transport::Shared,
};

/// The number of chunks that are read ahead.
const CHUNKS_AHEAD: usize = 4;

/// The interval of empty chunks, which keep the stream alive while equal rows are compared.
const BEAT: Duration = Duration::from_secs(5);

/// The time limit for one summary, including retries.
const SUMMARY_MAX: Duration = Duration::from_secs(60);

/// A chunk, and whether it is the last one.
#[derive(Clone, Debug)]
pub(super) struct Chunk {
    pub(super) data: Bytes,
    pub(super) last: bool,
}

pub(super) type Made = mpsc::Receiver<Result<Chunk, String>>;
type Queue = mpsc::Sender<Result<Chunk, String>>;

/// Makes chunks until the last one, or until the queue is dropped.
pub(super) fn make(shared: &Arc<Shared>, to: NodeId, source: &SnapshotSource) -> Made {
    let (queue, made) = mpsc::channel(CHUNKS_AHEAD);
    let full = (source.chunks)();
    let Some(state) = source.state.clone() else {
        make_full(full, queue);
        return made;
    };
    let mut receiver = Receiver { shared: Arc::clone(shared), id: to, channel: None };
    shared.tasks.spawn(async move {
        let writer = Box::new(DeltaWriter::new(state, host::seed()));
        select! {
            biased;
            () = queue.closed() => {}
            made = receiver.make_delta(writer, full, &queue) => {
                if let Err(reason) = made {
                    let _ = queue.send(Err(reason)).await;
                }
            }
        }
    });
    made
}

fn make_full(chunks: SnapshotChunks, queue: Queue) {
    let mut chunks = chunks.peekable();
    let numbered = std::iter::from_fn(move || {
        let chunk = chunks.next()?;
        let last = chunks.peek().is_none();
        let chunk = chunk.map(|data| Chunk { data, last });
        Some(chunk.map_err(|error| format!("cannot read the snapshot: {error}")))
    });
    host::produce(numbered, queue);
}

/// Opens a connection to a peer for a snapshot.
pub(super) async fn dial(shared: &Shared, to: NodeId) -> Result<Channel, String> {
    let peers = shared.directory.peers();
    let peer = peers.get(&to).ok_or_else(|| "its address is unknown".to_owned())?;
    connect(&peer.peer_address, shared.options.tls.as_ref()).await
}

/// The member whose state is compared.
struct Receiver {
    shared: Arc<Shared>,
    id: NodeId,
    channel: Option<Channel>,
}

impl Receiver {
    async fn make_delta(
        &mut self,
        mut writer: Box<DeltaWriter>,
        full: SnapshotChunks,
        queue: &Queue,
    ) -> Result<(), String> {
        let (mut summary, mut begun, mut sent_at) = (None, false, Instant::now());
        loop {
            let answer = summary.take();
            let stepped = host::blocking(move || {
                answer.iter().try_for_each(|summary| writer.compare(summary))?;
                Ok::<_, SnapshotError>((writer.step()?, writer))
            });
            let stepped = stepped.await.map_err(|error| error.to_string())?;
            let step;
            (step, writer) = stepped.map_err(|error| error.to_string())?;
            let (data, last) = match step {
                DeltaStep::Chunk(data) => (data, false),
                DeltaStep::Last(data) => (data, true),
                DeltaStep::Ask(request) => {
                    let answer = timeout(SUMMARY_MAX, self.ask(request)).await;
                    match answer.map_err(|_| "no summary of its state arrived".to_owned())? {
                        Ok(answer) => summary = Some(answer),
                        Err(reason) if begun => return Err(reason),
                        Err(reason) => {
                            info!(peer = %self.id, reason, "sending the whole state");
                            make_full(full, queue.clone());
                            return Ok(());
                        }
                    }
                    if sent_at.elapsed() < BEAT {
                        continue;
                    }
                    (Bytes::new(), false)
                }
            };
            begun |= !data.is_empty();
            if queue.send(Ok(Chunk { data, last })).await.is_err() || last {
                return Ok(());
            }
            sent_at = Instant::now();
        }
    }

    /// Requests a summary until the member answers or refuses.
    async fn ask(
        &mut self,
        mut request: SummarizeStateRequest,
    ) -> Result<SummarizeStateResponse, String> {
        request.identity = Some(self.shared.directory.identity(self.id));
        let (mut backoff, mut rng) = (backoff(), Rng::new(request.seed));
        loop {
            if self.channel.is_none() {
                self.channel = dial(&self.shared, self.id).await.ok();
            }
            if let Some(channel) = self.channel.clone()
                && self.shared.hold(Line::to(self.id, Kind::Control)).await
            {
                match client(channel).summarize_state(request.clone()).await {
                    Ok(summary) => return Ok(summary.into_inner()),
                    Err(status) => match status.code() {
                        Code::Unimplemented | Code::FailedPrecondition => {
                            return Err(text(&status));
                        }
                        _ => self.channel = None,
                    },
                }
            }
            sleep_until(Instant::now() + backoff.next_pause(&mut rng)).await;
        }
    }
}

/// Answers `SummarizeState`.
pub(super) async fn summarize(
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
    let summary = host::blocking(move || inbox.summarize(&request)).await;
    let summary = summary.map_err(|_| Status::unavailable("the node is shutting down"))?;
    let summary = summary.map_err(Status::failed_precondition)?;
    shared.options.metrics.record_snapshot_compared(asked + summary.encoded_len());
    Ok(summary)
}
