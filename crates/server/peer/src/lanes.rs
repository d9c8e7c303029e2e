//! The client side of a peer's long-lived streams. Each lane has a task and a connection: it
//! connects, sends queued messages, delivers responses, and reconnects after errors.
//!
//! The control lane performs the handshake first, and reports to the node when the connection
//! opens and closes. The connections of a killed process close at once, so this is noticed within
//! milliseconds.

use std::{future::Future, sync::Arc};

use tokio::{
    select,
    sync::mpsc,
    time::{Instant, timeout},
};
use tokio_stream::{Stream, StreamExt as _, wrappers::ReceiverStream};
use tonic::{Code, Request, Response, Status, Streaming, transport::Channel};
use tracing::{debug, info, warn};

use quorate_proto::raft::v1::{
    AppendEntriesRequest, AppendEntriesResponse, ForwardRequest, HandshakeRequest,
    raft_service_client::RaftServiceClient,
};
use quorate_raft::Message;
use quorate_replica::wire::raft as wire;
use quorate_types::{Duration, NodeId, Rng, lock};

use crate::{
    batch::Batches,
    channel::{backoff, client, connect, text},
    faults::{Flow, Kind, MessagePath},
    inbox::Inbox,
    link::{APPENDS_MAX, FORWARDS_MAX, HEARTBEATS_MAX, Link},
    responses::numbers,
    shared::TransportShared,
};

/// The time limit for a handshake and for opening a stream.
const OPEN_TIMEOUT: Duration = Duration::from_secs(1);

/// A connection that stayed open this long resets the backoff.
const STABLE_CONNECTION_TIME: Duration = Duration::from_secs(1);

/// The metadata key in which a node names itself when it opens a stream.
pub(crate) const NODE_METADATA: &str = "quorate-node";

/// The error of a lane that the lab cut.
const LINK_CUT: &str = "the lab cut the link";

/// A kind of traffic with a connection of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lane {
    /// Handshake, votes, heartbeats.
    Control,
    /// Log entries.
    Append,
    /// Requests to the leader.
    Forward,
}

/// One lane to one peer.
pub(crate) struct LaneTask {
    shared: Arc<TransportShared>,
    inbox: Arc<dyn Inbox>,
    link: Arc<Link>,
    lane: Lane,
}

impl LaneTask {
    pub(crate) fn new(
        shared: Arc<TransportShared>,
        inbox: Arc<dyn Inbox>,
        link: Arc<Link>,
        lane: Lane,
    ) -> Self {
        Self { shared, inbox, link, lane }
    }

    /// Keeps the lane connected until the link ends.
    pub(crate) async fn run(self, mut rng: Rng) {
        let mut backoff = backoff();
        loop {
            let (mut up, began) = (false, Instant::now());
            let ended = select! {
                biased;
                () = self.link.stop.cancelled() => None,
                () = self.shared.cut(self.link.peer, Flow::To) => Some(Err(LINK_CUT.to_owned())),
                ended = self.attempt(&mut up) => Some(ended),
            };
            self.close(up);
            let Some(ended) = ended else { return };
            self.log(up, ended.err().as_deref().unwrap_or("the peer closed the stream"));
            if up && began.elapsed() >= STABLE_CONNECTION_TIME {
                backoff.reset();
            }
            select! {
                biased;
                () = self.link.stop.cancelled() => return,
                _ = timeout(backoff.next_pause(&mut rng), self.link.reconnect.notified()) => {}
            }
        }
    }

    /// Connects and transfers messages until an error; sets `up` once the lane is connected.
    async fn attempt(&self, up: &mut bool) -> Result<(), String> {
        let address = match self.shared.directory.peers().get(&self.link.peer) {
            Some(peer) if !peer.peer_address.is_empty() => peer.peer_address.clone(),
            _ => return Err("its address is unknown".to_owned()),
        };
        let channel = connect(&address, self.shared.options.tls.as_ref()).await?;
        match self.lane {
            Lane::Control => self.control(channel, up).await,
            Lane::Append => self.append(channel, up).await,
            Lane::Forward => self.forward(channel, up).await,
        }
    }

    async fn control(&self, channel: Channel, up: &mut bool) -> Result<(), String> {
        let mut client = client(channel.clone());
        let mut levels = self.shared.levels_changed.subscribe();
        self.handshake(&mut client).await?;
        let (sender, queue) = mpsc::channel(HEARTBEATS_MAX);
        self.link.heartbeats.open(sender);
        let responses = opened(client.append_entries(self.named(queue))).await?;
        self.link.set_control(Some(channel));
        *up = true;
        info!(node = %self.shared.directory.node_id, peer = %self.link.peer, "peer connected");
        self.inbox.connected(self.link.peer);
        let announce = async {
            while levels.changed().await.is_ok() {
                self.handshake(&mut client).await?;
            }
            Ok(())
        };
        select! {
            biased;
            ended = announce => ended,
            ended = self.deliver(responses) => ended,
        }
    }

    async fn append(&self, channel: Channel, up: &mut bool) -> Result<(), String> {
        // The queue opens first, so that messages sent while the stream opens are not lost.
        let (sender, queue) = mpsc::channel(APPENDS_MAX);
        self.link.appends.open(sender);
        let responses = opened(client(channel).append_entries(self.named(queue))).await?;
        *up = true;
        self.deliver(responses).await
    }

    async fn forward(&self, channel: Channel, up: &mut bool) -> Result<(), String> {
        let identity = Some(self.shared.directory.identity(self.link.peer));
        let introduction = ForwardRequest { identity, ..Default::default() };
        let (sender, queue) = mpsc::channel(FORWARDS_MAX);
        let requests = tokio_stream::once(introduction).chain(Batches::new(queue));
        let mut responses = opened(client(channel).forward(requests)).await?;
        // The queue opens last, so that a request that is refused here was certainly not sent.
        self.link.forwards.open(sender);
        *up = true;
        while let Some(response) = responses.message().await.map_err(|status| text(&status))? {
            match &self.shared.options.lab {
                None => self.inbox.answered(self.link.peer, response),
                Some(lab) => lab.answered(&self.inbox, self.link.peer, response),
            }
        }
        Ok(())
    }

    /// Introduces this node and checks the peer's identity.
    async fn handshake(&self, client: &mut RaftServiceClient<Channel>) -> Result<(), String> {
        let announced_before = *lock(&self.link.announcements);
        let (directory, peer) = (&self.shared.directory, self.link.peer);
        let request = HandshakeRequest {
            identity: Some(directory.identity(peer)),
            client_address: directory.client_address.clone(),
            peer_address: directory.peer_address.clone(),
            levels: Some(self.inbox.levels()),
        };
        if !self.shared.hold(MessagePath::to(peer, Kind::Control)).await {
            return Err("the lab dropped the handshake".to_owned());
        }
        let response = match timeout(OPEN_TIMEOUT, client.handshake(request)).await {
            Ok(Ok(response)) => response.into_inner(),
            Ok(Err(status)) => {
                if status.code() == Code::FailedPrecondition {
                    self.shared.identity_refused(peer, &status);
                }
                return Err(text(&status));
            }
            Err(_) => return Err("no response to the handshake".to_owned()),
        };
        if let Err(reason) = self.shared.expect(peer, response.identity.as_ref()) {
            if self.shared.should_log(peer.value(), &reason) {
                warn!(node = %directory.node_id, %peer, reason, "peer has a different identity");
            }
            return Err(reason);
        }
        // A handshake that the peer has sent meanwhile may be newer than this response.
        let announcements = lock(&self.link.announcements);
        if *announcements == announced_before {
            self.inbox.announced(peer, response.levels.into());
        }
        drop(announcements);
        self.shared.identity_accepted(peer);
        learn_client_address(&self.shared, peer, &response.client_address);
        Ok(())
    }

    /// The request that opens a stream of appends. It names this node, because the other side must
    /// know the sender to end an idle stream.
    fn named(
        &self,
        queue: mpsc::Receiver<Message>,
    ) -> Request<impl Stream<Item = AppendEntriesRequest> + use<>> {
        let mut request = Request::new(self.requests(queue));
        let own_id = self.shared.directory.node_id.value().into();
        request.metadata_mut().insert(NODE_METADATA, own_id);
        request
    }

    /// Converts a queue to the stream of requests; only the first has the whole identity.
    fn requests(
        &self,
        queue: mpsc::Receiver<Message>,
    ) -> impl Stream<Item = AppendEntriesRequest> + use<> {
        let (directory, peer) = (Arc::clone(&self.shared.directory), self.link.peer);
        let own_id = directory.node_id;
        let mut introduced = false;
        ReceiverStream::new(queue).filter_map(move |message| {
            let identity =
                if introduced { numbers(own_id, peer) } else { directory.identity(peer) };
            introduced = true;
            match &message {
                Message::Heartbeat(heartbeat) => {
                    Some(wire::heartbeat_to_pb(identity, own_id, heartbeat))
                }
                Message::AppendRequest(append) => {
                    Some(wire::append_request_to_pb(identity, own_id, append))
                }
                _ => None,
            }
        })
    }

    /// Delivers responses until the stream ends.
    async fn deliver(&self, mut responses: Streaming<AppendEntriesResponse>) -> Result<(), String> {
        let peer = self.link.peer;
        let mut introduced = false;
        while let Some(response) = responses.message().await.map_err(|status| text(&status))? {
            if !response.reason.is_empty() {
                return Err(format!("it rejects this node's messages: {}", response.reason));
            }
            if !introduced {
                self.shared.expect(peer, response.identity.as_ref())?;
                introduced = true;
            }
            let message = wire::append_response_from_pb(&response)?;
            self.shared.deliver(&self.inbox, peer, message);
        }
        Ok(())
    }

    /// Closes the lane and notifies the node if necessary.
    fn close(&self, was_up: bool) {
        match self.lane {
            Lane::Control => {
                self.link.heartbeats.close();
                self.link.set_control(None);
                if was_up {
                    self.inbox.disconnected(self.link.peer);
                }
            }
            Lane::Append => self.link.appends.close(),
            Lane::Forward => {
                self.link.forwards.close();
                if was_up {
                    self.inbox.forward_broken(self.link.peer);
                }
            }
        }
    }

    fn log(&self, was_up: bool, reason: &str) {
        let (node, peer, lane) = (self.shared.directory.node_id, self.link.peer, self.lane);
        if was_up && lane == Lane::Control {
            info!(%node, %peer, reason, "peer disconnected");
        } else {
            debug!(%node, %peer, ?lane, reason, "lane disconnected");
        }
    }
}

/// Records the client address of a member whose identity was checked.
pub(crate) fn learn_client_address(shared: &TransportShared, peer: NodeId, address: &str) {
    let known = shared.directory.peers();
    let changed = known.get(&peer).is_none_or(|known| known.client_address != address);
    if changed && !address.is_empty() {
        shared.directory.learn(peer, |known| address.clone_into(&mut known.client_address));
    }
}

async fn opened<T>(call: impl Future<Output = Result<Response<T>, Status>>) -> Result<T, String> {
    match timeout(OPEN_TIMEOUT, call).await {
        Ok(Ok(response)) => Ok(response.into_inner()),
        Ok(Err(status)) => Err(text(&status)),
        Err(_) => Err("opening the stream timed out".to_owned()),
    }
}
