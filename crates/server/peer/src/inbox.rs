//! The receiver of the transport's messages: the node, or a recorder in tests.

use std::sync::Arc;

use bytes::Bytes;
use tokio::time::Instant;

use crate::faults::{Kind, kind_of};
use quorate_api::Activity;
use quorate_proto::{
    cluster::v1::NodeStatus,
    command::v1::{Reason, Refusal, command::Op, outcome},
    raft::v1::{
        FeatureLevels, ForwardRequest, ForwardResponse, JoinRequest, JoinResponse, RepairRequest,
    },
    refusal,
};
use quorate_raft::Message;
use quorate_replica::{Handle, InstallError, Installation, Mailbox, SnapshotOffer, Support};
use quorate_types::{Duration, LogIndex, NodeId};

/// The time limit for committing a join; the caller then asks again.
const JOIN_TIMEOUT: Duration = Duration::from_secs(3);

/// The interface of a node to the transport: [`Mailbox`] and the node's status.
#[tonic::async_trait]
pub(crate) trait Inbox: Send + Sync + 'static {
    /// As [`Mailbox::deliver`].
    fn deliver(&self, from: NodeId, message: Message);
    /// As [`Mailbox::announced`].
    fn announced(&self, _peer: NodeId, _support: Support) {}
    /// The levels that this node announces.
    fn levels(&self) -> FeatureLevels {
        let status = self.status();
        FeatureLevels {
            supported: status.supported_feature_level,
            allowed: status.allowed_feature_level,
        }
    }
    /// As [`Mailbox::connected`].
    fn connected(&self, peer: NodeId);
    /// As [`Mailbox::disconnected`].
    fn disconnected(&self, peer: NodeId);
    /// As [`Mailbox::reachable`].
    fn reachable(&self, _peer: NodeId, _is_reachable: bool) {}
    /// As [`Mailbox::snapshot_sent`].
    fn snapshot_sent(&self, peer: NodeId, installed: Option<LogIndex>);
    /// As [`Mailbox::begin_snapshot`].
    async fn begin_snapshot(
        &self,
        offer: SnapshotOffer,
    ) -> Result<Option<Box<dyn SnapshotSink>>, InstallError>;
    /// As [`Mailbox::repair`].
    fn repair(&self, _from: NodeId, _message: RepairRequest) {}
    /// Whether the node waits for a snapshot that repairs its state.
    fn wants_snapshot(&self) -> bool {
        self.node().is_some_and(|node| node.watch_repair().borrow().wants_snapshot)
    }
    /// As [`Mailbox::forwarded`].
    fn forwarded(&self, from: NodeId, request: ForwardRequest);
    /// As [`Mailbox::answered`].
    fn answered(&self, from: NodeId, response: ForwardResponse);
    /// As [`Mailbox::forward_broken`].
    fn forward_broken(&self, leader: NodeId);
    /// As [`Handle::status`].
    fn status(&self) -> NodeStatus;
    /// The node, unless this is a recorder.
    fn node(&self) -> Option<&Handle> {
        None
    }
    /// Binds a new disk to a member's id, through the log.
    ///
    /// # Errors
    /// The refusal.
    async fn join(&self, _request: JoinRequest) -> Result<JoinResponse, Refusal> {
        Err(refusal(Reason::NoQuorum, "this node has no log"))
    }
}

/// The receiver of a snapshot's chunks: an [`Installation`], or a recorder in tests.
#[tonic::async_trait]
pub(crate) trait SnapshotSink: Send {
    /// As [`Installation::load`].
    async fn load(&mut self, chunk: Bytes, is_awaited: bool) -> Result<(), InstallError>;
    /// As [`Installation::finish`].
    async fn finish(self: Box<Self>) -> Result<(), InstallError>;
}

#[tonic::async_trait]
impl SnapshotSink for Installation {
    async fn load(&mut self, chunk: Bytes, is_awaited: bool) -> Result<(), InstallError> {
        Self::load(self, chunk, is_awaited).await
    }

    async fn finish(self: Box<Self>) -> Result<(), InstallError> {
        Self::finish(*self).await
    }
}

/// A node's inbox.
#[derive(Debug)]
pub(crate) struct NodeInbox {
    handle: Handle,
    mailbox: Mailbox,
    activity: Arc<Activity>,
}

impl NodeInbox {
    pub(crate) fn new(handle: &Handle, activity: Arc<Activity>) -> Self {
        Self { handle: handle.clone(), mailbox: handle.mailbox(), activity }
    }

    fn count(&self, from: NodeId, kind: Kind) {
        self.activity.message(from, self.handle.directory().node_id, kind.wire(), false);
    }
}

#[tonic::async_trait]
impl Inbox for NodeInbox {
    fn deliver(&self, from: NodeId, message: Message) {
        self.count(from, kind_of(&message));
        self.mailbox.deliver(from, message);
    }

    fn announced(&self, peer: NodeId, support: Support) {
        self.mailbox.announced(peer, support);
    }

    fn connected(&self, peer: NodeId) {
        self.mailbox.connected(peer);
    }

    fn disconnected(&self, peer: NodeId) {
        self.mailbox.disconnected(peer);
    }

    fn snapshot_sent(&self, peer: NodeId, installed: Option<LogIndex>) {
        self.mailbox.snapshot_sent(peer, installed);
    }

    fn reachable(&self, peer: NodeId, is_reachable: bool) {
        self.mailbox.reachable(peer, is_reachable);
    }

    async fn begin_snapshot(
        &self,
        offer: SnapshotOffer,
    ) -> Result<Option<Box<dyn SnapshotSink>>, InstallError> {
        let installation = self.mailbox.begin_snapshot(offer).await?;
        Ok(installation.map(|installation| Box::new(installation) as _))
    }

    fn repair(&self, from: NodeId, message: RepairRequest) {
        self.mailbox.repair(from, message);
    }

    fn forwarded(&self, from: NodeId, request: ForwardRequest) {
        self.count(from, Kind::Forward);
        self.mailbox.forwarded(from, request);
    }

    fn answered(&self, from: NodeId, response: ForwardResponse) {
        self.count(from, Kind::ForwardReply);
        self.mailbox.answered(from, response);
    }

    fn forward_broken(&self, leader: NodeId) {
        self.mailbox.forward_broken(leader);
    }

    fn node(&self) -> Option<&Handle> {
        Some(&self.handle)
    }

    fn status(&self) -> NodeStatus {
        self.handle.status()
    }

    async fn join(&self, request: JoinRequest) -> Result<JoinResponse, Refusal> {
        let op = Op::Join(request);
        quorate_state_machine::validate(&op)?;
        match self.handle.propose(op, Some(Instant::now() + JOIN_TIMEOUT)).await?.result {
            Some(outcome::Result::Join(response)) => Ok(response),
            Some(outcome::Result::Refusal(refused)) => Err(refused),
            _ => Err(refusal(Reason::OutcomeUnknown, "unexpected result of a join")),
        }
    }
}
