//! Reads of topics, partitions and groups. Each shows only what the viewer may see.

use std::collections::BTreeMap;

use crate::{
    core::{
        Error, Names, RequiredAccess, Rights, View, catch_refusal, decode, limits::too_many,
        rows::write_buffer::load, text,
    },
    event::{
        cursor::Selection,
        limits::describe,
        span::spans,
        stream::{StreamRow, stream_key},
    },
    kafka::{
        groups::GroupRow,
        ids, offsets,
        rows::{
            Partition, check_topic, denial, find_topic, group_key, implicit_topic, load_partition,
            load_stream, not_found, require_partitions, streams, streams_of, topic_key,
        },
    },
};
use quorate_proto::{
    auth::v1::{Access, Kind},
    command::v1::Refusal,
    event::v1::StreamLimits,
    is_legal_topic,
    kafka::v1::{Group, Offset, Topic},
};
use quorate_store::StoreError;

/// The maximum number of streams in a list of topics that were not created as topics.
const LISTED_MAX: usize = 10_000;
/// The maximum number of partitions in a list of topics, and the most groups in theirs.
const LONG_LIST_MAX: usize = 100_000;
/// A list of topics examines at most this many rows of topics, and of streams.
pub(super) const EXAMINED_MAX: usize = 200_000;
/// A search by time reads at most this many pages, of this many events and bytes.
pub(super) const SEARCHED_PAGES_MAX: usize = 32;
pub(super) const PAGE_EVENTS: usize = 1_024;
pub(super) const PAGE_BYTES: usize = 256 << 10;

/// A topic with its limits.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct TopicInfo {
    /// The topic; it has one base for each partition.
    pub topic: Topic,
    /// The topic's id.
    pub id: [u8; 16],
    /// The limits of the topic's first partition.
    pub limits: StreamLimits,
    /// Whether the limits come from a prefix rule.
    pub is_inherited: bool,
}

/// A group in a list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupSummary {
    /// The group's name.
    pub name: String,
    /// The kind of the group's members, such as `consumer`; empty if it never had any.
    pub protocol_type: String,
    /// Whether the group has members.
    pub has_members: bool,
    /// Whether the members have their assignments.
    pub assigned: bool,
}

impl View {
    /// Describes topics. The viewer must be able to read or write a partition of each.
    ///
    /// # Errors
    /// If the store cannot be read. The request is refused if the answer would be too large.
    pub fn topics(&self, names: &[String]) -> Result<Vec<Result<TopicInfo, Refusal>>, Error> {
        let mut found = Vec::with_capacity(names.len());
        let mut size = 0;
        for name in names {
            let topic = catch_refusal(self.topic(name))?;
            // A setting counts like a partition.
            size += topic
                .as_ref()
                .map_or(0, |found| found.topic.bases.len() + found.topic.configs.len());
            if size > LONG_LIST_MAX {
                return Err(too_many("the list of partitions", size, LONG_LIST_MAX).into());
            }
            found.push(topic);
        }
        Ok(found)
    }

    fn topic(&self, name: &str) -> Result<TopicInfo, Error> {
        check_topic(name)?;
        let found = find_topic(self.reader().as_ref(), name)?;
        let is_visible = match &found {
            Some(topic) => self.may_see(streams_of(topic)),
            // The viewer may learn that a topic is missing if it could see it with one partition or
            // with several.
            None => self.may_see(streams(name, 1).chain(streams(name, 2))),
        };
        if let Some(rights) = self.restricted()
            && !is_visible
        {
            return Err(denial(rights, Access::Read, name).into());
        }
        let topic = found.ok_or_else(|| not_found(name))?;
        let stream = streams_of(&topic).next().unwrap_or_default();
        let reader = self.reader().as_ref();
        let first = describe(reader, &stream, &load_stream(reader, &stream)?)?;
        let is_inherited = first.limits_prefix.is_some();
        Ok(TopicInfo {
            id: ids::of_topic(&topic),
            topic,
            limits: first.limits.unwrap_or_default(),
            is_inherited,
        })
    }

    /// The topics whose names are a prefix and a legal name, ordered by name and without their
    /// settings. Also returns whether the list is truncated; created topics then come before other
    /// streams.
    pub fn all_topics(&self, prefix: &str) -> Result<(Vec<TopicInfo>, bool), StoreError> {
        let mut found = BTreeMap::new();
        let mut partitions = 0;
        let mut is_cut = false;
        for (is_created, key) in [(true, topic_key(prefix)), (false, stream_key(prefix))] {
            let range = key.prefix();
            let limit = if is_created { LONG_LIST_MAX } else { partitions + LISTED_MAX };
            for (examined, row) in
                self.reader().scan(&range.start, range.end.as_deref()).enumerate()
            {
                if examined == EXAMINED_MAX || partitions >= limit {
                    is_cut = true;
                    break;
                }
                let (key, value) = row?;
                let name = text(&key[1..])?;
                let topic = if !is_legal_topic(&name[prefix.len()..]) {
                    continue;
                } else if is_created {
                    Topic { configs: BTreeMap::new(), ..decode(value)? }
                } else if let Some(row) = Some(decode(value)?).filter(StreamRow::exists)
                    && self.reader().get(&topic_key(&name))?.is_none()
                {
                    implicit_topic(&name, &row)
                } else {
                    continue;
                };
                if self.may_see(streams_of(&topic)) {
                    partitions += topic.bases.len();
                    let id = ids::of_topic(&topic);
                    found.insert(name, TopicInfo { topic, id, ..TopicInfo::default() });
                }
            }
        }
        Ok((found.into_values().collect(), is_cut))
    }

    /// A partition that the viewer may read.
    pub fn partition(&self, topic: &str, index: u32) -> Result<Partition, Error> {
        let reader = self.reader().as_ref();
        check_topic(topic)?;
        if let Some(rights) = self.restricted() {
            require_partitions(reader, rights, Access::Read, topic, Some(index))?;
        }
        Ok(load_partition(reader, topic, index)?.0)
    }

    /// The offset and timestamp of the first retained record whose timestamp is not before `time_ms`.
    /// If a removed record was later than thousands of its successors, it may be an earlier record, so
    /// that a reader misses none.
    pub fn offset_since(
        &self,
        partition: &Partition,
        time_ms: i64,
    ) -> Result<Option<(u64, i64)>, StoreError> {
        let reader = self.reader().as_ref();
        let row = load_stream(reader, &partition.stream)?;
        let mut from = partition.base + partition.start + 1;
        let mut high = row.version + 1;
        while from < high {
            let middle = from.midpoint(high);
            let span = spans(reader, &row, middle).next().transpose()?;
            if span.is_some_and(|span| span.event_time_max < time_ms) {
                from = middle + 1;
            } else {
                high = middle;
            }
        }
        let of = Selection { stream: &partition.stream, ..Selection::default() };
        for pages in 1..=SEARCHED_PAGES_MAX {
            let page = self.stored_page(&of, from, PAGE_EVENTS, PAGE_BYTES)?;
            let found = page.events.iter().find(|event| event.time_ms() >= time_ms);
            let gives_up = page.more && pages == SEARCHED_PAGES_MAX;
            let last = if gives_up { page.events.last() } else { None };
            if let Some(event) = found.or(last) {
                return Ok(Some((partition.offset_of(event.version), event.time_ms())));
            }
            if !page.more {
                break;
            }
            from = page.through + 1;
        }
        Ok(None)
    }

    /// A group of Kafka's clients, with its revision.
    pub fn kafka_group(&self, name: &str) -> Result<Option<(Group, u64)>, StoreError> {
        let row = load::<GroupRow>(self.reader().as_ref(), &group_key(name))?;
        Ok(row.map(|row| (row.group, row.revision)))
    }

    /// The groups with a prefix that the viewer may read, ordered by name.
    ///
    /// # Errors
    /// If the store cannot be read. The request is refused if there are too many.
    pub fn kafka_groups(&self, prefix: &str) -> Result<Vec<GroupSummary>, Error> {
        let mut found = Vec::new();
        for row in self.scan_visible(Kind::Group, group_key(""), group_key(prefix).prefix()) {
            if found.len() == LONG_LIST_MAX {
                return Err(too_many("the list of groups", LONG_LIST_MAX + 1, LONG_LIST_MAX).into());
            }
            let Group { name, protocol_type, members, assigned, .. } =
                decode::<GroupRow>(row?.1)?.group;
            let has_members = !members.is_empty();
            found.push(GroupSummary { name, protocol_type, has_members, assigned });
        }
        Ok(found)
    }

    /// The names of the first `limit` groups that have members, whatever the viewer may read.
    pub fn occupied_kafka_groups(&self, limit: usize) -> Result<Vec<String>, StoreError> {
        let range = group_key("").prefix();
        let mut found = Vec::new();
        for row in self.reader().scan(&range.start, range.end.as_deref()) {
            let group = decode::<GroupRow>(row?.1)?.group;
            if found.len() == limit {
                break;
            } else if !group.members.is_empty() {
                found.push(group.name);
            }
        }
        Ok(found)
    }

    /// The offsets of a group in the partitions that the viewer may read, ordered by topic and partition.
    pub fn committed_offsets(&self, group: &str) -> Result<Vec<Offset>, StoreError> {
        let reader = self.reader().as_ref();
        let mut found = Vec::new();
        for topic in offsets::topics_of(reader, group)? {
            for offset in offsets::committed(reader, group, &topic)? {
                if let Some(rights) = self.restricted() {
                    let partition = Some(offset.partition);
                    let allowed =
                        require_partitions(reader, rights, Access::Read, &topic, partition);
                    if catch_refusal(allowed)?.is_err() {
                        continue;
                    }
                }
                found.push(offset);
            }
        }
        Ok(found)
    }

    fn restricted(&self) -> Option<&Rights> {
        self.viewer().filter(|rights| rights.is_restricted())
    }

    pub(super) fn may_see(&self, mut streams: impl Iterator<Item = String>) -> bool {
        let Some(rights) = self.restricted() else { return true };
        streams.any(|stream| {
            let wanted = |access| RequiredAccess::new(access, Kind::Stream, Names::exact(&stream));
            rights.allows(&wanted(Access::Read)) || rights.allows(&wanted(Access::Write))
        })
    }
}
