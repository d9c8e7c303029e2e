//! Creates, changes, trims and deletes topics. The commands of streams do the work in each partition.

use std::collections::BTreeMap;

use prost::Message as _;

use crate::{
    core::{
        Command, Disk, Error, Mention, Names, Policy, Precheck, QuotaCheck, Rate, Record, Require,
        Requirement, Retry, WriteBuffer, done, invalid, limits::check_metadata,
    },
    event::{
        limits::{LimitsRow, limits_detail},
        stream::StreamRow,
    },
    kafka::{
        ids, offsets, producers,
        rows::{
            self, check_topic, find_topic, load_partition, load_stream, load_topic,
            partitions_requirement, store, streams, streams_of, topic_key,
        },
        settings::first_limits,
    },
};
use quorate_proto::{
    auth::v1::{Access, Kind},
    command::v1::{Done, Origin, Outcome, Reason, Refusal, outcome::Result as Answer},
    event::v1::{
        DeleteStreamRequest, SetStreamLimitsRequest, StreamLimits, TrimStreamRequest,
        trim_stream_request::Before,
    },
    kafka::v1::{
        AlterTopicRequest, CreatePartitionsRequest, CreateTopicRequest, DeleteRecordsRequest,
        DeleteRecordsResponse, DeleteTopicRequest, Topic,
    },
    partition_stream, refusal,
};
use quorate_store::StoreError;
use quorate_types::plant;

fn check_partitions(count: u32) -> Result<(), Refusal> {
    let limit = rows::PARTITIONS_MAX;
    if (1..=limit).contains(&count) {
        return Ok(());
    }
    Err(invalid(format!("`partitions` is {count}; use 1 to {limit}")))
}

impl Command for CreateTopicRequest {
    fn policy(&self) -> Policy<'_> {
        Policy::adding(
            self.name.as_bytes(),
            Retry::ByNode(&self.request_id),
            &[Mention::AuditObject("CreateTopic")],
        )
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        // A producer may create the topic that it writes. With `as_writer`, `first_limits` decides which
        // limits need more.
        let access = if self.as_writer || self.limits.unwrap_or_default() == Default::default() {
            Access::Write
        } else {
            Access::Admin
        };
        for partition in 0..self.partitions.min(rows::PARTITIONS_MAX) {
            let stream = partition_stream(&self.name, partition, self.partitions as usize);
            require(Requirement::over(
                access,
                Kind::Stream,
                Names::Exact(stream.into_bytes().into()),
            ));
        }
    }

    fn audit(&self, _: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        // Without limits, this is ordinary work of a producer.
        if self.limits.unwrap_or_default() == StreamLimits::default() {
            return Vec::new();
        }
        vec![Record::new("CreateTopic", &self.name, limits_detail(self.limits))]
    }

    fn check(&self) -> Result<(), Refusal> {
        check_partitions(self.partitions)?;
        check_settings(&self.name, self.limits, &self.configs)
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, call: &Origin) -> Result<Option<Outcome>, Error> {
        let name = &self.name;
        if find_topic(buffer, name)?.is_some() {
            let message = format!("topic {name:?} exists: use it, or delete it first");
            return Err(refusal(Reason::TopicExists, message).with("topic", name).into());
        }
        let id = ids::of_created(name, buffer.entry_number()).to_vec().into();
        let mut topic = Topic { name: name.clone(), id, ..Topic::default() };
        for stream in streams(name, self.partitions as usize) {
            topic.bases.push(unused_stream(buffer, name, &stream)?.version);
        }
        topic.created_after = vec![buffer.head.position.value(); topic.bases.len()];
        // The stream of this name may have been deleted with the call for streams.
        forget(buffer, name)?;
        for stream in streams(name, topic.bases.len()) {
            let first = first_limits(buffer, self, &stream, &mut topic.configs)?;
            if given(first).is_some() {
                set_limits(stream, first).apply(buffer, call)?;
            }
        }
        configure(buffer, call, topic, None, &self.configs)?;
        done(Done {})
    }
}

impl Command for CreatePartitionsRequest {
    fn policy(&self) -> Policy<'_> {
        Policy::adding(
            self.name.as_bytes(),
            Retry::ByNode(&self.request_id),
            &[Mention::AuditObject("CreatePartitions")],
        )
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require(partitions_requirement(Access::Admin, &self.name, None, 1));
        for partition in 1..self.partitions.min(rows::PARTITIONS_MAX) {
            let stream = partition_stream(&self.name, partition, self.partitions as usize);
            let names = Names::Exact(stream.into_bytes().into());
            require(Requirement::over(Access::Admin, Kind::Stream, names));
        }
    }

    fn audit(&self, _: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        vec![Record::new("CreatePartitions", &self.name, format!("{} partitions", self.partitions))]
    }

    fn check(&self) -> Result<(), Refusal> {
        check_topic(&self.name)?;
        check_partitions(self.partitions)
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, call: &Origin) -> Result<Option<Outcome>, Error> {
        let name = &self.name;
        let wanted = self.partitions as usize;
        let mut topic = load_topic(buffer, name)?;
        let count = topic.bases.len();
        if wanted <= count {
            let message = format!("topic {name:?} has {count} partitions: ask for more than that");
            return Err(invalid(message).into());
        }
        let (first, row) = load_partition(buffer, name, 0)?;
        // An erasure removes the name of a topic only if that has one partition.
        row.check_not_erasing(&first.stream)?;
        let limits = LimitsRow::own(&row).to_wire();
        for stream in streams(name, wanted).skip(count) {
            let row = unused_stream(buffer, name, &stream)?;
            topic.bases.push(row.version);
            if row.is_limited() {
                set_limits(stream, Some(no_limits())).apply(buffer, call)?;
            }
        }
        topic.grown |= count == 1;
        topic.created_after.resize(count, 0);
        topic.created_after.resize(wanted, buffer.head.position.value());
        store(buffer, name, topic_key(name), Some(topic.encode_to_vec()))?;
        // A stream `TOPIC:NUMBER` accepts limits only once it is a partition of the stored topic.
        if limits.is_some() {
            for stream in streams(name, wanted).skip(count) {
                set_limits(stream, limits).apply(buffer, call)?;
            }
        }
        done(Done {})
    }
}

/// The row of a stream that is to become a partition of this topic.
fn unused_stream(buffer: &WriteBuffer<'_>, topic: &str, stream: &str) -> Result<StreamRow, Error> {
    let row = load_stream(buffer, stream)?;
    if row.exists() {
        let message = format!("stream {stream:?} exists: delete it, or choose another name");
        return Err(refusal(Reason::TopicExists, message).with("topic", topic).into());
    }
    // The end of the erasure would delete the topic.
    row.check_not_erasing(stream)?;
    Ok(row)
}

impl Command for AlterTopicRequest {
    fn policy(&self) -> Policy<'_> {
        Policy {
            subject: self.name.as_bytes(),
            retry: Retry::ByNode(&self.request_id),
            disk: Disk::UsesReserve,
            rate: Rate::Counted,
            quota: QuotaCheck::Enforced,
            precheck: Precheck::None,
            streams: &[Mention::AuditObject("AlterTopic")],
        }
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require(partitions_requirement(Access::Admin, &self.name, None, 1));
    }

    fn audit(&self, _: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        vec![Record::new("AlterTopic", &self.name, limits_detail(self.limits))]
    }

    fn check(&self) -> Result<(), Refusal> {
        check_settings(&self.name, self.limits, &self.configs)
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, call: &Origin) -> Result<Option<Outcome>, Error> {
        let topic = load_topic(buffer, &self.name)?;
        configure(buffer, call, topic, self.limits, &self.configs)?;
        done(Done {})
    }
}

impl Command for DeleteTopicRequest {
    fn policy(&self) -> Policy<'_> {
        Policy {
            subject: self.name.as_bytes(),
            retry: Retry::ByNode(&self.request_id),
            disk: Disk::AuditedRemoval,
            rate: Rate::Freeing,
            quota: QuotaCheck::Exempt,
            precheck: Precheck::None,
            streams: &[Mention::AuditObject("DeleteTopic")],
        }
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require(partitions_requirement(Access::Admin, &self.name, None, 0));
    }

    fn audit(&self, _: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        vec![Record::new("DeleteTopic", &self.name, "")]
    }

    fn check(&self) -> Result<(), Refusal> {
        check_topic(&self.name)
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, call: &Origin) -> Result<Option<Outcome>, Error> {
        let topic = load_topic(buffer, &self.name)?;
        if !self.id.is_empty() && self.id[..] != ids::of_topic(&topic) {
            return Err(rows::not_found(&self.name).into());
        }
        for stream in streams_of(&topic) {
            let row = load_stream(buffer, &stream)?;
            if row.exists() {
                let deletion = DeleteStreamRequest { stream, ..Default::default() };
                deletion.apply(buffer, call)?;
            } else if row.is_limited() {
                set_limits(stream, Some(no_limits())).apply(buffer, call)?;
            }
        }
        store(buffer, &self.name, topic_key(&self.name), None)?;
        forget(buffer, &self.name)?;
        done(Done {})
    }
}

impl Command for DeleteRecordsRequest {
    fn policy(&self) -> Policy<'_> {
        Policy {
            subject: self.topic.as_bytes(),
            retry: Retry::WithoutId,
            disk: Disk::AuditedRemoval,
            rate: Rate::Freeing,
            quota: QuotaCheck::Exempt,
            precheck: Precheck::None,
            streams: &[Mention::AuditObject("DeleteRecords")],
        }
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require(partitions_requirement(Access::Admin, &self.topic, Some(self.partition), 0));
    }

    fn audit(&self, _: &WriteBuffer<'_>, response: &Answer) -> Vec<Record> {
        let start = if let Answer::DeleteRecords(done) = response { done.start_offset } else { 0 };
        let detail = format!("partition {} before offset {start}", self.partition);
        vec![Record::new("DeleteRecords", &self.topic, detail)]
    }

    fn check(&self) -> Result<(), Refusal> {
        check_topic(&self.topic)
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, call: &Origin) -> Result<Option<Outcome>, Error> {
        let (partition, _) = load_partition(buffer, &self.topic, self.partition)?;
        let before = self.before_offset.unwrap_or(partition.end);
        let end = partition.end;
        if before > end {
            let message = format!("offset {before} is after the end of the partition: use {end}");
            return Err(refusal(Reason::FutureRevision, message).with("end_offset", end).into());
        }
        if before > partition.start {
            let trim = TrimStreamRequest {
                stream: partition.stream,
                before: Some(Before::BeforeVersion(partition.base + before + 1)),
                ..Default::default()
            };
            trim.apply(buffer, call)?;
        }
        done(DeleteRecordsResponse { start_offset: before.max(partition.start) })
    }
}

fn check_settings(
    name: &str,
    limits: Option<StreamLimits>,
    configs: &BTreeMap<String, String>,
) -> Result<(), Refusal> {
    check_topic(name)?;
    check_metadata(configs)?;
    given(limits).map_or(Ok(()), |limits| set_limits(name.to_owned(), Some(limits)).check())
}

fn given(limits: Option<StreamLimits>) -> Option<StreamLimits> {
    limits.filter(|limits| *limits != StreamLimits::default())
}

fn set_limits(stream: String, limits: Option<StreamLimits>) -> SetStreamLimitsRequest {
    SetStreamLimitsRequest { stream, limits, ..Default::default() }
}

fn no_limits() -> StreamLimits {
    let zero = Some(prost_types::Duration::default());
    StreamLimits {
        max_age: zero,
        max_count: Some(0),
        max_bytes: Some(0),
        compact: Some(false),
        compaction_lag: zero,
        tombstone_age: zero,
    }
}

/// Changes the settings of a topic, and stores it.
fn configure(
    buffer: &mut WriteBuffer<'_>,
    call: &Origin,
    mut topic: Topic,
    limits: Option<StreamLimits>,
    configs: &BTreeMap<String, String>,
) -> Result<(), Error> {
    topic.configs.extend(configs.clone());
    topic.configs.retain(|_, value| !value.is_empty());
    check_metadata(&topic.configs)?;
    if given(limits).is_some() {
        for stream in streams_of(&topic) {
            set_limits(stream, limits).apply(buffer, call)?;
        }
    }
    Ok(store(buffer, &topic.name, topic_key(&topic.name), Some(topic.encode_to_vec()))?)
}

/// Drops the offsets of a former topic, which mean nothing in a new one.
fn forget(buffer: &mut WriteBuffer<'_>, topic: &str) -> Result<(), StoreError> {
    plant!(RecreatedTopicKeepsOffsets => return Ok(()));
    offsets::drop_of_topic(buffer, topic, None)
}

/// Removes what refers to a deleted stream whose name is erased, and whose versions will start again.
/// A topic of one partition has that name, so it is deleted. No row of a producer has the name.
pub(crate) fn erase(buffer: &mut WriteBuffer<'_>, stream: &str) -> Result<(), StoreError> {
    let (name, number) = stream.rsplit_once(':').unwrap_or((stream, "0"));
    let mut topic = match buffer.load::<Topic>(&topic_key(name))? {
        Some(topic) => topic,
        None if name == stream => return offsets::drop_of_topic(buffer, name, None),
        None => return Ok(()),
    };
    let count = topic.bases.len();
    let matches_stream =
        |index: &u32| streams_of(&topic).nth(*index as usize).as_deref() == Some(stream);
    let Some(index) = number.parse().ok().filter(matches_stream) else { return Ok(()) };
    topic.bases[index as usize] = 0;
    store(buffer, name, topic_key(name), (count > 1).then(|| topic.encode_to_vec()))?;
    producers::mark_all_possibly_forgotten(buffer, stream)?;
    offsets::drop_of_topic(buffer, name, Some(index))
}
