//! The reasons to reject the sender of a message, with their advice for the operator.

use quorate_storage::LOST_MEMBER;
use quorate_types::{ClusterId, Incarnation, NodeId};

const RESTORE_ADVICE: &str =
    "give every founding node an empty directory and the same --restore file";

/// Why the identity in a message is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum IdentityError {
    /// The message has no identity.
    #[error("the message has no identity: this address is for members of the cluster only")]
    Missing,
    /// The message is addressed to another node.
    #[error(
        "the message is meant for node {to}, this is node {own_id}: check the peer addresses in \
         --initial-cluster"
    )]
    WrongReceiver {
        /// The addressed node.
        to: u64,
        /// This node.
        own_id: NodeId,
    },
    /// The sender has this node's id.
    #[error("node {from} is this node itself: two nodes were given one id")]
    DuplicateId {
        /// The sender.
        from: NodeId,
    },
    /// The sender belongs to another cluster.
    #[error(
        "node {from} belongs to cluster {theirs}, this is cluster {ours}: one of the two \
         has a foreign data directory; start that one with its own --data-dir"
    )]
    ForeignCluster {
        /// The sender.
        from: NodeId,
        /// The sender's cluster.
        theirs: ClusterId,
        /// This node's cluster.
        ours: ClusterId,
    },
    /// The sender's cluster id is malformed.
    #[error("the cluster id of node {from} is not a UUID")]
    InvalidClusterId {
        /// The sender.
        from: NodeId,
    },
    /// The sender was removed from the cluster.
    #[error(
        "node {from} was removed from this cluster: delete its data directory; with an \
         empty one it can join as a new member"
    )]
    Removed {
        /// The sender.
        from: NodeId,
    },
    /// The sender is not a member.
    #[error("node {from} is not a member of this cluster")]
    NotMember {
        /// The sender.
        from: NodeId,
    },
    /// The incarnation of the sender's disk is malformed.
    #[error("the incarnation of node {from}'s disk is not a UUID")]
    InvalidIncarnation {
        /// The sender.
        from: NodeId,
    },
    /// The sender has another disk than before (rule 20).
    #[error(
        "node {from} is registered with disk {known} and came back with disk {incarnation}: \
         its data directory was wiped or replaced; if the old one is whole, start the node \
         with that; {}",
        LOST_MEMBER
    )]
    OtherDisk {
        /// The sender.
        from: NodeId,
        /// The disk that this node knows.
        known: Incarnation,
        /// The disk in the message.
        incarnation: Incarnation,
    },
    /// The nodes were founded with different voters.
    #[error(
        "node {from} was founded with --initial-cluster of {theirs}, node {own_id} with {ours}: give \
         every founding node the same list; a node that was started with a wrong one and holds \
         no data yet starts again with an empty directory"
    )]
    OtherFounders {
        /// The sender.
        from: NodeId,
        /// This node.
        own_id: NodeId,
        /// The sender's founders, as text.
        theirs: String,
        /// This node's founders, as text.
        ours: String,
    },
    /// Only the sender was restored from a backup.
    #[error(
        "node {from} was restored from backup {theirs}, node {own_id} was not: {}",
        RESTORE_ADVICE
    )]
    OnlySenderRestored {
        /// The sender.
        from: NodeId,
        /// This node.
        own_id: NodeId,
        /// The sender's backup.
        theirs: String,
    },
    /// Only this node was restored from a backup.
    #[error(
        "node {own_id} was restored from backup {ours}, node {from} was not: {}",
        RESTORE_ADVICE
    )]
    OnlyReceiverRestored {
        /// The sender.
        from: NodeId,
        /// This node.
        own_id: NodeId,
        /// This node's backup.
        ours: String,
    },
    /// The nodes restored the same backup with different options.
    #[error(
        "node {from} has restored backup {theirs}, node {own_id} has restored {ours}: give every \
         founding node an empty directory, and the same restore_lock_wait and restore_revision_min"
    )]
    OtherRestoreOptions {
        /// The sender.
        from: NodeId,
        /// This node.
        own_id: NodeId,
        /// The sender's backup.
        theirs: String,
        /// This node's backup.
        ours: String,
    },
    /// The nodes were restored from different backups.
    #[error(
        "node {from} was restored from backup {theirs}, node {own_id} from another one, {ours}: \
         {}",
        RESTORE_ADVICE
    )]
    OtherBackup {
        /// The sender.
        from: NodeId,
        /// This node.
        own_id: NodeId,
        /// The sender's backup.
        theirs: String,
        /// This node's backup.
        ours: String,
    },
}

/// The rejected peer receives the reason as text, in a response or a gRPC status.
impl From<IdentityError> for String {
    fn from(error: IdentityError) -> Self {
        error.to_string()
    }
}
