//! What the native API shows of Kafka's clients: their topics, and their groups with members and lag.
//!
//! A viewer sees the groups that it may read, and of their partitions those that it may read. A page
//! ends early once it has examined [`PARTITIONS_SHOWN`] partitions. No command depends on this file.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Buf as _, Bytes};

use crate::{
    core::{
        Error, Names, RequiredAccess, View, catch_refusal, decode,
        rows::page::{page_size, page_start},
        text,
    },
    event::span::spans,
    group::OldestEvent,
    kafka::{
        groups::{GroupRow, group_not_found},
        offsets,
        rows::{find_topic, group_key, load_stream, streams_of, topic_key},
    },
};
use quorate_proto::{
    auth::v1::{Access, Kind},
    event::v1::{ListTopicsRequest, ListTopicsResponse, PartitionSummary, TopicSummary},
    group::v1::{
        DescribeKafkaRequest, DescribeKafkaResponse, KafkaGroup, KafkaMember, KafkaPartition,
        ListKafkaRequest, ListKafkaResponse,
    },
    is_legal_topic,
    kafka::v1::{Group, Member, Topic},
};
use quorate_store::StoreError;
use quorate_types::KeyRange;

/// The most partitions that are examined for one group, and before a page ends.
const PARTITIONS_SHOWN: usize = 10_000;
/// The most topics that the summary of a group names.
const TOPICS_NAMED: usize = 10;
/// So many bytes of a row count like a partition.
const BYTES_PER_PARTITION: usize = 256;

/// Groups with their oldest waiting records, and the name at which the next page starts.
type Backlogs = (Vec<(KafkaGroup, OldestEvent)>, Option<Vec<u8>>);

/// The state of a group in each topic and partition.
type Partitions = BTreeMap<(String, u32), PartitionState>;

#[derive(Default)]
struct PartitionState {
    committed_offset: Option<i64>,
    /// The index of the member that the partition is assigned to.
    member_index: Option<u32>,
}

impl View {
    /// `event.v1.EventService/ListTopics`.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn list_topics(
        &self,
        request: &ListTopicsRequest,
    ) -> Result<ListTopicsResponse, StoreError> {
        let reader = self.reader().as_ref();
        let range = topic_key(&request.prefix).prefix();
        let start = page_start(range.start, &topic_key(&request.page_token));
        let mut response = ListTopicsResponse::default();
        let mut work = 0;
        let mut last = String::new();
        // The viewer's names select the rows, so that neither the work nor a token depends on others.
        for row in self.scan_visible(Kind::Stream, topic_key(""), KeyRange { start, ..range }) {
            if response.topics.len() == page_size(request.page_size) || work >= PARTITIONS_SHOWN {
                response.next_page_token = last;
                break;
            }
            let (key, value) = row?;
            work += value.len() / BYTES_PER_PARTITION;
            last = text(&key[1..])?;
            let topic = decode::<Topic>(value)?;
            let all = Vec::from_iter(streams_of(&topic));
            work += all.len();
            let mut bytes = None;
            let mut partitions = Vec::new();
            for (partition, (stream, &base)) in (0..).zip(all.iter().zip(&topic.bases)) {
                if !self.may_read_stream(stream) {
                    continue;
                }
                let row = load_stream(reader, stream)?;
                *bytes.get_or_insert(0) += row.bytes();
                partitions.extend(request.with_partitions.then(|| PartitionSummary {
                    partition,
                    start_offset: row.trimmed.saturating_sub(base),
                    end_offset: row.version.saturating_sub(base),
                    base_version: base.saturating_add(1),
                    bytes: row.bytes(),
                }));
            }
            response.topics.extend(bytes.map(|bytes| TopicSummary {
                name: last.clone(),
                partition_count: all.len() as u32,
                first_stream: all.first().cloned().unwrap_or_default(),
                last_stream: all.last().cloned().unwrap_or_default(),
                bytes,
                partitions,
            }));
        }
        Ok(response)
    }

    /// `group.v1.GroupService/ListKafka`.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn list_kafka_groups(
        &self,
        request: &ListKafkaRequest,
    ) -> Result<ListKafkaResponse, StoreError> {
        let range = group_key(&request.prefix).prefix();
        let start = page_start(range.start, &group_key(&request.page_token));
        let mut response = ListKafkaResponse::default();
        let mut work = 0;
        for row in self.scan_visible(Kind::Group, group_key(""), KeyRange { start, ..range }) {
            if response.groups.len() == page_size(request.page_size) || work >= PARTITIONS_SHOWN {
                let last = response.groups.last().map(|group| group.name.clone());
                response.next_page_token = last.unwrap_or_default();
                break;
            }
            let (_, value) = row?;
            work += value.len() / BYTES_PER_PARTITION;
            response.groups.push(self.progress(&decode::<GroupRow>(value)?.group, &mut work)?.0);
        }
        Ok(response)
    }

    /// `group.v1.GroupService/DescribeKafka`.
    ///
    /// # Errors
    /// If the store cannot be read, or the refusal if there is no such group.
    pub fn describe_kafka_group(
        &self,
        request: &DescribeKafkaRequest,
    ) -> Result<DescribeKafkaResponse, Error> {
        let name = &request.group;
        let (group, _) = self.kafka_group(name)?.ok_or_else(|| group_not_found(name))?;
        let (summary, partitions) = self.progress(&group, &mut 0)?;
        let member = |Member { member_id, instance_id, client_id, client_host, .. }| KafkaMember {
            member_id,
            instance_id: instance_id.unwrap_or_default(),
            client_id,
            client_host,
        };
        let members = group.members.into_iter().map(member).collect();
        Ok(DescribeKafkaResponse { group: Some(summary), members, partitions })
    }

    /// The groups with records after a committed offset, among `count_max` from a name on.
    /// A topic that a settled group's members no longer consume does not count.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn kafka_backlogs(&self, from: &[u8], count_max: usize) -> Result<Backlogs, Error> {
        let reader = self.reader().as_ref();
        let all = group_key("").prefix();
        let mut found = Vec::new();
        let mut work = 0;
        for (count, row) in reader.scan(&group_key("").raw(from), all.end.as_deref()).enumerate() {
            let (key, value) = row?;
            if count == count_max || work >= 4 * count_max {
                return Ok((found, Some(key[1..].to_vec())));
            }
            work += value.len() / BYTES_PER_PARTITION;
            let (group, partitions) =
                self.progress(&decode::<GroupRow>(value)?.group, &mut work)?;
            let mut oldest = None;
            let assigned = partitions.iter().filter(|partition| partition.member_index.is_some());
            let consumed = BTreeSet::from_iter(assigned.map(|partition| &partition.topic));
            let counts =
                |topic| group.rebalancing || consumed.is_empty() || consumed.contains(topic);
            for lagging in partitions.iter().filter(|own| own.lag > 0 && counts(&own.topic)) {
                let partition = self.partition(&lagging.topic, lagging.partition)?;
                let version = partition.base + partition.end - lagging.lag + 1;
                let stream = load_stream(reader, &partition.stream)?;
                let span = spans(reader, &stream, version).next().transpose()?;
                let next = span.map(|span| (span.position_of(version), span.time()));
                oldest = oldest.into_iter().chain(next).min();
            }
            if let Some((mark, time)) = oldest {
                let time = Some(time.before(self.head()?.time_offset));
                found.push((group, OldestEvent { mark, time }));
            }
        }
        Ok((found, None))
    }

    /// The summary of a group, and its partitions. Adds those that it has examined to `work`.
    fn progress(
        &self,
        group: &Group,
        work: &mut usize,
    ) -> Result<(KafkaGroup, Vec<KafkaPartition>), StoreError> {
        let all = self.partitions_of(group, work)?;
        let mut summary = KafkaGroup {
            name: group.name.clone(),
            protocol_type: group.protocol_type.clone(),
            generation: group.generation,
            member_count: group.members.len() as u32,
            rebalancing: !group.members.is_empty() && !group.assigned,
            truncated: all.len() > PARTITIONS_SHOWN,
            ..KafkaGroup::default()
        };
        let mut partitions = Vec::new();
        for ((topic, partition), PartitionState { committed_offset, member_index }) in
            all.into_iter().take(PARTITIONS_SHOWN)
        {
            // The partition may be hidden from the viewer, or deleted since it was assigned.
            let Ok(found) = catch_refusal(self.partition(&topic, partition))? else { continue };
            // A negative offset means that none is committed.
            let next = committed_offset.and_then(|offset| u64::try_from(offset).ok());
            let lag = next.map_or(0, |next| found.end.saturating_sub(next.max(found.start)));
            summary.lag += lag;
            if next.is_none() {
                summary.uncommitted_count += found.end.saturating_sub(found.start);
            }
            if summary.topics.last() != Some(&topic) && summary.topics.len() < TOPICS_NAMED {
                summary.topics.push(topic.clone());
            }
            partitions.push(KafkaPartition {
                topic,
                partition,
                committed_offset,
                end_offset: found.end,
                lag,
                member_index,
            });
        }
        Ok((summary, partitions))
    }

    /// The partitions with a member, and all of each topic with an offset. It stops soon after [`PARTITIONS_SHOWN`].
    fn partitions_of(&self, group: &Group, work: &mut usize) -> Result<Partitions, StoreError> {
        let reader = self.reader().as_ref();
        let mut all = Partitions::new();
        for topic in offsets::topics_of(reader, &group.name)? {
            if all.len() > PARTITIONS_SHOWN {
                break;
            }
            for offset in offsets::committed(reader, &group.name, &topic)? {
                *work += 1 + offset.metadata.len() / BYTES_PER_PARTITION;
                let state = all.entry((offset.topic, offset.partition)).or_default();
                state.committed_offset = Some(offset.offset);
            }
            let count = find_topic(reader, &topic)?.map_or(0, |found| found.bases.len());
            for partition in (0..).take(count) {
                all.entry((topic.clone(), partition)).or_insert_with(|| {
                    *work += 1;
                    PartitionState::default()
                });
            }
        }
        if group.protocol_type != "consumer" {
            return Ok(all);
        }
        // Members name topics without their namespace, with which the group's name begins.
        let namespace = group.name.find('/').map_or("", |end| &group.name[..=end]);
        for (index, member) in (0..).zip(&group.members) {
            for (topic, partitions) in assigned(member.assignment.clone()).unwrap_or_default() {
                *work += 1 + partitions.len();
                let own = [namespace, &topic].concat();
                let topic = if find_topic(reader, &own)?.is_some() { own } else { topic };
                for partition in partitions {
                    if all.len() > PARTITIONS_SHOWN {
                        return Ok(all);
                    }
                    all.entry((topic.clone(), partition)).or_default().member_index = Some(index);
                }
            }
        }
        Ok(all)
    }

    fn may_read_stream(&self, stream: &str) -> bool {
        let wanted = RequiredAccess::new(Access::Read, Kind::Stream, Names::exact(stream));
        self.viewer().is_none_or(|rights| !rights.is_restricted() || rights.allows(&wanted))
    }
}

/// The topics and partitions in a consumer's assignment; `None` if it has another format. All
/// versions of Kafka's `ConsumerProtocolAssignment` begin with them. Topics without partitions
/// are omitted, and so are more topics than can be shown.
fn assigned(mut bytes: Bytes) -> Option<Vec<(String, Vec<u32>)>> {
    let _version = bytes.try_get_i16().ok()?;
    let count = bytes.try_get_i32().ok()?;
    let mut topics = Vec::new();
    for _ in 0..count {
        let length = usize::from(bytes.try_get_u16().ok()?);
        let name = str::from_utf8(bytes.get(..length)?).ok().filter(|name| is_legal_topic(name));
        let name = name?.to_owned();
        bytes.advance(length);
        let count = bytes.try_get_i32().ok()?;
        let partitions: Vec<u32> =
            (0..count).map(|_| bytes.try_get_u32().ok()).collect::<Option<_>>()?;
        if !partitions.is_empty() && topics.len() <= PARTITIONS_SHOWN {
            topics.push((name, partitions));
        }
    }
    Some(topics)
}
