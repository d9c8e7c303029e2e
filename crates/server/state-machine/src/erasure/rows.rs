//! The rows of erasures, and the hash that replaces an erased name.

use core::fmt::Write as _;

use bytes::Bytes;
use ring::digest::{SHA256, digest};

use crate::{
    cluster,
    core::{Key, Table, rows::write_buffer},
};
use quorate_proto::event::v1::{Erasure, ErasureState};
use quorate_store::{Reader, StoreError};

/// What all erasures share.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Erasures {
    #[prost(uint64, tag = "1")]
    pub(super) last_id: u64,
    /// The ids of the erasures that are not done, in the order of their start.
    #[prost(uint64, repeated, tag = "2")]
    pub(super) running: Vec<u64>,
    /// The number of the last purge that was asked for.
    #[prost(uint64, tag = "3")]
    pub(super) purge: u64,
    /// No erasure waits for a purge up to this one.
    #[prost(uint64, tag = "4")]
    pub(super) purged: u64,
    /// The last purge that each member has reported.
    #[prost(btree_map = "uint64, uint64", tag = "5")]
    pub(super) reports: std::collections::BTreeMap<u64, u64>,
    /// How many of `running` count for namespaces.
    #[prost(uint64, tag = "6")]
    pub(super) running_in_namespaces: u64,
}

impl Erasures {
    pub(super) fn key() -> Key {
        Key::of(Table::Erasures)
    }

    pub(super) fn load(reader: &dyn Reader) -> Result<Self, StoreError> {
        Ok(write_buffer::load(reader, &Self::key())?.unwrap_or_default())
    }

    pub(super) fn reported(&self, node_id: u64) -> u64 {
        self.reports.get(&node_id).copied().unwrap_or_default()
    }
}

/// The stages of the removal. [`Stage::next`] has their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub(super) enum Stage {
    Events = 0,
    Groups = 1,
    Objects = 2,
    Roles = 3,
    Requests = 4,
    Sequences = 5,
    Notices = 6,
    Audit = 7,
    Decisions = 8,
    Erasures = 9,
}

impl Stage {
    /// The stage after this one; `None` after the last.
    pub(super) const fn next(self) -> Option<Self> {
        Some(match self {
            Self::Events => Self::Groups,
            Self::Groups => Self::Objects,
            Self::Objects => Self::Roles,
            Self::Roles => Self::Requests,
            Self::Requests => Self::Sequences,
            Self::Sequences => Self::Notices,
            Self::Notices => Self::Decisions,
            Self::Decisions => Self::Erasures,
            Self::Erasures => Self::Audit,
            Self::Audit => return None,
        })
    }
}

/// One erasure.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct ErasureRow {
    /// What the erasure shows, without the members that it waits for.
    #[prost(message, required, tag = "1")]
    pub(super) summary: Erasure,
    /// The user that started the erasure; 0 without one.
    #[prost(uint64, tag = "2")]
    pub(super) user: u64,
    /// The stream's name; empty after the removal.
    #[prost(string, tag = "3")]
    pub(super) stream: String,
    /// The last version that was trimmed when the erasure started.
    #[prost(uint64, tag = "4")]
    pub(super) trimmed: u64,
    /// The newest outcomes that may have the name, in milliseconds of log time.
    #[prost(uint64, tag = "5")]
    pub(super) outcomes_until_ms: u64,
    #[prost(enumeration = "Stage", tag = "6")]
    pub(super) stage: i32,
    /// The key at which the stage continues; empty at its start.
    #[prost(bytes = "bytes", tag = "7")]
    pub(super) next_key: Bytes,
    /// The number at which the stage continues, for stages that iterate over numbers.
    #[prost(uint64, tag = "8")]
    pub(super) next_number: u64,
    /// The purge that the erasure waits for; 0 during the removal.
    #[prost(uint64, tag = "9")]
    pub(super) purge: u64,
    /// The namespace of its user, in whose share it counts; empty without one.
    #[prost(string, tag = "10")]
    pub(super) namespace: String,
    /// The size of all that the stream had lost when the erasure started.
    #[prost(uint64, tag = "11")]
    pub(super) removed_bytes: u64,
    /// Whether its end needs no audit event: it repeats one that was done, and has edited no event.
    #[prost(bool, tag = "12")]
    pub(super) is_unaudited: bool,
}

impl ErasureRow {
    pub(super) fn key(id: u64) -> Key {
        Key::of(Table::Erasure).u64(id)
    }

    pub(super) fn is_purging(&self) -> bool {
        self.summary.state() == ErasureState::Purging
    }
}

/// The row with the id of the last erasure of a name, as long as that is kept.
pub(super) fn erased_key(hash: &str) -> Key {
    Key::of(Table::ErasedName).raw(hash.as_bytes())
}

/// `sha256:` and the SHA-256 of `CLUSTER_ID:NAME`, which a shell can compute too.
pub(super) fn hash_of(reader: &dyn Reader, name: &str) -> Result<String, StoreError> {
    let salt = cluster::id(reader)?.map(|id| id.to_string()).unwrap_or_default();
    let mut hash = "sha256:".to_owned();
    for byte in digest(&SHA256, format!("{salt}:{name}").as_bytes()).as_ref() {
        write!(hash, "{byte:02x}").expect("a string takes any text");
    }
    Ok(hash)
}
