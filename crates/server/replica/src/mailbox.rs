//! The way from a node's peers into the node: their messages, snapshots and forwarded calls.

mod install;

use std::sync::{Arc, atomic::Ordering::Relaxed};

use crate::{
    Support,
    limits::snapshot_space::{Installation, NoSpace, SnapshotSize},
    repair::RepairEvent,
    replica::Event,
    threads::shared::NodeShared,
    transport::SnapshotOffer,
};
use quorate_proto::raft::v1::{
    ForwardRequest, ForwardResponse, RepairRequest, SummarizeStateRequest, SummarizeStateResponse,
};
use quorate_raft::Message;
use quorate_state_machine::ReceivedRows;
use quorate_storage::free_bytes;
use quorate_types::{LogIndex, NodeId, lock};

/// Receives messages from the network. Clonable; no call waits. Messages are dropped if the queue
/// is full, and Raft handles the loss. Events that must not be lost are queued separately.
#[derive(Clone, Debug)]
pub struct Mailbox {
    pub(crate) shared: Arc<NodeShared>,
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

    /// Whether requests can be forwarded to a member; when its link is created, and at each change.
    pub fn reachable(&self, peer: NodeId, is_reachable: bool) {
        self.shared.send(Event::Reachable { peer, is_reachable });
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
        self.summarize_with(request, None)
    }

    /// Like [`Mailbox::summarize`], with the rows of interrupted snapshots over the state.
    ///
    /// # Errors
    /// Why this node needs a full snapshot.
    pub fn summarize_with(
        &self,
        request: &SummarizeStateRequest,
        received: Option<&ReceivedRows>,
    ) -> Result<SummarizeStateResponse, String> {
        let shared = &self.shared;
        if shared.feed.head().index.is_zero() {
            return Err("the node has no state".to_owned());
        }
        if shared.is_state_damaged() {
            return Err("the state is damaged".to_owned());
        }
        if shared.wants_full_snapshot.load(Relaxed) {
            return Err("an incremental snapshot has failed".to_owned());
        }
        let state = Arc::clone(shared.view().reader());
        let rows =
            received.map_or_else(|| Arc::clone(&state), |rows| rows.over(Arc::clone(&state)));
        quorate_state_machine::summarize(rows.as_ref(), request).map_err(|error| {
            shared.wants_full_snapshot.store(true, Relaxed);
            error.to_string()
        })
    }

    /// Checks that the disk has space to store and install a snapshot.
    ///
    /// # Errors
    /// How much space is needed. The node's status reports it too.
    pub fn admit_snapshot(&self, size: SnapshotSize) -> Result<(), NoSpace> {
        let shared = &self.shared;
        let now = shared.clock.now();
        let free = free_bytes(shared.data.path()).unwrap_or(u64::MAX);
        let installation = if shared.feed.head().index.is_zero() {
            Installation::of_new_member(shared.space.releases_blocks.load(Relaxed))
        } else {
            Installation::OverState
        };
        let mut space = lock(&shared.snapshot_space);
        let admitted =
            space.admit(now, size, installation, free, shared.min_free_disk.load(Relaxed));
        shared.space.snapshot_needs.store(space.needed(now), Relaxed);
        admitted
    }

    /// A snapshot was received. Waits until it is installed or not needed.
    ///
    /// # Errors
    /// The reason why it was not accepted.
    pub async fn snapshot_received(&self, offer: SnapshotOffer) -> Result<(), String> {
        crate::mailbox::install::receive(&self.shared, offer).await
    }

    /// A message of a repair from a member whose identity was checked. Dropped if the queue is full.
    pub fn repair(&self, from: NodeId, message: RepairRequest) {
        self.shared.try_send(Event::Repair(RepairEvent::Message { from, message }));
    }

    /// A follower forwarded requests. Refusals are sent with [`crate::Transport::answer`].
    pub fn forwarded(&self, from: NodeId, request: ForwardRequest) {
        self.shared.send(Event::Forwarded { from, request });
    }

    /// The leader answered requests that this node forwarded.
    pub fn answered(&self, from: NodeId, response: ForwardResponse) {
        self.shared.send(Event::Answered { from, response });
    }

    /// The stream on which this node forwarded requests broke: the outcome of requests without a
    /// response is unknown.
    pub fn forward_broken(&self, leader: NodeId) {
        self.shared.send(Event::ForwardBroken { leader });
    }
}
