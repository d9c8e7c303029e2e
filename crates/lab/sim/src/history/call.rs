//! Calls and responses, as far as the checkers need them.
//!
//! Keys and values are text. Missing parts of a response (such as a revision, in the history of
//! another system) are `None`; the witness needs them, the black-box checker does not.

use serde::{Deserialize, Serialize};

/// A value with its revision.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Versioned {
    /// The value.
    pub value: String,
    /// The revision that wrote it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mod_revision: Option<u64>,
}

/// A condition for a key; `None` if it must not exist.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Compare {
    /// The key.
    pub key: String,
    /// Its value.
    pub value: Option<String>,
}

/// A put, or without a value a deletion.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    /// The key.
    pub key: String,
    /// Its new value.
    pub value: Option<String>,
}

/// The holder of a lock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Held {
    /// The owner's label.
    pub owner: String,
    /// Its fencing token.
    pub fencing_token: u64,
}

/// An event as it was recorded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// The stream that it is in.
    pub stream: String,
    /// Its version in the stream, from 1.
    pub version: u64,
    /// Its position in the global order, from 1.
    pub position: u64,
    /// Its data.
    pub data: String,
}

/// A call. Each call takes effect at most once.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "call", rename_all = "snake_case")]
pub enum Call {
    /// Reads a key; a stale read only has to be correct at its revision.
    Get {
        /// The key.
        key: String,
        /// Whether it can be stale.
        #[serde(default, skip_serializing_if = "core::ops::Not::not")]
        stale: bool,
    },
    /// Writes a key.
    Put {
        /// The key.
        key: String,
        /// Its new value.
        value: String,
        /// The write requires this lock with this token.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        require_lock: Option<(String, u64)>,
    },
    /// Deletes a key.
    Delete {
        /// The key.
        key: String,
    },
    /// Writes a key if it has the expected value (`None`: does not exist).
    Cas {
        /// The key.
        key: String,
        /// The expected value.
        expected: Option<String>,
        /// Its new value.
        value: String,
    },
    /// Makes the changes if all comparisons hold; always reads the keys afterwards.
    Txn {
        /// The comparisons.
        compares: Vec<Compare>,
        /// The changes.
        changes: Vec<Change>,
        /// The keys to read after the changes.
        reads: Vec<String>,
    },
    /// Opens a session.
    OpenSession {
        /// Its TTL in milliseconds.
        ttl_ms: u64,
    },
    /// Renews a session.
    RenewSession {
        /// The session.
        session: u64,
    },
    /// Closes a session and releases everything bound to it.
    CloseSession {
        /// The session.
        session: u64,
    },
    /// Acquires a lock.
    Acquire {
        /// Its name.
        lock: String,
        /// The owner's label.
        owner: String,
        /// The TTL in milliseconds, if the lock has its own session.
        ttl_ms: u64,
        /// How long it waits in the queue, in milliseconds.
        wait_ms: u64,
        /// The session that it is bound to; `None` for its own session.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        session: Option<u64>,
    },
    /// Renews a held lock.
    RenewLock {
        /// Its name.
        lock: String,
        /// The token.
        fencing_token: u64,
        /// The session of the grant.
        session: u64,
    },
    /// Releases a lock.
    Release {
        /// Its name.
        lock: String,
        /// The token.
        fencing_token: u64,
    },
    /// Reads the holder of a lock.
    Describe {
        /// Its name.
        lock: String,
    },
    /// Uses a lock that has several modes, or an election. The simulator's invariants check these
    /// calls; the checkers of histories skip them.
    Contend {
        /// The lock's name.
        lock: String,
        /// What is done.
        step: Contention,
        /// The token of the client's last grant; 0 if it has had none.
        fencing_token: u64,
    },
    /// Writes to an external resource that is protected by a lock: it rejects tokens below the
    /// largest one that it has seen.
    GuardedWrite {
        /// The lock's name.
        lock: String,
        /// The token.
        fencing_token: u64,
        /// What is written.
        value: String,
    },
    /// Puts a value at the end of a queue.
    Enqueue {
        /// The queue.
        queue: String,
        /// The value.
        value: String,
    },
    /// Takes the value at the head of a queue.
    Dequeue {
        /// The queue.
        queue: String,
    },
    /// Registers an instance of a service.
    Register {
        /// The service.
        service: String,
        /// The instance.
        instance: String,
        /// Its TTL in milliseconds.
        ttl_ms: u64,
    },
    /// Deregisters an instance.
    Deregister {
        /// The service.
        service: String,
        /// The instance.
        instance: String,
    },
    /// Lists the instances of a service.
    Resolve {
        /// The service.
        service: String,
    },
    /// Appends events to a stream.
    Append {
        /// The stream.
        stream: String,
        /// The events' data.
        data: Vec<String>,
        /// The version that the stream must have; 0 if it must not exist.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        expected_version: Option<u64>,
        /// A tag of the first event that no event may have yet.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        once: Option<String>,
    },
    /// Reads a stream from a version to its end.
    ReadStream {
        /// The stream; empty for all, by position.
        stream: String,
        /// The first version (for all streams: position).
        from: u64,
    },
    /// Compacts the history of keys.
    Compact {
        /// The last revision to discard.
        revision: u64,
    },
    /// Writes keys that are bound to a session; they are only used by this call and `Clear`.
    Bind {
        /// The session.
        session: u64,
        /// The keys.
        keys: Vec<String>,
    },
    /// Deletes all keys with a prefix and returns them.
    Clear {
        /// The prefix.
        prefix: String,
    },
    /// Publishes a configuration document.
    Publish {
        /// The document.
        document: String,
        /// Its content.
        content: String,
        /// The new schema, if it changes.
        schema: Option<String>,
        /// The revision of the schema that the content was validated against.
        checked: u64,
    },
    /// Publishes an earlier version of a document again, with its schema.
    Rollback {
        /// The document.
        document: String,
        /// The version.
        version: u64,
    },
    /// Deletes a document.
    DeleteDocument {
        /// The document.
        document: String,
    },
    /// Creates a consumer group.
    CreateGroup {
        /// The group.
        group: String,
    },
    /// Fetches events of a consumer group.
    Fetch {
        /// The group.
        group: String,
        /// The consumer.
        consumer: String,
    },
    /// Settles events of a consumer group.
    Settle {
        /// The group.
        group: String,
        /// The position of each event and the id of its delivery.
        events: Vec<(u64, u64)>,
        /// Whether to acknowledge them, instead of asking for another delivery.
        acknowledge: bool,
    },
}

/// What [`Call::Contend`] does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Contention {
    /// Acquires the lock with a TTL of a second.
    Acquire {
        /// Whether as a shared holder.
        shared: bool,
        /// The size of the semaphore; 0 for none.
        permits: u32,
        /// How long it waits in the queue, in milliseconds.
        wait_ms: u16,
        /// The lock delay in milliseconds.
        delay_ms: u16,
    },
    /// Releases the grant.
    Release,
    /// Changes the leader's value.
    Proclaim,
    /// Breaks the grant.
    Break,
    /// Breaks all grants.
    BreakAll,
}

/// The response to an executed call.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "answer", rename_all = "snake_case")]
pub enum Answer {
    /// Of a get.
    Got {
        /// The value of the key.
        value: Option<Versioned>,
        /// The revision of the read.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        revision: Option<u64>,
    },
    /// To a put, a release, a deregistration, a closed session or a compaction.
    Done {
        /// The revision of the change, or the current one if nothing changed.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        revision: Option<u64>,
    },
    /// Of a delete.
    Deleted {
        /// Whether the key existed.
        existed: bool,
        /// As with [`Answer::Done`].
        #[serde(default, skip_serializing_if = "Option::is_none")]
        revision: Option<u64>,
    },
    /// Of a compare-and-set.
    Swapped {
        /// Whether the key had the expected value.
        swapped: bool,
        /// As with [`Answer::Done`].
        #[serde(default, skip_serializing_if = "Option::is_none")]
        revision: Option<u64>,
    },
    /// Of a transaction.
    Txn {
        /// Whether all comparisons held.
        succeeded: bool,
        /// The values read, in the requested order.
        reads: Vec<Option<Versioned>>,
        /// As with [`Answer::Done`].
        #[serde(default, skip_serializing_if = "Option::is_none")]
        revision: Option<u64>,
    },
    /// Of an opened session.
    Opened {
        /// Its number.
        session: u64,
        /// The current revision.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        revision: Option<u64>,
    },
    /// Of a renewal, of a session or a lock.
    Renewed,
    /// Of an acquire.
    Acquired {
        /// The fencing token: the revision of the grant.
        fencing_token: u64,
        /// The session that it is bound to.
        session: u64,
    },
    /// Of a describe.
    Described {
        /// The holder.
        holder: Option<Held>,
        /// The revision of the read.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        revision: Option<u64>,
    },
    /// To a guarded write.
    Guarded {
        /// Whether the resource accepted it.
        accepted: bool,
    },
    /// Of a dequeue.
    Dequeued {
        /// The value, or `None` if the queue was empty.
        value: Option<String>,
    },
    /// Of a registration.
    Registered {
        /// The revision that it made.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        revision: Option<u64>,
    },
    /// Of a resolve.
    Resolved {
        /// The instances' names, sorted.
        instances: Vec<String>,
        /// The revision of the read.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        revision: Option<u64>,
    },
    /// Of an append.
    Appended {
        /// The first event's version.
        first_version: u64,
        /// The first event's position; the others follow it in both.
        first_position: u64,
        /// Whether all events had already been recorded.
        #[serde(default, skip_serializing_if = "core::ops::Not::not")]
        duplicate: bool,
    },
    /// Of a read of a stream.
    Events {
        /// The events.
        events: Vec<Event>,
    },
    /// Of a fetch.
    Fetched {
        /// The position of each event and the id of its delivery.
        events: Vec<(u64, u64)>,
    },
}

/// The outcome of a call.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "outcome", rename_all = "snake_case")]
pub enum Outcome {
    /// The call was executed.
    Ok(Answer),
    /// The call had no effect and never will.
    Refused {
        /// The name of the reason (`WRONG_FENCING_TOKEN`) if there is one.
        reason: String,
        /// The actual version, for a refusal because of the expected one.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        actual: Option<u64>,
    },
    /// Unknown: it may take effect at any time after the call, or never.
    Unknown {
        /// Why.
        reason: String,
    },
}
