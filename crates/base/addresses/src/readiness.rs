//! The readiness that a node's admin listener reports.

use serde::{Deserialize, Serialize};

/// Whether clients should use this node, and why not: the body of `/readyz`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Readiness {
    /// Whether clients should use this node.
    pub ready: bool,
    /// Why not; empty if ready.
    pub reason: String,
    /// The node's id.
    pub node_id: u64,
    /// Whether the node is the leader.
    pub leads: bool,
    /// The leader that the node knows; 0 is none.
    pub leader_id: u64,
    /// Its Raft term.
    pub term: u64,
    /// The highest log index that the node knows to be committed.
    pub commit_index: u64,
    /// The highest log index that the node has applied.
    pub applied_index: u64,
}
