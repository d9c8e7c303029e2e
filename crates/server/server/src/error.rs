//! The errors that keep a node from starting or end it.

use std::net::SocketAddr;

use crate::ConfigError;
use quorate_net as net;
use quorate_storage as storage;
use quorate_types::NodeId;

/// An error that keeps a node from starting or ends it.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The configuration is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The node cannot listen on an address.
    #[error("cannot listen on {address}: {why}")]
    Listen {
        /// The address.
        address: SocketAddr,
        /// The system's error.
        why: std::io::Error,
    },
    /// The certificates cannot be used.
    #[error(transparent)]
    Tls(#[from] net::Error),
    /// The data directory cannot be used.
    #[error(transparent)]
    Storage(#[from] storage::Error),
    /// The log or the state of a member is absent, unreadable or damaged, and no repair applies.
    #[error(
        "{cause}; nothing was discarded: if the storage is late or failing, start the node again once \
         it is back; {}",
        storage::lost_member(*node)
    )]
    Files {
        /// What is wrong, with the file.
        cause: String,
        /// The member.
        node: NodeId,
    },
    /// The state is lost, and no other member has provided one.
    #[error(
        "{cause}; no member has provided a state ({}): keep the data directory, and start the node \
         again once another member runs",
        reasons.join("; ")
    )]
    NoState {
        /// What is wrong with the state.
        cause: String,
        /// The address of each member, and why it has not.
        reasons: Vec<String>,
    },
    /// The node cannot start, or failed.
    #[error(transparent)]
    Node(#[from] quorate_replica::Error),
    /// The cluster rejects this node: its disk was wiped, or it belongs to another cluster.
    #[error("the cluster rejects this node: {0}")]
    Refused(String),
    /// A required task of the node failed, so the node would report wrong information about itself.
    #[error("{0}; see the log for the cause")]
    Task(String),
    /// Startup failed.
    #[error("startup failed: {0}")]
    Start(String),
    /// A file operation or another system call failed.
    #[error("{what}: {why}")]
    Io {
        /// What failed.
        what: String,
        /// The system's error.
        why: std::io::Error,
    },
}

impl Error {
    /// Whether the configuration must change before a node can start: an invalid value, or a
    /// missing list of members.
    #[must_use]
    pub const fn is_usage(&self) -> bool {
        matches!(self, Self::Config(_) | Self::Node(quorate_replica::Error::Members(_)))
    }
}
