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
        tenant::share::{check_share_of, prefix_namespace},
        text,
    },
    kafka::rows::store,
};
use quorate_proto::kafka::v1::Offset;
use quorate_store::{Reader, StoreError};

/// The maximum number of groups with offsets in one topic, at level 1 and from level 2 on.
const TOPIC_GROUPS_MAX: usize = 1_000;
const MORE_TOPIC_GROUPS_MAX: usize = 10_000;
/// The largest size of a group's offsets in one topic at level 1, and in all topics, in bytes.
const TOPIC_BYTES_MAX: usize = 64 << 10;
const ALL_BYTES_MAX: usize = 2 << 20;
/// The largest size of the offsets of all groups in one topic, in bytes: that of level 1.
const ALL_GROUPS_BYTES_MAX: usize = TOPIC_GROUPS_MAX * TOPIC_BYTES_MAX;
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
    #[prost(uint32, optional, tag = "3")]
    leader_epoch: Option<u32>,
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
    let offset = |(partition, Committed { offset, metadata, leader_epoch })| Offset {
        topic: topic.to_owned(),
        partition,
        offset,
        metadata,
        leader_epoch,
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
/// must [`check_group`]. `scanned` counts the bytes of other groups' offsets that the command has read.
pub(super) fn commit(
    buffer: &mut WriteBuffer<'_>,
    (group, topic): (&str, &str),
    offsets: &[&Offset],
    scanned: &mut usize,
) -> Result<bool, Error> {
    let mut row: OffsetsRow = buffer.load(&offsets_key(topic, group))?.unwrap_or_default();
    if row.partitions.is_empty() {
        let groups = names(buffer, offsets_key(topic, ""))?;
        let count = groups.len() + 1;
        let limit = if buffer.has_level(2) { MORE_TOPIC_GROUPS_MAX } else { TOPIC_GROUPS_MAX };
        if count > limit {
            return Err(too_many("the topic's list of groups", count, limit).into());
        }
        let groups = groups.iter().map(String::as_str).chain([group]);
        check_share_of(buffer, (topic, group), ("groups of one topic", TOPIC_GROUPS_MAX), groups)?;
    }
    for &&Offset { partition, offset, ref metadata, leader_epoch, .. } in offsets {
        let metadata = metadata.clone();
        row.partitions.insert(partition, Committed { offset, metadata, leader_epoch });
    }
    let row = row.encode_to_vec();
    // Another tenant keeps the limits of level 1, so that it leaves the topic's own groups their bytes.
    let is_guest = prefix_namespace(group) != prefix_namespace(topic);
    let limit = if buffer.has_level(2) && !is_guest { ALL_BYTES_MAX } else { TOPIC_BYTES_MAX };
    check_size("the metadata of the topic's offsets", row.len(), limit)?;
    let (key, bytes) = (subscription_key(group, topic), row.len().next_multiple_of(STEP_BYTES));
    store(buffer, topic, offsets_key(topic, group), Some(row))?;
    let before = buffer.get(&key)?.as_deref().map_or(Ok(0), size_in)?;
    if bytes != before {
        buffer.put_copy(key, &u32::try_from(bytes).expect("it was checked").to_be_bytes());
    }
    if bytes > before && buffer.has_level(2) {
        let what = "the list of all groups' offsets in the topics whose offsets grow";
        check_size(what, *scanned, ALL_GROUPS_BYTES_MAX)?;
        *scanned += check_all_groups(buffer, topic)?;
    }
    Ok(bytes > before)
}

/// Checks and returns the size of the offsets of all groups in a topic, which one entry must be able to
/// delete.
fn check_all_groups(buffer: &WriteBuffer<'_>, topic: &str) -> Result<usize, Error> {
    let rows = buffer.scan_prefix(offsets_key(topic, ""));
    let bytes = rows.map(|row| row.map(|(_, row)| row.len())).sum::<Result<usize, _>>()?;
    check_size("the offsets of all groups in the topic", bytes, ALL_GROUPS_BYTES_MAX)?;
    Ok(bytes)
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

/// Deletes the offsets of a group in these partitions of a topic.
pub(super) fn drop_partitions(
    buffer: &mut WriteBuffer<'_>,
    (group, topic): (&str, &str),
    partitions: &[u32],
) -> Result<(), StoreError> {
    let key = offsets_key(topic, group);
    let Some(mut row) = buffer.load::<OffsetsRow>(&key)? else { return Ok(()) };
    for partition in partitions {
        row.partitions.remove(partition);
    }
    if row.partitions.is_empty() {
        return delete(buffer, group, topic);
    }
    store(buffer, topic, key, Some(row.encode_to_vec()))
}

/// Deletes the offsets of all groups in one partition, or in all.
pub(super) fn drop_of_topic(
    buffer: &mut WriteBuffer<'_>,
    topic: &str,
    partition: Option<u32>,
) -> Result<(), StoreError> {
    for group in names(buffer, offsets_key(topic, ""))? {
        match partition {
            Some(partition) => drop_partitions(buffer, (&group, topic), &[partition])?,
            None => delete(buffer, &group, topic)?,
        }
    }
    Ok(())
}
