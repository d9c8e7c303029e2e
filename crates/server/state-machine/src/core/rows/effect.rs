//! The effects of applying entries: changes, and session timers for the leader.
//!
//! Plain data that the node forwards; no decisions are made here.

pub use crate::core::rows::tables::Keyspace;
use quorate_proto::kv::v1::{KeyValue, KvEvent, kv_event::Kind};
use quorate_store::StoreError;
use quorate_types::{Duration, Revision, SessionId};

/// The kind of a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeKind {
    /// Written.
    Put,
    /// Deleted.
    Delete,
}

impl ChangeKind {
    /// The byte for this kind in values of the state.
    pub(crate) const fn byte(self) -> u8 {
        match self {
            Self::Put => 1,
            Self::Delete => 2,
        }
    }

    /// Decodes the byte.
    pub(crate) fn from_byte(byte: u8) -> Result<Self, StoreError> {
        match byte {
            1 => Ok(Self::Put),
            2 => Ok(Self::Delete),
            _ => Err(StoreError::Corrupt(format!("a row names the unknown change {byte}"))),
        }
    }
}

/// One change of the revisioned keyspace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The part of the keyspace.
    pub keyspace: Keyspace,
    /// Whether the key was written or deleted.
    pub kind: ChangeKind,
    /// The key after the change; for a deletion, only the key and `mod_revision`.
    pub kv: KeyValue,
    /// The position of the change among those of its revision, over all parts that share the
    /// counter; 0 is the first.
    pub sub: u32,
    /// The revision of the version before; zero if there was none.
    pub replaced: Revision,
    /// The version before, if it was requested.
    pub prev: Option<KeyValue>,
}

/// What the leader, which keeps the session timers, must know about sessions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SessionEffect {
    /// A session's TTL starts now: it was opened, its lock was granted, or its checkpoint was
    /// recorded.
    Started {
        /// The session.
        session: SessionId,
        /// The remaining part of the session's TTL.
        ttl: Duration,
        /// The whole TTL, which a renewal restores.
        full_ttl: Duration,
        /// The session's epoch; an expiry must carry it (rule 24).
        epoch: u64,
    },
    /// The session has ended.
    Closed {
        /// The session.
        session: SessionId,
    },
}

impl From<Change> for KvEvent {
    fn from(Change { kind, kv, prev, .. }: Change) -> Self {
        let kind = match kind {
            ChangeKind::Put => Kind::Put,
            ChangeKind::Delete => Kind::Delete,
        };
        Self { kind: kind.into(), kv: Some(kv), prev_kv: prev }
    }
}

/// Why a session ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    /// The session was closed, or is no longer needed.
    Closed,
    /// The session was not renewed in time.
    Expired,
}
