//! The snapshot that this node is receiving, and its file. It outlives the streams that send it.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
};

use tokio::{
    fs::File,
    io::BufWriter,
    sync::{Mutex as AsyncMutex, watch},
    time::Instant,
};
use tokio_util::sync::CancellationToken;

use quorate_state_machine::ReceivedRows;
use quorate_types::{Duration, LogIndex, NodeId, Term, lock};

/// A transfer without a chunk for this long is replaced by another node's.
const STALL_TIMEOUT: Duration = Duration::from_secs(20);

/// The file extension of incomplete snapshots.
const EXTENSION: &str = quorate_storage::DataDir::INCOMING_EXTENSION;

/// Why a transfer cannot begin.
pub(crate) enum BeginError {
    /// Another node's snapshot is in progress.
    Busy(SnapshotKey),
    /// Its file cannot be created.
    Io(io::Error),
}

/// Identifies a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SnapshotKey {
    pub(crate) index: LogIndex,
    pub(crate) last_term: Term,
    pub(crate) from: NodeId,
    pub(crate) snapshot_id: u64,
}

/// The snapshot that is being received, if any. There is at most one: an old and a new leader may
/// both send one, and one is enough.
#[derive(Debug, Default)]
pub(crate) struct IncomingSnapshots(Mutex<Option<Arc<IncomingSnapshot>>>);

impl IncomingSnapshots {
    /// Whether a snapshot is being received or installed.
    pub(crate) fn is_busy(&self) -> bool {
        lock(&self.0).as_ref().is_some_and(|transfer| transfer.is_busy())
    }

    /// The transfer of this snapshot, including stored chunks; aborts a transfer that it replaces.
    pub(crate) fn enter(
        &self,
        key: SnapshotKey,
        term: Term,
        is_awaited: bool,
        dir: &Path,
    ) -> Result<Arc<IncomingSnapshot>, BeginError> {
        let mut current = lock(&self.0);
        if let Some(transfer) = &*current {
            if transfer.key == key {
                return Ok(Arc::clone(transfer));
            }
            // Between snapshots of one sender, the newest request wins. If that of a new leader won
            // too, no snapshot could take longer than a term.
            let moves = transfer.outcome.borrow().is_some()
                || lock(&transfer.progress_at).elapsed() < STALL_TIMEOUT;
            // But a deposed leader does not know that the quorum waits, and keeps its rate limit.
            let yields = is_awaited && transfer.term < term && transfer.outcome.borrow().is_none();
            if transfer.key.from != key.from && transfer.is_busy() && moves && !yields {
                return Err(BeginError::Busy(transfer.key));
            }
            lock(&transfer.turn).cancel();
        }
        let file = SpoolFile::new(dir).map_err(BeginError::Io)?;
        let transfer = Arc::new(IncomingSnapshot {
            key,
            term,
            file,
            spool: AsyncMutex::default(),
            stream_count: AtomicU64::new(0),
            turn: Mutex::default(),
            progress_at: Mutex::new(Instant::now()),
            outcome: watch::Sender::new(None),
            replaced: Mutex::new(current.take()),
            kept: watch::Sender::new(Some(None)),
        });
        *current = Some(Arc::clone(&transfer));
        Ok(transfer)
    }

    /// The rows of interrupted snapshots that this sender's transfer builds on.
    pub(crate) async fn kept_for(&self, from: NodeId) -> Option<Arc<Kept>> {
        let transfer = lock(&self.0).clone().filter(|transfer| transfer.key.from == from)?;
        transfer.kept().await
    }

    pub(crate) fn leave(&self, transfer: &Arc<IncomingSnapshot>) {
        let mut current = lock(&self.0);
        if current.as_ref().is_some_and(|other| Arc::ptr_eq(other, transfer)) {
            *current = None;
        }
    }
}

/// The transfer of a snapshot over one or more streams.
#[derive(Debug)]
pub(crate) struct IncomingSnapshot {
    pub(crate) key: SnapshotKey,
    pub(crate) term: Term,
    /// Held by the active stream. Dropped before `file`, so that deleting frees the disk space.
    pub(crate) spool: AsyncMutex<Spool>,
    pub(crate) file: SpoolFile,
    pub(crate) stream_count: AtomicU64,
    /// Cancels the active stream when the next one takes over.
    turn: Mutex<CancellationToken>,
    /// When the transfer began or last stored a chunk.
    pub(crate) progress_at: Mutex<Instant>,
    /// The result of the installation; `Some(None)` while it is in progress.
    pub(crate) outcome: watch::Sender<Option<Option<Result<(), String>>>>,
    /// The transfer that this one has replaced, until its rows are collected.
    pub(crate) replaced: Mutex<Option<Arc<Self>>>,
    /// The rows of the replaced transfer, if there are any; `None` while they are collected.
    pub(crate) kept: watch::Sender<Option<Option<Arc<Kept>>>>,
}

/// The rows of interrupted snapshots, and their file.
#[derive(Debug)]
pub(crate) struct Kept {
    pub(crate) rows: ReceivedRows,
    /// The size of the chunks in which they arrived.
    pub(crate) bytes: u64,
    pub(crate) _file: SpoolFile,
}

#[derive(Debug, Default)]
pub(crate) struct Spool {
    pub(crate) file: Option<BufWriter<File>>,
    /// The next expected chunk.
    pub(crate) next: u64,
    pub(crate) bytes: u64,
    pub(crate) whole: bool,
}

impl IncomingSnapshot {
    /// Cancels the previous stream; returns the number of the new one and its cancellation token.
    pub(crate) fn take_over(&self) -> (u64, CancellationToken) {
        let mut turn = lock(&self.turn);
        turn.cancel();
        *turn = CancellationToken::new();
        (self.stream_count.fetch_add(1, Ordering::AcqRel) + 1, turn.clone())
    }

    /// The rows that this transfer builds on, once they are collected.
    pub(crate) async fn kept(&self) -> Option<Arc<Kept>> {
        let mut kept = self.kept.subscribe();
        kept.wait_for(Option::is_some).await.ok()?.clone()?
    }

    fn is_busy(&self) -> bool {
        self.spool.try_lock().is_err() || self.outcome.borrow().is_some()
    }
}

/// A file that is deleted when its transfer ends.
#[derive(Debug)]
pub(crate) struct SpoolFile(pub(crate) PathBuf);

impl SpoolFile {
    pub(crate) fn new(dir: &Path) -> std::io::Result<Self> {
        quorate_runtime::private::create_dir_all(dir)?;
        Ok(Self(dir.join(format!("{}.{EXTENSION}", quorate_runtime::random()))))
    }
}

impl Drop for SpoolFile {
    fn drop(&mut self) {
        // Freeing gigabytes takes long. If it cannot be deleted now, the next start does it.
        let _ = quorate_runtime::aside(|| fs::remove_file(&self.0));
    }
}

/// Deletes incomplete snapshots of an earlier process.
pub(crate) fn remove_leftovers(dir: &Path) {
    let Ok(entries) = fs::read_dir(dir) else { return };
    for path in entries.flatten().map(|entry| entry.path()) {
        if path.extension().is_some_and(|extension| extension == EXTENSION) {
            let _ = fs::remove_file(path);
        }
    }
}
