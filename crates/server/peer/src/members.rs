//! A node that missed its own removal learns of it from its peers: they end its streams, and refuse
//! its handshakes with a marker in the metadata.

use std::{pin::pin, sync::Arc};

use tokio::{select, sync::mpsc};
use tonic::Status;

use quorate_proto::raft::v1::Identity;
use quorate_replica::Directory;
use quorate_types::{ClusterId, NodeId};

/// The metadata key of the marker. Its value is the id of the cluster.
const REMOVED_METADATA: &str = "quorate-removed-from";

/// Refuses a former member, whichever node it meant to reach: it may know only outdated addresses.
pub(crate) fn refuse_removed(directory: &Directory, caller: &Identity) -> Result<(), Status> {
    let from = NodeId::new(caller.from_node);
    let cluster =
        directory.cluster_id().filter(|ours| ClusterId::parse(&caller.cluster_id) == Some(*ours));
    let Some(cluster) = cluster else { return Ok(()) };
    if !directory.has_left(from) {
        return Ok(());
    }
    let mut refusal = Status::failed_precondition(format!("node {from} was removed"));
    let value = cluster.to_string().parse().expect("a UUID is plain ASCII");
    refusal.metadata_mut().insert(REMOVED_METADATA, value);
    Err(refusal)
}

/// Whether a refused handshake reports that this node was removed from its own cluster.
pub(crate) fn is_removal(directory: &Directory, refusal: &Status) -> bool {
    let mark = refusal.metadata().get(REMOVED_METADATA);
    let cluster = mark.and_then(|value| ClusterId::parse(value.to_str().ok()?));
    cluster.is_some() && cluster == directory.cluster_id()
}

/// Runs the reader of a stream, and ends the stream once its sender has left.
pub(crate) async fn run_until_removed<T>(
    directory: Arc<Directory>,
    sender: Option<NodeId>,
    responses: mpsc::Sender<Result<T, Status>>,
    reader: impl Future<Output = ()>,
) {
    let mut reader = pin!(reader);
    let mut changes = directory.watch();
    select! {
        biased;
        () = &mut reader => return,
        _ = changes.wait_for(|()| sender.is_some_and(|node| directory.has_left(node))) => {}
    }
    // A peer that reads no responses loses its connection anyway.
    let _ = responses.try_send(Err(Status::unavailable("the sender was removed")));
    reader.await;
}
