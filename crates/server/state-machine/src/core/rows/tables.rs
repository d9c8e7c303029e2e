//! The layout of the state: a prefix byte for each table, then the fields of the key.
//!
//! Numbers are big endian, so that byte order equals numeric order. A name that is followed by more
//! fields is escaped and terminated (`name`), so that a scan over one name never matches a longer
//! name with the same beginning. A last field is written unchanged (`raw`). Changes of the layout
//! need a new feature level.

use bytes::Bytes;

use quorate_store::{INDEX_TABLE, StoreError};
use quorate_types::KeyRange;

/// The tables. The bytes are part of the format of state and snapshots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Table {
    /// One row: the head. It has the smallest key, so that snapshots start with it.
    Head = 0x01,
    /// The identity of the cluster (`cluster/identity.rs`).
    Cluster = 0x08,
    /// `keyspace, key` -> the position of the newest version, and what else a write needs to know
    /// of it.
    Current = INDEX_TABLE,
    /// `revision, sub` -> `keyspace, kind`, the version before, and the row after it, a `KeyValue`.
    Change = 0x12,
    /// `session, keyspace, key` of rows that are bound to a session.
    Bound = 0x13,
    /// Like [`Table::Change`], for the changes of users' keys.
    KvChange = 0x14,
    /// `name(key), revision` of a few of those changes -> the version that the change replaced.
    Waypoint = 0x15,
    /// Sessions (`session/`).
    Session = 0x20,
    /// Other rows of sessions (`session/`).
    SessionDetail = 0x21,
    /// `stage, session` of ended sessions that still have something bound to them (`session/ending.rs`).
    EndedSession = 0x22,
    /// `user, session` of the sessions that a user has opened.
    UserSession = 0x23,
    /// `lease id, user` -> the session of a lease (`session/lease.rs`).
    Lease = 0x24,
    /// `session` -> the number and size of the keys of a lease that has any (`keyspace.rs`).
    LeaseSize = 0x25,
    /// Locks (`lock/`).
    Lock = 0x30,
    /// Waiters in queues (`lock/`).
    Waiter = 0x31,
    /// Waiters by request id (`lock/`).
    WaiterRequest = 0x32,
    /// Waiters by parked call (`lock/`).
    WaiterOrigin = 0x33,
    /// Other rows of locks (`lock/`).
    LockDetail = 0x34,
    /// The counts of locks with several holders (`lock/mode.rs`).
    LockSharing = 0x35,
    /// Their grants by request id (`lock/holds.rs`).
    HoldRequest = 0x36,
    /// Their grants by session (`lock/holds.rs`).
    HoldSession = 0x37,
    /// `service, 0, instance id` -> an operator's maintenance (`discovery/maintenance.rs`).
    Maintenance = 0x3a,
    /// `last position` -> a block of events (`core/rows/block.rs`).
    Event = 0x40,
    /// Streams (`event/stream.rs`).
    Stream = 0x41,
    /// `stream id, last version` -> the span of a block (`event/span.rs`).
    StreamEvent = 0x42,
    /// `stream id, event id` -> the version, if a client chose the id (`event/span.rs`).
    EventId = 0x43,
    /// `stream` with rows of removed events to sweep (`event/retention.rs`).
    StreamSweep = 0x44,
    /// `kind, label, last position` of blocks with a type or tag (`event/index.rs`).
    EventLabel = 0x45,
    /// `prefix` -> the limits of the streams with it (`event/limits.rs`).
    PrefixRule = 0x46,
    /// `prefix` -> the next stream to visit after its rule has changed (`event/prefixes.rs`).
    PrefixPass = 0x47,
    /// `stream id, hash of a key` -> the last version with it that compaction has passed
    /// (`event/compact/keys.rs`).
    LatestOfKey = 0x48,
    /// `stream id, version` of an event to remove -> the time of the event that supersedes it.
    Superseded = 0x49,
    /// `stream id, version` of a tombstone that compaction has passed -> its time.
    Tombstone = 0x4a,
    /// One row: the running erasures, and the purges of the members (`event/erase/rows.rs`).
    Erasures = 0x4d,
    /// `id` -> an erasure.
    Erasure = 0x4e,
    /// `hash of a name` -> the id of its last erasure.
    ErasedName = 0x4f,
    /// `number` -> the notice of a deletion or redaction (`event/notices.rs`).
    Notice = 0x4b,
    /// `hash of a prefix` -> when its streams last lost events (`event/removals.rs`).
    Removals = 0x4c,
    /// `deadline, kind, key` of timers.
    Timer = 0x50,
    /// `number` -> a request with a UUID and its outcome, in each window's order of forgetting.
    Request = 0x60,
    /// `window` -> the extent of a namespace's requests (`apply/dedup/windows.rs`).
    RequestWindow = 0x61,
    /// `session, sequence` -> the outcome of the request.
    Sequence = 0x62,
    /// `session` -> the low-water mark.
    LowWater = 0x63,
    /// Put streams and the order in which they are forgotten (`put_stream.rs`).
    PutStream = 0x64,
    /// Consumer groups (`group/`).
    Group = 0x70,
    /// `group, list` of their events (`group/rows.rs`).
    GroupDetail = 0x71,
    /// Deleted groups with rows that are left (`group/settings.rs`).
    GroupSweep = 0x72,
    /// `name(stream), group` of the groups; the name is empty for all streams (`group/removed.rs`).
    GroupInput = 0x73,
    /// `name(stream), last version` -> the first version and the entry of a removal that is not swept
    /// yet (`group/removed.rs`).
    GroupRemoval = 0x74,
    /// `name(document), version` -> a version of a document (`documents.rs`).
    Document = 0x80,
    /// The same without content and schema, for listings.
    DocumentSummary = 0x81,
    /// `document` -> its version when it was last deleted.
    DocumentDeleted = 0x82,
    /// `name(document), version` -> the size of that version, for quotas.
    DocumentBytes = 0x83,
    /// `id` -> a user with its credentials (`core/tenant/rows.rs`).
    User = 0x90,
    /// `name` -> the id of a user.
    UserName = 0x91,
    /// `kind, hash or identity` -> the user and the id of a credential.
    Credential = 0x92,
    /// `name` -> a role.
    Role = 0x93,
    /// `name(role), user` of the users of a role.
    RoleMember = 0x94,
    /// `name` -> a namespace with its usage.
    Namespace = 0x95,
    /// `name` of the namespaces whose older data is being counted (`core/tenant/usage.rs`).
    NamespaceCount = 0x96,
    /// `name` -> a source, view or persistent query (`sql/catalog.rs`).
    Definition = 0xa0,
    /// One row: the persistent queries and their owners (`sql/roster.rs`).
    QueryRoster = 0xa1,
    /// `query` -> the last position that was removed from its input (`sql/inputs.rs`).
    QueryTrimmed = 0xa2,
    /// `query` -> what it has committed (`sql/commit.rs`).
    Query = 0xa3,
    /// `query, sequence` -> a part of a checkpoint.
    QueryState = 0xa4,
    /// `query, sequence` -> output that is not appended yet.
    QueryOutput = 0xa5,
    /// `is prefix, name` -> the queries that read it (`sql/inputs.rs`).
    QueryInput = 0xa6,
    /// One row while there are queries: the lengths of the prefixes that they read.
    QueryPrefixes = 0xa7,
    /// `cluster, session, number` -> the decision of a transaction (`transaction/rows.rs`).
    Decision = 0xb0,
    /// `number` -> a finished decision, in the order of dropping (`transaction/retention.rs`).
    FinishedDecision = 0xb1,
    /// `cluster, session` -> the numbers of its dropped decisions.
    DecisionHistory = 0xb2,
    /// `name` -> a database that takes part in transactions.
    Resource = 0xb3,
    /// `name` -> the last report of its resolvers.
    ResourceReport = 0xb4,
    /// `name(resource), cluster, session, number, branch` -> when an unfinished branch was committed.
    UnfinishedBranch = 0xb5,
    /// `name` -> the timers and counters of a shard set (`shard/rows.rs`).
    ShardSet = 0xc0,
    /// `service` -> the names of its shard sets.
    ShardService = 0xc1,
    /// One row: the end of the last turn that a pass was given (`shard/schedule.rs`).
    ShardTurn = 0xc2,
    /// `name` -> a topic that was created (`kafka/rows.rs`).
    KafkaTopic = 0xd0,
    /// `name` -> a group of Kafka's clients (`kafka/groups.rs`).
    KafkaGroup = 0xd1,
    /// `name(topic), group` -> its committed offsets (`kafka/offsets.rs`).
    KafkaOffsets = 0xd2,
    /// `name(group), topic` -> the size of those offsets.
    KafkaGroupTopic = 0xd3,
    /// `stream id, base, producer` -> its last batches (`kafka/producers.rs`).
    KafkaProducer = 0xd4,
    /// `time, key` of those rows, in the order of forgetting.
    KafkaProducerQueue = 0xd5,
    /// One row: their number.
    KafkaProducerTotals = 0xd6,
}

/// A key that is being built.
#[derive(Clone, Debug)]
pub(crate) struct Key(Vec<u8>);

impl Key {
    /// Starts a key, or the prefix of a whole table.
    pub(crate) fn of(table: Table) -> Self {
        let mut bytes = Vec::with_capacity(48);
        bytes.push(table as u8);
        Self(bytes)
    }

    /// Adds a byte.
    pub(crate) fn u8(mut self, value: u8) -> Self {
        self.0.push(value);
        self
    }

    /// Adds a number of 8 bytes.
    pub(crate) fn u64(mut self, value: u64) -> Self {
        self.0.extend_from_slice(&value.to_be_bytes());
        self
    }

    /// Adds bytes that are followed by more fields. Zero is written as `00 ff` and the end as `00
    /// 01`, which preserves their order.
    pub(crate) fn name(mut self, name: &[u8]) -> Self {
        self.0.reserve(name.len() + 12);
        let mut rest = name;
        while let Some(zero) = rest.iter().position(|&byte| byte == 0) {
            self.0.extend_from_slice(&rest[..zero]);
            self.0.extend_from_slice(&[0x00, 0xff]);
            rest = &rest[zero + 1..];
        }
        self.0.extend_from_slice(rest);
        self.0.extend_from_slice(&[0x00, 0x01]);
        self
    }

    /// Adds bytes as the last field.
    pub(crate) fn raw(mut self, bytes: &[u8]) -> Self {
        self.0.extend_from_slice(bytes);
        self
    }

    /// The key.
    pub(crate) fn bytes(self) -> Bytes {
        self.0.into()
    }

    /// The range of all keys that start with this one.
    pub(crate) fn prefix(self) -> KeyRange {
        KeyRange::prefix(&self.0)
    }
}

impl From<Key> for Bytes {
    fn from(key: Key) -> Self {
        key.bytes()
    }
}

impl AsRef<[u8]> for Key {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl core::ops::Deref for Key {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0
    }
}

/// Decodes the fields of a key or value that this program wrote.
#[derive(Debug)]
pub(crate) struct Fields<'a>(&'a [u8]);

impl<'a> Fields<'a> {
    /// Decodes a key after its table's byte.
    pub(crate) fn of_key(key: &'a [u8]) -> Self {
        Self(key.get(1..).unwrap_or_default())
    }

    /// Decodes a value.
    pub(crate) fn of_value(value: &'a [u8]) -> Self {
        Self(value)
    }

    /// Returns the next byte.
    pub(crate) fn u8(&mut self) -> Result<u8, StoreError> {
        self.take(1).map(|bytes| bytes[0])
    }

    /// Returns the next number of 4 bytes.
    pub(crate) fn u32(&mut self) -> Result<u32, StoreError> {
        let bytes = self.take(4)?;
        Ok(u32::from_be_bytes(bytes.try_into().expect("four bytes were taken")))
    }

    /// Returns the next number of 8 bytes.
    pub(crate) fn u64(&mut self) -> Result<u64, StoreError> {
        let bytes = self.take(8)?;
        Ok(u64::from_be_bytes(bytes.try_into().expect("eight bytes were taken")))
    }

    /// Returns the next escaped name.
    pub(crate) fn name(&mut self) -> Result<Bytes, StoreError> {
        let mut name = Vec::with_capacity(self.0.len());
        loop {
            let zero = self.0.iter().position(|&byte| byte == 0).ok_or_else(malformed)?;
            name.extend_from_slice(self.take(zero)?);
            match self.take(2)?[1] {
                0xff => name.push(0),
                0x01 => return Ok(name.into()),
                _ => return Err(malformed()),
            }
        }
    }

    /// Returns the rest.
    pub(crate) fn rest(self) -> &'a [u8] {
        self.0
    }

    fn take(&mut self, count: usize) -> Result<&'a [u8], StoreError> {
        let (taken, rest) = self.0.split_at_checked(count).ok_or_else(malformed)?;
        self.0 = rest;
        Ok(taken)
    }
}

/// The number at the end of a key.
pub(crate) fn last_number(key: &[u8]) -> Result<u64, StoreError> {
    key.last_chunk().map(|bytes| u64::from_be_bytes(*bytes)).ok_or_else(malformed)
}

/// The error for rows that are counted but missing.
pub(crate) fn miscounted(what: &str) -> StoreError {
    StoreError::Corrupt(format!("{MISCOUNTED}{what} than it has"))
}

/// Whether an error is one of [`miscounted`]. The rows were intact then, so a bug has caused it.
pub(crate) fn is_miscounted(error: &StoreError) -> bool {
    error.message().starts_with(MISCOUNTED)
}

const MISCOUNTED: &str = "the state counts more ";

fn malformed() -> StoreError {
    StoreError::Corrupt("a row is malformed".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn versions(key: &[u8]) -> Key {
        Key::of(Table::Waypoint).u8(0).name(key)
    }

    #[test]
    fn names_keep_their_order_and_come_back() {
        let names: [&[u8]; 8] = [b"", b"\0", b"\0\0", b"\0\xff", b"a", b"a\0", b"a\0b", b"a\x01"];
        for pair in names.windows(2) {
            assert!(versions(pair[0]).bytes() < versions(pair[1]).bytes(), "{pair:?}");
        }
        for name in names {
            let key = versions(name).u64(7).bytes();
            let mut fields = Fields::of_key(&key);
            assert_eq!(fields.u8().unwrap(), 0);
            assert_eq!(fields.name().unwrap(), name);
            assert_eq!(fields.u64().unwrap(), 7);
            assert!(fields.rest().is_empty());
        }
    }

    #[test]
    fn a_scan_over_one_name_never_meets_another() {
        let range = versions(b"a").prefix();
        assert!(range.contains(&versions(b"a").u64(u64::MAX)));
        for other in [&b"a\0"[..], b"a\x01", b"ab", b"", b"A"] {
            assert!(!range.contains(&versions(other).u64(1)), "{other:?}");
        }
    }

    #[test]
    fn a_short_row_is_an_error() {
        assert!(Fields::of_key(&[1, 2, 3]).u64().is_err());
        assert!(Fields::of_key(b"\x11abc").name().is_err());
        assert!(Fields::of_key(b"\x11abc\0").name().is_err());
    }
}
