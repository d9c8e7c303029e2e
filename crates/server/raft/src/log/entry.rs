//! Log entries, the state that must be durable beside them, and the marks that measure durability.

use core::fmt;
use std::collections::BTreeSet;

use bytes::Bytes;

use quorate_types::{LogIndex, LogTime, NodeId, Term};

/// One entry of the log.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Entry {
    /// Its index in the log.
    pub index: LogIndex,
    /// The term of the leader that proposed it.
    pub term: Term,
    /// The log time when it was proposed, never earlier than that of the entry before.
    pub time: LogTime,
    /// Its content.
    pub payload: Payload,
}

/// The content of an entry.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Payload {
    /// Nothing: a new leader's first entry (Raft §8).
    Noop,
    /// An encoded `quorate.command.v1.Command`; the core does not look inside.
    Command(Bytes),
    /// A membership that takes effect when it is applied.
    Membership(Membership),
}

impl Payload {
    /// The size of its content in bytes.
    #[must_use]
    pub fn len(&self) -> usize {
        match self {
            Self::Noop => 0,
            Self::Command(data) => data.len(),
            Self::Membership(membership) => {
                8 * (membership.voters.len()
                    + membership.outgoing.len()
                    + membership.learners.len())
            }
        }
    }

    /// Whether it has no content.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// The members of a cluster. During a change it is joint: decisions need the majorities of both
/// configurations (Raft §6).
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Membership {
    /// The voters; of the new configuration while the membership is joint.
    pub voters: BTreeSet<NodeId>,
    /// The voters of the old configuration; empty unless the membership is joint.
    pub outgoing: BTreeSet<NodeId>,
    /// Members that replicate the log and have no vote in the new configuration.
    pub learners: BTreeSet<NodeId>,
}

impl Membership {
    /// A plain membership of voters.
    #[must_use]
    pub fn of(voters: impl IntoIterator<Item = NodeId>) -> Self {
        Self { voters: voters.into_iter().collect(), ..Self::default() }
    }

    /// All members, in the order of their ids.
    #[must_use]
    pub fn members(&self) -> BTreeSet<NodeId> {
        self.voters.iter().chain(&self.outgoing).chain(&self.learners).copied().collect()
    }

    /// Whether a node is a member, with or without a vote.
    #[must_use]
    pub fn contains(&self, node: NodeId) -> bool {
        self.is_voter(node) || self.learners.contains(&node)
    }

    /// Whether a change is in progress, so that both majorities decide.
    #[must_use]
    pub fn is_joint(&self) -> bool {
        !self.outgoing.is_empty()
    }

    /// Whether a node has a vote in either configuration.
    #[must_use]
    pub fn is_voter(&self, node: NodeId) -> bool {
        self.voters.contains(&node) || self.outgoing.contains(&node)
    }
}

/// Where a log starts: the last entry that it no longer holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct LogStart {
    /// Its index; zero for a complete log.
    pub index: LogIndex,
    /// Its term.
    pub term: Term,
    /// Its log time.
    pub time: LogTime,
}

/// What a node must have on disk before it answers (Raft figure 2, persistent state), and the
/// commit index at that time. A restarted node applies up to it before it campaigns.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct HardState {
    /// The latest term seen.
    pub term: Term,
    /// The candidate voted for in that term.
    pub vote: Option<NodeId>,
    /// The commit index known when this was written.
    pub commit: LogIndex,
}

/// Up to which term and vote the disk is durable. Marks are ordered.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct HardMark {
    /// The term.
    pub term: Term,
    /// The vote in that term; a vote is later than no vote.
    pub vote: Option<NodeId>,
}

/// Up to where the log is durable. Marks are ordered by the accepted leader's term, then by index,
/// so that a late completion of a truncated entry is ignored (rule 15).
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogMark {
    /// The term of the leader whose log this log has accepted as its own.
    pub leader_term: Term,
    /// The last index that is durable under that leader.
    pub index: LogIndex,
}

impl fmt::Debug for HardMark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.vote {
            Some(vote) => write!(f, "{:?}/{vote:?}", self.term),
            None => write!(f, "{:?}/-", self.term),
        }
    }
}

impl fmt::Debug for LogMark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}@{:?}", self.index, self.leader_term)
    }
}
