//! The rows of committed offsets: one for each topic and group, and one that leads there from the group.
//!
//! Both sides are bounded, so one entry can delete the offsets of a topic or of a group.

use std::collections::BTreeMap;

use prost::Message;

use crate::{
    core::{
        Error, Fields, Key, Table, WriteBuffer,
        limits::{check_size, too_many},
        rows::write_buffer::load,
        tenant::share::check_share_of,
        text,
    },
    kafka::rows::store,
};
use quorate_proto::kafka::v1::Offset;
use quorate_store::{Reader, StoreError};

/// The maximum number of groups with offsets in one topic.
const TOPIC_GROUPS_MAX: usize = 1_000;
/// The largest size of a group's offsets in one topic, and in all, in bytes.
const TOPIC_BYTES_MAX: usize = 64 << 10;
const ALL_BYTES_MAX: usize = 2 << 20;
/// Sizes are rounded up to this many bytes, so that a commit seldom has to check the limits.
const STEP_BYTES: usize = 1 << 10;

/// The offsets of a group in a topic, by partition.
#[derive(Clone, PartialEq, Message)]
struct OffsetsRow {
    #[prost(btree_map = "uint32, message", tag = "1")]
    partitions: BTreeMap<u32, Committed>,
}

#[derive(Clone, PartialEq, Message)]
struct Committed {
    #[prost(int64, tag = "1")]
    offset: i64,
    #[prost(string, tag = "2")]
    metadata: String,
}

fn offsets_key(topic: &str, group: &str) -> Key {
    Key::of(Table::KafkaOffsets).name(topic.as_bytes()).raw(group.as_bytes())
}

fn subscription_key(group: &str, topic: &str) -> Key {
    Key::of(Table::KafkaGroupTopic).name(group.as_bytes()).raw(topic.as_bytes())
}

/// The names that follow a prefix in the keys of rows.
fn names(reader: &dyn Reader, prefix: Key) -> Result<Vec<String>, StoreError> {
    let (length, range) = (prefix.len(), prefix.prefix());
    reader.scan(&range.start, range.end.as_deref()).map(|row| text(&row?.0[length..])).collect()
}

/// The topics in which a group has offsets.
pub(super) fn topics_of(reader: &dyn Reader, group: &str) -> Result<Vec<String>, StoreError> {
    names(reader, subscription_key(group, ""))
}

/// The offsets of a group in a topic.
pub(super) fn committed(
    reader: &dyn Reader,
    group: &str,
    topic: &str,
) -> Result<Vec<Offset>, StoreError> {
    let row: OffsetsRow = load(reader, &offsets_key(topic, group))?.unwrap_or_default();
    let offset = |(partition, Committed { offset, metadata })| Offset {
        topic: topic.to_owned(),
        partition,
        offset,
        metadata,
    };
    Ok(row.partitions.into_iter().map(offset).collect())
}

/// The rounded size of all offsets of a group, in bytes.
pub(super) fn bytes_of(buffer: &WriteBuffer<'_>, group: &str) -> Result<usize, StoreError> {
    let rows = buffer.scan_prefix(subscription_key(group, ""));
    rows.map(|row| size_in(&row?.1)).sum()
}

fn size_in(value: &[u8]) -> Result<usize, StoreError> {
    Ok(Fields::of_value(value).u32()? as usize)
}

/// Stores offsets of one topic. Returns whether they take more space than before, so that the caller
/// must [`check_group`].
pub(super) fn commit(
    buffer: &mut WriteBuffer<'_>,
    (group, topic): (&str, &str),
    offsets: &[&Offset],
) -> Result<bool, Error> {
    let mut row: OffsetsRow = buffer.load(&offsets_key(topic, group))?.unwrap_or_default();
    if row.partitions.is_empty() {
        let groups = names(buffer, offsets_key(topic, ""))?;
        let count = groups.len() + 1;
        if count > TOPIC_GROUPS_MAX {
            return Err(too_many("the topic's list of groups", count, TOPIC_GROUPS_MAX).into());
        }
        let groups = groups.iter().map(String::as_str).chain([group]);
        check_share_of(buffer, (topic, group), ("groups of one topic", TOPIC_GROUPS_MAX), groups)?;
    }
    for Offset { partition, offset, metadata, .. } in offsets {
        row.partitions
            .insert(*partition, Committed { offset: *offset, metadata: metadata.clone() });
    }
    let row = row.encode_to_vec();
    check_size("the metadata of the topic's offsets", row.len(), TOPIC_BYTES_MAX)?;
    let (key, bytes) = (subscription_key(group, topic), row.len().next_multiple_of(STEP_BYTES));
    store(buffer, topic, offsets_key(topic, group), Some(row))?;
    let before = buffer.get(&key)?.as_deref().map_or(Ok(0), size_in)?;
    if bytes != before {
        buffer.put_copy(key, &u32::try_from(bytes).expect("it was checked").to_be_bytes());
    }
    Ok(bytes > before)
}

/// Checks the size of all offsets of a group.
pub(super) fn check_group(buffer: &WriteBuffer<'_>, group: &str) -> Result<(), Error> {
    let what = "the list of the group's offsets, with at least 1 KiB for each topic,";
    Ok(check_size(what, bytes_of(buffer, group)?, ALL_BYTES_MAX)?)
}

fn delete(buffer: &mut WriteBuffer<'_>, group: &str, topic: &str) -> Result<(), StoreError> {
    buffer.delete(subscription_key(group, topic));
    store(buffer, topic, offsets_key(topic, group), None)
}

pub(super) fn drop_of_group(buffer: &mut WriteBuffer<'_>, group: &str) -> Result<(), StoreError> {
    topics_of(buffer, group)?.iter().try_for_each(|topic| delete(buffer, group, topic))
}

/// Deletes the offsets of all groups in one partition, or in all.
pub(super) fn drop_of_topic(
    buffer: &mut WriteBuffer<'_>,
    topic: &str,
    partition: Option<u32>,
) -> Result<(), StoreError> {
    for group in names(buffer, offsets_key(topic, ""))? {
        let (key, mut row) = (offsets_key(topic, &group), OffsetsRow::default());
        if let Some(partition) = partition {
            row = buffer.load(&key)?.unwrap_or_default();
            row.partitions.remove(&partition);
        }
        if row.partitions.is_empty() {
            delete(buffer, &group, topic)?;
        } else {
            store(buffer, topic, key, Some(row.encode_to_vec()))?;
        }
    }
    Ok(())
}
