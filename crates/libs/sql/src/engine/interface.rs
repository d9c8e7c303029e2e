//! What the caller of an engine sets and learns: limits, counts, outcomes and errors.

use crate::value::Row;

/// What a query may use. The default is 128 MiB.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The bytes of the state, of rows in flight, and of output that was not taken. With a backend, only
    /// the state that has changed since the last flush counts. It also limits the work on one event, to
    /// a step for every 8 bytes and at least 2²⁰. A step handles one small row.
    pub memory_bytes: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self { memory_bytes: 128 << 20 }
    }
}

/// The rows of materialized views at one moment, for the joins that look them up.
pub trait ViewRows: Send + Sync {
    /// Passes the JSON of each row whose key begins with `prefix` to `visit`, until that returns false.
    /// If it `is_whole_key`, there is at most one. Returns false if the rows cannot be read.
    fn look_up(
        &self,
        id: u64,
        prefix: &[u8],
        is_whole_key: bool,
        visit: &mut dyn FnMut(&[u8]) -> bool,
    ) -> bool;
}

/// What a query has done since its first event. Its stored state includes that.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// The events that a source selected, including late and skipped ones.
    pub events: u64,
    /// The events that an operator dropped as late.
    pub late: u64,
    /// The events that did not fit a source, or were skipped by position.
    pub skipped: u64,
    /// The changes of the result.
    pub rows: u64,
}

/// The row of one key before and after a step. They differ.
#[derive(Clone, Debug, PartialEq)]
pub struct KeyedChange {
    /// As [`encode_key`](crate::encode_key) gives it, or a hidden key.
    pub key: Vec<u8>,
    /// `None` for an insertion.
    pub before: Option<Row>,
    /// `None` for a deletion.
    pub after: Option<Row>,
}

/// What a query did with an event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Pushed {
    /// No source selects the event.
    Ignored,
    /// The event was processed.
    Accepted,
    /// An operator dropped it as late. The caller sends it to the output for late events.
    Late,
    /// The event does not fit a source, for this reason.
    Skipped(String),
}

/// Why a query cannot continue. The engine is then unusable; start again from the last flush.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RunError {
    /// The state and the results together are too large.
    #[error("the memory of the query exceeds its limit of {limit} bytes")]
    MemoryLimit {
        /// [`Limits::memory_bytes`].
        limit: usize,
    },
    /// One event caused too much work, usually in a join.
    #[error("one event causes more than {limit} steps of work")]
    WorkLimit {
        /// The steps that [`Limits::memory_bytes`] allows.
        limit: u64,
    },
    /// An event does not fit a source that skips nothing.
    #[error("the event at position {position} does not fit {reason}")]
    InvalidEvent {
        /// The event's position.
        position: u64,
        /// The source, and what is wrong.
        reason: String,
    },
    /// An expression has no value, as in a division by zero.
    #[error("{}{reason}", if *position == 0 { String::new() } else { format!("at position {position}: ") })]
    Evaluation {
        /// The position of the last event; 0 if there was none.
        position: u64,
        /// What is wrong.
        reason: String,
        /// Whether that event is at fault, and not an expression of the query: it lacks a value that an
        /// operator needs.
        blames_event: bool,
    },
    /// The caller's [`Pace`](crate::Pace) has ended the work.
    #[error("the query was interrupted")]
    Interrupted,
    /// The stored state belongs to another plan or format.
    #[error("the stored state belongs to another query, or to another version")]
    ForeignState,
    /// A read of the state or of a view's rows has failed. Their provider has the cause.
    #[error("a stored row cannot be read")]
    Unreadable,
}
