//! Makes the chunks of a snapshot: an incremental one if the receiver summarizes its state, and a
//! full one if it refuses to or does not know the call.

use bytes::Bytes;
use tokio::{
    select,
    sync::mpsc,
    time::{Instant, timeout},
};
use tokio_util::task::TaskTracker;
use tracing::info;

use quorate_proto::raft::v1::{SummarizeStateRequest, SummarizeStateResponse};
use quorate_replica::{SnapshotChunks, SnapshotSource};
use quorate_runtime::boxed;
use quorate_state_machine::{DeltaStep, DeltaWriter, SnapshotError};
use quorate_types::Duration;

/// The number of chunks that are read ahead.
const CHUNKS_AHEAD: usize = 4;

/// The interval of empty chunks, which keep the stream alive while equal rows are compared.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(5);

/// The time limit for one summary, including retries.
const SUMMARY_TIMEOUT: Duration = Duration::from_secs(60);

/// A chunk, and whether it is the last one.
#[derive(Clone, Debug)]
pub(crate) struct Chunk {
    pub(crate) data: Bytes,
    pub(crate) last: bool,
}

pub(crate) type ChunkReceiver = mpsc::Receiver<Result<Chunk, String>>;
type Queue = mpsc::Sender<Result<Chunk, String>>;

/// Requests the receiver's summaries.
pub(crate) trait Summaries: Send + 'static {
    /// Requests a summary until the member answers or refuses.
    fn ask(
        &mut self,
        request: SummarizeStateRequest,
    ) -> impl Future<Output = Result<SummarizeStateResponse, String>> + Send;
}

/// Makes chunks until the last one, or until the queue is dropped.
pub(crate) fn make(
    tasks: &TaskTracker,
    receiver: impl Summaries,
    source: &SnapshotSource,
) -> ChunkReceiver {
    let (queue, made) = mpsc::channel(CHUNKS_AHEAD);
    let full = (source.chunks)();
    let Some(state) = source.state.clone() else {
        make_full(full, queue);
        return made;
    };
    tasks.spawn(boxed(async move {
        let writer = Box::new(DeltaWriter::new(state, quorate_runtime::seed()));
        select! {
            biased;
            () = queue.closed() => {}
            made = make_delta(receiver, writer, full, &queue) => {
                if let Err(reason) = made {
                    let _ = queue.send(Err(reason)).await;
                }
            }
        }
    }));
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
    quorate_runtime::produce(numbered, queue);
}

async fn make_delta(
    mut receiver: impl Summaries,
    mut writer: Box<DeltaWriter>,
    full: SnapshotChunks,
    queue: &Queue,
) -> Result<(), String> {
    let mut summary = None;
    let mut begun = false;
    let mut sent_at = Instant::now();
    loop {
        let response = summary.take();
        let stepped = quorate_runtime::blocking(move || {
            response.iter().try_for_each(|summary| writer.compare(summary))?;
            Ok::<_, SnapshotError>((writer.step()?, writer))
        });
        let stepped = stepped.await.map_err(|error| error.to_string())?;
        let step;
        (step, writer) = stepped.map_err(|error| error.to_string())?;
        let (data, last) = match step {
            DeltaStep::Chunk(data) => (data, false),
            DeltaStep::Last(data) => (data, true),
            DeltaStep::Ask(request) => {
                let response = timeout(SUMMARY_TIMEOUT, receiver.ask(request)).await;
                match response.map_err(|_| "no summary of its state arrived".to_owned())? {
                    Ok(response) => summary = Some(response),
                    Err(reason) if begun => return Err(reason),
                    Err(reason) => {
                        info!(reason, "sending the whole state");
                        make_full(full, queue.clone());
                        return Ok(());
                    }
                }
                if sent_at.elapsed() < KEEP_ALIVE_INTERVAL {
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
