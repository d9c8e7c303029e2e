//! The intents of clients, without data that is only known during the run.

use serde::{Deserialize, Serialize};

use crate::history::Contention;

/// The expected version of an append.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Expect {
    /// None.
    Anything,
    /// The last one known to the client.
    Known,
    /// A wrong one.
    Wrong,
    /// None, but only one append of a few may take place: they have a tag in common.
    Once,
}

/// An intent of a client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "do", rename_all = "snake_case")]
pub enum Intent {
    /// Read a key.
    Get {
        /// The key.
        key: String,
        /// Whether it may be stale.
        #[serde(default, skip_serializing_if = "core::ops::Not::not")]
        stale: bool,
    },
    /// Write a unique value.
    Put {
        /// The key.
        key: String,
    },
    /// Write with a lock that the client holds, or held before.
    PutLocked {
        /// The key.
        key: String,
        /// The lock.
        lock: String,
    },
    /// Delete a key.
    Delete {
        /// The key.
        key: String,
    },
    /// Replace the value that the client has seen last.
    Cas {
        /// The key.
        key: String,
    },
    /// If the first key has the value that the client has seen last, change all; then read all.
    Txn {
        /// The keys.
        keys: Vec<String>,
    },
    /// Open a session.
    OpenSession {
        /// Its TTL in milliseconds.
        ttl_ms: u64,
    },
    /// Renew the session.
    RenewSession,
    /// Close the session.
    CloseSession,
    /// Acquire a lock.
    Acquire {
        /// The lock.
        lock: String,
        /// The TTL in milliseconds.
        ttl_ms: u64,
        /// How long to wait in the queue, in milliseconds.
        wait_ms: u64,
        /// Whether to bind it to the client's session, if there is one.
        #[serde(default, skip_serializing_if = "core::ops::Not::not")]
        in_session: bool,
    },
    /// Write to the protected resource with the last token, even if the lock may be lost.
    GuardedWrite {
        /// The lock.
        lock: String,
    },
    /// Renew a lock.
    RenewLock {
        /// The lock.
        lock: String,
    },
    /// Release a lock.
    Release {
        /// The lock.
        lock: String,
    },
    /// Release a lock with a wrong token.
    ReleaseWrongly {
        /// The lock.
        lock: String,
    },
    /// Use a lock that has several modes, or an election, with the last token.
    Contend {
        /// The lock; no other kind of intent may use it.
        lock: String,
        /// What to do.
        step: Contention,
    },
    /// Read the holder of a lock.
    Describe {
        /// The lock.
        lock: String,
    },
    /// Register the client's instance.
    Register {
        /// The service.
        service: String,
        /// The TTL in milliseconds.
        ttl_ms: u64,
    },
    /// Deregister the client's instance.
    Deregister {
        /// The service.
        service: String,
    },
    /// List the instances of a service.
    Resolve {
        /// The service.
        service: String,
    },
    /// Append events.
    Append {
        /// The stream.
        stream: String,
        /// The number of events.
        count: u64,
        /// The expected version.
        expect: Expect,
    },
    /// Read a stream, starting shortly before the last version known to the client.
    ReadStream {
        /// The stream; empty for all.
        stream: String,
    },
    /// Compact all but the newest revisions.
    Compact {
        /// The number of revisions to keep before the last one known to the client.
        keep: u64,
    },
    /// Bind new keys to the session.
    Bind {
        /// The number of keys.
        count: u64,
    },
    /// Delete all keys that clients have bound to sessions.
    Clear,
    /// Take the next step with a document: set its schema, publish, roll back or delete it.
    Configure {
        /// The document.
        document: String,
    },
    /// Take the next step with a consumer group: create it, fetch events, or settle the fetched ones.
    Consume {
        /// The group. If its name ends with `o`, it keeps the order of each stream.
        group: String,
    },
}
