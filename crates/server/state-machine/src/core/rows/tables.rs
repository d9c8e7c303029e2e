//! Declares each table of the state once. A key is its table's byte, and then its fields.
//!
//! The count of a namespace's usage follows the declarations, and `quorate-search` checks them.
//!
//! Numbers are big endian, so that byte order equals numeric order. A name that is followed by more
//! fields is escaped and terminated (`name`), so that a scan over one name never matches a longer
//! name with the same beginning. A last field is written unchanged (`raw`). Changes of the layout
//! need a new feature level.

use bytes::Bytes;

use crate::core::rows::sizes::Size;
use quorate_proto::auth::v1::Kind;
use quorate_store::{EVENT_TABLE, INDEX_TABLE, StoreError};
use quorate_types::KeyRange;

/// What the code that walks all tables must know of a table, or of a part of the keyspace.
#[derive(Clone, Copy, Debug)]
pub struct Declaration {
    /// The object that a row belongs to.
    pub owner: Owner,
    /// Whose quota the rows count against.
    pub quota: Quota,
    /// What the rows can hold of a stream.
    pub streams: Streams,
    /// The rows may keep a name after its erasure while that lists a remainder of one of these kinds.
    /// The kind `topic` is not listed; see [`Hole::KafkaNames`].
    pub remainders: &'static [&'static str],
    /// What a restore does to the rows.
    pub restore: Restore,
    /// The known faults in the answers above.
    pub holes: &'static [Hole],
}

/// How a row names the object that grants apply to.
#[derive(Clone, Copy, Debug)]
pub enum Owner {
    /// The key is the name.
    Raw(Kind),
    /// The key is the name; a scan serves a limit or a sweep of the whole cluster.
    Listed(Kind),
    /// The key starts with the escaped name.
    Escaped(Kind),
    /// The key is a part of the keyspace and a key in it. The part's declaration is more precise.
    Part,
    /// The key is a session, followed by the fields of [`Owner::Part`].
    BoundPart,
    /// The row is a change of the keyspace.
    Change,
    /// The row is a block of events, and names their stream.
    Event,
    /// The key starts with a session.
    Session,
    /// Users, roles or members.
    Cluster,
    /// Counters, indexes and queues, and rows that only an object's own row leads to.
    Internal,
}

/// Whose quota a row counts against.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Quota {
    /// The bytes of the namespace with which its key starts. Code that changes it calls `account`
    /// for its data. Its overhead counts too.
    Bytes(Size),
    /// Like `Bytes`, but all as overhead. The write buffer counts it (`auth/overhead.rs`).
    Overhead(Size),
    /// Like `Overhead`, for a key that starts with an id, whose namespace is in [`Table::Payer`].
    ById(Size),
    /// The sessions of the namespace of its user.
    Sessions,
    /// The history of its key's namespace, once the version is replaced.
    History,
    /// A limit of the cluster, of which one namespace can use only a part.
    Share,
    /// The row adds nothing itself, because it serves rows of this table.
    With(Table),
    /// None: it is the cluster's own bookkeeping.
    Exempt,
}

/// What a row can hold of a stream. Copies that users put into their own keys or texts do not count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Streams {
    /// At most numbers and hashes.
    Free,
    /// Its name, which an erasure must remove.
    Name,
    /// Parts of its events, which an erasure must remove.
    Payload,
    /// Its name and parts of its events.
    Both,
}

/// What [`restore`](crate::restore) does to the rows. The first command after it also appends an audit event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Restore {
    /// No row changes.
    Kept,
    /// Rows change only as the end of a session releases them.
    Released,
    /// Some rows are changed or deleted.
    Changed,
    /// All rows are deleted.
    Cleared,
}

/// A known fault of erasure or restores. Closing one needs a new feature level.
#[derive(Clone, Copy, Debug)]
pub enum Hole {
    /// An erasure neither removes nor lists the name of a topic with several partitions, and the
    /// subscriptions of a group's members.
    KafkaNames,
    /// Versions are assigned again after a restore, so an expected version can match another history.
    ReusedVersions,
}

/// Defines an enum from lines of the form `Name = byte: Owner, Quota, Streams, Restore, [Holes];`.
/// No column has a default. The kinds of remainders follow `Streams` in parentheses.
macro_rules! declare {
    ($(#[$about:meta])* enum $name:ident; $(
        $(#[$layout:meta])* $variant:ident = $byte:tt: $owner:ident $(($kind:ident))?,
        $quota:ident $(($how:expr))?, $streams:ident $(($($remainder:literal),+))?, $restore:ident,
        [$($hole:ident),*];
    )*) => {
        $(#[$about])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        #[repr(u8)]
        pub enum $name {
            $($(#[$layout])* $variant = $byte,)*
        }

        impl $name {
            /// All of them.
            pub fn all() -> impl Iterator<Item = Self> {
                [$(Self::$variant),*].into_iter()
            }

            /// Decodes its byte.
            pub(crate) fn from_byte(byte: u8) -> Result<Self, StoreError> {
                match byte {
                    $($byte => Ok(Self::$variant),)*
                    _ => Err(unknown(stringify!($name), byte)),
                }
            }

            /// Its declaration.
            #[must_use]
            pub const fn declaration(self) -> Declaration {
                match self {
                    $(Self::$variant => Declaration {
                        owner: Owner::$owner $((Kind::$kind))?,
                        quota: Quota::$quota $(($how))?,
                        streams: Streams::$streams,
                        remainders: &[$($($remainder),+)?],
                        restore: Restore::$restore,
                        holes: &[$(Hole::$hole),*],
                    },)*
                }
            }
        }
    };
}

declare! {
    /// The tables. The bytes are part of the format of state and snapshots.
    enum Table;

    /// One row: the head. It has the smallest key, so that snapshots start with it.
    Head = 0x01: Internal, Exempt, Free, Changed, [];
    /// The identity of the cluster (`cluster/identity.rs`).
    Cluster = 0x08: Cluster, Exempt, Free, Changed, [];
    /// One row: what the archives of the log have (`cluster/archives.rs`).
    Archives = 0x0c: Internal, Exempt, Free, Cleared, [];
    /// `keyspace, key` -> the position of the newest version, and what else a write needs to know
    /// of it.
    Current = INDEX_TABLE: Part, Bytes(Size::Indexed), Free, Changed, [];
    /// `revision, sub` -> `keyspace, kind`, the version before, and the row after it, a `KeyValue`.
    Change = 0x12: Change, History, Free, Changed, [];
    /// `session, keyspace, key` of rows that are bound to a session.
    Bound = 0x13: BoundPart, With(Table::Current), Free, Changed, [];
    /// Like [`Table::Change`], for the changes of users' keys.
    KvChange = 0x14: Change, History, Free, Released, [];
    /// `name(key), revision` of a few of those changes -> the version that the change replaced.
    Waypoint = 0x15: Escaped(Key), With(Table::KvChange), Free, Released, [];
    /// `revision, number of its first change` -> a deletion that is not carried out yet (`pending.rs`).
    Deletion = 0x16: Internal, Exempt, Free, Released, [];
    /// `key of a deletion, key` -> the deleted version, if the key was written again before the deletion
    /// reached it.
    DeletedKey = 0x17: Internal, With(Table::KvChange), Free, Released, [];
    /// Sessions (`session/`).
    Session = 0x20: Session, Sessions, Free, Changed, [];
    /// Other rows of sessions (`session/`).
    SessionDetail = 0x21: Session, With(Table::Waiter), Free, Cleared, [];
    /// `stage, session` of ended sessions that still have something bound to them (`session/ending.rs`).
    EndedSession = 0x22: Internal, Exempt, Free, Cleared, [];
    /// `user, session` of the sessions that a user has opened.
    UserSession = 0x23: Internal, With(Table::Session), Free, Released, [];
    /// `lease id, user` -> the session of a lease (`session/lease.rs`).
    Lease = 0x24: Internal, With(Table::Session), Free, Kept, [];
    /// `session` -> the number and size of the keys of a lease that has any (`keyspace.rs`).
    LeaseSize = 0x25: Internal, With(Table::Current), Free, Released, [];
    /// Locks (`lock/`).
    Lock = 0x30: Raw(Lock), Overhead(Size::Rows(2)), Free, Changed, [];
    /// Waiters in queues (`lock/`).
    Waiter = 0x31: Escaped(Lock), Overhead(Size::Rows(6)), Free, Cleared, [];
    /// Waiters by request id (`lock/`).
    WaiterRequest = 0x32: Internal, With(Table::Waiter), Free, Cleared, [];
    /// Waiters by parked call (`lock/`).
    WaiterOrigin = 0x33: Internal, With(Table::Waiter), Free, Cleared, [];
    /// Other rows of locks (`lock/`).
    LockDetail = 0x34: Raw(Lock), With(Table::Waiter), Free, Cleared, [];
    /// The counts of locks with several holders (`lock/mode.rs`).
    LockSharing = 0x35: Raw(Lock), With(Table::Lock), Free, Changed, [];
    /// The grants of such locks by request id (`lock/holds.rs`).
    HoldRequest = 0x36: Escaped(Lock), With(Table::Lock), Free, Released, [];
    /// The grants of such locks by session (`lock/holds.rs`).
    HoldSession = 0x37: Session, With(Table::Lock), Free, Released, [];
    /// `service, 0, instance id` -> an operator's maintenance (`discovery/maintenance.rs`).
    Maintenance = 0x3a: Raw(Service), Bytes(Size::Value), Free, Kept, [];
    /// `service` -> how it has lost its last instance (`discovery/lost.rs`).
    LostService = 0x3b: Raw(Service), Overhead(Size::Rows(2)), Free, Released, [];
    /// `last position` -> a block of events (`core/rows/block.rs`). Of `$audit`, each namespace has a
    /// share (`core/tenant/audit.rs`).
    Event = EVENT_TABLE: Event, With(Table::Stream), Both("record"), Kept, [];
    /// Streams (`event/stream.rs`).
    Stream = 0x41: Raw(Stream), Bytes(Size::Stream), Name, Kept, [ReusedVersions];
    /// `stream id, last version` -> the span of a block (`event/span.rs`).
    StreamEvent = 0x42: Internal, With(Table::Event), Free, Kept, [];
    /// `stream id, event id` -> the version, if a client chose the id (`event/span.rs`).
    EventId = 0x43: Internal, With(Table::Event), Payload, Kept, [];
    /// `stream` with rows of removed events to sweep (`event/retention.rs`).
    StreamSweep = 0x44: Listed(Stream), With(Table::Stream), Name, Kept, [];
    /// `kind, label, last position` of blocks with a type or tag (`event/index.rs`).
    EventLabel = 0x45: Internal, With(Table::Event), Payload, Kept, [];
    /// `prefix` -> the limits of the streams with it (`event/limits.rs`).
    PrefixRule = 0x46: Listed(Stream), Overhead(Size::Rows(3)), Name("prefix"), Kept, [];
    /// `prefix` -> the next stream to visit after its rule has changed (`event/prefixes.rs`).
    PrefixPass = 0x47: Listed(Stream), With(Table::PrefixRule), Name("prefix"), Kept, [];
    /// `stream id, hash of a key` -> the last version with it that compaction has processed
    /// (`event/compact/keys.rs`).
    LatestOfKey = 0x48: Internal, With(Table::Event), Free, Kept, [];
    /// `stream id, version` of an event to remove -> the time of the event that supersedes it.
    Superseded = 0x49: Internal, With(Table::Event), Free, Kept, [];
    /// `stream id, version` of a tombstone that compaction has processed -> its time, and
    /// the number of an entry (`event/compact/keys.rs`).
    Tombstone = 0x4a: Internal, With(Table::Event), Free, Kept, [];
    /// One row: the running erasures, and the purges of the members (`erasure/rows.rs`).
    Erasures = 0x4d: Internal, Exempt, Free, Changed, [];
    /// `id` -> an erasure.
    Erasure = 0x4e: Internal, Share, Name("record"), Kept, [];
    /// `hash of a name` -> the id of its last erasure.
    ErasedName = 0x4f: Internal, With(Table::Erasure), Free, Kept, [];
    /// `number` -> the notice of a deletion or redaction (`event/notices.rs`).
    Notice = 0x4b: Internal, Share, Name, Kept, [];
    /// `hash of a prefix` -> when its streams last lost events (`event/removals.rs`).
    Removals = 0x4c: Internal, Share, Free, Kept, [];
    /// `deadline, kind, key` of timers.
    Timer = 0x50: Internal, Exempt, Name("prefix"), Changed, [];
    /// Like [`Table::Timer`], for timers of age that were due while a restore held them
    /// (`machine/restore/holds.rs`).
    HeldTimer = 0x51: Internal, Exempt, Name("prefix"), Kept, [];
    /// `number` -> requests with a UUID and their outcomes (`dedup/blocks.rs`).
    Request = 0x60: Internal, Share, Name("group"), Kept, [];
    /// `window` -> the extent of a namespace's requests (`dedup/windows.rs`).
    RequestWindow = 0x61: Internal, Exempt, Free, Kept, [];
    /// `session, sequence` -> the outcome of the request.
    Sequence = 0x62: Session, ById(Size::Rows(1)), Name("group"), Released, [];
    /// `session` -> the low-water mark.
    LowWater = 0x63: Session, With(Table::Session), Free, Released, [];
    /// Put streams and the order in which they are forgotten (`put_stream.rs`).
    PutStream = 0x64: Internal, Share, Free, Kept, [];
    /// Consumer groups (`group/`).
    Group = 0x70: Listed(Group), Overhead(Size::Group), Name("group"), Kept, [];
    /// `group, list` of their events and consumers (`group/rows.rs`).
    GroupDetail = 0x71: Internal, ById(Size::GroupDetail), Both, Kept, [];
    /// Deleted groups with rows that are left (`group/settings.rs`).
    GroupSweep = 0x72: Internal, With(Table::GroupDetail), Free, Kept, [];
    /// `name(stream), group` of the groups; the name is empty for all streams (`group/removed.rs`).
    GroupInput = 0x73: Internal, With(Table::Group), Name("group"), Kept, [];
    /// `name(stream), last version` -> the first version and the entry of a removal that is not swept
    /// yet (`group/removed.rs`).
    GroupRemoval = 0x74: Escaped(Stream), With(Table::Event), Name, Kept, [];
    /// `name(document), version` -> a version of a document (`documents.rs`).
    Document = 0x80: Escaped(Document), With(Table::DocumentBytes), Free, Kept, [];
    /// Like [`Table::Document`], without content and schema, for listings.
    DocumentSummary = 0x81: Escaped(Document), With(Table::DocumentBytes), Free, Kept, [];
    /// `document` -> its version when it was last deleted.
    DocumentDeleted = 0x82: Listed(Document), Share, Free, Kept, [];
    /// `name(document), version` -> the size of that version, for quotas.
    DocumentBytes = 0x83: Escaped(Document), Bytes(Size::DocumentVersion), Free, Kept, [];
    /// `namespace` -> the highest version of its deleted documents that have no row of their own.
    DocumentFloor = 0x84: Internal, With(Table::DocumentDeleted), Free, Kept, [];
    /// `id` -> a user with its credentials (`core/tenant/rows.rs`).
    User = 0x90: Cluster, Overhead(Size::User), Free, Kept, [];
    /// `name` -> the id of a user.
    UserName = 0x91: Cluster, With(Table::User), Free, Kept, [];
    /// `kind, hash or identity` -> the user and the id of a credential.
    Credential = 0x92: Cluster, With(Table::User), Free, Kept, [];
    /// `name` -> a role.
    Role = 0x93: Cluster, Overhead(Size::Rows(1)), Name("role"), Kept, [];
    /// `name(role), user` of the users of a role.
    RoleMember = 0x94: Cluster, With(Table::User), Free, Kept, [];
    /// `name` -> a namespace with its usage, and the key of the row at which its count continues.
    Namespace = 0x95: Cluster, Exempt, Both, Changed, [];
    /// `name` of the namespaces whose older data is being counted (`core/tenant/usage.rs`).
    NamespaceCount = 0x96: Cluster, Exempt, Free, Kept, [];
    /// `table, id` -> the namespace of a group, a query or an ended session (`core/tenant/payers.rs`).
    Payer = 0x9f: Internal, Exempt, Free, Released, [];
    /// `name` -> an issuer of JWTs with its public keys (`core/tenant/subject.rs`).
    Issuer = 0x98: Cluster, Exempt, Free, Kept, [];
    /// `issuer, /, match, name` -> a binding.
    Binding = 0x99: Cluster, Exempt, Free, Kept, [];
    /// `kind, name(role or user), key of a binding` that has it (`auth/bindings.rs`).
    BindingUse = 0x9a: Cluster, With(Table::Binding), Free, Kept, [];
    /// `name` -> a source, view or persistent query (`sql/catalog.rs`).
    Definition = 0xa0: Listed(Sql), Overhead(Size::AtLeast(1_024)), Name("query", "source"), Kept, [];
    /// One row: the persistent queries and their owners (`sql/roster.rs`).
    QueryRoster = 0xa1: Internal, With(Table::Definition), Name("query"), Changed, [];
    /// `query` -> the last position that was removed from its input (`sql/inputs.rs`).
    QueryTrimmed = 0xa2: Internal, With(Table::Definition), Free, Kept, [];
    /// `query` -> what it has committed (`sql/query_row.rs`).
    Query = 0xa3: Internal, With(Table::Definition), Both("query"), Kept, [];
    /// `query, key` -> a row of its operators' state.
    QueryState = 0xa4: Internal, ById(Size::Rows(1)), Both("query"), Kept, [];
    /// `query, sequence` -> state and output of a commit that are not applied yet.
    QueryOutput = 0xa5: Internal, ById(Size::Rows(1)), Both("query"), Kept, [];
    /// `is prefix, name` -> the queries that read it (`sql/inputs.rs`).
    QueryInput = 0xa6: Internal, With(Table::Definition), Name("query"), Kept, [];
    /// One row while there are queries: the lengths of the prefixes that they read.
    QueryPrefixes = 0xa7: Internal, Exempt, Free, Kept, [];
    /// `view` -> the totals of a materialized view, and the input that it lacks. A dropped query has such
    /// a row until its others are deleted (`sql/view_rows.rs`).
    View = 0xa8: Internal, With(Table::Definition), Both("query"), Kept, [];
    /// `view, encoded key` -> a row as JSON.
    ViewData = 0xa9: Internal, ById(Size::Rows(1)), Both("query"), Kept, [];
    /// Like [`Table::ViewData`], for a commit of several parts until it is folded. An empty row is a
    /// deletion.
    ViewOverlay = 0xaa: Internal, ById(Size::Rows(1)), Both("query"), Kept, [];
    /// `view, number of the last change` -> a chunk of its changelog (`sql/view_log.rs`).
    ViewLog = 0xab: Internal, ById(Size::Rows(1)), Both("query"), Kept, [];
    /// `name` -> the definition that is to replace a materialized view (`sql/versions.rs`).
    Replacement = 0xac: Listed(Sql), Overhead(Size::AtLeast(1_024)), Name("query"), Kept, [];
    /// `cluster, session, number` -> the decision of a transaction (`transaction/rows.rs`).
    Decision = 0xb0: Internal, Share, Name, Kept, [];
    /// `number` -> a finished decision, in the order of dropping (`transaction/retention.rs`).
    FinishedDecision = 0xb1: Internal, With(Table::Decision), Free, Kept, [];
    /// `cluster, session` -> the numbers of its dropped decisions.
    DecisionHistory = 0xb2: Internal, Share, Free, Kept, [];
    /// `name` -> a database that takes part in transactions.
    Resource = 0xb3: Listed(Resource), Overhead(Size::AtLeast(2_048)), Free, Kept, [];
    /// `name` -> the last report of its resolvers.
    ResourceReport = 0xb4: Raw(Resource), Overhead(Size::Rows(1)), Free, Kept, [];
    /// `name(resource), cluster, session, number, branch` -> when an unfinished branch was committed.
    UnfinishedBranch = 0xb5: Escaped(Resource), Share, Free, Kept, [];
    /// `name` -> the timers and counters of a shard set (`shard/rows.rs`).
    ShardSet = 0xc0: Listed(Shards), Overhead(Size::Shards), Free, Changed, [];
    /// `service` -> the names of its shard sets.
    ShardService = 0xc1: Internal, With(Table::ShardSet), Free, Kept, [];
    /// One row: the end of the last time slot that was assigned to a pass (`shard/schedule.rs`).
    ShardTurn = 0xc2: Internal, Exempt, Free, Changed, [];
    /// `name` -> a topic that was created (`kafka/rows.rs`).
    KafkaTopic = 0xd0: Internal, Bytes(Size::Rows(1)), Name("topic"), Kept, [KafkaNames];
    /// `name` -> a group of Kafka's clients (`kafka/groups.rs`).
    KafkaGroup = 0xd1: Raw(Group), Bytes(Size::AtLeast(4_096)), Name, Changed, [KafkaNames];
    /// `name(topic), group` -> its committed offsets (`kafka/offsets.rs`).
    KafkaOffsets = 0xd2: Internal, Bytes(Size::AtLeast(1_024)), Name("topic"), Kept, [];
    /// `name(group), topic` -> the size of those offsets.
    KafkaGroupTopic = 0xd3: Internal, With(Table::KafkaOffsets), Name("topic"), Kept, [];
    /// `stream id, base, producer` -> its last batches (`kafka/producers.rs`).
    KafkaProducer = 0xd4: Internal, Share, Free, Kept, [];
    /// `time, key` of those rows, in the eviction order.
    KafkaProducerQueue = 0xd5: Internal, With(Table::KafkaProducer), Free, Kept, [];
    /// `namespace` -> the number of its producer rows; the name is empty for all other callers.
    KafkaProducerTotals = 0xd6: Internal, Exempt, Free, Kept, [];
    /// `name(namespace), time, key`: like [`Table::KafkaProducerQueue`], for the users of a namespace.
    KafkaNamespaceQueue = 0xd7: Internal, With(Table::KafkaProducer), Free, Kept, [];
    /// `name(topic)` -> the number of its groups and the size of their offsets; with `namespace/` after the
    /// name, those of that namespace's groups (`kafka/offsets.rs`).
    KafkaTopicTotals = 0xd8: Internal, With(Table::KafkaOffsets), Name("topic"), Kept, [];
    /// One row while any is set: the cluster's settings for topics (`kafka/defaults.rs`).
    KafkaDefaults = 0xdf: Internal, Exempt, Free, Kept, [];
    /// `what, namespace` -> how much it uses of a share (`core/tenant/share.rs`).
    Share = 0xe0: Internal, Exempt, Free, Kept, [];
    /// `what, name(namespace), number` -> a row of that share, in the order of dropping.
    ShareQueue = 0xe1: Internal, Share, Free, Kept, [];
}

declare! {
    /// The parts of the revisioned keyspace. Users can access only the first.
    enum Keyspace;

    /// Keys of users.
    User = 0: Raw(Key), Bytes(Size::Indexed), Free, Released, [];
    /// Grants of locks: key is the name, or `name \0 token` unless the grant is exclusive; value is
    /// an encoded `lock.v1.Lock` with that one holder.
    Locks = 1: Raw(Lock), Bytes(Size::Indexed), Free, Changed, [];
    /// Instances: key is `service \0 instance_id`, value an encoded `discovery.v1.Instance`.
    Instances = 2: Raw(Service), Bytes(Size::Indexed), Free, Changed, [];
    /// Members: key is the node id (8 bytes, big endian), value an encoded
    /// `command.v1.RegisterMember`.
    Members = 3: Cluster, Exempt, Free, Cleared, [];
    /// Configuration documents: key is the name, value an encoded `config.v1.Document`.
    Configs = 5: Raw(Document), With(Table::DocumentBytes), Free, Kept, [];
    /// Shard sets with their members and shards: [`shard_rows`](crate::shard_rows) has the keys of
    /// one, and [`shard_event`](crate::shard_event) decodes a change.
    Shards = 6: Raw(Shards), Bytes(Size::Indexed), Free, Changed, [];
}

impl Keyspace {
    /// The byte for this part in keys of the state.
    pub(crate) const fn byte(self) -> u8 {
        self as u8
    }
}

#[cold]
fn unknown(what: &str, byte: u8) -> StoreError {
    StoreError::Corrupt(format!("a row names the unknown {} {byte}", what.to_lowercase()))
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
    StoreError::Corrupt(format!("the state counts more {what} than it has"))
}

fn malformed() -> StoreError {
    StoreError::Corrupt("a row is malformed".to_owned())
}

#[cfg(test)]
mod tests;
