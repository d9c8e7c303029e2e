//! The errors of decoding a message from a peer.

use quorate_types::LogIndex;

/// Why a message from a peer cannot be passed to the consensus core.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The peer rejected the request entirely, for this reason.
    #[error("{0}")]
    Rejected(String),
    /// The message does not identify its sender.
    #[error("a message has no identity")]
    NoIdentity,
    /// The identity and the body name different senders.
    #[error("node {sender} sent a message as node {claimed}")]
    WrongSender {
        /// The node in the identity.
        sender: u64,
        /// The node in the body.
        claimed: u64,
    },
    /// A heartbeat contains entries.
    #[error("a heartbeat carries no entries")]
    HeartbeatWithEntries,
    /// The indexes of the entries would overflow.
    #[error("no {count} entries follow index {prev_index}")]
    IndexOverflow {
        /// The index before the first entry.
        prev_index: u64,
        /// The number of entries.
        count: u64,
    },
    /// This program does not know the kind of an entry.
    #[error("entry {index} is of unknown kind {kind}")]
    UnknownEntryKind {
        /// The entry's index.
        index: LogIndex,
        /// The number of its kind.
        kind: i32,
    },
    /// This program does not know the encoding of a membership.
    #[error("a membership has the unknown version {0}")]
    UnknownMembershipVersion(u8),
    /// The bytes end within a membership.
    #[error("a membership ends too early")]
    MembershipTruncated,
    /// More bytes follow a membership.
    #[error("a membership has bytes left over")]
    MembershipTooLong,
}
