//! The ids of topics (decision 68). An id is made of the topic's name and of what distinguishes it from
//! earlier topics of that name, so it needs no row and no index.
//!
//! The first half is the id of the stream if the topic was never created, and otherwise 0. The second
//! half is a hash.

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::event::stream::StreamRow;
use quorate_proto::kafka::v1::Topic;
use quorate_types::plant;

fn id(stream_id: u64, name: &str, seed: u64) -> [u8; 16] {
    // Kafka reserves the ids 0 and 1.
    let hash = xxh3_64_with_seed(name.as_bytes(), seed).max(2);
    (u128::from(stream_id) << 64 | u128::from(hash)).to_be_bytes()
}

/// The id of a topic that the entry with this number creates.
pub(crate) fn of_created(name: &str, entry_number: u64) -> [u8; 16] {
    plant!(RecreatedTopicKeepsId => return id(0, name, 1));
    id(0, name, entry_number)
}

/// The id of a stream that is a topic although none was created.
pub(super) fn of_stream(name: &str, row: &StreamRow) -> [u8; 16] {
    id(row.id, name, row.deleted_version)
}

/// The id that a topic stores.
pub(super) fn of_topic(topic: &Topic) -> [u8; 16] {
    topic.id[..].try_into().unwrap_or_default()
}

/// The id of the stream that a topic's id was made of; 0 if there is none.
pub(super) const fn stream_in(id: [u8; 16]) -> u64 {
    (u128::from_be_bytes(id) >> 64) as u64
}
