//! What a restored state remembers of its restore, and of the clusters that it descends from (decision 76).
//!
//! `machine/restore.rs` writes this row.

use crate::core::{Key, Table, View, WriteBuffer, rows::write_buffer::load};
use quorate_store::{Reader, StoreError};

/// How many ancestors are remembered.
const ANCESTORS_MAX: usize = 64;

/// A cluster whose backup has led to this state. The numbers are the last ones that both have in common.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Ancestor {
    /// Its id.
    #[prost(string, tag = "1")]
    pub cluster_id: String,
    /// The log index of the backup.
    #[prost(uint64, tag = "2")]
    pub index: u64,
    /// The position of the last event.
    #[prost(uint64, tag = "3")]
    pub position: u64,
    /// The revision of keys.
    #[prost(uint64, tag = "4")]
    pub revision: u64,
    /// The number of the last notice of a deletion or redaction.
    #[prost(uint64, tag = "5")]
    pub notices: u64,
    /// The number of the last entry, from which ids are derived.
    #[prost(uint64, tag = "6")]
    pub entry_number: u64,
    /// The time of day of that entry, in milliseconds since 1970.
    #[prost(uint64, tag = "7")]
    pub time_ms: u64,
    /// The coordination revision.
    #[prost(uint64, tag = "8")]
    pub coordination_revision: u64,
    /// The id of the last erasure.
    #[prost(uint64, tag = "9")]
    pub erasure_id: u64,
    /// The revision of keys at which the next cluster began; 0 before its first command.
    #[prost(uint64, tag = "10")]
    pub next_revision: u64,
}

/// The last restore.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct RestoreRow {
    /// Oldest first. The last is the cluster of the backup.
    #[prost(message, repeated, tag = "1")]
    pub(crate) ancestors: Vec<Ancestor>,
    #[prost(string, tag = "2")]
    pub(crate) digest: String,
    /// The longest TTL among the holders in the backup, in milliseconds.
    #[prost(uint64, tag = "4")]
    pub(crate) longest_ttl_ms: u64,
    /// The wait for locks as it was set at the restore, in milliseconds.
    #[prost(uint64, tag = "5")]
    pub(crate) lock_wait_ms: u64,
    /// The time of day of the first command, in milliseconds; absent before it.
    #[prost(uint64, optional, tag = "6")]
    pub(crate) start_ms: Option<u64>,
    /// The last id of a user or credential in the backup.
    #[prost(uint64, tag = "7")]
    pub(crate) auth_id: u64,
    /// The lowest number to which revisions and ids leap.
    #[prost(uint64, tag = "8")]
    pub(crate) revision_min: u64,
}

impl RestoreRow {
    fn key() -> Key {
        Key::of(Table::Cluster).raw(b"last_restore")
    }

    pub(crate) fn load(reader: &dyn Reader) -> Result<Option<Self>, StoreError> {
        load(reader, &Self::key())
    }

    pub(crate) fn save(mut self, buffer: &mut WriteBuffer<'_>) {
        self.ancestors.drain(..self.ancestors.len().saturating_sub(ANCESTORS_MAX));
        buffer.save(Self::key(), &self);
    }
}

/// The clusters that a state descends from, oldest first.
pub(crate) fn ancestors(reader: &dyn Reader) -> Result<Vec<Ancestor>, StoreError> {
    Ok(RestoreRow::load(reader)?.unwrap_or_default().ancestors)
}

impl View {
    /// The last 64 clusters that this one descends from, oldest first.
    pub fn ancestors(&self) -> Result<Vec<Ancestor>, StoreError> {
        ancestors(self.reader().as_ref())
    }
}
