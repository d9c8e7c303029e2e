//! Prepares a received snapshot before anything changes: a full one is loaded into a new store, and
//! an incremental one is verified against the state in use.
//!
//! A node syncs a snapshot and switches to it before it notifies the core, so a state ahead of the log
//! is a finished installation. An incremental one is merged in place: read the state only through
//! `Shared::view` (decision 25).

use std::sync::{Arc, atomic::Ordering::Relaxed};

use tokio::sync::oneshot;

use crate::{
    SnapshotOffer,
    threads::shared::{ApplierJob, NewState, NodeShared, Prepared},
};
use quorate_state_machine::{Chunks as _, Delta, Head, SnapshotError, SnapshotLoader, is_delta};
use quorate_storage::{ChunkFile, Step, free_bytes, reached};

/// The file of a full snapshot is freed each time this many chunks were loaded.
const RELEASED_CHUNKS: usize = 4;

type Failure = Box<dyn std::error::Error>;

/// Loads the snapshot, passes it to the applier, and waits until it is installed.
pub(crate) async fn receive(shared: &Arc<NodeShared>, offer: SnapshotOffer) -> Result<(), String> {
    // One at a time, because an old and a new leader may both send one.
    let _turn = shared.installing.lock().await;
    if !shared.needs_snapshot(offer.from, offer.index)? {
        return Ok(());
    }
    let prepared = {
        let shared = Arc::clone(shared);
        quorate_runtime::blocking(move || prepare(&shared, &offer))
            .await
            .map_err(|_| "the node is stopping".to_owned())??
    };
    let (reply, response) = oneshot::channel();
    shared
        .applier
        .send(ApplierJob::Install(Box::new(prepared), reply))
        .map_err(|_| "the node is stopping".to_owned())?;
    response.await.map_err(|_| "the node is stopping".to_owned())?
}

fn prepare(shared: &NodeShared, offer: &SnapshotOffer) -> Result<Prepared, String> {
    let read = || {
        let chunks = ChunkFile::open(&offer.file)?;
        if chunks.count() > 0 && is_delta(&chunks.read(0)?) {
            verify(shared, chunks, offer)
        } else {
            load(shared, &chunks)
        }
    };
    let (head, state) = read().map_err(|error| error.to_string())?;
    if head.index != offer.index || head.term != offer.last_term {
        return Err(format!(
            "the snapshot's header states {:?} of {:?}, but it contains {:?} of {:?}",
            offer.index, offer.last_term, head.index, head.term
        ));
    }
    if head.membership.voters.is_empty() {
        return Err("the snapshot names no members".to_owned());
    }
    Ok(Prepared { from: offer.from, term: offer.term, head, state })
}

fn verify(
    shared: &NodeShared,
    chunks: ChunkFile,
    offer: &SnapshotOffer,
) -> Result<(Head, NewState), Failure> {
    let verified = Delta::open(chunks).and_then(|mut delta| {
        let head = delta.verify(Arc::clone(shared.view().reader()))?;
        Ok((head, NewState::Changes(delta, offer.file.clone())))
    });
    if !matches!(verified, Ok(_) | Err(SnapshotError::BaseChanged)) {
        shared.wants_full_snapshot.store(true, Relaxed);
    }
    check_space(shared, std::fs::metadata(&offer.file)?.len())?;
    Ok(verified?)
}

/// Checks that `bytes` still fit. The space was only estimated, and other programs use the disk too.
fn check_space(shared: &NodeShared, bytes: u64) -> Result<(), Failure> {
    let needed = bytes + shared.min_free_disk.load(Relaxed) / 4;
    if free_bytes(shared.data.path()).is_ok_and(|free| free < needed) {
        return Err(format!("less than {needed} bytes of disk space are left").into());
    }
    Ok(())
}

fn load(shared: &NodeShared, chunks: &ChunkFile) -> Result<(Head, NewState), Failure> {
    let (store, pending) = shared.data.begin_state()?;
    reached(Step::Begun);
    let mut loader = SnapshotLoader::new(store.as_ref());
    for number in 0..chunks.count() {
        check_space(shared, 0)?;
        loader.feed(&chunks.read(number)?)?;
        if number % RELEASED_CHUNKS == RELEASED_CHUNKS - 1 {
            chunks.release_through(number);
        }
        reached(Step::Loading);
    }
    let head = loader.finish()?;
    reached(Step::Loaded);
    store.persist()?;
    reached(Step::Durable);
    Ok((head, NewState::Whole(store, pending)))
}
