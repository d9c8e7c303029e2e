//! How Kafka's topics and records appear as streams and events.

/// The type of an event that was produced as a record without [`TYPE_HEADER`].
pub const RECORD_TYPE: &str = "Record";

/// The last header of a record whose event has another type than [`RECORD_TYPE`].
pub const TYPE_HEADER: &str = "quorate-type";

/// The key in the metadata of a node's instance that has its address for Kafka's clients.
pub const KAFKA_ADDRESS_KEY: &str = "kafka_address";

/// The stream of a partition of a topic with this number of `partitions`.
#[must_use]
pub fn partition_stream(topic: &str, partition: u32, partitions: usize) -> String {
    if partitions == 1 { topic.to_owned() } else { format!("{topic}:{partition}") }
}

/// Whether Kafka allows this name for a topic. It has no namespace, because `/` is illegal.
#[must_use]
pub fn is_legal_topic(name: &str) -> bool {
    let is_legal = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    (1..=249).contains(&name.len()) && name.bytes().all(is_legal) && !matches!(name, "." | "..")
}
