//! The state that the lanes, the calls and the server side share.

pub(crate) mod incoming;
pub(crate) mod pace;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    net::SocketAddr,
    sync::{Arc, Mutex, OnceLock, Weak},
};

use arc_swap::{ArcSwap, ArcSwapOption};
use tokio::{
    io::DuplexStream,
    runtime,
    sync::{mpsc, watch},
    time::Instant,
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tonic::Status;
use tracing::{error, warn};

use crate::{
    faults::{Flow, Kind, MessagePath},
    inbox::Inbox,
    lab::LinkLab,
    link::Link,
    members,
    responses::{ResponseStreams, Votes},
    shared::{incoming::IncomingSnapshots, pace::SnapshotPace},
};
use quorate_api::{Activity, Api};
use quorate_metrics::Metrics;
use quorate_net::Tls;
use quorate_proto::raft::v1::Identity;
use quorate_raft::Message;
use quorate_replica::Directory;
use quorate_runtime::Clock;
use quorate_storage::WeakDataDir;
use quorate_types::{ClusterId, Duration, NodeId, lock};

/// The metadata key of a refusal with the cluster id of the refusing node.
pub(crate) const CLUSTER_ID_METADATA: &str = "quorate-cluster-id";

/// The number of remembered refusals, so that each is logged only once.
const LOGGED_REFUSALS_MAX: usize = 64;

/// How long nodes of another cluster must answer at the peers' addresses before this node stops. DNS
/// may be stale, and the real peers then dial this node within a second or two.
const FOREIGN_REFUSAL_DELAY: Duration = Duration::from_secs(3);

/// The options of a transport.
#[derive(Clone, Debug)]
pub struct PeerOptions {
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

/// The shared state of lanes, calls and the server side.
#[derive(Debug)]
pub(crate) struct TransportShared {
    pub(crate) directory: Arc<Directory>,
    pub(crate) options: PeerOptions,
    pub(crate) clock: Clock,
    pub(crate) activity: Arc<Activity>,
    /// The rate limit of outgoing snapshots.
    pub(crate) snapshot_pace: ArcSwap<SnapshotPace>,
    /// The members whose snapshots the quorum waits for.
    pub(crate) awaited: watch::Sender<BTreeSet<NodeId>>,
    /// Where the peers with DNS names have last answered a handshake.
    pub(crate) last_good: Mutex<BTreeMap<NodeId, SocketAddr>>,
    /// Held while those addresses are written to disk.
    pub(crate) recording: Mutex<()>,
    /// Takes the tunnels on which this node serves.
    pub(crate) tunnel_server: OnceLock<mpsc::Sender<DuplexStream>>,
    /// The snapshot that is being received.
    pub(crate) incoming: IncomingSnapshots,
    pub(crate) started: ArcSwapOption<Started>,
    pub(crate) response_streams: ResponseStreams,
    pub(crate) votes: Votes,
    pub(crate) levels_changed: watch::Sender<()>,
    /// The peers that reject this node's identity, and since when.
    pub(crate) refusals: Mutex<BTreeMap<NodeId, Instant>>,
    pub(crate) logged: Mutex<BTreeSet<(u64, String)>>,
    pub(crate) refused: watch::Sender<Option<String>>,
    pub(crate) removed: CancellationToken,
    /// The request layer and the runtime of this node's clients, for forwarded reads. Weak, because it
    /// refers to the node, which refers to this transport.
    pub(crate) reads: OnceLock<(Weak<Api>, runtime::Handle)>,
    pub(crate) stop: CancellationToken,
    pub(crate) tasks: TaskTracker,
}

/// The state between start and shutdown.
pub(crate) struct Started {
    pub(crate) links: ArcSwap<BTreeMap<NodeId, Arc<Link>>>,
    pub(crate) inbox: Arc<dyn Inbox>,
    /// The runtime for tasks, because the node sends from its own threads.
    pub(crate) runtime: runtime::Handle,
}

impl fmt::Debug for Started {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Started").field("links", &self.links).finish_non_exhaustive()
    }
}

impl TransportShared {
    pub(crate) fn link(&self, peer: NodeId) -> Option<Arc<Link>> {
        self.started.load().as_ref()?.links.load().get(&peer).cloned()
    }

    /// A peer's `host:port`.
    pub(crate) fn address_of(&self, peer: NodeId) -> Result<String, String> {
        let address = self.directory.peers().get(&peer).map(|peer| peer.peer_address.clone());
        address
            .filter(|address| !address.is_empty())
            .ok_or_else(|| "its address is unknown".to_owned())
    }

    /// Delivers a received message to the node.
    pub(crate) fn deliver(&self, inbox: &Arc<dyn Inbox>, from: NodeId, message: Message) {
        match &self.options.lab {
            None => inbox.deliver(from, message),
            Some(lab) => lab.deliver(inbox, from, message),
        }
    }

    /// Waits for the delay that the lab adds to a message. Returns `false` if the lab drops it.
    pub(crate) async fn hold(&self, path: MessagePath) -> bool {
        let kept = match &self.options.lab {
            None => true,
            Some(lab) => lab.hold(path).await,
        };
        // Control messages are not counted, because their sender may not be a member.
        if kept && path.flow == Flow::From && path.kind != Kind::Control {
            self.count(path, false);
        }
        kept
    }

    /// Counts a message that has arrived or could not be sent. The lab counts those that it drops.
    pub(crate) fn count(&self, path: MessagePath, lost: bool) {
        let (from, to) = path.ends(self.directory.node_id);
        self.activity.message(from, to, path.kind.wire(), lost);
    }

    /// Whether the lab rejects connections in this direction.
    pub(crate) fn rejects(&self, peer: NodeId, flow: Flow) -> bool {
        self.options.lab.as_ref().is_some_and(|lab| lab.rejects(peer, flow))
    }

    /// Waits until the lab cuts the connections in this direction; never returns without a lab.
    pub(crate) async fn cut(&self, peer: NodeId, flow: Flow) {
        match &self.options.lab {
            None => std::future::pending().await,
            Some(lab) => lab.cut(peer, flow).await,
        }
    }

    /// Takes a chunk of a snapshot from the rate limit; returns how long to wait before sending it.
    pub(crate) fn pace_snapshot(&self, bytes: usize) -> Duration {
        self.snapshot_pace.load().take(self.clock.now(), bytes)
    }

    /// Checks that a message was sent by `peer`.
    ///
    /// # Errors
    /// A description of the mismatch.
    pub(crate) fn expect(&self, peer: NodeId, identity: Option<&Identity>) -> Result<(), String> {
        let from = self.directory.check(identity)?;
        if from == peer {
            Ok(())
        } else {
            Err(format!("node {from} responded at the address of node {peer}"))
        }
    }

    /// Whether this refusal should be logged: peers retry every second.
    pub(crate) fn should_log(&self, peer: u64, reason: &str) -> bool {
        let mut logged = lock(&self.logged);
        if logged.len() >= LOGGED_REFUSALS_MAX {
            logged.clear();
        }
        logged.insert((peer, reason.to_owned()))
    }

    /// Remembers the disk of a member whose identity was checked.
    ///
    /// # Errors
    /// If it cannot be recorded durably; the introduction must fail then.
    pub(crate) fn meet(&self, identity: &Identity) -> Result<(), String> {
        self.directory.meet(identity);
        // The disks are recorded even if this one was known: an earlier attempt to record it may
        // have failed.
        self.record_disks()
    }

    /// Syncs a small file if something is new. Heartbeats continue meanwhile.
    fn record_disks(&self) -> Result<(), String> {
        let Some(data) = self.options.data.upgrade() else { return Ok(()) };
        quorate_runtime::aside(|| data.record_disks(|| self.directory.disks()))
            .map_err(|error| error.to_string())
    }

    /// Records that a peer accepts this node's identity, and remembers its disk.
    pub(crate) fn identity_accepted(&self, peer: NodeId) {
        if self.directory.accepted_by(peer)
            && let Err(error) = self.record_disks()
        {
            // The next process introduces itself again.
            warn!(node = %self.directory.node_id, error, "cannot record the first contact");
        }
        lock(&self.refusals).remove(&peer);
        lock(&self.logged).retain(|(refused, _)| *refused != peer.value());
    }

    /// Whether a refused handshake was answered by a member of this node's cluster.
    pub(crate) fn is_from_own_cluster(&self, refusal: &Status) -> bool {
        let ours = self.directory.cluster_id();
        members::is_removal(&self.directory, refusal)
            || (ours.is_some() && cluster_of(refusal) == ours)
    }

    /// Records that a peer rejects this node's identity with FAILED_PRECONDITION.
    pub(crate) fn identity_refused(&self, peer: NodeId, refusal: &Status) {
        if members::is_removal(&self.directory, refusal) {
            self.removed.cancel();
            return;
        }
        let reason = refusal.message();
        let refusing = {
            let mut refusals = lock(&self.refusals);
            refusals.entry(peer).or_insert_with(Instant::now);
            refusals.values().filter(|since| since.elapsed() >= FOREIGN_REFUSAL_DELAY).count()
        };
        let ours = self.directory.cluster_id();
        let theirs = cluster_of(refusal);
        // A node outside the cluster at a peer's address must not be able to stop a healthy node.
        let same_cluster = theirs.is_some() && (ours.is_none() || theirs == ours);
        let majority = refusing > self.directory.peers().len() / 2;
        let node = self.directory.node_id;
        if self.should_log(peer.value(), reason) {
            error!(%node, %peer, reason, "peer rejects this node's identity");
        }
        if same_cluster || majority {
            self.refused.send_replace(Some(format!("node {peer} rejects this node: {reason}")));
        }
    }
}

/// The cluster of the node that has refused a handshake.
fn cluster_of(refusal: &Status) -> Option<ClusterId> {
    ClusterId::parse(refusal.metadata().get(CLUSTER_ID_METADATA)?.to_str().ok()?)
}
