//! Backups: streams the state at one log index in chunks,
//! at the speed of the reader.
//!
//! All chunks are read from one view of the state, while writes continue. A view keeps replaced
//! pages on disk as long as it is held, so the number of views is limited, and a reader that
//! stalls or is too slow loses its view. An erasure waits for the view of a backup, but ends the
//! stream of an archive's base (decision 77).
//!
//! Rows from after a repair do not belong to an earlier view. So the node verifies and repairs its file
//! before it sends the first byte.

use std::sync::Arc;

use tokio::{
    sync::OwnedSemaphorePermit,
    time::{Instant, timeout_at},
};

use crate::{
    call::Call,
    node::{Api, BACKUPS_MAX},
    read::Read,
    watch::Watch,
};
use quorate_proto::{
    cluster::v1::{
        GetRestoreRequest, GetRestoreResponse, SaveSnapshotRequest, SaveSnapshotResponse,
        SnapshotChunk, SnapshotEnd, SnapshotHeader, save_snapshot_response::Part,
    },
    command::v1::{Reason, Refusal, record_call},
    refusal,
};
use quorate_replica::{
    streaming::{Queue, Updates, updates},
    to_refusal,
};
use quorate_state_machine::{SnapshotWriter, View};
use quorate_types::Duration;

/// How long a stale backup waits for its audit event.
const AUDIT_TIMEOUT: Duration = Duration::from_secs(1);

impl Read for GetRestoreRequest {
    fn run(&self, view: &View) -> Result<GetRestoreResponse, Refusal> {
        // The last entry of an idle cluster may be old. This time decides nothing.
        let now = quorate_runtime::Clock::start().wall();
        Ok(GetRestoreResponse { restore: view.restore_report(now).map_err(to_refusal)? })
    }
}

/// How long a reader may take to read a chunk.
const STALL_MAX: Duration = Duration::from_secs(60);

/// The minimum time limit of a snapshot, whatever its size.
const TIME_LIMIT_MIN: Duration = Duration::from_secs(60);

/// The minimum average speed of the reader after [`TIME_LIMIT_MIN`].
const BYTES_PER_SECOND_MIN: u64 = 256 << 10;

impl Watch for SaveSnapshotRequest {
    type Response = SaveSnapshotResponse;

    async fn open(
        self: Arc<Self>,
        api: &Arc<Api>,
        call: Call,
    ) -> Result<Updates<SaveSnapshotResponse>, Refusal> {
        let permit = Arc::clone(&api.backups).try_acquire_owned().map_err(|_| {
            let description =
                "this node already streams two snapshots; retry later or use another node";
            refusal(Reason::Overloaded, description).with("limit", BACKUPS_MAX)
        })?;
        if let Some(difference) = api.node.state_difference()
            && !self.stale
        {
            let description = format!("use another node for the backup, because {difference}");
            return Err(refusal(Reason::NoQuorum, description));
        }
        let recorded = api.record(record_call::Call::SaveSnapshot(*self), &call);
        if !self.stale {
            recorded.await?;
        } else if !timeout_at(Instant::now() + AUDIT_TIMEOUT, recorded)
            .await
            .is_ok_and(|result| result.is_ok())
        {
            // The backup proceeds without its audit event, because a cluster without a quorum needs
            // backups most.
            tracing::warn!(user = api.rights(&call)?.user(), "backup without an audit event");
        }
        let replacements = api.node.replacements();
        let mut view = api.view(self.stale, &call).await?;
        // A node without a state refuses the call before the stream begins.
        header(&view)?;
        let node = api.node.clone();
        let save = move |queue| async move {
            node.prepare_backup().await;
            if node.replacements() != replacements {
                view = node.view();
            }
            if let Err(refusal) = stream(view, queue, permit).await {
                // This starts the repair for the client's next attempt, or finds that the rows are lost.
                return Err(node.start_repair(refusal));
            }
            node.metrics().record_backup(node.status().clock.unwrap_or_default().seconds);
            Ok::<_, Refusal>(())
        };
        let node = api.node.clone();
        let is_base = call.is_base;
        let produce = move |queue| async move {
            let description = "this node purges its files for an erasure; begin the base again";
            tokio::select! {
                biased;
                () = node.await_wipe(), if is_base => Err(refusal(Reason::Overloaded, description)),
                end = save(queue) => end,
            }
        };
        Ok(updates(api.scope(call), produce))
    }
}

fn header(view: &View) -> Result<SnapshotHeader, Refusal> {
    let description = "this node has no state yet; retry once the cluster has a leader";
    let header = view.backup_header().map_err(to_refusal)?;
    header.ok_or_else(|| refusal(Reason::NoQuorum, description))
}

async fn stream(
    view: View,
    queue: Queue<SaveSnapshotResponse>,
    mut permit: OwnedSemaphorePermit,
) -> Result<(), Refusal> {
    let header = header(&view)?;
    let mut writer = SnapshotWriter::new(Arc::clone(view.reader()));
    drop(view);
    let started = Instant::now();
    let mut end = SnapshotEnd::default();
    send(&queue, Part::Header(header), started + time_limit(0)).await?;
    loop {
        // The permit moves into the task: if the reader leaves, it is released after this chunk.
        let read = quorate_runtime::blocking(move || (writer.next(), writer, permit)).await;
        let read = read.map_err(|error| {
            refusal(Reason::Internal, format!("cannot read the state: {error}"))
        })?;
        let next;
        (next, writer, permit) = read;
        let Some(data) = next else { break };
        let data = data.map_err(to_refusal)?;
        end.chunks += 1;
        end.bytes += data.len() as u64;
        let crc32c = crc32c::crc32c(&data);
        let part = Part::Chunk(SnapshotChunk { data, crc32c });
        send(&queue, part, started + time_limit(writer.plain_bytes())).await?;
    }
    send(&queue, Part::End(end), started + time_limit(writer.plain_bytes())).await
}

/// The time limit for reading this many bytes, counted before their compression.
fn time_limit(bytes: u64) -> Duration {
    TIME_LIMIT_MIN + Duration::from_millis(bytes.saturating_mul(1_000) / BYTES_PER_SECOND_MIN)
}

/// Waits for space in the queue, at most until `due`. If the reader is gone, the caller ends the
/// stream.
async fn send(
    queue: &Queue<SaveSnapshotResponse>,
    part: Part,
    due: Instant,
) -> Result<(), Refusal> {
    let response = SaveSnapshotResponse { part: Some(part) };
    let stalled = Instant::now() + STALL_MAX;
    if timeout_at(stalled.min(due), queue.send(response)).await.is_ok() {
        return Ok(());
    }
    let description = if stalled < due {
        format!("the client read nothing for {STALL_MAX:?}; start again")
    } else {
        format!(
            "the client read less than {} KiB/s, which is too slow; start again, closer to the \
             node",
            BYTES_PER_SECOND_MIN >> 10
        )
    };
    Err(refusal(Reason::DeadlineExceeded, description))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_may_take_a_minute_and_its_size_at_the_least_rate() {
        assert_eq!(time_limit(0), Duration::from_secs(60));
        assert_eq!(time_limit(256 << 10), Duration::from_secs(61));
        assert_eq!(time_limit(10 << 30), Duration::from_secs(60 + 40_960));
    }

    #[tokio::test]
    async fn a_reader_that_is_too_slow_in_all_is_notified() {
        let (queue, _reader) = Queue::new(1, None);
        let part = || Part::End(SnapshotEnd::default());
        let due = Instant::now();
        send(&queue, part(), due).await.expect("there is room");
        let refusal = send(&queue, part(), due).await.expect_err("too late");
        assert_eq!(refusal.reason(), Reason::DeadlineExceeded);
        assert!(refusal.message.contains("less than 256 KiB/s"), "{refusal:?}");
    }
}
