//! The way from a node's peers into the node: their messages, snapshots and forwarded calls.

mod install;

use std::sync::Arc;

pub use self::install::{InstallError, Installation};
use crate::{
    Support, repair::RepairEvent, replica::Event, threads::shared::NodeShared,
    transport::SnapshotOffer,
};
use quorate_proto::raft::v1::{ForwardRequest, ForwardResponse, RepairRequest};
use quorate_raft::Message;
use quorate_types::{LogIndex, NodeId};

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

    /// A member offers a snapshot; `None` if it is not needed. Waits until an earlier installation has ended.
    ///
    /// # Errors
    /// Why the snapshot is refused.
    pub async fn begin_snapshot(
        &self,
        offer: SnapshotOffer,
    ) -> Result<Option<Installation>, InstallError> {
        Installation::begin(Arc::clone(&self.shared), offer).await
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
