//! The rows of committed offsets: one for each topic and group, and one that leads there from the group.
//!
//! Both sides are bounded, so one entry can delete the offsets of a topic or of a group. A topic has the
//! totals of its groups, so a commit reads no other group's offsets.

use std::collections::BTreeMap;

use prost::Message;

use crate::{
    core::{
        Error, Fields, Key, Table, WriteBuffer, decode,
        limits::{check_size, too_many},
        rows::write_buffer::load,
        tenant::share::{check_share, prefix_namespace},
        text,
    },
    kafka::rows::store,
};
use quorate_proto::kafka::v1::Offset;
use quorate_store::{Reader, StoreError};

/// The maximum number of groups with offsets in one topic.
const TOPIC_GROUPS_MAX: usize = 10_000;
/// The number of groups that a topic's guests share. A guest is a group of another namespace.
const GUESTS_MAX: usize = 1_000;
/// The largest size of a guest's offsets in one topic, in bytes.
const GUEST_BYTES_MAX: usize = 64 << 10;
/// The largest size of a group's offsets in all topics, in bytes.
const ALL_BYTES_MAX: usize = 2 << 20;
/// The largest size of the offsets of all groups in one topic, in bytes.
const ALL_GROUPS_BYTES_MAX: usize = GUESTS_MAX * GUEST_BYTES_MAX;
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

/// The value of the row that leads from a group to its offsets in a topic.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Subscription {
    /// The rounded size of the offsets at their last commit.
    bytes: usize,
}

impl Subscription {
    pub(crate) fn decode(value: &[u8]) -> Result<Self, StoreError> {
        Ok(Self { bytes: Fields::of_value(value).u32()? as usize })
    }

    fn totals(self) -> Totals {
        Totals { groups: 1, bytes: self.bytes as u64 }
    }
}

/// The sum of the subscriptions to a topic: of all groups, or of one namespace's.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
struct Totals {
    #[prost(uint64, tag = "1")]
    groups: u64,
    #[prost(uint64, tag = "2")]
    bytes: u64,
}

/// The key of the totals of all groups. It is the prefix of the topic's other totals.
fn totals_key(topic: &str) -> Key {
    Key::of(Table::KafkaTopicTotals).name(topic.as_bytes())
}

/// The keys of the totals that a group is in.
fn totals_keys(group: &str, topic: &str) -> [Key; 2] {
    let namespace = prefix_namespace(group).unwrap_or_default();
    [totals_key(topic), totals_key(topic).raw(namespace.as_bytes()).raw(b"/")]
}

fn offsets_key(topic: &str, group: &str) -> Key {
    Key::of(Table::KafkaOffsets).name(topic.as_bytes()).raw(group.as_bytes())
}

fn subscription_key(group: &str, topic: &str) -> Key {
    Key::of(Table::KafkaGroupTopic).name(group.as_bytes()).raw(topic.as_bytes())
}

/// The names that follow a prefix in the keys of rows.
fn names(reader: &dyn Reader, prefix: Key) -> Result<Vec<String>, StoreError> {
    let length = prefix.len();
    let range = prefix.prefix();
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
    rows.map(|row| Ok(Subscription::decode(&row?.1)?.bytes)).sum()
}

/// Replaces or deletes a subscription, and updates the topic's totals. Returns the former one.
pub(crate) fn subscribe(
    buffer: &mut WriteBuffer<'_>,
    group: &str,
    topic: &str,
    new: Option<Subscription>,
) -> Result<Option<Subscription>, StoreError> {
    let key = subscription_key(group, topic);
    let old = buffer.get(&key)?.as_deref().map(Subscription::decode).transpose()?;
    match new {
        _ if new == old => return Ok(old),
        Some(Subscription { bytes }) => {
            buffer.put_copy(key, &u32::try_from(bytes).expect("it was checked").to_be_bytes());
        }
        None => buffer.delete(key),
    }
    let removed = old.map(Subscription::totals).unwrap_or_default();
    let added = new.map(Subscription::totals).unwrap_or_default();
    for key in totals_keys(group, topic) {
        let mut totals: Totals = buffer.load(&key)?.unwrap_or_default();
        totals.groups = (totals.groups + added.groups).saturating_sub(removed.groups);
        totals.bytes = (totals.bytes + added.bytes).saturating_sub(removed.bytes);
        match totals.groups {
            0 => buffer.delete(key),
            _ => buffer.save(key, &totals),
        }
    }
    Ok(old)
}

/// Stores offsets of one topic. Returns whether they take more space than before, so that the caller
/// must [`check_group`].
pub(super) fn commit(
    buffer: &mut WriteBuffer<'_>,
    group: &str,
    topic: &str,
    offsets: &[&Offset],
) -> Result<bool, Error> {
    let mut row: OffsetsRow = buffer.load(&offsets_key(topic, group))?.unwrap_or_default();
    let is_first = row.partitions.is_empty();
    for &&Offset { partition, offset, ref metadata, leader_epoch, .. } in offsets {
        let metadata = metadata.clone();
        row.partitions.insert(partition, Committed { offset, metadata, leader_epoch });
    }
    let row = row.encode_to_vec();
    // Another tenant has a lower limit, so that it leaves the topic's own groups their bytes.
    let is_guest = prefix_namespace(group) != prefix_namespace(topic);
    let limit = if is_guest { GUEST_BYTES_MAX } else { ALL_BYTES_MAX };
    check_size("the metadata of the topic's offsets", row.len(), limit)?;
    let bytes = row.len().next_multiple_of(STEP_BYTES);
    store(buffer, topic, offsets_key(topic, group), Some(row))?;
    let old = subscribe(buffer, group, topic, Some(Subscription { bytes }))?;
    let has_grown = bytes > old.unwrap_or_default().bytes;
    if has_grown {
        let all: Totals = buffer.load(&totals_key(topic))?.unwrap_or_default();
        let groups = all.groups as usize;
        if is_first && groups > TOPIC_GROUPS_MAX {
            return Err(too_many("the topic's list of groups", groups, TOPIC_GROUPS_MAX).into());
        }
        if is_first && is_guest {
            check_guest(buffer, group, topic)?;
        }
        let what = "the list of all groups' offsets in the topic";
        check_size(what, all.bytes as usize, ALL_GROUPS_BYTES_MAX)?;
    }
    Ok(has_grown)
}

/// Checks that a group leaves others their share of a topic outside its namespace.
fn check_guest(buffer: &WriteBuffer<'_>, group: &str, topic: &str) -> Result<(), Error> {
    let length = totals_key(topic).len();
    let mut counts = Vec::new();
    // The first row has the totals of all groups, and the others those of one namespace each.
    for row in buffer.scan_prefix(totals_key(topic)).skip(1) {
        let (key, totals) = row?;
        counts.push((text(&key[length..])?, decode::<Totals>(totals)?.groups as usize));
    }
    let counts = counts.iter().map(|(prefix, count)| (prefix.as_str(), *count));
    check_share(buffer, group, "groups of one topic", GUESTS_MAX, counts)
}

/// Checks the size of all offsets of a group.
pub(super) fn check_group(buffer: &WriteBuffer<'_>, group: &str) -> Result<(), Error> {
    let what = "the list of the group's offsets, with at least 1 KiB for each topic,";
    Ok(check_size(what, bytes_of(buffer, group)?, ALL_BYTES_MAX)?)
}

fn delete(buffer: &mut WriteBuffer<'_>, group: &str, topic: &str) -> Result<(), StoreError> {
    subscribe(buffer, group, topic, None)?;
    store(buffer, topic, offsets_key(topic, group), None)
}

pub(super) fn drop_of_group(buffer: &mut WriteBuffer<'_>, group: &str) -> Result<(), StoreError> {
    topics_of(buffer, group)?.iter().try_for_each(|topic| delete(buffer, group, topic))
}

/// Deletes the offsets of a group in these partitions of a topic.
pub(super) fn drop_partitions(
    buffer: &mut WriteBuffer<'_>,
    group: &str,
    topic: &str,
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
            Some(partition) => drop_partitions(buffer, &group, topic, &[partition])?,
            None => delete(buffer, &group, topic)?,
        }
    }
    Ok(())
}

/// Compares the totals of the topics with the subscriptions.
pub(crate) fn recount(recount: &crate::core::rows::recount::Recount<'_>) -> Result<(), StoreError> {
    let mut counted = BTreeMap::<_, Totals>::new();
    for (key, value) in recount.rows(Key::of(Table::KafkaGroupTopic))? {
        let mut fields = Fields::of_key(&key);
        let own = Subscription::decode(&value)?.totals();
        let keys = totals_keys(&text(&fields.name()?)?, &text(fields.rest())?);
        for key in keys {
            let sum = counted.entry(key.bytes()).or_default();
            sum.groups += own.groups;
            sum.bytes += own.bytes;
        }
    }
    for (key, sum) in &counted {
        let stored: Totals = load(recount.reader, key)?.unwrap_or_default();
        recount.equal("a topic's groups", stored.groups, sum.groups)?;
        recount.equal("a topic's offsets", stored.bytes, sum.bytes)?;
    }
    recount.equal_rows(
        "the totals of topics",
        counted.len() as u64,
        Key::of(Table::KafkaTopicTotals),
    )
}
