//! Helps a member that cannot start: gives it a successor, or a copy of the state (decision 60).
//!
//! The caller has no token. It proves that it is the member with the id of its disk, and with its
//! certificate if peers use TLS. A member that responds is never replaced.

use std::sync::Arc;

use tokio::{
    sync::{OwnedSemaphorePermit, mpsc},
    time::{Instant, sleep},
};
use tonic::Status;

use crate::{calls, inbox::Inbox, shared::TransportShared};
use quorate_proto::{
    command::v1::{command::Op, outcome},
    raft::v1::{CopyStateRequest, CopyStateResponse, Identity, JoinResponse, ReplaceSelfRequest},
    status::from_refusal,
};
use quorate_replica::{
    Directory, Handle,
    succession::{self, Objection, Plan},
};
use quorate_runtime::boxed;
use quorate_state_machine::{SnapshotWriter, validate};
use quorate_types::{ClusterId, Duration, NodeId};

/// The most copies of the state that a node sends at once.
pub(crate) const COPIES_MAX: usize = 2;
/// The time limit for the quorum, and again for the member's status and the replacement together.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(3);
/// The time limit for the status of the member that is to be replaced.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a chunk waits for its receiver. Its view delays erasures meanwhile.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(30);

fn refuse(objection: Objection) -> Status {
    match objection {
        Objection::Removed(_) => Status::not_found(objection.to_string()),
        _ => Status::failed_precondition(objection.to_string()),
    }
}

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

fn running(inbox: &dyn Inbox) -> Result<&Handle, Status> {
    inbox.node().ok_or_else(|| Status::unavailable("the node is not running"))
}

/// Replaces the caller with a successor that has its new disk.
pub(crate) async fn replace(
    shared: &TransportShared,
    inbox: &dyn Inbox,
    request: &ReplaceSelfRequest,
) -> Result<JoinResponse, Status> {
    let old = NodeId::new(check_cluster(&shared.directory, request.identity.as_ref())?.from_node);
    let node = running(inbox)?;
    node.read_barrier(Some(Instant::now() + QUORUM_TIMEOUT)).await.map_err(|refusal| {
        Status::unavailable(format!("the other members have no quorum ({})", refusal.message))
    })?;
    let roster = node.view().roster().map_err(|error| Status::unavailable(error.to_string()))?;
    let Plan { replace, join } = succession::decide(&roster, request).map_err(refuse)?;
    if let Some(replace) = replace {
        let replace = Op::ReplaceMember(replace);
        let began = Instant::now();
        validate(&replace)
            .and_then(|()| validate(&Op::Join(join.clone())))
            .map_err(from_refusal)?;
        if let Some(link) = shared.link(old)
            && calls::node_status(&shared.directory, &link, began + STATUS_TIMEOUT).await.is_ok()
        {
            return Err(Status::failed_precondition(format!("node {old} is running")));
        }
        let outcome = node.propose(replace, Some(began + QUORUM_TIMEOUT)).await;
        if let Some(outcome::Result::Refusal(refusal)) = outcome.map_err(from_refusal)?.result {
            return Err(Status::failed_precondition(refusal.message));
        }
        tracing::warn!(peer = %old, successor = join.node_id, "replacing a member whose log is damaged");
    }
    inbox.join(join).await.map_err(|refusal| Status::unavailable(refusal.message))
}

/// Begins to send this node's state, at the rate of snapshots unless there is no leader.
pub(crate) fn copy_state(
    shared: &Arc<TransportShared>,
    inbox: &dyn Inbox,
    request: &CopyStateRequest,
    permit: OwnedSemaphorePermit,
) -> Result<mpsc::Receiver<Result<CopyStateResponse, Status>>, Status> {
    let identity = check_cluster(&shared.directory, request.identity.as_ref())?;
    succession::member(&shared.directory.roster(), identity).map_err(refuse)?;
    let node = running(inbox)?.clone();
    if node.state_difference().is_some() {
        return Err(Status::unavailable("its state differs from that of the others"));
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
