//! The server side of a peer's streams: delivers messages to the node.

use std::sync::Arc;

use tokio::{select, sync::mpsc, time::sleep};
use tonic::{Status, Streaming};
use tracing::{debug, warn};

use crate::{
    faults::Flow,
    inbox::Inbox,
    responses::{AppendResult, Kind},
    shared::TransportShared,
};
use quorate_net::Caller;
use quorate_proto::raft::v1::{AppendEntriesRequest, ForwardRequest, ForwardResponse, Identity};
use quorate_replica::wire::raft as wire;
use quorate_types::{Duration, NodeId};

/// The maximum number of queued responses per stream. Responses to appends are cumulative, so the
/// next one makes up for a lost one.
pub(crate) const RESPONSES_MAX: usize = 4096;

/// How long a stream still delivers responses after its last request. They are cumulative, so no
/// count says when the last one has left.
const LINGER: Duration = Duration::from_secs(2);

/// Reads one stream of appends or heartbeats until it ends. `named` is the node that opened it
/// according to its metadata.
pub(crate) async fn appends(
    shared: Arc<TransportShared>,
    inbox: Arc<dyn Inbox>,
    named: Option<NodeId>,
    connection: Caller,
    mut requests: Streaming<AppendEntriesRequest>,
    responses: mpsc::Sender<AppendResult>,
) {
    let Some(first) = next(&shared, named, &mut requests).await else { return };
    let from = match shared.directory.check(first.identity.as_ref()).map_err(String::from) {
        Ok(from) => from,
        Err(reason) => {
            refuse(&shared, &*inbox, first.identity.as_ref(), reason, &responses).await;
            return;
        }
    };
    connection.authenticate();
    if shared.rejects(from, Flow::From) {
        return;
    }
    let kind = if first.heartbeat { Kind::Heartbeats } else { Kind::Entries };
    let number = shared.response_streams.open_append(from, kind, responses.clone());
    let mut request = first;
    loop {
        let sender = request.identity.as_ref().map(|identity| identity.from_node);
        let parsed = if sender == Some(from.value()) {
            wire::append_request_from_pb(&request).map_err(|error| error.to_string())
        } else {
            Err(format!("the stream of node {from} contains a message from another node"))
        };
        match parsed {
            Ok(message) => shared.deliver(&inbox, from, message),
            Err(reason) => {
                refuse(&shared, &*inbox, request.identity.as_ref(), reason, &responses).await;
                break;
            }
        }
        match next_or_linger(&shared, from, &mut requests).await {
            Some(next) => request = next,
            None => break,
        }
    }
    shared.response_streams.close_append(from, kind, number);
}

/// Sends the reason why this stream is no longer read; the stream then ends.
async fn refuse(
    shared: &TransportShared,
    inbox: &dyn Inbox,
    identity: Option<&Identity>,
    reason: String,
    responses: &mpsc::Sender<AppendResult>,
) {
    let from = NodeId::new(identity.map_or(0, |identity| identity.from_node));
    // A successor listens at its predecessor's address, to which the leader still sends for a while.
    let directory = &shared.directory;
    let peers = shared.directory.peers();
    let meant = identity
        .map(|identity| NodeId::new(identity.to_node))
        .filter(|to| *to != directory.node_id);
    let was_here =
        |to| peers.get(&to).is_none_or(|peer| peer.peer_address == directory.peer_address);
    if !meant.is_some_and(was_here) && shared.should_log(from.value(), &reason) {
        warn!(node = %shared.directory.node_id, peer = %from, reason, "append rejected");
    }
    let mut response = wire::append_refusal_to_pb(shared.directory.identity(from), reason);
    response.term = inbox.status().term;
    // If the peer has already left, there is no receiver.
    let _ = responses.send(Ok(response)).await;
}

/// Reads forwarded requests until the stream ends. The first message was already checked.
pub(crate) async fn forwards(
    shared: Arc<TransportShared>,
    inbox: Arc<dyn Inbox>,
    from: NodeId,
    first: ForwardRequest,
    mut requests: Streaming<ForwardRequest>,
    responses: mpsc::Sender<ForwardResponse>,
) {
    let number = shared.response_streams.open_forward(from, responses);
    let mut request = first;
    loop {
        request.identity = None;
        if request != ForwardRequest::default() {
            match &shared.options.lab {
                None => inbox.forwarded(from, request),
                Some(lab) => lab.forwarded(&inbox, from, request),
            }
        }
        match next_or_linger(&shared, from, &mut requests).await {
            Some(next) => request = next,
            None => break,
        }
    }
    shared.response_streams.close_forward(from, number);
}

/// The next message; `None` if the stream ends or breaks, the transport stops, or the lab cuts the
/// link to the sender.
pub(crate) async fn next<T>(
    shared: &TransportShared,
    from: Option<NodeId>,
    requests: &mut Streaming<T>,
) -> Option<T> {
    receive(shared, from, requests.message()).await
}

/// As [`next`], but reports the orderly end of the requests only after [`LINGER`].
async fn next_or_linger<T>(
    shared: &TransportShared,
    from: NodeId,
    requests: &mut Streaming<T>,
) -> Option<T> {
    let message = async {
        let message = requests.message().await?;
        if message.is_none() {
            sleep(LINGER).await;
        }
        Ok(message)
    };
    receive(shared, Some(from), message).await
}

async fn receive<T>(
    shared: &TransportShared,
    from: Option<NodeId>,
    message: impl Future<Output = Result<Option<T>, Status>>,
) -> Option<T> {
    let message = async {
        let from = match from {
            Some(from) if shared.options.lab.is_some() => from,
            _ => return Some(message.await),
        };
        select! {
            () = shared.cut(from, Flow::From) => None,
            message = message => Some(message),
        }
    };
    match shared.stop.run_until_cancelled(message).await?? {
        Ok(message) => message,
        Err(status) => {
            debug!(node = %shared.directory.node_id, %status, "stream broke");
            None
        }
    }
}
