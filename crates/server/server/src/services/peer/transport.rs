//! [`PeerTransport`] distributes the node's messages to lanes, and has the shared state of the
//! lanes, the calls and the server side. It never blocks its caller and does not retry.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    path::PathBuf,
    sync::{Arc, Mutex, OnceLock, Weak},
};

use arc_swap::{ArcSwap, ArcSwapOption};
use tokio::{
    runtime,
    sync::watch,
    time::{Instant, timeout},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tonic::Status;
use tracing::{debug, error, warn};

use crate::{
    activity::Activity,
    services::{ClientRoutes, PeerReads},
};
use quorate_metrics::Metrics;
use quorate_net::Tls;
use quorate_proto::{
    cluster::v1::NodeStatus,
    raft::v1::{ForwardRequest, ForwardResponse, Identity, raft_service_server::RaftServiceServer},
};
use quorate_raft::Message;
use quorate_replica::{Directory, Handle, SnapshotSource, Transport};
use quorate_runtime::Clock;
use quorate_storage::WeakDataDir;
use quorate_types::{ClusterId, Duration, GroupId, NodeId, Rng};

use super::{
    calls,
    channel::MESSAGE_BYTES_MAX,
    faults::{Kind, Line, Way, kind_of},
    forward_read,
    inbound::{Answers, Votes},
    inbox::{Inbox, NodeInbox},
    lab::LinkLab,
    lanes::{Lane, LaneTask},
    link::{Link, lock},
    members,
    service::PeerService,
    snapshot_in, snapshot_out,
    snapshot_pace::SnapshotPace,
};

/// The metadata key of a refusal with the cluster id of the refusing node.
pub(super) const CLUSTER_ID_METADATA: &str = "quorate-cluster-id";

/// How long a shutdown waits for tasks, such as the installation of a snapshot.
const SHUTDOWN_WAIT: Duration = Duration::from_secs(2);

/// How often a new node logs that it waits for other members.
const STRANGERS_EVERY: Duration = Duration::from_secs(5);

/// The number of remembered refusals, so that each is logged only once.
const REMEMBERED_MAX: usize = 64;

/// The options of a transport.
#[derive(Clone, Debug)]
pub(crate) struct PeerOptions {
    /// The directory for incoming snapshots; created if missing. Files of an earlier process are
    /// deleted.
    pub incoming_dir: PathBuf,
    /// The maximum number of bytes per second for sending snapshots to all peers; 0 for no limit.
    pub snapshot_rate: u64,
    /// The node's metrics.
    pub metrics: Metrics,
    /// The certificates for peers; without them, connections to peers use plaintext.
    pub tls: Option<Arc<Tls>>,
    /// Fault injection; only if the node was started with `--lab`.
    pub lab: Option<Arc<LinkLab>>,
    /// Where the node records the disks that it has met; empty in tests without disks.
    pub data: WeakDataDir,
}

/// The connections between this node and its peers.
#[derive(Debug)]
pub(crate) struct PeerTransport {
    pub(super) shared: Arc<Shared>,
}

impl PeerTransport {
    /// An inactive transport: messages sent before [`PeerTransport::start`] are dropped.
    #[must_use]
    pub(crate) fn new(directory: Arc<Directory>, options: PeerOptions) -> Arc<Self> {
        let shared = Shared {
            directory,
            clock: Clock::start(),
            activity: Arc::default(),
            snapshot_pace: ArcSwap::from_pointee(SnapshotPace::new(options.snapshot_rate)),
            arrivals: snapshot_in::Arrivals::default(),
            options,
            started: ArcSwapOption::empty(),
            answers: Answers::default(),
            votes: Votes::default(),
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

    /// Where the messages are counted for an observer.
    pub(crate) fn activity(&self) -> Arc<Activity> {
        Arc::clone(&self.shared.activity)
    }

    /// Repeats the handshakes, because this node's feature levels have changed.
    pub(crate) fn announce_levels(&self) {
        self.shared.levels_changed.send_replace(());
    }

    /// Changes the bytes per second for snapshots, also for those in flight; 0 for no limit.
    pub(crate) fn set_snapshot_rate(&self, rate: u64) {
        self.shared.snapshot_pace.store(Arc::new(SnapshotPace::new(rate)));
    }

    /// Follows the peers in the directory, and delivers received messages to the node. Must be
    /// called in a tokio runtime, on which all tasks of this transport will run.
    pub(crate) fn start(&self, handle: &Handle) {
        self.start_into(Arc::new(NodeInbox::new(handle, self.activity())));
    }

    pub(super) fn start_into(&self, inbox: Arc<dyn Inbox>) {
        let shared = &self.shared;
        snapshot_in::remove_leftovers(&shared.options.incoming_dir);
        if let Some(lab) = &shared.options.lab {
            shared.tasks.spawn(Arc::clone(lab).run(shared.stop.clone()));
        }
        shared.tasks.spawn(report_strangers(Arc::clone(shared)));
        let runtime = runtime::Handle::current();
        let started = Arc::new(Started { links: ArcSwap::default(), inbox, runtime });
        let mut changes = shared.directory.watch();
        shared.started.store(Some(Arc::clone(&started)));
        shared.update_links(&started);
        let context = Arc::clone(shared);
        shared.tasks.spawn(shared.stop.clone().run_until_cancelled_owned(async move {
            while changes.changed().await.is_ok() {
                context.update_links(&started);
            }
        }));
    }

    /// The `raft.v1.RaftService` of this node, for the peer listener; serve it with
    /// [`super::server_builder`].
    #[must_use]
    pub(crate) fn service(&self) -> RaftServiceServer<PeerService> {
        RaftServiceServer::new(PeerService::new(Arc::clone(&self.shared)))
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
    }

    /// Serves reads that other nodes forward, through the same routes as this node's clients, as
    /// long as the caller keeps `routes`. Call it once, in the runtime of the clients, which will
    /// run them. Until then such reads are refused.
    pub(crate) fn serve_reads(&self, routes: &Arc<ClientRoutes>) {
        // A second call would only add a second set of routes to the same node.
        let _ = self.shared.reads.set((Arc::downgrade(routes), runtime::Handle::current()));
    }

    /// Forwards reads that this node cannot serve to other nodes.
    #[must_use]
    pub(crate) fn peer_reads(&self, handle: &Handle) -> Arc<dyn PeerReads> {
        Arc::new(forward_read::Reads::new(Arc::clone(&self.shared), handle.clone()))
    }

    /// Closes all connections and streams, and waits up to two seconds for their tasks. Messages
    /// sent afterwards are dropped.
    pub(crate) async fn shutdown(&self) {
        self.shared.stop.cancel();
        self.shared.started.store(None);
        self.shared.tasks.close();
        if timeout(SHUTDOWN_WAIT, self.shared.tasks.wait()).await.is_err() {
            warn!(node = %self.shared.directory.node_id, "peer tasks did not stop in time");
        }
    }

    /// Waits until the cluster rejects this node's identity, and returns the peer's message. The
    /// process should then end with that message: the data directory was wiped or belongs to
    /// another cluster. One peer of this node's own cluster is enough; of others, a majority is
    /// needed.
    pub(crate) async fn refused(&self) -> String {
        let mut refused = self.shared.refused.subscribe();
        let reason = refused.wait_for(Option::is_some).await.ok().and_then(|reason| reason.clone());
        reason.expect("the sender lives as long as the transport, and the value was waited for")
    }

    /// Cancelled once a peer reports that this node was removed from the cluster.
    pub(crate) fn removed(&self) -> CancellationToken {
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
        if !self.shared.hold(Line::to(node, Kind::Control)).await {
            return Err("the lab dropped the request".to_owned());
        }
        calls::node_status(&self.shared.directory, &link, deadline).await
    }
}

impl Transport for PeerTransport {
    fn send(&self, to: NodeId, group: GroupId, message: Message) {
        let line = Line::to(to, kind_of(&message));
        let kept = match &self.shared.options.lab {
            None => self.shared.send(to, group, message),
            Some(lab) => {
                let shared = Arc::clone(&self.shared);
                lab.carry(line, move || shared.send(to, group, message.clone()))
            }
        };
        if !kept {
            self.shared.count(line, true);
            debug!(peer = %to, "message dropped");
        }
    }

    fn send_snapshot(&self, to: NodeId, group: GroupId, snapshot: SnapshotSource) {
        snapshot_out::start(&self.shared, to, group, snapshot);
    }

    fn forward(&self, to: NodeId, request: ForwardRequest) -> bool {
        let offer = move |shared: &Shared, request| {
            shared.link(to).is_some_and(|link| link.forwards.offer(request))
        };
        match &self.shared.options.lab {
            None => offer(&self.shared, request),
            Some(lab) => {
                let shared = Arc::clone(&self.shared);
                lab.carry(Line::to(to, Kind::Forward), move || offer(&shared, request.clone()))
            }
        }
    }

    fn answer(&self, to: NodeId, response: ForwardResponse) {
        let kept = match &self.shared.options.lab {
            None => self.shared.answers.forward(to, response),
            Some(lab) => {
                let (line, shared) = (Line::to(to, Kind::ForwardAnswer), Arc::clone(&self.shared));
                lab.carry(line, move || shared.answers.forward(to, response.clone()))
            }
        };
        if !kept {
            self.shared.count(Line::to(to, Kind::ForwardAnswer), true);
            debug!(peer = %to, "response dropped");
        }
    }
}

/// The shared state of lanes, calls and the server side.
#[derive(Debug)]
pub(super) struct Shared {
    pub(super) directory: Arc<Directory>,
    pub(super) options: PeerOptions,
    clock: Clock,
    activity: Arc<Activity>,
    /// The rate limit of outgoing snapshots.
    snapshot_pace: ArcSwap<SnapshotPace>,
    /// The snapshot that is being received.
    pub(super) arrivals: snapshot_in::Arrivals,
    pub(super) started: ArcSwapOption<Started>,
    pub(super) answers: Answers,
    pub(super) votes: Votes,
    pub(super) levels_changed: watch::Sender<()>,
    /// The peers that reject this node's identity.
    pub(super) refusals: Mutex<BTreeSet<NodeId>>,
    logged: Mutex<BTreeSet<(u64, String)>>,
    pub(super) refused: watch::Sender<Option<String>>,
    removed: CancellationToken,
    /// The routes and the runtime of this node's clients, for forwarded reads. Weak, because they
    /// refer to the node, which refers to this transport.
    pub(super) reads: OnceLock<(Weak<ClientRoutes>, runtime::Handle)>,
    pub(super) stop: CancellationToken,
    pub(super) tasks: TaskTracker,
}

/// The state between start and shutdown.
pub(super) struct Started {
    links: ArcSwap<BTreeMap<NodeId, Arc<Link>>>,
    pub(super) inbox: Arc<dyn Inbox>,
    /// The runtime for tasks, because the node sends from its own threads.
    pub(super) runtime: runtime::Handle,
}

impl fmt::Debug for Started {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Started").field("links", &self.links).finish_non_exhaustive()
    }
}

impl Shared {
    pub(super) fn link(&self, peer: NodeId) -> Option<Arc<Link>> {
        self.started.load().as_ref()?.links.load().get(&peer).cloned()
    }

    /// Opens links to new peers, and closes those to nodes that have left. A lane looks its peer's
    /// address up at each attempt, so a move needs no new link.
    fn update_links(self: &Arc<Self>, started: &Started) {
        let (peers, before) = (self.directory.peers(), started.links.load_full());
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
                self.tasks.spawn(task.run(Rng::new(quorate_runtime::seed())));
            }
        }
    }

    /// Sends a message on the lane for its kind. Returns `false` if it is lost.
    fn send(self: &Arc<Self>, to: NodeId, group: GroupId, message: Message) -> bool {
        match message {
            Message::VoteResponse(vote) => self.votes.answer(vote),
            Message::AppendResponse(answer) => {
                self.answers.append(&self.directory, to, group, &answer)
            }
            Message::HeartbeatResponse(answer) => {
                self.answers.heartbeat(&self.directory, to, group, &answer)
            }
            Message::Heartbeat(_) => {
                self.link(to).is_some_and(|link| link.heartbeats.offer((group, message)))
            }
            Message::AppendRequest(_) => {
                self.link(to).is_some_and(|link| link.appends.offer((group, message)))
            }
            Message::VoteRequest(_) if !self.directory.may_vote() => false,
            Message::VoteRequest(_) | Message::TimeoutNow(_) => {
                calls::send(self, to, group, message)
            }
        }
    }

    /// Delivers a received message to the node.
    pub(super) fn deliver(
        &self,
        inbox: &Arc<dyn Inbox>,
        from: NodeId,
        group: GroupId,
        message: Message,
    ) {
        match &self.options.lab {
            None => inbox.deliver(from, group, message),
            Some(lab) => lab.deliver(inbox, from, group, message),
        }
    }

    /// Waits for the delay that the lab adds to a message. Returns `false` if the lab drops it.
    pub(super) async fn hold(&self, line: Line) -> bool {
        let kept = match &self.options.lab {
            None => true,
            Some(lab) => lab.hold(line).await,
        };
        // Control messages are not counted, because their sender may not be a member.
        if kept && line.way == Way::From && line.kind != Kind::Control {
            self.count(line, false);
        }
        kept
    }

    /// Counts a message that has arrived or could not be sent. The lab counts those that it drops.
    fn count(&self, line: Line, lost: bool) {
        let (from, to) = line.ends(self.directory.node_id);
        self.activity.message(from, to, line.kind.wire(), lost);
    }

    /// Whether the lab rejects connections in this direction.
    pub(super) fn turns_away(&self, peer: NodeId, way: Way) -> bool {
        self.options.lab.as_ref().is_some_and(|lab| lab.turns_away(peer, way))
    }

    /// Waits until the lab cuts the connections in this direction; never returns without a lab.
    pub(super) async fn cut(&self, peer: NodeId, way: Way) {
        match &self.options.lab {
            None => std::future::pending().await,
            Some(lab) => lab.cut(peer, way).await,
        }
    }

    /// Takes a chunk of a snapshot from the rate limit; returns how long to wait before sending it.
    pub(super) fn pace_snapshot(&self, bytes: usize) -> Duration {
        self.snapshot_pace.load().take(self.clock.now(), bytes)
    }

    /// Checks that a message was sent by `peer`.
    ///
    /// # Errors
    /// What does not match.
    pub(super) fn expect(&self, peer: NodeId, identity: Option<&Identity>) -> Result<(), String> {
        let from = self.directory.check(identity)?;
        if from == peer {
            Ok(())
        } else {
            Err(format!("node {from} responded at the address of node {peer}"))
        }
    }

    /// Whether this refusal should be logged: peers retry every second.
    pub(super) fn is_news(&self, peer: u64, reason: &str) -> bool {
        let mut logged = lock(&self.logged);
        if logged.len() >= REMEMBERED_MAX {
            logged.clear();
        }
        logged.insert((peer, reason.to_owned()))
    }

    /// Remembers the disk of a member whose identity was checked.
    ///
    /// # Errors
    /// If it cannot be recorded durably; the introduction must fail then.
    pub(super) fn meet(&self, identity: &Identity) -> Result<(), String> {
        self.directory.meet(identity);
        // Also if the disk was known before: an earlier attempt to record it may have failed.
        self.record_disks()
    }

    /// Syncs a small file if something is new. Heartbeats continue meanwhile.
    fn record_disks(&self) -> Result<(), String> {
        let Some(data) = self.options.data.upgrade() else { return Ok(()) };
        quorate_runtime::aside(|| data.record_disks(|| self.directory.disks()))
            .map_err(|error| error.to_string())
    }

    /// Records that a peer accepts this node's identity, and remembers its disk.
    pub(super) fn identity_accepted(&self, peer: NodeId) {
        if self.directory.accepted_by(peer)
            && let Err(error) = self.record_disks()
        {
            // The next process introduces itself again.
            warn!(node = %self.directory.node_id, error, "cannot record the first contact");
        }
        lock(&self.refusals).remove(&peer);
        lock(&self.logged).retain(|(refused, _)| *refused != peer.value());
    }

    /// Records that a peer rejects this node's identity with FAILED_PRECONDITION.
    pub(super) fn identity_refused(&self, peer: NodeId, refusal: &Status) {
        if members::is_removal(&self.directory, refusal) {
            self.removed.cancel();
            return;
        }
        let reason = refusal.message();
        let refusing = {
            let mut refusals = lock(&self.refusals);
            refusals.insert(peer);
            refusals.len()
        };
        let ours = self.directory.cluster_id();
        let theirs = refusal
            .metadata()
            .get(CLUSTER_ID_METADATA)
            .and_then(|value| value.to_str().ok())
            .and_then(ClusterId::parse);
        // A node outside the cluster at a peer's address must not be able to stop a healthy node.
        let same_cluster = theirs.is_some() && (ours.is_none() || theirs == ours);
        let majority = refusing > self.directory.peers().len() / 2;
        let node = self.directory.node_id;
        if self.is_news(peer.value(), reason) {
            error!(%node, %peer, reason, "peer rejects this node's identity");
        }
        if same_cluster || majority {
            self.refused.send_replace(Some(format!("node {peer} rejects this node: {reason}")));
        }
    }
}

/// Logs which members a new cluster waits for.
async fn report_strangers(shared: Arc<Shared>) {
    while !shared.directory.may_vote() {
        if timeout(STRANGERS_EVERY, shared.stop.cancelled()).await.is_ok() {
            return;
        }
        if !shared.directory.may_vote() {
            let missing: Vec<u64> =
                shared.directory.strangers().iter().map(|node| node.value()).collect();
            let node = shared.directory.node_id;
            warn!(%node, ?missing, "a new cluster waits for its first contact with these members");
        }
    }
}
