//! Unary calls to a peer over its control connection: votes, requests to start an election, status,
//! and the messages of repairs.

use std::sync::Arc;

use prost::Message as _;
use tokio::time::{Instant as Deadline, timeout, timeout_at};
use tonic::{Status, transport::Channel};
use tracing::debug;

use quorate_proto::{
    cluster::v1::NodeStatus,
    raft::v1::{NodeStatusRequest, RepairRequest},
};
use quorate_raft::{Message, VoteRequest};
use quorate_replica::{Directory, wire::raft as wire};
use quorate_types::{Duration, NodeId};

use crate::{
    channel::{client, text},
    faults::{Flow, Kind, MessagePath},
    inbox::Inbox,
    link::Link,
    shared::TransportShared,
};

/// The time limit of a call, beyond any time for the peer's disk.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a voter may take to write its vote to disk. A candidate with a slow disk waits about as long.
pub(crate) const VOTE_TIMEOUT: Duration = Duration::from_secs(12);
/// Repairs leave this many of a link's permits for votes.
const VOTE_PERMITS: usize = 4;

/// Starts a call for a vote request or a request to start an election. Returns `false` if it
/// cannot be sent.
pub(crate) fn send(shared: &Arc<TransportShared>, to: NodeId, message: Message) -> bool {
    let started = shared.started.load();
    let (Some(started), Some(link)) = (started.as_ref(), shared.link(to)) else { return false };
    let Some(channel) = link.control() else { return false };
    let Ok(permit) = Arc::clone(&link.calls).try_acquire_owned() else { return false };

    let shared = Arc::clone(shared);
    let inbox = Arc::clone(&started.inbox);
    let tasks = shared.tasks.clone();
    let stop = shared.stop.clone();
    let limit = match &message {
        Message::VoteRequest(request) if !request.pre_vote => CALL_TIMEOUT + VOTE_TIMEOUT,
        _ => CALL_TIMEOUT,
    };
    let call = async move {
        let outcome = timeout(limit, call(&shared, &inbox, to, message, channel));
        let outcome = outcome.await.unwrap_or_else(|_| Err("no response".to_owned()));
        if let Err(reason) = outcome {
            debug!(peer = %to, reason, "call failed");
        }
        drop(permit);
    };
    tasks.spawn_on(async move { stop.run_until_cancelled(call).await }, &started.runtime);
    true
}

async fn call(
    shared: &TransportShared,
    inbox: &Arc<dyn Inbox>,
    to: NodeId,
    message: Message,
    channel: Channel,
) -> Result<(), String> {
    match message {
        Message::VoteRequest(request) => {
            let vote = vote(shared, to, &request, channel).await?;
            shared.deliver(inbox, to, vote);
        }
        Message::TimeoutNow(order) => {
            let directory = &shared.directory;
            let identity = directory.identity(to);
            let own_id = directory.node_id;
            let order = wire::timeout_now_to_pb(identity, own_id, &order);
            let response =
                client(channel).timeout_now(order).await.map_err(|error| text(&error))?;
            if !response.into_inner().accepted {
                return Err("it does not start an election".to_owned());
            }
        }
        _ => unreachable!("only votes and orders to campaign are calls"),
    }
    Ok(())
}

async fn vote(
    shared: &TransportShared,
    to: NodeId,
    request: &VoteRequest,
    channel: Channel,
) -> Result<Message, String> {
    let identity = shared.directory.identity(to);
    let me = shared.directory.node_id;
    let call = wire::vote_request_to_pb(identity, me, request);
    let answer = client(channel).request_vote(call).await.map_err(|error| text(&error))?;
    let answer = answer.into_inner();
    // The term of a node outside the cluster has no meaning here.
    shared.expect(to, answer.identity.as_ref())?;
    if !answer.vote_granted {
        debug!(node = %me, peer = %to, reason = answer.reason, "vote refused");
    }
    Ok(Message::VoteResponse(wire::vote_response_from_pb(&answer, request.call)))
}

/// Requests a peer's status.
pub(crate) async fn node_status(
    directory: &Directory,
    link: &Link,
    deadline: Deadline,
) -> Result<NodeStatus, String> {
    let peer = link.peer;
    let channel = link.control().ok_or_else(|| {
        let failing =
            directory.failing_links().into_iter().find(|link| link.node_id == peer.value());
        let reason = failing.map(|failing| format!(": {}", failing.reason));
        format!("no connection to node {peer}{}", reason.unwrap_or_default())
    })?;
    let request = NodeStatusRequest { identity: Some(directory.identity(peer)) };
    let mut client = client(channel);
    let Ok(response) = timeout_at(deadline, client.node_status(request)).await else {
        return Err(format!("no response from node {peer} in time"));
    };
    let response = response.map_err(|status| text(&status))?.into_inner();
    NodeStatus::decode(response.status)
        .map_err(|error| format!("malformed status from node {peer}: {error}"))
}

/// Starts the call for a message of a repair, unless the peer is not connected or has too many. A page
/// is small enough not to delay a heartbeat, and the replica repeats what is lost.
pub(crate) fn send_repair(shared: &Arc<TransportShared>, to: NodeId, mut message: RepairRequest) {
    let started = shared.started.load();
    let (Some(started), Some(link)) = (started.as_ref(), shared.link(to)) else { return };
    if link.calls.available_permits() <= VOTE_PERMITS {
        return;
    }
    let Some(channel) = link.control() else { return };
    let Ok(permit) = Arc::clone(&link.calls).try_acquire_owned() else { return };
    message.identity = Some(shared.directory.identity(to));
    let context = Arc::clone(shared);
    let call = async move {
        if context.hold(MessagePath::to(to, Kind::Control)).await
            && let Ok(Err(status)) = timeout(CALL_TIMEOUT, client(channel).repair(message)).await
        {
            debug!(peer = %to, reason = text(&status), "message of a repair not delivered");
        }
        drop(permit);
    };
    shared.tasks.spawn_on(shared.stop.clone().run_until_cancelled_owned(call), &started.runtime);
}

/// Delivers a member's message of a repair.
pub(crate) async fn receive_repair(
    shared: &TransportShared,
    inbox: &dyn Inbox,
    message: RepairRequest,
) -> Result<(), Status> {
    let from = shared.directory.check(message.identity.as_ref());
    let from = from.map_err(Status::failed_precondition)?;
    let is_kept = shared.hold(MessagePath::from(from, Kind::Control)).await;
    if !is_kept || shared.rejects(from, Flow::From) {
        return Err(Status::unavailable("the lab cut the link"));
    }
    inbox.repair(from, message);
    Ok(())
}
