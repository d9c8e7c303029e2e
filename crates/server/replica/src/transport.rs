//! The interface between a node and the network. A node sends with [`Transport`], and the network
//! delivers to [`Mailbox`]. Neither side waits for the other.

use core::fmt;
use std::{
    path::PathBuf,
    sync::{Arc, PoisonError, atomic::Ordering::Relaxed},
};

use bytes::Bytes;

use crate::{
    Support,
    limits::snapshot_space::{Installation, NoSpace, SnapshotSize},
    replica::Event,
    threads::shared::Shared,
};
use quorate_proto::raft::v1::{
    ForwardRequest, ForwardResponse, SummarizeStateRequest, SummarizeStateResponse,
};
use quorate_raft::Message;
use quorate_storage::free_bytes;
use quorate_store::{Reader, StoreError};
use quorate_types::{LogIndex, NodeId, Term};

/// A snapshot to send: its position and its chunks.
pub struct SnapshotSource {
    /// The sender's term.
    pub term: Term,
    /// The last index that it covers.
    pub index: LogIndex,
    /// That entry's term.
    pub last_term: Term,
    /// The rows for an incremental snapshot; `None` always sends a full one.
    pub state: Option<Arc<dyn Reader>>,
    /// Restarts the sequence of a full snapshot's chunks, which is the same each time.
    pub chunks: Box<dyn Fn() -> SnapshotChunks + Send + Sync>,
}

/// The chunks of a snapshot, created on demand on a blocking thread.
pub type SnapshotChunks = Box<dyn Iterator<Item = Result<Bytes, StoreError>> + Send>;

impl fmt::Debug for SnapshotSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SnapshotSource").field("index", &self.index).finish_non_exhaustive()
    }
}

/// Sends messages to peers. Calls never block or fail. If a message cannot be sent, it is dropped,
/// and Raft or the caller's deadline handles the loss. Queues are bounded.
pub trait Transport: Send + Sync + fmt::Debug + 'static {
    /// Sends a message on the connection for its kind: `Heartbeat`s and `VoteRequest`s
    /// on the control connection, `AppendRequest`s on the append connection. A `VoteResponse`
    /// answers the waiting call with the number in `call`; `AppendResponse` and `HeartbeatResponse`
    /// use the stream that the receiver opened to this node.
    fn send(&self, to: NodeId, message: Message);

    /// Sends a snapshot to a member on the snapshot connection, then reports
    /// [`Mailbox::snapshot_sent`].
    fn send_snapshot(&self, to: NodeId, snapshot: SnapshotSource);

    /// Forwards requests to the leader. `false` if they were certainly not sent.
    fn forward(&self, to: NodeId, request: ForwardRequest) -> bool;

    /// Answers requests that `to` forwarded, on the stream that it opened to this node.
    fn answer(&self, to: NodeId, response: ForwardResponse);
}

/// A complete received snapshot whose chunks passed their CRC check. The file contains the chunks,
/// each after its length (4 bytes, little endian).
#[derive(Debug)]
pub struct SnapshotOffer {
    /// The leader.
    pub from: NodeId,
    /// Its term.
    pub term: Term,
    /// The last index that it covers.
    pub index: LogIndex,
    /// That entry's term.
    pub last_term: Term,
    /// The file.
    pub file: PathBuf,
}

/// Receives messages from the network. Clonable; no call waits. Messages are dropped if the queue
/// is full, and Raft handles the loss. Events that must not be lost are queued separately.
#[derive(Clone, Debug)]
pub struct Mailbox {
    pub(crate) shared: Arc<Shared>,
}

impl Mailbox {
    /// A message from a member whose identity was checked. Dropped if the queue is full.
    pub fn deliver(&self, from: NodeId, message: Message) {
        if let Message::AppendRequest(append) = &message {
            let bytes = append.entries.iter().map(|entry| entry.payload.len()).sum();
            self.shared.metrics.record_log_received(bytes);
        }
        self.shared.try_send(Event::Message { from, message });
    }

    /// A member has announced its feature levels; before [`Mailbox::connected`], and when they change.
    pub fn announced(&self, node: NodeId, support: Support) {
        self.shared.send(Event::Announced { node, support });
    }

    /// The control connection to a member is established.
    pub fn connected(&self, peer: NodeId) {
        self.shared.send(Event::Connected { peer });
    }

    /// An established control connection to a member broke. Not for failed attempts to connect.
    pub fn disconnected(&self, peer: NodeId) {
        self.shared.send(Event::Disconnected { peer });
    }

    /// The transfer of a snapshot has ended. `installed` is the index that the member has now, or
    /// is receiving from another node.
    pub fn snapshot_sent(&self, peer: NodeId, installed: Option<LogIndex>) {
        self.shared.send(Event::SnapshotSent { peer, installed });
    }

    /// Summarizes rows of the state for the sender of an incremental snapshot. Reads the disk.
    ///
    /// # Errors
    /// Why this node needs a full snapshot.
    pub fn summarize(
        &self,
        request: &SummarizeStateRequest,
    ) -> Result<SummarizeStateResponse, String> {
        let shared = &self.shared;
        if shared.feed.head().index.is_zero() {
            return Err("the node has no state".to_owned());
        }
        if shared.wants_full_snapshot.load(Relaxed) {
            return Err("an incremental snapshot has failed".to_owned());
        }
        quorate_state_machine::summarize(shared.view().reader().as_ref(), request).map_err(
            |error| {
                shared.wants_full_snapshot.store(true, Relaxed);
                error.to_string()
            },
        )
    }

    /// Checks that the disk has space to store and install a snapshot.
    ///
    /// # Errors
    /// How much space is needed. The node's status reports it too.
    pub fn admit_snapshot(&self, size: SnapshotSize) -> Result<(), NoSpace> {
        let shared = &self.shared;
        let (now, free) = (shared.clock.now(), free_bytes(shared.data.path()).unwrap_or(u64::MAX));
        let installation = if shared.feed.head().index.is_zero() {
            Installation::of_new_member(shared.space.releases_blocks.load(Relaxed))
        } else {
            Installation::OverState
        };
        let mut space = shared.snapshot_space.lock().unwrap_or_else(PoisonError::into_inner);
        let admitted =
            space.admit(now, (size, installation), free, shared.min_free_disk.load(Relaxed));
        shared.space.snapshot_needs.store(space.needed(now), Relaxed);
        admitted
    }

    /// A snapshot was received. Waits until it is installed or not needed.
    ///
    /// # Errors
    /// The reason why it was not accepted.
    pub async fn snapshot_received(&self, offer: SnapshotOffer) -> Result<(), String> {
        crate::start::install::receive(&self.shared, offer).await
    }

    /// A follower forwarded requests. Refusals are sent with [`Transport::answer`].
    pub fn forwarded(&self, from: NodeId, request: ForwardRequest) {
        self.shared.send(Event::Forwarded { from, request });
    }

    /// The leader answered requests that this node forwarded.
    pub fn answered(&self, from: NodeId, response: ForwardResponse) {
        self.shared.send(Event::Answered { from, response });
    }

    /// The stream on which this node forwarded requests broke: the outcome of requests without an
    /// answer is unknown.
    pub fn forward_broken(&self, leader: NodeId) {
        self.shared.send(Event::ForwardBroken { leader });
    }
}
