//! Finds the streams of a topic, and stores the rows that count towards a namespace's quota.

use std::collections::BTreeMap;

use prost::Message;

use crate::{
    core::{
        Error, Key, Names, RequiredAccess, Requirement, Rights, Table, WriteBuffer,
        access::names::NAMESPACE_BYTES_MAX, invalid, limits::check_text, rows::write_buffer::load,
    },
    event::stream::{StreamRow, stream_key},
    kafka::ids,
};
use quorate_proto::{
    auth::v1::{Access, Kind},
    command::v1::{Reason, Refusal},
    is_legal_topic,
    kafka::v1::Topic,
    partition_stream, refusal,
};
use quorate_store::{Reader, StoreError};
use quorate_types::plant;

/// The maximum number of partitions of a topic. Each batch and each partition of a fetch decode all bases.
pub const PARTITIONS_MAX: u32 = 1_024;

/// The longest name of a group, in bytes.
const GROUP_NAME_BYTES_MAX: usize = 512;

/// A partition at one moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Partition {
    /// The partition's stream.
    pub stream: String,
    /// The last version that the stream had before the topic.
    pub base: u64,
    /// The first retained offset; `end` if there is none.
    pub start: u64,
    /// The offset of the next record.
    pub end: u64,
    /// Whether the topic has `message.timestamp.type=LogAppendTime`.
    pub has_append_time: bool,
}

impl Partition {
    /// The offset of the event with this version.
    #[must_use]
    pub const fn offset_of(&self, version: u64) -> u64 {
        version.saturating_sub(self.base + 1)
    }

    /// The first retained offset, if the stream has this row.
    pub(super) const fn start_in(&self, row: &StreamRow) -> u64 {
        row.trimmed.saturating_sub(self.base)
    }
}

/// The fields of a [`Topic`] that each batch and fetch decodes.
#[derive(Clone, PartialEq, Message)]
struct Bases {
    #[prost(uint64, repeated, tag = "2")]
    bases: Vec<u64>,
    #[prost(btree_map = "string, string", tag = "3")]
    configs: BTreeMap<String, String>,
    #[prost(bool, tag = "7")]
    grown: bool,
}

pub(crate) fn topic_key(name: &str) -> Key {
    Key::of(Table::KafkaTopic).raw(name.as_bytes())
}

pub(super) fn group_key(name: &str) -> Key {
    Key::of(Table::KafkaGroup).raw(name.as_bytes())
}

pub(super) fn check_topic(name: &str) -> Result<(), Refusal> {
    // A name without a namespace gets a legal placeholder.
    let (namespace, own) = name.split_once('/').unwrap_or(("-", name));
    if is_legal_topic(own) && is_legal_topic(namespace) && namespace.len() <= NAMESPACE_BYTES_MAX {
        return Ok(());
    }
    let name = &name[..name.floor_char_boundary(320)];
    Err(invalid(format!("topic {name:?} must have 1 to 249 letters, digits and `._-`")))
}

pub(super) fn check_group(name: &str) -> Result<(), Refusal> {
    check_text("group", name, 1, GROUP_NAME_BYTES_MAX)
}

pub(super) fn not_found(topic: &str) -> Refusal {
    let message = format!("there is no topic {topic:?}: create it");
    refusal(Reason::TopicNotFound, message).with("topic", topic)
}

pub(super) fn load_stream(reader: &dyn Reader, name: &str) -> Result<StreamRow, StoreError> {
    Ok(load(reader, &stream_key(name))?.unwrap_or_default())
}

/// The topic that was created under a name, or else the stream of that name.
pub(super) fn load_topic(reader: &dyn Reader, name: &str) -> Result<Topic, Error> {
    Ok(find_topic(reader, name)?.ok_or_else(|| not_found(name))?)
}

/// Like [`load_topic`], but `None` if there is no such topic.
pub(super) fn find_topic(reader: &dyn Reader, name: &str) -> Result<Option<Topic>, StoreError> {
    Ok(match load(reader, &topic_key(name))? {
        None => {
            let row = load_stream(reader, name)?;
            row.exists().then(|| implicit_topic(name, &row))
        }
        found => found,
    })
}

pub(super) fn implicit_topic(stream: &str, row: &StreamRow) -> Topic {
    let id = ids::of_stream(stream, row).to_vec().into();
    Topic { name: stream.to_owned(), bases: vec![0], id, ..Topic::default() }
}

/// The stream of a partition. A stream cannot be renamed, so the first one stays if a topic grows.
fn stream_at(topic: &str, index: u32, partitions: usize, is_grown: bool) -> String {
    plant!(GrownTopicLosesFirstStream => let is_grown = false);
    if is_grown && index == 0 {
        topic.to_owned()
    } else {
        partition_stream(topic, index, partitions)
    }
}

/// The streams of a new topic with this many partitions.
pub(super) fn streams(topic: &str, partitions: usize) -> impl Iterator<Item = String> {
    (0..).take(partitions).map(move |partition| partition_stream(topic, partition, partitions))
}

/// The streams of a topic.
pub fn streams_of(topic: &Topic) -> impl Iterator<Item = String> {
    let count = topic.bases.len();
    (0..).take(count).map(move |index| stream_at(&topic.name, index, count, topic.grown))
}

/// A partition with the row of its stream. The topic's name has been checked.
pub(super) fn load_partition(
    reader: &dyn Reader,
    topic: &str,
    index: u32,
) -> Result<(Partition, StreamRow), Error> {
    let created = load::<Bases>(reader, &topic_key(topic))?;
    let bases = created.as_ref().map_or(&[0][..], |row| &row.bases[..]);
    let is_grown = created.as_ref().is_some_and(|row| row.grown);
    let stream = stream_at(topic, index, bases.len(), is_grown);
    let row = load_stream(reader, &stream)?;
    if created.is_none() && !row.exists() {
        return Err(not_found(topic).into());
    }
    let Some(&base) = bases.get(index as usize) else {
        let last = bases.len().saturating_sub(1);
        let message = format!("topic {topic:?} has no partition {index}: use 0 to {last}");
        return Err(refusal(Reason::TopicNotFound, message).with("topic", topic).into());
    };
    let start = row.trimmed.saturating_sub(base);
    let end = row.version.saturating_sub(base);
    let timestamps = created.as_ref().and_then(|row| row.configs.get("message.timestamp.type"));
    let has_append_time = timestamps.is_some_and(|kind| kind == "LogAppendTime");
    Ok((Partition { stream, base, start, end, has_append_time }, row))
}

/// Checks an access to the stream of one partition, or of all, whatever the mode is. The denial is
/// the same whether or not the topic exists.
pub(crate) fn require_partitions(
    reader: &dyn Reader,
    rights: &Rights,
    access: Access,
    topic: &str,
    partition: Option<u32>,
) -> Result<(), Error> {
    let allows = |stream: &str| {
        rights.allows(&RequiredAccess::new(access, Kind::Stream, Names::exact(stream)))
    };
    let is_allowed = match load::<Bases>(reader, &topic_key(topic))? {
        Some(row) => {
            let count = row.bases.len();
            let allows_at = |index| allows(&stream_at(topic, index, count, row.grown));
            match partition {
                Some(index) => allows_at(index),
                None => (0..).take(count).all(allows_at),
            }
        }
        None if allows(topic) => true,
        // The caller may learn that the topic with several partitions is missing.
        None => {
            allows(&partition_stream(topic, partition.unwrap_or(0), 2))
                && !load_stream(reader, topic)?.exists()
        }
    };
    if is_allowed { Ok(()) } else { Err(denial(rights, access, topic).into()) }
}

/// The denial of an access to a topic. It must not reveal the number of partitions, so its message names
/// the narrowest grants for both kinds of topics. Its fact `grant` is one prefix that covers both.
pub(crate) fn denial(rights: &Rights, access: Access, topic: &str) -> Refusal {
    let partitions = format!("{topic}:");
    let [single, several, both] =
        [Names::exact(topic), Names::prefix(&partitions), Names::prefix(topic)]
            .map(|names| RequiredAccess::new(access, Kind::Stream, names));
    let of_several = rights.denial(&several);
    let message = match of_several.metadata.get("grant") {
        _ if rights.allows(&single) => of_several.message,
        Some(grant) if !rights.allows(&several) => {
            let message = rights.denial(&single).message;
            format!("{message}; a topic with several partitions needs {grant}")
        }
        _ => rights.denial(&single).message,
    };
    Refusal { message, ..rights.denial(&both) }
}

/// Writes or deletes a row whose key starts with `name`, and counts it for that name's namespace.
pub(crate) fn store(
    buffer: &mut WriteBuffer<'_>,
    name: &str,
    key: Key,
    row: Option<Vec<u8>>,
) -> Result<(), StoreError> {
    if buffer.counters.namespaces > 0 {
        let size = |value: &[u8]| (key.len() + value.len()) as u64;
        let before = buffer.get(&key)?.as_deref().map(size);
        let after = row.as_deref().map(size);
        buffer.account(Kind::Stream, name.as_bytes(), &key, before, after)?;
    }
    match row {
        Some(row) => buffer.put(key, row),
        None => buffer.delete(key),
    }
    Ok(())
}

/// An access to one partition of a topic or to all, which counts as this many `writes`.
pub(crate) const fn partitions_requirement(
    access: Access,
    topic: &str,
    partition: Option<u32>,
    writes: usize,
) -> Requirement<'_> {
    Requirement::Partitions { access, topic, partition, writes }
}
