//! The interface between a node and the network. A node sends with [`Transport`], and the network
//! delivers to [`Mailbox`]. Neither side waits for the other.

use core::fmt;
use std::collections::BTreeSet;

use bytes::Bytes;

use quorate_proto::raft::v1::{ForwardRequest, ForwardResponse, RepairRequest};
use quorate_raft::Message;
use quorate_store::StoreError;
use quorate_types::{LogIndex, NodeId, Term};

/// A snapshot to send: its position and its chunks.
pub struct SnapshotSource {
    /// The sender's term.
    pub term: Term,
    /// The last index that it covers.
    pub index: LogIndex,
    /// That entry's term.
    pub last_term: Term,
    /// Whether the receiver has asked for it to repair its state. The sender need not lead then.
    pub is_repair: bool,
    /// The disk space that its rows take at the sender, in bytes.
    pub stored_bytes: u64,
    /// Its content. The chunks keep a view of the state until they are dropped.
    pub chunks: SnapshotChunks,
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

    /// Names the members whose snapshots the quorum waits for. No rate limit applies to those, also
    /// if they are in flight.
    fn set_awaited(&self, _members: BTreeSet<NodeId>) {}

    /// Sends a message of a repair.
    fn send_repair(&self, to: NodeId, message: RepairRequest);

    /// Forwards requests to the leader. `false` if they were certainly not sent.
    fn forward(&self, to: NodeId, request: ForwardRequest) -> bool;

    /// Answers requests that `to` forwarded, on the stream that it opened to this node.
    fn answer(&self, to: NodeId, response: ForwardResponse);
}

/// A snapshot that another member offers.
#[derive(Clone, Copy, Debug)]
pub struct SnapshotOffer {
    /// The leader; zero for the snapshot of a repair.
    pub from: NodeId,
    /// Its term.
    pub term: Term,
    /// The last index that it covers.
    pub index: LogIndex,
    /// That entry's term.
    pub last_term: Term,
    /// The disk space that its rows take at the sender, in bytes.
    pub stored_bytes: u64,
    /// Whether the quorum waits for it, according to the sender's last message.
    pub is_awaited: bool,
}
