//! Chooses the codec of a fetch (decision 66). Codecs have Kafka's numbers, and 0 is none.
//!
//! A stream remembers only its last compressed batch. With Kafka, a consumer that reads through that
//! batch would need its codec too, so the records up to there may be sent with it. Later ones are not.

use crate::{
    core::{Error, View, WriteBuffer},
    event::stream::{StreamRow, stream_key},
    kafka::rows::{Partition, load_stream, load_topic},
};

/// The values of a topic's `compression.type` that override the producers, by their numbers.
pub(super) const CODECS: [&str; 5] = ["uncompressed", "gzip", "snappy", "lz4", "zstd"];

/// Records the codec of the batch that was just appended to a stream with this row.
pub(super) fn remember(buffer: &mut WriteBuffer<'_>, stream: &str, row: &StreamRow, codec: u32) {
    if codec != 0 {
        let row = StreamRow { codec, codec_version: row.version, ..row.clone() };
        buffer.save(stream_key(stream), &row);
    }
}

impl View {
    /// The codec for the records of a topic's partition from an offset on, by Kafka's number; 0 is none.
    ///
    /// # Errors
    /// If the store cannot be read, or there is no such topic.
    pub fn fetch_codec(
        &self,
        topic: &str,
        partition: &Partition,
        offset: u64,
    ) -> Result<u32, Error> {
        let reader = self.reader().as_ref();
        let configs = load_topic(reader, topic)?.configs;
        let set = configs.get("compression.type").map(|name| name.trim());
        if let Some(codec) = CODECS.iter().position(|name| Some(*name) == set) {
            return Ok(codec as u32);
        }
        let row = load_stream(reader, &partition.stream)?;
        Ok(if partition.base + offset < row.codec_version { row.codec } else { 0 })
    }
}
