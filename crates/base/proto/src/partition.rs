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

/// The topic and the digits in a name of the form `TOPIC:DIGITS`; any other name as it is, and `None`.
#[must_use]
pub fn split_partition(stream: &str) -> (&str, Option<&str>) {
    let is_number = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    match stream.rsplit_once(':') {
        Some((topic, digits)) if is_number(digits) => (topic, Some(digits)),
        _ => (stream, None),
    }
}

/// Whether Kafka allows this name for a topic. It has no namespace, because `/` is illegal.
#[must_use]
pub fn is_legal_topic(name: &str) -> bool {
    let is_legal = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    (1..=249).contains(&name.len()) && name.bytes().all(is_legal) && !matches!(name, "." | "..")
}
