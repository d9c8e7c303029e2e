//! What a running node does for its own replacement (decision 60): before one, it records the members
//! that it would have to ask; after one, it deletes the files of its predecessor.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
};

use tokio::time::sleep;

use crate::Server;
use quorate_metrics::Metrics;
use quorate_peer::PeerTransport;
use quorate_proto::{cluster::v1::RemoveMemberRequest, command::v1::command::Op};
use quorate_replica::{Handle, succession::has_taken_over};
use quorate_runtime::{Clock, aside, blocking};
use quorate_storage::{DataDir, KnownMembers, Succession, recent_repairs, record_repair};
use quorate_types::{Duration, Incarnation, NodeId, backoff};

/// The delay before a failed step is repeated doubles between these bounds.
const RETRY_DELAY_MIN: Duration = Duration::from_millis(500);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(60);

/// Starts these tasks for the data directory at `path`. `given` is the id in the settings.
pub(crate) fn spawn(server: &Server, path: &Path, given: NodeId) {
    let scope = &server.leaving;
    let node = server.handle();
    let peers = &server.transport;
    scope.spawn("known members", record_members(node.clone(), path.into(), given));
    scope.spawn("unused successor", withdraw_request(node.clone(), path.into()));
    scope.spawn("predecessor", delete_predecessor(node.clone(), Arc::clone(peers), path.into()));
}

/// Counts a repair of the data directory at `path`, also in that directory.
pub(crate) fn count_repair(metrics: &Metrics, path: &Path, kind: &'static str) {
    let now = Clock::start().wall();
    metrics.record_repair(kind);
    if let Err(error) = record_repair(path, now) {
        tracing::warn!(%error, "could not record a repair");
    }
    metrics.set_recent_repairs(recent_repairs(path, now).len());
}

/// Keeps the file `members` current.
async fn record_members(node: Handle, path: PathBuf, given: NodeId) {
    let directory = node.directory();
    let own_id = node.directory().node_id;
    let mut recorded = KnownMembers::read(&path).unwrap_or_default();
    let mut known = KnownMembers { former_ids: DataDir::former_ids(&path), ..recorded.clone() };
    known.former_ids.extend(Some(given).filter(|id| !id.is_zero() && *id != own_id));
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

/// Removes the successor that this node has asked for, if its log was readable again before the answer.
async fn withdraw_request(node: Handle, path: PathBuf) {
    let Ok(Some(request)) = Succession::read(&path) else { return };
    let directory = node.directory();
    let disk = Some(request.disk);
    if !request.node_id.is_zero() || request.disk == directory.incarnation {
        return;
    }
    let mut changes = directory.watch();
    loop {
        let roster = directory.roster();
        let unused =
            roster.members().find(|member| Incarnation::parse(&member.incarnation) == disk);
        if let Some(node_id) = unused.map(|member| member.node_id) {
            tracing::warn!(successor = node_id, "removing a successor that is not needed");
            let remove = Op::RemoveMember(RemoveMemberRequest { node_id, ..Default::default() });
            if node.propose(remove, None).await.is_ok() {
                return;
            }
            sleep(RETRY_DELAY_MIN).await;
        } else if changes.changed().await.is_err() {
            return;
        }
    }
}

/// Deletes the predecessor's files once this node has taken over and its state is verified.
async fn delete_predecessor(node: Handle, peers: Arc<PeerTransport>, path: PathBuf) {
    let directory = node.directory();
    let mut changes = directory.watch();
    let mut failures = 0;
    while !DataDir::predecessor_folders(&path).is_empty() {
        // The directory owns the sender, so the channel stays open.
        let _ = changes.wait_for(|()| has_taken_over(&directory.roster(), directory.node_id)).await;
        match verify_and_delete(&node, &peers, &path).await {
            Ok(()) => {
                tracing::warn!(
                    "repaired the log: this successor has taken over, and the old files are deleted"
                );
                aside(|| count_repair(node.metrics(), &path, "successor"));
                return;
            }
            Err(reason) => {
                tracing::warn!(reason, "keeping the old files in damaged/")
            }
        }
        sleep(backoff::doubled(RETRY_DELAY_MIN, failures, RETRY_DELAY_MAX)).await;
        failures += 1;
    }
}

async fn verify_and_delete(
    node: &Handle,
    peers: &Arc<PeerTransport>,
    path: &Path,
) -> Result<(), String> {
    let scrub = node.scrub(peers).await.map_err(|refusal| refusal.message)?;
    if !scrub.equal_node_ids.contains(&node.directory().node_id.value()) {
        return Err("no scrub has found this node's state equal to another".to_owned());
    }
    let folders = DataDir::predecessor_folders(path);
    let removed = blocking(move || folders.iter().try_for_each(fs::remove_dir_all)).await;
    removed.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
}
