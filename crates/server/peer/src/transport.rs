//! [`PeerTransport`] distributes the node's messages to lanes.
//! It never blocks its caller and does not retry.

use std::{
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    sync::{Arc, Mutex, OnceLock},
};

use arc_swap::{ArcSwap, ArcSwapOption};
use tokio::{
    runtime,
    sync::{mpsc, watch},
    time::{Instant, timeout},
};
use tokio_stream::{StreamExt as _, wrappers::ReceiverStream};
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tonic::service::Routes;
use tracing::{debug, warn};

use crate::{
    calls,
    channel::{MESSAGE_BYTES_MAX, server_builder},
    faults::{Kind, MessagePath, kind_of},
    inbox::{Inbox, NodeInbox},
    lanes::{Lane, LaneTask},
    link::{Link, TUNNELS_MAX},
    service::PeerService,
    shared::{PeerOptions, Started, TransportShared, pace::SnapshotPace},
    snapshot::send,
};
use quorate_api::{Activity, Api};
use quorate_proto::{
    cluster::v1::NodeStatus,
    raft::v1::{ForwardRequest, ForwardResponse, raft_service_server::RaftServiceServer},
};
use quorate_raft::Message;
use quorate_replica::{Directory, Handle, SnapshotSource, Transport};
use quorate_runtime::{Clock, boxed};
use quorate_types::{Duration, NodeId, Rng, lock};

/// How long a shutdown waits for tasks, such as the installation of a snapshot.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);

/// The most concurrent calls in a tunnel.
const TUNNEL_CALLS_MAX: u32 = 256;

/// How often a new node logs that it waits for other members.
const UNCONFIRMED_LOG_INTERVAL: Duration = Duration::from_secs(5);

/// The connections between this node and its peers.
#[derive(Debug)]
pub struct PeerTransport {
    pub(crate) shared: Arc<TransportShared>,
}

impl PeerTransport {
    /// An inactive transport: messages sent before [`PeerTransport::start`] are dropped.
    #[must_use]
    pub fn new(directory: Arc<Directory>, options: PeerOptions) -> Arc<Self> {
        let last_good = options.data.upgrade().map(|data| data.peer_addresses()).transpose();
        if let Err(error) = &last_good {
            warn!(node = %directory.node_id, %error, "ignoring the recorded addresses of the peers");
        }
        let shared = TransportShared {
            directory,
            clock: Clock::start(),
            activity: Arc::default(),
            snapshot_pace: ArcSwap::from_pointee(SnapshotPace::new(options.snapshot_rate)),
            awaited: watch::Sender::default(),
            last_good: Mutex::new(last_good.ok().flatten().unwrap_or_default()),
            recording: Mutex::default(),
            tunnel_server: OnceLock::new(),
            incoming: Default::default(),
            options,
            started: ArcSwapOption::empty(),
            response_streams: Default::default(),
            votes: Default::default(),
            levels_changed: watch::Sender::new(()),
            refusals: Mutex::default(),
            logged: Mutex::default(),
            refused: watch::Sender::new(None),
            removed: CancellationToken::new(),
            reads: OnceLock::new(),
            stop: CancellationToken::new(),
            tasks: TaskTracker::new(),
        };
        Arc::new(Self { shared: Arc::new(shared) })
    }

    /// The counters of messages, for an observer.
    pub fn activity(&self) -> Arc<Activity> {
        Arc::clone(&self.shared.activity)
    }

    /// Repeats the handshakes, because this node's feature levels have changed.
    pub fn announce_levels(&self) {
        self.shared.levels_changed.send_replace(());
    }

    /// Changes the bytes per second for snapshots, also for those in flight; 0 for no limit.
    pub fn set_snapshot_rate(&self, rate: u64) {
        self.shared.snapshot_pace.store(Arc::new(SnapshotPace::new(rate)));
    }

    /// Follows the peers in the directory, and delivers received messages to the node. Must be
    /// called in a tokio runtime, on which all tasks of this transport will run.
    pub fn start(&self, handle: &Handle) {
        self.start_into(Arc::new(NodeInbox::new(handle, self.activity())));
    }

    pub(crate) fn start_into(&self, inbox: Arc<dyn Inbox>) {
        let shared = &self.shared;
        if let Some(lab) = &shared.options.lab {
            shared.tasks.spawn(boxed(Arc::clone(lab).run(shared.stop.clone())));
        }
        self.serve_tunnels();
        shared.tasks.spawn(boxed(log_unconfirmed_voters(Arc::clone(shared))));
        let runtime = runtime::Handle::current();
        let started = Arc::new(Started { links: ArcSwap::default(), inbox, runtime });
        let mut changes = shared.directory.watch();
        shared.started.store(Some(Arc::clone(&started)));
        shared.update_links(&started);
        let context = Arc::clone(shared);
        shared.tasks.spawn(boxed(shared.stop.clone().run_until_cancelled_owned(async move {
            while changes.changed().await.is_ok() {
                context.update_links(&started);
            }
        })));
    }

    /// Serves the tunnels that this node opens for verified peers. Their links bound their number.
    fn serve_tunnels(&self) {
        let (sender, tunnels) = mpsc::channel(TUNNELS_MAX);
        // A transport is started once.
        let _ = self.shared.tunnel_server.set(sender);
        let mut server = server_builder().max_concurrent_streams(TUNNEL_CALLS_MAX);
        let tunnels = ReceiverStream::new(tunnels).map(Ok::<_, Infallible>);
        let served = server.add_routes(self.routes()).serve_with_incoming(tunnels);
        self.shared.tasks.spawn(boxed(self.shared.stop.clone().run_until_cancelled_owned(served)));
    }

    /// The `raft.v1.RaftService` of this node, for [`serve`](crate::serve).
    #[must_use]
    pub fn routes(&self) -> Routes {
        let service = RaftServiceServer::new(PeerService::new(Arc::clone(&self.shared)));
        Routes::new(service.max_decoding_message_size(MESSAGE_BYTES_MAX))
    }

    /// Serves reads that other nodes forward, as long as the caller keeps `api`. Call it once, in the
    /// runtime of the clients, which will run them. Until then such reads are refused.
    pub fn serve_reads(&self, api: &Arc<Api>) {
        // A node has only one request layer.
        let _ = self.shared.reads.set((Arc::downgrade(api), runtime::Handle::current()));
    }

    /// Closes all connections and streams, and waits up to two seconds for their tasks. Messages
    /// sent afterwards are dropped.
    pub async fn shutdown(&self) {
        self.shared.stop.cancel();
        self.shared.started.store(None);
        self.shared.tasks.close();
        if timeout(SHUTDOWN_TIMEOUT, self.shared.tasks.wait()).await.is_err() {
            warn!(node = %self.shared.directory.node_id, "peer tasks did not stop in time");
        }
    }

    /// Waits until the cluster rejects this node's identity, and returns the peer's message. The
    /// process should then end with that message: the data directory was wiped or belongs to
    /// another cluster. One peer of this node's own cluster is enough; of others, a majority is
    /// needed.
    pub async fn refused(&self) -> String {
        let mut refused = self.shared.refused.subscribe();
        let reason = refused.wait_for(Option::is_some).await.ok().and_then(|reason| reason.clone());
        reason.expect("the sender lives as long as the transport, and the value was waited for")
    }

    /// Cancelled once a peer reports that this node was removed from the cluster.
    pub fn removed(&self) -> CancellationToken {
        self.shared.removed.clone()
    }

    /// Requests a peer's status.
    ///
    /// # Errors
    /// Why there is no response: no connection, or not before the deadline.
    pub(crate) async fn node_status(
        &self,
        node: NodeId,
        deadline: Instant,
    ) -> Result<NodeStatus, String> {
        let link = self.shared.link(node).ok_or_else(|| format!("node {node} is not a peer"))?;
        if !self.shared.hold(MessagePath::to(node, Kind::Control)).await {
            return Err("the lab dropped the request".to_owned());
        }
        calls::node_status(&self.shared.directory, &link, deadline).await
    }
}

impl Transport for PeerTransport {
    fn send(&self, to: NodeId, message: Message) {
        let path = MessagePath::to(to, kind_of(&message));
        let kept = match &self.shared.options.lab {
            None => self.shared.send(to, message),
            Some(lab) => {
                let shared = Arc::clone(&self.shared);
                lab.transmit(path, move || shared.send(to, message.clone()))
            }
        };
        if !kept {
            self.shared.count(path, true);
            debug!(peer = %to, "message dropped");
        }
    }

    fn send_snapshot(&self, to: NodeId, snapshot: SnapshotSource) {
        send::start(&self.shared, to, snapshot);
    }

    fn set_awaited(&self, members: BTreeSet<NodeId>) {
        self.shared.awaited.send_replace(members);
    }

    fn send_repair(&self, to: NodeId, message: quorate_proto::raft::v1::RepairRequest) {
        calls::send_repair(&self.shared, to, message);
    }

    fn forward(&self, to: NodeId, request: ForwardRequest) -> bool {
        let offer = move |shared: &TransportShared, request| {
            shared.link(to).is_some_and(|link| link.forwards.offer(request))
        };
        match &self.shared.options.lab {
            None => offer(&self.shared, request),
            Some(lab) => {
                let shared = Arc::clone(&self.shared);
                lab.transmit(MessagePath::to(to, Kind::Forward), move || {
                    offer(&shared, request.clone())
                })
            }
        }
    }

    fn answer(&self, to: NodeId, response: ForwardResponse) {
        let kept = match &self.shared.options.lab {
            None => self.shared.response_streams.forward(to, response),
            Some(lab) => {
                let path = MessagePath::to(to, Kind::ForwardReply);
                let shared = Arc::clone(&self.shared);
                lab.transmit(path, move || shared.response_streams.forward(to, response.clone()))
            }
        };
        if !kept {
            self.shared.count(MessagePath::to(to, Kind::ForwardReply), true);
            debug!(peer = %to, "response dropped");
        }
    }
}

impl TransportShared {
    /// Opens links to new peers, and closes those to nodes that have left. A lane looks its peer's
    /// address up at each attempt, so a move needs no new link.
    fn update_links(self: &Arc<Self>, started: &Started) {
        let peers = self.directory.peers();
        let before = started.links.load_full();
        let others = peers.keys().copied().filter(|peer| *peer != self.directory.node_id);
        let open = |peer| Arc::new(Link::new(peer, self.stop.child_token()));
        let links =
            others.map(|peer| (peer, before.get(&peer).cloned().unwrap_or_else(|| open(peer))));
        let links = Arc::new(links.collect::<BTreeMap<_, _>>());
        started.links.store(Arc::clone(&links));
        for link in before.values().filter(|link| !links.contains_key(&link.peer)) {
            link.stop.cancel();
            lock(&self.refusals).remove(&link.peer);
        }
        for link in links.values().filter(|link| !before.contains_key(&link.peer)) {
            for lane in [Lane::Control, Lane::Append, Lane::Forward] {
                let task = LaneTask::new(
                    Arc::clone(self),
                    Arc::clone(&started.inbox),
                    Arc::clone(link),
                    lane,
                );
                // Connections are not replayed, so their jitter may use a random seed.
                self.tasks.spawn(boxed(task.run(Rng::new(quorate_runtime::seed()))));
            }
        }
    }

    /// Sends a message on the lane for its kind. Returns `false` if it is lost.
    fn send(self: &Arc<Self>, to: NodeId, message: Message) -> bool {
        match message {
            Message::VoteResponse(vote) => self.votes.answer(vote),
            Message::AppendResponse(response) => {
                self.response_streams.append(&self.directory, to, &response)
            }
            Message::HeartbeatResponse(response) => {
                self.response_streams.heartbeat(&self.directory, to, &response)
            }
            Message::Heartbeat(_) => {
                self.link(to).is_some_and(|link| link.heartbeats.offer(message))
            }
            Message::AppendRequest(_) => {
                self.link(to).is_some_and(|link| link.appends.offer(message))
            }
            Message::VoteRequest(_) if !self.directory.may_vote() => false,
            Message::VoteRequest(_) | Message::TimeoutNow(_) => calls::send(self, to, message),
        }
    }
}

/// Logs which members a new cluster waits for.
async fn log_unconfirmed_voters(shared: Arc<TransportShared>) {
    while !shared.directory.may_vote() {
        if timeout(UNCONFIRMED_LOG_INTERVAL, shared.stop.cancelled()).await.is_ok() {
            return;
        }
        if !shared.directory.may_vote() {
            let missing: Vec<u64> =
                shared.directory.unconfirmed_voters().iter().map(|node| node.value()).collect();
            let node = shared.directory.node_id;
            warn!(%node, ?missing, "a new cluster waits for its first contact with these members");
        }
    }
}
