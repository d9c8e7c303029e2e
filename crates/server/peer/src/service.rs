//! `raft.v1.RaftService`: checks the sender of each message, and delivers messages of members to
//! the node.
//!
//! Nodes outside the cluster get a truthful response but have no effect. This module does not
//! interpret the requests; the Raft core does.

mod damaged;

use std::sync::Arc;

use prost::Message as _;
use tokio::{
    sync::{Semaphore, mpsc},
    time::timeout,
};
use tokio_stream::{Stream, StreamExt as _, wrappers::ReceiverStream};
use tonic::{Request, Response, Status, Streaming};
use tracing::{debug, warn};

use quorate_net::Caller;
use quorate_proto::raft::v1::{
    AppendEntriesRequest, AppendEntriesResponse, AwaitCallbacksRequest, AwaitCallbacksResponse,
    CheckFounderRequest, CheckFounderResponse, CopyStateRequest, CopyStateResponse, ForwardRequest,
    ForwardResponse, HandshakeRequest, HandshakeResponse, Identity, InstallSnapshotRequest,
    InstallSnapshotResponse, JoinRequest, JoinResponse, NodeStatusRequest, NodeStatusResponse,
    RepairRequest, RepairResponse, ReplaceSelfRequest, ReplaceSelfResponse, RequestVoteRequest,
    RequestVoteResponse, ScrubStepRequest, ScrubStepResponse, ServeReadRequest, ServeReadResponse,
    SummarizeStateRequest, SummarizeStateResponse, TimeoutNowRequest, TimeoutNowResponse,
    TunnelRequest, TunnelResponse, raft_service_server::RaftService,
};
use quorate_proto::status::from_refusal;
use quorate_raft::Message;
use quorate_replica::wire::raft as wire;
use quorate_runtime::boxed;
use quorate_types::{Duration, NodeId, lock};

use crate::{
    batch::Batches,
    dial::{
        handshake::{learn_client_address, obsolete_peer},
        tunnel::{self, Responses},
    },
    faults::{Flow, Kind, MessagePath},
    inbound::{self, RESPONSES_MAX},
    inbox::Inbox,
    lanes::NODE_METADATA,
    members, serve_read,
    shared::{CLUSTER_ID_METADATA, TransportShared},
    snapshot::receive,
};

/// How long a voter may take for a pre-vote, which it does not write to disk.
const PRE_VOTE_TIMEOUT: Duration = Duration::from_secs(2);

/// The server side of [`crate::PeerTransport`].
#[derive(Clone, Debug)]
pub(crate) struct PeerService {
    shared: Arc<TransportShared>,
    /// The copies of the state that may still be sent at once.
    copies: Arc<Semaphore>,
}

impl PeerService {
    pub(crate) fn new(shared: Arc<TransportShared>) -> Self {
        Self { shared, copies: Arc::new(Semaphore::new(damaged::COPIES_MAX)) }
    }

    /// The node, if it is running.
    fn inbox(&self) -> Result<Arc<dyn Inbox>, Status> {
        match self.shared.started.load().as_ref() {
            Some(started) => Ok(Arc::clone(&started.inbox)),
            None => Err(Status::unavailable("the node is not running")),
        }
    }

    /// This node's identity in a response to `identity`.
    fn identity(&self, to: Option<&Identity>) -> Identity {
        self.shared.directory.identity(NodeId::new(to.map_or(0, |to| to.from_node)))
    }

    /// Authenticates the connection of a request with the identity of a member.
    fn recognize<T>(&self, request: &Request<T>, identity: Option<&Identity>) {
        let connection = connection(request);
        if connection.is_budgeted() && self.shared.directory.check(identity).is_ok() {
            connection.authenticate();
        }
    }

    /// Logs a rejection. Its status names this cluster, because a caller stops at once only if its own
    /// cluster rejects it.
    fn reject_handshake(&self, identity: &Identity, reason: String) -> Status {
        let directory = &self.shared.directory;
        let me = directory.node_id;
        if self.shared.should_log(identity.from_node, &reason) {
            warn!(node = %me, peer = identity.from_node, reason, "handshake rejected");
        }
        let mut refusal = Status::failed_precondition(reason);
        if let Some(cluster) = directory.cluster_id() {
            let value = cluster.to_string().parse().expect("a UUID is plain ASCII");
            refusal.metadata_mut().insert(CLUSTER_ID_METADATA, value);
        }
        refusal
    }

    async fn vote(
        &self,
        inbox: &Arc<dyn Inbox>,
        request: &RequestVoteRequest,
    ) -> Result<RequestVoteResponse, Status> {
        if !self.shared.directory.may_vote() {
            return Err(Status::unavailable(
                "this node waits for its first contact with the others",
            ));
        }
        let identity = self.identity(request.identity.as_ref());
        let parked = self.shared.votes.park();
        let checked = self.shared.directory.check(request.identity.as_ref()).map_err(String::from);
        let parsed = checked.and_then(|from| {
            wire::vote_request_from_pb(request, parked.call)
                .map(|vote| (from, vote))
                .map_err(|error| error.to_string())
        });
        let (from, vote) = match parsed {
            Ok(parsed) => parsed,
            Err(reason) => {
                debug!(node = %self.shared.directory.node_id, reason, "vote request rejected");
                let term = inbox.status().term;
                let pre_vote = request.pre_vote;
                let identity = Some(identity);
                return Ok(RequestVoteResponse {
                    identity,
                    term,
                    vote_granted: false,
                    pre_vote,
                    reason,
                    ..RequestVoteResponse::default()
                });
            }
        };
        if self.shared.rejects(from, Flow::From) {
            return Err(cut());
        }
        let limit = if vote.pre_vote { PRE_VOTE_TIMEOUT } else { crate::calls::VOTE_TIMEOUT };
        self.shared.deliver(inbox, from, Message::VoteRequest(vote));
        let mut parked = parked;
        let response = timeout(limit, &mut parked.answer);
        match self.shared.stop.run_until_cancelled(response).await {
            Some(Ok(Ok(vote))) => Ok(wire::vote_response_to_pb(identity, &vote)),
            None => Err(Status::unavailable("the node is shutting down")),
            // Not a refusal: the vote may still be written to disk.
            _ => Err(Status::deadline_exceeded("the vote was not decided in time")),
        }
    }
}

/// The connection of a request. It leaves the budget of unknown callers with a member's identity.
fn connection<T>(request: &Request<T>) -> Caller {
    request.extensions().get().cloned().unwrap_or_default()
}

/// The status for a peer that the lab has cut off.
fn cut() -> Status {
    Status::unavailable("the lab cut the link")
}

#[tonic::async_trait]
impl RaftService for PeerService {
    type AppendEntriesStream = ReceiverStream<Result<AppendEntriesResponse, Status>>;
    type InstallSnapshotStream = ReceiverStream<Result<InstallSnapshotResponse, Status>>;
    type AwaitCallbacksStream = Responses<AwaitCallbacksResponse>;
    type TunnelStream = Responses<TunnelResponse>;
    type CopyStateStream = ReceiverStream<Result<CopyStateResponse, Status>>;
    type ForwardStream =
        std::pin::Pin<Box<dyn Stream<Item = Result<ForwardResponse, Status>> + Send>>;

    async fn request_vote(
        &self,
        request: Request<RequestVoteRequest>,
    ) -> Result<Response<RequestVoteResponse>, Status> {
        let inbox = self.inbox()?;
        self.vote(&inbox, request.get_ref()).await.map(Response::new)
    }

    async fn append_entries(
        &self,
        request: Request<Streaming<AppendEntriesRequest>>,
    ) -> Result<Response<Self::AppendEntriesStream>, Status> {
        let inbox = self.inbox()?;
        let (sender, responses) = mpsc::channel(RESPONSES_MAX);
        let shared = Arc::clone(&self.shared);
        let named = request.metadata().get(NODE_METADATA);
        let named = named.and_then(|id| id.to_str().ok()?.parse().ok()).map(NodeId::new);
        let connection = connection(&request);
        let requests = request.into_inner();
        let directory = Arc::clone(&shared.directory);
        // The stream of a follower has no message until it leads. Without a permit it also works, but
        // a flood can close it.
        let link = named.and_then(|named| shared.link(named));
        if let Some(permit) = link.and_then(|link| Arc::clone(&link.named).try_acquire_owned().ok())
        {
            connection.admit_for_one_call(permit);
        }
        let reader = inbound::appends(shared, inbox, named, connection, requests, sender.clone());
        self.shared
            .tasks
            .spawn(boxed(members::run_until_removed(directory, named, sender, reader)));
        Ok(Response::new(ReceiverStream::new(responses)))
    }

    async fn install_snapshot(
        &self,
        request: Request<Streaming<InstallSnapshotRequest>>,
    ) -> Result<Response<Self::InstallSnapshotStream>, Status> {
        let inbox = self.inbox()?;
        let (sender, responses) = mpsc::channel(receive::RESPONSES_MAX);
        let shared = Arc::clone(&self.shared);
        let connection = connection(&request);
        let chunks = request.into_inner();
        self.shared.tasks.spawn(boxed(receive::receive(shared, inbox, connection, chunks, sender)));
        Ok(Response::new(ReceiverStream::new(responses)))
    }

    async fn join(&self, request: Request<JoinRequest>) -> Result<Response<JoinResponse>, Status> {
        self.inbox()?.join(request.into_inner()).await.map(Response::new).map_err(from_refusal)
    }

    async fn replace_self(
        &self,
        _: Request<ReplaceSelfRequest>,
    ) -> Result<Response<ReplaceSelfResponse>, Status> {
        Err(Status::unimplemented("no member replaces itself: run `quorate cluster replace`"))
    }

    async fn copy_state(
        &self,
        request: Request<CopyStateRequest>,
    ) -> Result<Response<Self::CopyStateStream>, Status> {
        let inbox = self.inbox()?;
        let permit = Arc::clone(&self.copies).try_acquire_owned();
        let permit = permit.map_err(|_| Status::unavailable("it sends its state to others"))?;
        let chunks = damaged::copy_state(&self.shared, inbox.as_ref(), request.get_ref(), permit)?;
        connection(&request).authenticate();
        Ok(Response::new(ReceiverStream::new(chunks)))
    }

    async fn check_founder(
        &self,
        request: Request<CheckFounderRequest>,
    ) -> Result<Response<CheckFounderResponse>, Status> {
        Ok(Response::new(self.shared.directory.check_founder(request.get_ref())))
    }

    async fn summarize_state(
        &self,
        _: Request<SummarizeStateRequest>,
    ) -> Result<Response<SummarizeStateResponse>, Status> {
        Err(Status::unimplemented("snapshots are no longer incremental"))
    }

    async fn timeout_now(
        &self,
        request: Request<TimeoutNowRequest>,
    ) -> Result<Response<TimeoutNowResponse>, Status> {
        let inbox = self.inbox()?;
        let request = request.get_ref();
        let checked = self.shared.directory.check(request.identity.as_ref()).map_err(String::from);
        let parsed = checked.and_then(|from| {
            let order = wire::timeout_now_from_pb(request).map_err(|error| error.to_string())?;
            Ok((from, order))
        });
        let accepted = match parsed {
            Ok((from, order)) => {
                if self.shared.rejects(from, Flow::From) {
                    return Err(cut());
                }
                self.shared.deliver(&inbox, from, Message::TimeoutNow(order));
                true
            }
            Err(reason) => {
                warn!(node = %self.shared.directory.node_id, reason, "request to start an election rejected");
                false
            }
        };
        Ok(Response::new(TimeoutNowResponse { term: inbox.status().term, accepted }))
    }

    async fn handshake(
        &self,
        request: Request<HandshakeRequest>,
    ) -> Result<Response<HandshakeResponse>, Status> {
        self.recognize(&request, request.get_ref().identity.as_ref());
        let directory = &self.shared.directory;
        let source = connection(&request).address();
        let request = request.into_inner();
        let me = directory.node_id;
        let identity = request.identity.unwrap_or_default();
        members::refuse_removed(directory, &identity)?;
        if identity.to_node != me.value() {
            // The caller has a wrong address, which implies nothing about the caller's disk.
            let message = format!("this is node {me}, not node {}", identity.to_node);
            return Err(Status::not_found(message));
        }
        let inbox = self.inbox()?;
        let level = inbox.status().feature_level;
        let support = quorate_replica::Support::from(request.levels);
        let checked = match directory.check(Some(&identity)).map_err(String::from) {
            Ok(from) if support.is_obsolete() => Err(obsolete_peer(from)),
            Ok(from) if support.supported < level => Err(format!(
                "the cluster has feature level {level}, but node {from} supports only levels up to \
                 {}: start it with a newer version of Quorate",
                support.supported
            )),
            Ok(from) if from == me => Err(format!("node id {me} is already used by this node")),
            checked => checked,
        };
        let from = checked.map_err(|reason| self.reject_handshake(&identity, reason))?;
        let kept = self.shared.hold(MessagePath::from(from, Kind::Control)).await;
        if !kept || self.shared.rejects(from, Flow::From) {
            return Err(cut());
        }
        directory.record_handshake_address(from, &request.peer_address);
        if let Some(link) = self.shared.link(from) {
            // The count and the lock keep `introduce` from overwriting these levels with older
            // ones.
            let mut announcements = lock(&link.announcements);
            *announcements += 1;
            inbox.announced(from, support);
        } else {
            inbox.announced(from, support);
        }
        self.shared.meet(&identity).map_err(Status::unavailable)?;
        learn_client_address(&self.shared, from, &request.client_address);
        if let Some(link) = self.shared.link(from) {
            // A tunnel has no address.
            if let Some(source) = source {
                *lock(&link.source) = Some(source.to_canonical());
            }
            link.reconnect.notify_waiters();
        }
        let client_address = directory.client_address.clone();
        let identity = Some(directory.identity(from));
        Ok(Response::new(HandshakeResponse {
            identity,
            client_address,
            levels: Some(inbox.levels()),
        }))
    }

    async fn await_callbacks(
        &self,
        request: Request<AwaitCallbacksRequest>,
    ) -> Result<Response<Self::AwaitCallbacksStream>, Status> {
        self.recognize(&request, request.get_ref().identity.as_ref());
        tunnel::register(&self.shared, request.get_ref().identity.as_ref()).map(Response::new)
    }

    async fn tunnel(
        &self,
        request: Request<Streaming<TunnelRequest>>,
    ) -> Result<Response<Self::TunnelStream>, Status> {
        let connection = connection(&request);
        let mut requests = request.into_inner();
        let first = inbound::next(&self.shared, None, &mut requests).await.unwrap_or_default();
        tunnel::accept(&self.shared, &connection, &first, requests).map(Response::new)
    }

    async fn forward(
        &self,
        request: Request<Streaming<ForwardRequest>>,
    ) -> Result<Response<Self::ForwardStream>, Status> {
        let inbox = self.inbox()?;
        let connection = connection(&request);
        let mut requests = request.into_inner();
        let first = inbound::next(&self.shared, None, &mut requests).await.unwrap_or_default();
        let from = self
            .shared
            .directory
            .check(first.identity.as_ref())
            .map_err(Status::failed_precondition)?;
        connection.authenticate();
        if self.shared.rejects(from, Flow::From) {
            return Err(cut());
        }
        let (sender, responses) = mpsc::channel(RESPONSES_MAX);
        let shared = Arc::clone(&self.shared);
        let reader = inbound::forwards(shared, inbox, from, first, requests, sender);
        self.shared.tasks.spawn(boxed(reader));
        Ok(Response::new(Box::pin(Batches::new(responses).map(Ok))))
    }

    async fn scrub_step(
        &self,
        request: Request<ScrubStepRequest>,
    ) -> Result<Response<ScrubStepResponse>, Status> {
        let ScrubStepRequest { identity, step } = request.into_inner();
        let from =
            self.shared.directory.check(identity.as_ref()).map_err(Status::failed_precondition)?;
        if self.shared.rejects(from, Flow::From) {
            return Err(cut());
        }
        let inbox = self.inbox()?;
        let node = inbox.node().ok_or_else(|| Status::unavailable("the node is not running"))?;
        node.scrub_step(from, step).await.map(Response::new).map_err(Status::unavailable)
    }

    async fn repair(
        &self,
        request: Request<RepairRequest>,
    ) -> Result<Response<RepairResponse>, Status> {
        self.recognize(&request, request.get_ref().identity.as_ref());
        crate::calls::receive_repair(&self.shared, &*self.inbox()?, request.into_inner()).await?;
        Ok(Response::new(RepairResponse {}))
    }

    async fn node_status(
        &self,
        request: Request<NodeStatusRequest>,
    ) -> Result<Response<NodeStatusResponse>, Status> {
        let from = request.get_ref().identity.as_ref().map_or(0, |identity| identity.from_node);
        if !self.shared.hold(MessagePath::from(NodeId::new(from), Kind::Control)).await {
            return Err(cut());
        }
        let status = self.inbox()?.status().encode_to_vec().into();
        Ok(Response::new(NodeStatusResponse { status }))
    }

    async fn serve_read(
        &self,
        request: Request<ServeReadRequest>,
    ) -> Result<Response<ServeReadResponse>, Status> {
        self.recognize(&request, request.get_ref().identity.as_ref());
        let shared = &self.shared;
        let request = request.into_inner();
        let checked = shared.directory.check(request.identity.as_ref());
        let from = checked.map_err(Status::failed_precondition)?;
        let kept = shared.hold(MessagePath::from(from, Kind::Forward)).await;
        if !kept || shared.rejects(from, Flow::From) {
            return Err(cut());
        }
        let response =
            shared.stop.run_until_cancelled(serve_read::answer(shared, from, request)).await;
        let response =
            response.ok_or_else(|| Status::unavailable("the node is shutting down"))??;
        if !shared.hold(MessagePath::to(from, Kind::ForwardReply)).await {
            return Err(cut());
        }
        let identity = Some(shared.directory.identity(from));
        Ok(Response::new(ServeReadResponse { identity, answer: Some(response) }))
    }
}
