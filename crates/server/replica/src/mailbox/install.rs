//! Installs a snapshot: its chunks are loaded into a new store as they arrive, and the applier
//! switches to that store when it is verified and durable (decision 25).
//!
//! The switch comes before the core is notified, so a state ahead of the log is a finished installation.
//! If the disk has no space for two states, the node waits for space, or gives up its own state.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use bytes::Bytes;
use tokio::sync::{OwnedMutexGuard, oneshot};

use crate::{
    SnapshotOffer,
    threads::shared::{ApplierJob, NodeShared, Prepared},
};
use quorate_raft::Status;
use quorate_runtime::{aside, blocking};
use quorate_state_machine::Head;
use quorate_storage::{IncomingState, LoadError, space_floor};
use quorate_types::lock;

/// Why a snapshot is not installed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InstallError {
    /// The snapshot does not fit, and the node waits for space.
    #[error("the snapshot needs {needed} bytes of free disk space, and {free} are free")]
    NoSpace {
        /// The free space, in bytes.
        free: u64,
        /// The space that the node waits for, in bytes.
        needed: u64,
    },
    /// The snapshot fits only in place of the node's state. The node stops, and copies a state at its start.
    #[error("the disk has no space for two states, so the node gives up its own")]
    GivesUpState,
    /// The snapshot is invalid or unwanted, or the node has failed.
    #[error("{0}")]
    Failed(String),
}

fn stopping<E>(_: E) -> InstallError {
    InstallError::Failed("the node is stopping".to_owned())
}

/// A snapshot that is being loaded. Dropping it discards what has arrived.
#[derive(Debug)]
pub struct Installation {
    shared: Arc<NodeShared>,
    offer: SnapshotOffer,
    /// `None` while a blocking thread works on it, and after a failure.
    loading: Option<Loading>,
}

/// The new store. Its file has a fixed name, so the turn must be dropped after it.
#[derive(Debug)]
struct Loading {
    state: IncomingState,
    turn: OwnedMutexGuard<()>,
}

impl Installation {
    pub(super) async fn begin(
        shared: Arc<NodeShared>,
        offer: SnapshotOffer,
    ) -> Result<Option<Self>, InstallError> {
        // One at a time, because an old and a new leader may both send one.
        let turn = Arc::clone(&shared.installing).lock_owned().await;
        if *shared.gives_up_state.borrow() {
            return Err(InstallError::GivesUpState);
        }
        if !shared.needs_snapshot(offer.from, offer.index).map_err(InstallError::Failed)? {
            return Ok(None);
        }
        let begin = move || {
            // After one snapshot has not fitted, the next ones do not fill the disk again in vain.
            let waits_for_space = shared.space.snapshot_needs.load(Relaxed) > 0;
            if waits_for_space && free_space(&shared) < needed_space(&shared, &offer) {
                return Err(lack_space(&shared, &offer));
            }
            let state = IncomingState::begin(&shared.data, shared.min_free_disk.load(Relaxed))
                .map_err(|error| explain(&shared, &offer, &error))?;
            shared.space.snapshot_needs.store(0, Relaxed);
            Ok(Some(Self { shared, offer, loading: Some(Loading { state, turn }) }))
        };
        blocking(begin).await.map_err(stopping)?
    }

    /// Loads the next chunk. `is_awaited` replaces that of the offer.
    ///
    /// # Errors
    /// If the chunk is damaged or does not fit. The installation has then ended.
    pub async fn load(&mut self, chunk: Bytes, is_awaited: bool) -> Result<(), InstallError> {
        self.offer.is_awaited = is_awaited;
        let mut loading = self.take_loading()?;
        let shared = Arc::clone(&self.shared);
        let offer = self.offer;
        let load = move || match loading.state.load(&chunk) {
            Ok(()) => Ok(loading),
            Err(error) => {
                // The free space is measured without the new store.
                drop(loading.state);
                Err(explain(&shared, &offer, &error))
            }
        };
        self.loading = Some(blocking(load).await.map_err(stopping)??);
        Ok(())
    }

    /// Verifies the snapshot after its last chunk, and waits until it is installed or no longer needed.
    ///
    /// # Errors
    /// Why the node keeps its state.
    pub async fn finish(mut self) -> Result<(), InstallError> {
        let loading = self.take_loading()?;
        let offer = self.offer;
        let prepared = blocking(move || prepare(loading, &offer)).await.map_err(stopping)??;
        let (reply, response) = oneshot::channel();
        self.shared
            .applier
            .send(ApplierJob::Install(Box::new(prepared), reply))
            .map_err(stopping)?;
        response.await.map_err(stopping)?.map_err(InstallError::Failed)
    }

    fn take_loading(&mut self) -> Result<Loading, InstallError> {
        let ended = || InstallError::Failed("the installation has failed before".to_owned());
        self.loading.take().ok_or_else(ended)
    }
}

impl Drop for Installation {
    fn drop(&mut self) {
        if let Some(loading) = self.loading.take() {
            // Freeing gigabytes takes long.
            aside(|| drop(loading));
        }
    }
}

fn prepare(loading: Loading, offer: &SnapshotOffer) -> Result<Prepared, InstallError> {
    let state = loading.state.finish().map_err(|error| InstallError::Failed(error.to_string()))?;
    check_head(&state.head, offer)?;
    Ok(Prepared { from: offer.from, term: offer.term, state, turn: loading.turn })
}

fn check_head(head: &Head, offer: &SnapshotOffer) -> Result<(), InstallError> {
    if head.index != offer.index || head.term != offer.last_term {
        return Err(InstallError::Failed(format!(
            "the snapshot's header states {:?} of {:?}, but it contains {:?} of {:?}",
            offer.index, offer.last_term, head.index, head.term
        )));
    }
    if head.membership.voters.is_empty() {
        return Err(InstallError::Failed("the snapshot names no members".to_owned()));
    }
    Ok(())
}

fn explain(shared: &NodeShared, offer: &SnapshotOffer, error: &LoadError) -> InstallError {
    match error {
        LoadError::NoSpace { .. } => lack_space(shared, offer),
        LoadError::Snapshot(_) | LoadError::Storage(_) => InstallError::Failed(error.to_string()),
    }
}

fn free_space(shared: &NodeShared) -> u64 {
    shared.data.space_beside_state().unwrap_or(0)
}

fn needed_space(shared: &NodeShared, offer: &SnapshotOffer) -> u64 {
    offer.stored_bytes.saturating_add(space_floor(shared.min_free_disk.load(Relaxed)))
}

/// Decides what the node does about a snapshot that does not fit beside its state. It keeps a state
/// whose space would not be enough either: it then still votes, and continues when space is freed.
fn lack_space(shared: &NodeShared, offer: &SnapshotOffer) -> InstallError {
    let free = free_space(shared);
    let needed = needed_space(shared, offer).max(free.saturating_add(1));
    let fits_in_place = shared.data.space_without_state().is_ok_and(|space| space >= needed);
    let status = lock(&shared.status).clone();
    if fits_in_place && offer.permits_giving_up(&status) {
        tracing::warn!(free, needed, "no disk space for two states: giving up this node's state");
        shared.gives_up_state.send_replace(true);
        return InstallError::GivesUpState;
    }
    *lock(&shared.snapshot_refused_at) = shared.clock.now();
    shared.space.snapshot_needs.store(needed, Relaxed);
    InstallError::NoSpace { free, needed }
}

impl SnapshotOffer {
    /// Whether the offer proves that the others commit without the member that has this status, so
    /// that the member may delete its state. The snapshot of a repair names no leader, and never does.
    #[must_use]
    pub fn permits_giving_up(&self, member: &Status) -> bool {
        let is_from_leader = member.leader == Some(self.from) && member.term == self.term;
        // The snapshot's last entry is committed, and this leader has created it.
        let is_committed_without = self.last_term == self.term && self.index > member.last;
        is_from_leader && is_committed_without && !self.is_awaited
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_types::{LogIndex, NodeId, Term};

    #[test]
    fn a_state_is_given_up_only_after_the_others_have_committed_without_the_member() {
        let leader = NodeId::new(2);
        let term = Term::new(5);
        let member =
            Status { term, leader: Some(leader), last: LogIndex::new(20), ..Status::default() };
        let offer = SnapshotOffer {
            from: leader,
            term,
            index: LogIndex::new(21),
            last_term: term,
            stored_bytes: 0,
            is_awaited: false,
        };
        assert!(offer.permits_giving_up(&member));
        for (other, what) in [
            (SnapshotOffer { from: NodeId::ZERO, ..offer }, "a repair"),
            (SnapshotOffer { term: Term::new(4), last_term: Term::new(4), ..offer }, "deposed"),
            (SnapshotOffer { last_term: Term::new(4), ..offer }, "no commit in its term"),
            (SnapshotOffer { index: member.last, ..offer }, "the member may have counted"),
            (SnapshotOffer { is_awaited: true, ..offer }, "the quorum waits"),
        ] {
            assert!(!other.permits_giving_up(&member), "{what}");
        }
    }
}
