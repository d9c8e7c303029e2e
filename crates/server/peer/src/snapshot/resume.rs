//! Reuses the rows of an interrupted snapshot for the next one, from any sender.
//!
//! The new sender compares its state with those rows, as for any incremental snapshot, and sends the
//! rest. The two parts are then combined into one file, which the node verifies and installs like any
//! other. All files belong to the transfer and end with it, so an erasure waits for them too. If
//! anything fails here, the transfer continues or is repeated without those rows.

use std::{
    fs,
    io::{self, BufWriter, Write as _},
    path::Path,
    sync::Arc,
};

use tokio::io::AsyncWriteExt as _;
use tracing::{info, warn};

use quorate_runtime::{boxed, private};
use quorate_state_machine::{ChunkIter, Chunks as _, ReceivedRows, SnapshotError, is_delta};
use quorate_storage::{ChunkFile, free_bytes};
use quorate_store::StoreError;
use quorate_types::lock;

use crate::{
    inbox::Inbox,
    shared::{
        TransportShared,
        incoming::{IncomingSnapshot, Kept, SpoolFile},
    },
};

/// Collects, in the background, the rows of the transfer that this one has replaced.
pub(super) fn begin(
    shared: &Arc<TransportShared>,
    inbox: &Arc<dyn Inbox>,
    transfer: &Arc<IncomingSnapshot>,
) {
    let Some(replaced) = lock(&transfer.replaced).take() else { return };
    transfer.kept.send_replace(None);
    let context = Arc::clone(shared);
    let inbox = Arc::clone(inbox);
    let transfer = Arc::clone(transfer);
    shared.tasks.spawn(boxed(async move {
        let node = context.directory.node_id;
        let kept = collect(&context, &*inbox, replaced).await.unwrap_or_else(|reason| {
            warn!(%node, reason, "cannot reuse an interrupted snapshot");
            None
        });
        if let Some(kept) = &kept {
            info!(%node, bytes = kept.bytes, "reusing an interrupted snapshot");
            context.options.metrics.record_snapshot_reused(kept.bytes);
        }
        transfer.kept.send_replace(Some(kept));
    }));
}

async fn collect(
    shared: &TransportShared,
    inbox: &dyn Inbox,
    replaced: Arc<IncomingSnapshot>,
) -> Result<Option<Arc<Kept>>, String> {
    let earlier = replaced.kept().await;
    // Its stream was cancelled, and releases the lock between two chunks.
    let mut spool = replaced.spool.lock().await;
    let stored = spool.bytes;
    if stored == 0 {
        return Ok(earlier);
    }
    // A complete snapshot has no open file.
    let Some(file) = spool.file.as_mut() else { return Ok(earlier) };
    file.flush().await.map_err(|error| error.to_string())?;
    drop(spool);
    let bytes = stored + earlier.as_ref().map_or(0, |kept| kept.bytes);
    check_space(shared, inbox, bytes)?;
    let file = SpoolFile::new(&shared.options.incoming_dir).map_err(|error| error.to_string())?;
    let collected = quorate_runtime::blocking(move || {
        let interrupted = ChunkFile::open(&replaced.file.0)?;
        let earlier = earlier.as_ref().map(|kept| &kept.rows);
        let rows = ReceivedRows::collect(earlier, &interrupted, |chunks| store(&file.0, chunks))?;
        Ok::<_, SnapshotError>(Kept { rows, bytes, _file: file })
    });
    let kept = collected.await.map_err(|error| error.to_string())?;
    Ok(Some(Arc::new(kept.map_err(|error| error.to_string())?)))
}

/// Checks that a copy of so many bytes leaves `--min-free-disk`.
pub(super) fn check_space(
    shared: &TransportShared,
    inbox: &dyn Inbox,
    bytes: u64,
) -> Result<(), String> {
    let needed = bytes.saturating_add(inbox.status().disk_min_free_bytes);
    if free_bytes(&shared.options.incoming_dir).is_ok_and(|free| free < needed) {
        return Err(format!("reusing an interrupted snapshot needs {needed} bytes of free space"));
    }
    Ok(())
}

/// Combines a complete transfer with the rows that it has reused. `None` if its own file is all.
pub(super) async fn complete(
    shared: &TransportShared,
    transfer: &IncomingSnapshot,
) -> Result<Option<SpoolFile>, String> {
    let Some(kept) = transfer.kept().await else { return Ok(None) };
    transfer.kept.send_replace(Some(None));
    let file = SpoolFile::new(&shared.options.incoming_dir).map_err(|error| error.to_string())?;
    let received = transfer.file.0.clone();
    let combined = quorate_runtime::blocking(move || {
        let rest = ChunkFile::open(&received)?;
        if rest.count() == 0 || !is_delta(&rest.read(0)?) {
            return Ok(None);
        }
        kept.rows.complete(rest, |chunks| store(&file.0, chunks))?;
        // The installation needs the space. If this fails, the end of the transfer deletes the file.
        let _ = fs::remove_file(&received);
        Ok::<_, SnapshotError>(Some(file))
    });
    combined.await.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
}

/// Writes a file of chunks, and opens it.
fn store(path: &Path, chunks: ChunkIter<'_>) -> Result<ChunkFile, StoreError> {
    let failed = |error: io::Error| StoreError::Failed(format!("{}: {error}", path.display()));
    let mut file = BufWriter::new(private::create(path).map_err(failed)?);
    for chunk in chunks {
        let chunk = chunk?;
        let length = u32::try_from(chunk.len()).expect("chunks are far smaller");
        file.write_all(&length.to_le_bytes())
            .and_then(|()| file.write_all(&chunk))
            .map_err(failed)?;
    }
    file.flush().map_err(failed)?;
    ChunkFile::open(path)
}
