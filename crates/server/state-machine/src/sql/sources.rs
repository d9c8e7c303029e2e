//! What the name in a source selects: the partitions of the topic with that name, or else one stream.
//!
//! The name is resolved whenever it is used, so a query follows a topic that is created or grows later.

use crate::{
    core::{
        Error, Fields, Names, RequiredAccess, Rights, View,
        rows::write_buffer::{decode, load, text},
    },
    event::stream::{StreamRow, load_stream, stream_key},
    kafka::rows::{PARTITIONS_MAX, denial, streams_of, topic_key},
};
use quorate_proto::{
    auth::v1::{Access, Kind},
    kafka::v1::Topic,
    split_partition,
};
use quorate_store::{Reader, StoreError};

/// The streams that a name selects now.
pub(crate) fn streams(reader: &dyn Reader, name: &str) -> Result<Vec<String>, StoreError> {
    Ok(match load::<Topic>(reader, &topic_key(name))? {
        Some(topic) => streams_of(&topic).collect(),
        None => vec![name.to_owned()],
    })
}

/// The topic that has a stream `TOPIC:NUMBER` as a partition, if there is one.
pub(super) fn topic_of<'a>(
    reader: &dyn Reader,
    stream: &'a str,
) -> Result<Option<&'a str>, StoreError> {
    let (name, Some(digits)) = split_partition(stream) else { return Ok(None) };
    let Ok(index) = digits.parse() else { return Ok(None) };
    let topic = load::<Topic>(reader, &topic_key(name))?.unwrap_or_default();
    Ok(streams_of(&topic).nth(index).is_some_and(|own| own == stream).then_some(name))
}

/// Checks that the caller may read all streams that a name selects. A caller without a grant on the name
/// does not learn from the denial whether it is a topic.
pub(crate) fn require_source(
    reader: &dyn Reader,
    rights: &Rights,
    name: &str,
) -> Result<(), Error> {
    let read = |stream| RequiredAccess::new(Access::Read, Kind::Stream, Names::exact(stream));
    let streams = streams(reader, name)?;
    if streams.iter().all(|stream| rights.allows(&read(stream.as_str()))) {
        return Ok(());
    }
    rights.require(&read(name))?;
    Err(denial(rights, Access::Read, name).into())
}

impl View {
    /// The streams that the name in a source selects now.
    pub fn source_streams(&self, name: &str) -> Result<Vec<String>, StoreError> {
        streams(self.reader().as_ref(), name)
    }

    /// Those, and the deleted streams that may have been its partitions. The reason for a pause can quote
    /// events of any of them.
    pub fn quoted_streams(&self, name: &str) -> Result<Vec<String>, StoreError> {
        let mut streams = self.source_streams(name)?;
        let range = stream_key(&format!("{name}:")).prefix();
        for row in
            self.reader().scan(&range.start, range.end.as_deref()).take(PARTITIONS_MAX as usize)
        {
            let (key, row) = row?;
            let stream = text(Fields::of_key(&key).rest())?;
            if decode::<StreamRow>(row)?.deleted && split_partition(&stream).0 == name {
                streams.push(stream);
            }
        }
        Ok(streams)
    }

    /// The created topics of which a name, or a prefix, may select partitions.
    pub fn source_topics(&self, name: &str, is_prefix: bool) -> Result<Vec<Topic>, StoreError> {
        let reader = self.reader().as_ref();
        let topic = match name.rsplit_once(':') {
            _ if !is_prefix => name,
            Some((topic, _)) => topic,
            None => {
                let range = topic_key(name).prefix();
                let rows = reader.scan(&range.start, range.end.as_deref());
                return rows.map(|row| decode(row?.1)).collect();
            }
        };
        Ok(Vec::from_iter(load(reader, &topic_key(topic))?))
    }

    /// The size of a stream's retained events, in bytes.
    pub fn stream_bytes(&self, stream: &str) -> Result<u64, StoreError> {
        Ok(load_stream(self.reader().as_ref(), stream)?.describe(stream)?.bytes)
    }

    /// Whether compaction has removed events of a stream.
    pub fn stream_has_gaps(&self, stream: &str) -> Result<bool, StoreError> {
        Ok(load_stream(self.reader().as_ref(), stream)?.has_gaps())
    }
}
