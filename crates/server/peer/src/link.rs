//! The connections to one peer: a bounded queue for each lane that exists only while it is
//! connected.
//!
//! Queued messages are dropped with their connection, so that a peer that comes back does not
//! receive outdated messages.

use std::{
    collections::BTreeMap,
    fmt,
    net::{IpAddr, SocketAddr},
    sync::{Arc, Mutex},
};

use tokio::{
    io::DuplexStream,
    sync::{Notify, OwnedSemaphorePermit, Semaphore, mpsc, oneshot, watch},
};
use tokio_util::sync::CancellationToken;
use tonic::{Status, transport::Channel};

use crate::channel::names::Lookups;
use quorate_proto::raft::v1::{AwaitCallbacksResponse, ForwardRequest};
use quorate_raft::Message;
use quorate_types::{NodeId, lock};

/// The maximum number of queued heartbeats per peer. They are small and soon outdated.
pub(crate) const HEARTBEATS_MAX: usize = 64;
/// The maximum number of queued appends per peer. The Raft core limits the bytes in flight.
pub(crate) const APPENDS_MAX: usize = 256;
/// The maximum number of queued forwarded requests per peer.
pub(crate) const FORWARDS_MAX: usize = 4096;
/// The maximum number of concurrent unary calls to a peer: votes and requests to start an election.
const CALLS_MAX: usize = 16;
/// The maximum number of connections that have named a peer and shown no identity: its idle lane of
/// appends, and an earlier one that has not timed out yet.
const NAMED_MAX: usize = 2;
/// The maximum number of tunnels that this node opens for a peer: twice the connections that it needs.
pub(crate) const TUNNELS_MAX: usize = 16;

/// The sending end of a stream of `AwaitCallbacks`.
pub(crate) type Callbacks = mpsc::Sender<Result<AwaitCallbacksResponse, Status>>;

/// The connections to one peer.
#[derive(Debug)]
pub(crate) struct Link {
    pub(crate) peer: NodeId,
    /// Ends the lanes: the peer has left, or the transport stops.
    pub(crate) stop: CancellationToken,
    pub(crate) heartbeats: Slot<Message>,
    pub(crate) appends: Slot<Message>,
    pub(crate) forwards: Slot<ForwardRequest>,
    /// Permits for unary calls.
    pub(crate) calls: Arc<Semaphore>,
    /// Permits for incoming connections that have only named the peer.
    pub(crate) named: Arc<Semaphore>,
    /// The control connection, for unary calls.
    pub(crate) control: watch::Sender<Option<Channel>>,
    /// Where the peer has answered a handshake since the control lane last broke.
    address: Mutex<Option<SocketAddr>>,
    /// The address from which the peer's last handshake came.
    pub(crate) source: Mutex<Option<IpAddr>>,
    pub(crate) lookups: Lookups,
    /// Asks the peer for tunnels, while it is connected to this node.
    pub(crate) callbacks: watch::Sender<Option<Callbacks>>,
    /// The callers that wait for a tunnel, by its token.
    pub(crate) requested_tunnels: Mutex<BTreeMap<u64, oneshot::Sender<DuplexStream>>>,
    /// Permits for the tunnels that this node opens.
    pub(crate) tunnels: Arc<Semaphore>,
    /// Ends the backoff between attempts, because the peer has contacted this node.
    pub(crate) reconnect: Notify,
    /// How many handshakes the peer has sent. It sends one after each change of its feature levels.
    pub(crate) announcements: Mutex<u64>,
    /// The permit for the one snapshot that can be sent to the peer at a time.
    snapshot: Arc<Semaphore>,
}

impl Link {
    pub(crate) fn new(peer: NodeId, stop: CancellationToken) -> Self {
        Self {
            peer,
            stop,
            heartbeats: Slot::default(),
            appends: Slot::default(),
            forwards: Slot::default(),
            calls: Arc::new(Semaphore::new(CALLS_MAX)),
            named: Arc::new(Semaphore::new(NAMED_MAX)),
            control: watch::Sender::new(None),
            address: Mutex::default(),
            source: Mutex::default(),
            lookups: Lookups::default(),
            callbacks: watch::Sender::new(None),
            requested_tunnels: Mutex::default(),
            tunnels: Arc::new(Semaphore::new(TUNNELS_MAX)),
            reconnect: Notify::new(),
            announcements: Mutex::new(0),
            snapshot: Arc::new(Semaphore::new(1)),
        }
    }

    /// The control connection, if it is open.
    pub(crate) fn control(&self) -> Option<Channel> {
        self.control.borrow().clone()
    }

    /// The address at which this node can dial the peer, if it knows one.
    pub(crate) fn address(&self) -> Option<SocketAddr> {
        *lock(&self.address)
    }

    pub(crate) fn set_address(&self, address: Option<SocketAddr>) {
        *lock(&self.address) = address;
    }

    /// The permit to send a snapshot, unless one is already being sent.
    pub(crate) fn snapshot_permit(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.snapshot).try_acquire_owned().ok()
    }
}

/// The sending end of a lane's queue, while the lane is connected.
pub(crate) struct Slot<T>(Mutex<Option<mpsc::Sender<T>>>);

impl<T> Slot<T> {
    /// Opens the lane: items now go into this queue.
    pub(crate) fn open(&self, queue: mpsc::Sender<T>) {
        *lock(&self.0) = Some(queue);
    }

    /// Closes the lane. After this returns, no more items are queued.
    pub(crate) fn close(&self) {
        *lock(&self.0) = None;
    }

    /// Whether the lane is connected.
    pub(crate) fn is_open(&self) -> bool {
        lock(&self.0).is_some()
    }

    /// Queues an item, unless there is no connection or its queue is full.
    pub(crate) fn offer(&self, item: T) -> bool {
        lock(&self.0).as_ref().is_some_and(|sender| sender.try_send(item).is_ok())
    }
}

impl<T> Default for Slot<T> {
    fn default() -> Self {
        Self(Mutex::new(None))
    }
}

impl<T> fmt::Debug for Slot<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Slot").field(&lock(&self.0).is_some()).finish()
    }
}
