//! What Kafka's protocol adds to event streams: topics, idempotent producers, and groups with their
//! committed offsets (decision 46).
//!
//! A partition is a stream, so records are stored, limited and removed like any event. The members
//! of a group are coordinated outside the log; the state machine only stores each generation, and
//! fences the others.

mod codecs;
mod defaults;
mod groups;
pub(crate) mod ids;
pub(crate) mod offsets;
mod produce;
mod producers;
mod progress;
mod read;
pub(crate) mod rows;
mod search;
mod settings;
#[cfg(test)]
mod tests;
mod topics;

pub use groups::{GROUP_BYTES_MAX, METADATA_BYTES_MAX as OFFSET_METADATA_BYTES_MAX};
pub(crate) use groups::{dismiss_members, expire_group, is_overdue};
pub use produce::RECORDS_MAX;
pub(crate) use producers::{expire_producers, overdue_producers};
pub use read::{GroupSummary, TopicInfo};
pub use rows::PARTITIONS_MAX;
pub use rows::Partition;
pub(crate) use rows::require_partitions;
pub(crate) use topics::erase;
pub(crate) use {offsets::recount as recount_offsets, producers::recount};
