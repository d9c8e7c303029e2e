//! Builders for the usual requests. They convert to the protobuf messages, which all methods also
//! accept and which have a few more options.

use bytes::Bytes;

use quorate_proto::{
    event::v1::{
        AppendRequest, Event, EventFilter, ReadRequest, StreamCheck, SubscribeRequest,
        append_request::Expected, stream_check,
    },
    kv::v1::{
        Compare, DeleteRangeRequest, HeldLock, PutRequest, RangeRequest, RequestOp, TxnRequest,
        WatchRequest, WholeRange,
        compare::{Operator, Target},
        request_op::Request,
    },
};
use quorate_types::{KeyRange, Revision, SessionId};

/// A request about one key or a range of keys.
macro_rules! of_keys {
    ($(#[$doc:meta])* $name:ident, $request:ident) => {
        $(#[$doc])*
        #[derive(Clone, Debug, PartialEq)]
        #[must_use]
        pub struct $name($request);

        impl $name {
            /// One key.
            pub fn key(key: impl Into<Bytes>) -> Self {
                Self($request { key: key.into(), ..Default::default() })
            }

            /// All keys that start with `prefix`; all keys if it is empty.
            pub fn prefix(prefix: impl AsRef<[u8]>) -> Self {
                Self::keys(KeyRange::prefix(prefix.as_ref()))
            }

            /// The keys of a range.
            pub fn keys(range: KeyRange) -> Self {
                let (key, range_end) = range.into_wire();
                Self($request { key, range_end, ..Default::default() })
            }
        }

        impl From<$name> for $request {
            fn from(builder: $name) -> Self {
                builder.0
            }
        }
    };
}

of_keys! {
    /// Reads keys, for [`Kv::range`](crate::Kv::range) and transactions.
    ///
    /// ```
    /// use quorate_client::{Range, Revision};
    ///
    /// let jobs = Range::prefix("jobs/").limit(100).at(Revision::new(7));
    /// ```
    Range, RangeRequest
}
of_keys! {
    /// Deletes keys, for [`Kv::delete_range`](crate::Kv::delete_range) and transactions.
    Delete, DeleteRangeRequest
}
of_keys! {
    /// Watches keys, for [`Kv::watch`](crate::Kv::watch).
    Watch, WatchRequest
}

impl Range {
    /// Returns at most this many keys; zero means the default, which is the maximum, 10,000. A
    /// response also ends at about 3 MiB.
    pub const fn limit(mut self, keys: u64) -> Self {
        self.0.limit = keys;
        self
    }

    /// Reads the state at an earlier revision.
    pub const fn at(mut self, revision: Revision) -> Self {
        self.0.revision = revision.value();
        self
    }

    /// Reads the local state of the node that responds, which may be old, without asking the
    /// leader.
    pub const fn stale(mut self) -> Self {
        self.0.stale = true;
        self
    }

    /// Omits the values.
    pub const fn keys_only(mut self) -> Self {
        self.0.keys_only = true;
        self
    }

    /// Counts, filters and sorts the whole range before the limit applies. The response is not
    /// divided into pages.
    pub const fn whole(mut self, selection: WholeRange) -> Self {
        self.0.whole = Some(selection);
        self
    }
}

impl Delete {
    /// Deletes only while this lock is held: see [`LockGuard::proof`](crate::LockGuard::proof).
    pub fn require_lock(mut self, lock: HeldLock) -> Self {
        self.0.require_lock = Some(lock);
        self
    }
}

impl Watch {
    /// Delivers the changes from this revision on, instead of only new ones. It may be the compact
    /// revision, but no earlier one.
    pub const fn from(mut self, revision: Revision) -> Self {
        self.0.start_revision = revision.value();
        self
    }
}

/// Writes a key, for [`Kv::put`](crate::Kv::put) and transactions.
#[derive(Clone, Debug, PartialEq)]
#[must_use]
pub struct Put(PutRequest);

impl Put {
    /// Writes this value; at most 1.5 MiB. A key above 8 KiB leaves less for it.
    pub fn new(key: impl Into<Bytes>, value: impl Into<Bytes>) -> Self {
        Self(PutRequest { key: key.into(), value: value.into(), ..Default::default() })
    }

    /// Keeps the value of the key, which must exist, and changes only its session or lease.
    pub fn keep_value(key: impl Into<Bytes>) -> Self {
        Self(PutRequest { key: key.into(), keep_value: true, ..Default::default() })
    }

    /// Deletes the key when this session ends.
    pub const fn session(mut self, session: SessionId) -> Self {
        self.0.session_id = session.value();
        self
    }

    /// Deletes the key when this lease ends: see [`Sessions::open`](crate::Sessions::open).
    pub const fn lease(mut self, lease_id: i64) -> Self {
        self.0.lease_id = lease_id;
        self
    }

    /// Keeps the session or lease of the key, which must exist.
    pub const fn keep_session(mut self) -> Self {
        self.0.keep_session = true;
        self
    }

    /// Writes only while this lock is held: see [`LockGuard::proof`](crate::LockGuard::proof).
    pub fn require_lock(mut self, lock: HeldLock) -> Self {
        self.0.require_lock = Some(lock);
        self
    }
}

impl From<Put> for PutRequest {
    fn from(put: Put) -> Self {
        put.0
    }
}

macro_rules! operation {
    ($($name:ident => $kind:ident),+) => {
        $(impl From<$name> for RequestOp {
            fn from(operation: $name) -> Self {
                Self { request: Some(Request::$kind(operation.0)) }
            }
        })+
    };
}

operation!(Range => Range, Put => Put, Delete => DeleteRange, Txn => Txn);

/// A condition of a transaction. For others, use the protobuf message [`Compare`].
#[derive(Clone, Debug, PartialEq)]
#[must_use]
pub struct Condition(Compare);

impl Condition {
    /// The key exists.
    pub fn exists(key: impl Into<Bytes>) -> Self {
        Self::compare(key, Operator::NotEqual, Target::Version(0))
    }

    /// The key does not exist.
    pub fn missing(key: impl Into<Bytes>) -> Self {
        Self::compare(key, Operator::Equal, Target::Version(0))
    }

    /// The key has this value.
    pub fn value(key: impl Into<Bytes>, value: impl Into<Bytes>) -> Self {
        Self::compare(key, Operator::Equal, Target::Value(value.into()))
    }

    /// The key was last changed at this revision, the `mod_revision` of an earlier read.
    pub fn unchanged_since(key: impl Into<Bytes>, revision: Revision) -> Self {
        Self::compare(key, Operator::Equal, Target::ModRevision(revision.value()))
    }

    /// The lock is held: see [`LockGuard::proof`](crate::LockGuard::proof).
    pub fn lock_held(lock: HeldLock) -> Self {
        Self(Compare { target: Some(Target::HeldLock(lock)), ..Default::default() })
    }

    fn compare(key: impl Into<Bytes>, operator: Operator, target: Target) -> Self {
        Self(Compare {
            key: key.into(),
            operator: operator.into(),
            target: Some(target),
            ..Default::default()
        })
    }
}

impl From<Condition> for Compare {
    fn from(condition: Condition) -> Self {
        condition.0
    }
}

/// A transaction, for [`Kv::txn`](crate::Kv::txn): if all conditions are true, the operations of
/// [`Txn::then`] are executed, else those of [`Txn::otherwise`]. At most 128 of each.
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), quorate_client::Error> {
/// # let cluster = quorate::testing::Cluster::start(1).await;
/// # let client = cluster.client();
/// use quorate_client::{Condition, Put, Range, Txn};
///
/// let claim = Txn::new()
///     .when(Condition::missing("jobs/1/owner"))
///     .then(Put::new("jobs/1/owner", "me"))
///     .otherwise(Range::key("jobs/1/owner"));
/// assert!(client.kv().txn(claim.clone()).await?.succeeded);
/// assert!(!client.kv().txn(claim).await?.succeeded, "it has an owner now");
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, Default, PartialEq)]
#[must_use]
pub struct Txn(TxnRequest);

impl Txn {
    /// Without conditions and operations.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a condition.
    pub fn when(mut self, condition: impl Into<Compare>) -> Self {
        self.0.compare.push(condition.into());
        self
    }

    /// Adds an operation for the case that all conditions are true: a [`Range`], [`Put`],
    /// [`Delete`] or [`Txn`]. The conditions of a nested transaction see the state before this one.
    pub fn then(mut self, operation: impl Into<RequestOp>) -> Self {
        self.0.success.push(operation.into());
        self
    }

    /// Adds an operation for the case that a condition is false.
    pub fn otherwise(mut self, operation: impl Into<RequestOp>) -> Self {
        self.0.failure.push(operation.into());
        self
    }
}

impl From<Txn> for TxnRequest {
    fn from(txn: Txn) -> Self {
        txn.0
    }
}

/// Appends events to a stream, for [`Events::append`](crate::Events::append); 1 to 1,000 events, at
/// most 4 MiB in total.
///
/// ```
/// use quorate_client::Append;
///
/// let first = Append::to("orders").event("Created", r#"{"id":1}"#).expected_version(0);
/// ```
#[derive(Clone, Debug, PartialEq)]
#[must_use]
pub struct Append(AppendRequest);

impl Append {
    /// Appends to the stream with this name; 1 to 512 bytes.
    pub fn to(stream: impl Into<String>) -> Self {
        Self(AppendRequest { stream: stream.into(), ..Default::default() })
    }

    /// Adds an event with a type of 1 to 256 bytes and a payload of at most 1 MiB.
    pub fn event(self, kind: impl Into<String>, data: impl Into<Bytes>) -> Self {
        self.push(Event { r#type: kind.into(), data: Some(data.into()), ..Default::default() })
    }

    /// Adds an event with its own id, metadata, tags or stream.
    pub fn push(mut self, event: Event) -> Self {
        self.0.events.push(event);
        self
    }

    /// Appends only while this lock is held with its token; see [`crate::LockGuard::proof`].
    pub fn require_lock(mut self, lock: HeldLock) -> Self {
        self.0.require_lock = Some(lock);
        self
    }

    /// Appends only if the last event of the stream has this version; 0 if the stream must not
    /// exist. Default: at any version.
    pub const fn expected_version(mut self, version: u64) -> Self {
        self.0.expected = Some(Expected::ExpectedVersion(version));
        self
    }

    /// Appends only if another stream has this version, whether this request appends to it or not;
    /// at most 100 streams.
    pub fn check(mut self, stream: impl Into<String>, version: u64) -> Self {
        let expected = Some(stream_check::Expected::ExpectedVersion(version));
        self.0.checks.push(StreamCheck { stream: stream.into(), expected });
        self
    }

    /// Appends only if no event after a position matches this filter, which must have a type or a
    /// tag. Several filters must have the same position; the last one applies.
    ///
    /// ```
    /// use quorate_client::{Append, Filter};
    ///
    /// let email = Filter::default().tag("email:ada@example.org");
    /// let once = Append::to("user-7").event("Registered", "{}").unless(email, 0);
    /// ```
    pub fn unless(mut self, filter: Filter, after: u64) -> Self {
        let condition = self.0.condition.get_or_insert_default();
        condition.none_match.push(filter.0);
        condition.after = after;
        self
    }
}

/// Selects events: those that have one of the types, all of the tags, and a stream with the prefix.
/// By default all.
#[derive(Clone, Debug, Default, PartialEq)]
#[must_use]
pub struct Filter(EventFilter);

impl Filter {
    /// Selects events with this type, or with another one that is given; at most 32.
    pub fn kind(mut self, kind: impl Into<String>) -> Self {
        self.0.types.push(kind.into());
        self
    }

    /// Selects events with this tag, and with all others that are given; at most 32.
    pub fn tag(mut self, tag: impl Into<String>) -> Self {
        self.0.tags.push(tag.into());
        self
    }

    /// Selects events of streams whose names start with this.
    pub fn stream_prefix(mut self, prefix: impl Into<String>) -> Self {
        self.0.stream_prefix = prefix.into();
        self
    }
}

impl From<Filter> for EventFilter {
    fn from(filter: Filter) -> Self {
        filter.0
    }
}

impl From<Append> for AppendRequest {
    fn from(append: Append) -> Self {
        append.0
    }
}

/// The events of one stream or of all, for [`Events::read`](crate::Events::read) and
/// [`Events::subscribe`](crate::Events::subscribe).
#[derive(Clone, Debug, Default, PartialEq)]
#[must_use]
pub struct EventsOf {
    stream: String,
    from: u64,
    from_time: Option<prost_types::Timestamp>,
    filters: Vec<EventFilter>,
    deletions: bool,
}

impl EventsOf {
    /// The events of one stream, in the order of their versions.
    pub fn stream(name: impl Into<String>) -> Self {
        Self { stream: name.into(), ..Self::default() }
    }

    /// The events of all streams, in the global order.
    pub fn all() -> Self {
        Self::default()
    }

    /// Begins at this version of the stream, or at this position of the global order. Default: at
    /// the first event that still exists.
    pub const fn from(mut self, first: u64) -> Self {
        self.from = first;
        self.from_time = None;
        self
    }

    /// Begins at the first retained event that was recorded at or after this time; backwards, at the
    /// last one at or before it. A subscription cannot begin in the future.
    pub fn since(mut self, time: std::time::SystemTime) -> Self {
        self.from = 0;
        self.from_time = Some(time.into());
        self
    }

    /// Only events that match this filter, or another one that is given; at most 32. Types and tags
    /// are found with an index.
    pub fn matching(mut self, filter: Filter) -> Self {
        self.filters.push(filter.0);
        self
    }

    /// A subscription also delivers a notice when a selected stream is deleted or one of its events is
    /// redacted. It fails with OUT_OF_RANGE if it may have missed one. A read has no notices.
    pub const fn with_deletions(mut self) -> Self {
        self.deletions = true;
        self
    }
}

impl From<EventsOf> for ReadRequest {
    fn from(EventsOf { stream, from, from_time, filters, .. }: EventsOf) -> Self {
        Self { stream, from, from_time, filters, ..Default::default() }
    }
}

impl From<EventsOf> for SubscribeRequest {
    fn from(EventsOf { stream, from, from_time, filters, deletions }: EventsOf) -> Self {
        Self { stream, from, from_time, filters, deletions, ..Default::default() }
    }
}
