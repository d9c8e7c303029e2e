//! Checks topics, producers, Kafka's groups, compaction, redaction and erasure against naive models.
//!
//! The models keep every event and batch, and know nothing of blocks, rounds or limits of work. They
//! never predict when compaction removes an event: they check that it was allowed to.

mod erasures;
mod groups;
mod ids;
mod partitions;
mod shadow;
mod step;
mod streams;

pub(crate) use erasures::{Erased, secret};
pub(crate) use groups::{KAFKA_GROUPS, KafkaGroups};
pub(crate) use shadow::Topics;
pub(crate) use streams::{COMPACTED, COMPACTED_PREFIX, COMPACTION_LAG_MS, TOMBSTONE_AGE_MS};
