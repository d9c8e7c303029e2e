//! Records the other members' addresses, so that a later start can ask them for a lost state.

use std::path::PathBuf;

use quorate_replica::Handle;
use quorate_runtime::blocking;
use quorate_storage::KnownMembers;

/// Keeps the file `members` in the data directory at `path` current.
pub(super) async fn record(node: Handle, path: PathBuf) {
    let directory = node.directory();
    let own_id = directory.node_id;
    let mut recorded = KnownMembers::read(&path).unwrap_or_default();
    let mut known = recorded.clone();
    let mut changes = directory.watch();
    loop {
        if directory.roster().get(own_id).is_some() {
            let peers = directory.peers();
            let others = peers.iter().filter(|(id, _)| **id != own_id);
            known.peers = others.map(|(id, peer)| (*id, peer.peer_address.clone())).collect();
        }
        if known != recorded {
            recorded = known.clone();
            let known = known.clone();
            let path = path.clone();
            if let Ok(Err(error)) = blocking(move || known.write(&path)).await {
                tracing::warn!(%error, "cannot record the addresses of the members");
            }
        }
        if changes.changed().await.is_err() {
            return;
        }
    }
}
