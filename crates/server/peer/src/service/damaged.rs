//! Sends a copy of the state to a member that has lost its own (decision 60).
//!
//! The caller has no token. It proves that it is the member with the id of its disk, and with its
//! certificate if peers use TLS.

use std::sync::Arc;

use tokio::{
    sync::{OwnedSemaphorePermit, mpsc},
    time::sleep,
};
use tonic::Status;

use crate::{inbox::Inbox, shared::TransportShared};
use quorate_proto::raft::v1::{CopyStateRequest, CopyStateResponse, Identity};
use quorate_replica::{Directory, Handle};
use quorate_runtime::boxed;
use quorate_state_machine::SnapshotWriter;
use quorate_types::{ClusterId, Duration, Incarnation, NodeId};

/// The most copies of the state that a node sends at once.
pub(crate) const COPIES_MAX: usize = 2;
/// How long a chunk waits for its receiver. Its view delays erasures meanwhile.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(30);

/// The identity of a caller of this cluster.
fn check_cluster<'a>(
    directory: &Directory,
    identity: Option<&'a Identity>,
) -> Result<&'a Identity, Status> {
    let ours = directory.cluster_id();
    identity
        .filter(|identity| ours.is_some() && ClusterId::parse(&identity.cluster_id) == ours)
        .ok_or_else(|| Status::failed_precondition("this node belongs to another cluster"))
}

/// Refuses a caller that has not shown the disk of a member. Only a removal is final.
fn check_member(directory: &Directory, identity: &Identity) -> Result<(), Status> {
    let roster = directory.roster();
    let node = NodeId::new(identity.from_node);
    if roster.is_removed(node) {
        return Err(Status::not_found(format!(
            "node {node} was removed from the cluster: delete its data directory"
        )));
    }
    let registered = roster.get(node).and_then(|member| Incarnation::parse(&member.incarnation));
    if registered.is_none() || registered != Incarnation::parse(&identity.incarnation) {
        return Err(Status::failed_precondition(format!(
            "node {node} is not registered with this disk"
        )));
    }
    Ok(())
}

fn running(inbox: &dyn Inbox) -> Result<&Handle, Status> {
    inbox.node().ok_or_else(|| Status::unavailable("the node is not running"))
}

/// Whether another node leads, and has a better state to offer. With a stale copy, the caller would
/// need a snapshot next, and give up its state again.
fn is_left_behind(node: &Handle) -> bool {
    let status = node.status();
    let follows = status.leader_id != 0 && status.leader_id != status.node_id;
    follows && (!status.problem.is_empty() || status.catch_up_needs_bytes > 0)
}

/// Begins to send this node's state, at the rate of snapshots unless there is no leader.
pub(crate) fn copy_state(
    shared: &Arc<TransportShared>,
    inbox: &dyn Inbox,
    request: &CopyStateRequest,
    permit: OwnedSemaphorePermit,
) -> Result<mpsc::Receiver<Result<CopyStateResponse, Status>>, Status> {
    let identity = check_cluster(&shared.directory, request.identity.as_ref())?;
    check_member(&shared.directory, identity)?;
    let node = running(inbox)?.clone();
    if node.state_difference().is_some() {
        return Err(Status::unavailable("its state differs from that of the others"));
    }
    if is_left_behind(&node) {
        return Err(Status::unavailable("it does not keep up with its leader"));
    }
    let view = node.view();
    let index = view.head().map_err(|error| Status::unavailable(error.to_string()))?.index;
    if index.value() < request.min_index {
        return Err(Status::unavailable(format!("it has applied only {index} entries")));
    }
    tracing::info!(peer = identity.from_node, %index, "sending the state to a member that has lost its own");
    let mut chunks = SnapshotWriter::new(Arc::clone(view.reader()));
    let (sender, receiver) = mpsc::channel(2);
    let paced = Arc::clone(shared);
    shared.tasks.spawn(boxed(shared.stop.clone().run_until_cancelled_owned(async move {
        let _permit = permit;
        while let Ok((Some(chunk), rest)) =
            quorate_runtime::blocking(move || (chunks.next(), chunks)).await
        {
            chunks = rest;
            if let (Ok(chunk), Some(_)) = (&chunk, node.leader()) {
                sleep(paced.pace_snapshot(chunk.len())).await;
            }
            let response = chunk.map(|chunk| CopyStateResponse { chunk });
            let response = response.map_err(|_| Status::unavailable("it cannot read its state"));
            if sender.send_timeout(response, CHUNK_TIMEOUT).await.is_err() {
                return;
            }
        }
    })));
    Ok(receiver)
}
