//! Event streams: appends, reads, the index of types and tags, and retention.

pub(crate) mod append;
pub(crate) mod audit;
pub(crate) mod compact;
pub(crate) mod conditions;
pub(crate) mod cursor;
pub(crate) mod filter;
pub(crate) mod index;
pub(crate) mod limits;
pub(crate) mod merge;
pub(crate) mod notices;
pub(crate) mod overdue;
pub(crate) mod page;
pub(crate) mod prefixes;
pub(crate) mod removals;
pub(crate) mod retention;
pub(crate) mod span;
pub(crate) mod start;
pub(crate) mod stream;
pub(crate) mod sweep;
pub(crate) mod write;

pub use append::{
    APPEND_BYTES_MAX, APPEND_TAGS_MAX, DATA_BYTES_MAX, EVENT_KEY_BYTES_MAX, EVENTS_MAX,
    STREAMS_MAX, TYPE_BYTES_MAX, needs_record_limits,
};
pub(crate) use append::{append, append_own};
