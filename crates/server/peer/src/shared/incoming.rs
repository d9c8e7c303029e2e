//! Which snapshot this node is receiving. There is at most one: an old and a new leader may both
//! send one, and one is enough.

use std::sync::{Arc, Mutex};

use tokio_util::sync::CancellationToken;

use quorate_replica::SnapshotOffer;
use quorate_types::{LogIndex, NodeId, Term, lock};

/// Another node's snapshot is in progress.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("already receiving a snapshot up to index {index} from node {from}")]
pub(crate) struct Busy {
    pub(crate) index: LogIndex,
    from: NodeId,
}

#[derive(Debug)]
struct Transfer {
    from: NodeId,
    term: Term,
    index: LogIndex,
    replaced: CancellationToken,
}

/// The snapshot that is being received, if any.
#[derive(Debug, Default)]
pub(crate) struct IncomingSnapshots(Mutex<Option<Arc<Transfer>>>);

impl IncomingSnapshots {
    /// Whether a snapshot is being received or installed.
    pub(crate) fn is_busy(&self) -> bool {
        lock(&self.0).is_some()
    }

    /// Begins the transfer of an offer of the node `from`, and cancels a transfer that it replaces.
    pub(crate) fn enter(&self, from: NodeId, offer: &SnapshotOffer) -> Result<Turn<'_>, Busy> {
        let mut current = lock(&self.0);
        if let Some(earlier) = &*current {
            // Between snapshots of one sender, the newest request wins. If that of a new leader won
            // too, no snapshot could take longer than a term. But a deposed leader does not know
            // that the quorum waits, and keeps its rate limit.
            let yields = earlier.from == from || (offer.is_awaited && earlier.term < offer.term);
            if !yields {
                return Err(Busy { index: earlier.index, from: earlier.from });
            }
            earlier.replaced.cancel();
        }
        let replaced = CancellationToken::new();
        let transfer = Arc::new(Transfer { from, term: offer.term, index: offer.index, replaced });
        *current = Some(Arc::clone(&transfer));
        Ok(Turn { incoming: self, transfer })
    }
}

/// The right to receive a snapshot, until it is dropped or replaced.
#[derive(Debug)]
pub(crate) struct Turn<'a> {
    incoming: &'a IncomingSnapshots,
    transfer: Arc<Transfer>,
}

impl Turn<'_> {
    /// Waits until another transfer has replaced this one.
    pub(crate) async fn replaced(&self) {
        self.transfer.replaced.cancelled().await;
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        lock(&self.incoming.0).take_if(|current| Arc::ptr_eq(current, &self.transfer));
    }
}
