//! Errors of the disk. Each names the file and what to do.
//!
//! A missing file is distinguished from a corrupt one (rule 23): a missing file may be found again,
//! but corrupt data must not be served or used for votes.

use std::{io, path::PathBuf};

use rustix::io::Errno;

use quorate_state_machine::UPGRADE_STEPS;
use quorate_store::StoreError;
use quorate_types::{Incarnation, NodeId};

/// If a disk fails to read more bytes than this, it has an outage, which may end, and not bad sectors.
pub(crate) const BAD_BYTES_MAX: u64 = 8 << 10;

/// Advice for a member whose data is missing or corrupt. While the others serve writes, they have all
/// acknowledged ones; only then may this member's files be discarded.
pub const LOST_MEMBER: &str = "never start a node on a copy of a member's directory; if the data is \
     lost and the other members serve writes, run `quorate cluster replace ID` once, then start this \
     node with an empty directory; if they do not, keep the directory, which may have the only copy \
     of acknowledged writes (docs/operations/cluster.md)";

/// [`LOST_MEMBER`] with the id of the member.
#[must_use]
pub fn lost_member(node: NodeId) -> String {
    LOST_MEMBER.replace("ID", &node.to_string())
}

/// An error of this crate. None may be retried: the node repairs the damage, or stops.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// An error of the operating system.
    #[error("cannot {doing} {file}: {source}")]
    Io {
        /// The failed operation.
        doing: &'static str,
        /// The file.
        file: String,
        /// The system's error.
        source: io::Error,
    },
    /// Data that was known to be durable is damaged.
    #[error(
        "corrupt: {file} at offset {offset}: {what}; the node must not vote with this log; {}",
        LOST_MEMBER
    )]
    Corrupt {
        /// The file.
        file: String,
        /// The position in the file, in bytes.
        offset: u64,
        /// What is wrong.
        what: String,
    },
    /// Required data is missing.
    #[error("missing: {what}; if it was moved, put it back where it was; {}", LOST_MEMBER)]
    Missing {
        /// What is missing.
        what: String,
    },
    /// A newer program wrote the file.
    #[error(
        "{file} has format version {version}, which this program does not know: start the \
         program that wrote it, or a newer one"
    )]
    UnknownVersion {
        /// The file.
        file: String,
        /// The file's version.
        version: u64,
    },
    /// An earlier release or development version wrote the data directory.
    #[error(
        "{file} has format version {version}, from an earlier version of Quorate that this program \
         does not read; nothing was changed. If the cluster is of release 0.1 or 0.2, {UPGRADE_STEPS}. \
         Otherwise start the program that wrote it, or give this node an empty directory"
    )]
    Obsolete {
        /// The file with the directory's identity.
        file: String,
        /// The file's version.
        version: u64,
    },
    /// The directory has a state that follows an archive.
    #[error(
        "{} is the directory of a standby: run `quorate archive promote` on it first",
        path.display()
    )]
    Standby {
        /// The directory.
        path: PathBuf,
    },
    /// An earlier write failed. The content of the disk is unknown until the next start.
    #[error("the log accepts no more writes: an earlier one failed ({first})")]
    Poisoned {
        /// The failure.
        first: String,
    },
    /// Another process uses the directory.
    #[error(
        "the data directory {path} is in use by another process{holder}: stop that one, or give \
         this node a directory of its own"
    )]
    InUse {
        /// The directory.
        path: PathBuf,
        /// The process that uses the directory, if known.
        holder: String,
    },
    /// The directory belongs to another node.
    #[error(
        "the data directory {path} belongs to node {found}, not to node {wanted}: start it with \
         --id {found}, or give node {wanted} its own directory"
    )]
    OtherNode {
        /// The directory.
        path: PathBuf,
        /// The node to which the directory belongs.
        found: NodeId,
        /// The node that was started.
        wanted: NodeId,
    },
    /// The directory is empty, and neither `--bootstrap` nor `--join` was given.
    #[error(
        "the data directory {path} is empty: to found a new cluster, start every node of it with \
         --bootstrap; to add it to a cluster, pass --join; \
         if this node had data, mount its disk; if that was wiped, the node must not \
         vote under its old id; {}",
        LOST_MEMBER
    )]
    Empty {
        /// The directory.
        path: PathBuf,
    },
    /// Parts of a node's data exist, but not its identity.
    #[error(
        "the data directory {path} holds {found} but no identity file: it was wiped in part; \
         {}",
        LOST_MEMBER
    )]
    NoIdentity {
        /// The directory.
        path: PathBuf,
        /// What was found.
        found: &'static str,
    },
    /// The log or the state was written in another data directory.
    #[error(
        "{file} belongs to another member or cluster: it is from disk {found}, and this data directory \
         is disk {owner}; nothing was changed. Mount this node's own files there, and return these to \
         their member"
    )]
    Foreign {
        /// The file.
        file: String,
        /// The owner that the file names.
        found: Incarnation,
        /// The incarnation of the directory.
        owner: Incarnation,
    },
    /// The directory belongs to another cluster.
    #[error("the data directory {path} belongs to cluster {found}, not to cluster {wanted}")]
    OtherCluster {
        /// The directory.
        path: PathBuf,
        /// The cluster to which the directory belongs.
        found: quorate_types::ClusterId,
        /// The cluster of this node.
        wanted: quorate_types::ClusterId,
    },
    /// A member's state store is damaged.
    #[error("{0}; {LOST_MEMBER}")]
    DamagedState(StoreError),
    /// The state store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl Error {
    /// Wraps an error of the operating system for a file.
    pub(crate) fn io(doing: &'static str, file: impl Into<String>, source: io::Error) -> Self {
        Self::Io { doing, file: file.into(), source }
    }

    /// Wraps an error of a member's state store.
    pub(crate) fn of_state(error: StoreError) -> Self {
        if error.is_corruption() { Self::DamagedState(error) } else { Self::Store(error) }
    }

    /// Describes damage without the advice to replace the member, for a caller that repairs it or
    /// has its own advice. Other errors keep their whole text.
    #[must_use]
    pub fn without_advice(&self) -> String {
        match self {
            Self::Corrupt { file, offset, what } => {
                format!("corrupt: {file} at offset {offset}: {what}")
            }
            Self::Missing { what } => {
                format!("missing: {what}; if it was moved, put it back where it was")
            }
            Self::DamagedState(error) => error.to_string(),
            _ => self.to_string(),
        }
    }

    /// Whether a file other than the state store is corrupt or missing, or a read has failed. Only the
    /// first is known to be permanent.
    #[must_use]
    pub fn is_damage(&self) -> bool {
        match self {
            Self::Corrupt { .. } | Self::Missing { .. } => true,
            Self::Io { doing, source, .. } => *doing == "read" && is_unreadable(source),
            _ => false,
        }
    }
}

/// Whether a read has failed because its bytes are lost, and not for a lack of memory or rights.
pub(crate) fn is_unreadable(error: &io::Error) -> bool {
    // File systems report failed checksums as EBADMSG, or on Linux as EUCLEAN.
    const EUCLEAN: i32 = 117;
    let lost = [Errno::IO.raw_os_error(), Errno::BADMSG.raw_os_error(), EUCLEAN];
    matches!(error.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::NotFound)
        || error.raw_os_error().is_some_and(|code| lost.contains(&code))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_about_lost_data_warn_against_starting_a_copy() {
        let lost = [
            Error::Corrupt { file: "f".into(), offset: 1, what: "w".into() },
            Error::Missing { what: "w".into() },
            Error::Empty { path: "p".into() },
            Error::NoIdentity { path: "p".into(), found: "a log" },
        ];
        for error in lost.map(|error| error.to_string()) {
            let (what, advice) = error.split_once("never start a node on a copy").expect("warned");
            assert!(advice.contains("quorate cluster replace"), "{error}");
            assert!(!what.contains("copy") && !what.contains("restore"), "{error}");
        }
    }
}
