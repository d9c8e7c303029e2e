//! The partitions that a query reads, by their streams.

use std::sync::Arc;

use quorate_sql::Partition;

/// Partitions in the order of their streams. Cheap to clone.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Partitions(pub(crate) Arc<[Partition]>);

impl Partitions {
    /// All of them.
    #[must_use]
    pub fn all(&self) -> &[Partition] {
        &self.0
    }

    /// The topic of a stream, if that is one of them.
    #[must_use]
    pub fn topic_of(&self, stream: &str) -> Option<&str> {
        let index = self.0.binary_search_by_key(&stream, |partition| &partition.stream).ok()?;
        Some(&self.0[index].topic)
    }
}
