//! Sends all other commands, and waits for no outcome: it changes topics, writes and consumes compacted
//! streams, and takes one personal stream after another from its first event to its erasure.

use uuid::Uuid;

use super::outbox::{Outbox, TOPICS};
use crate::{
    answers::span,
    invariants::{
        ACK_TIMEOUT_MS, COMPACTED, COMPACTED_PREFIX, COMPACTION_LAG_MS, Groups, KAFKA_GROUPS,
        TOMBSTONE_AGE_MS, Topics, secret,
    },
    world::actors::groups::answer,
};
use quorate_proto::{
    command::v1::command::Op,
    event::v1::{
        AppendRequest, DeleteStreamRequest, EraseStreamRequest, EventFilter, RedactEventRequest,
        SetPrefixLimitsRequest, SetTopicDefaultsRequest, StreamLimits, TrimStreamRequest,
        trim_stream_request::Before,
    },
    group::v1::{FetchRequest, Group},
    kafka::v1::{
        AlterTopicRequest, CommitOffsetsRequest, CreatePartitionsRequest, CreateTopicRequest,
        DeleteGroupRequest, DeleteOffsetsRequest, DeleteRecordsRequest, DeleteTopicRequest,
        ProduceRequest, TopicPartition,
    },
    partition_stream,
};

#[derive(Debug, Default)]
pub(in crate::world) struct Operator {
    /// The current personal stream, and the number of commands for it.
    person: String,
    steps: u64,
}

impl Operator {
    pub(in crate::world) fn act(&mut self, outbox: &mut Outbox, model: &Topics, readers: &Groups) {
        if outbox.fails(7) {
            let op = on_topics(outbox, model);
            outbox.send(op, None);
        }
        if outbox.fails(5) {
            let op = on_compacted(outbox, model, readers);
            outbox.send(op, None);
        }
        if outbox.fails(45) {
            let op = self.on_person(outbox);
            outbox.send(op, None);
        }
    }

    fn on_person(&mut self, outbox: &mut Outbox) -> Op {
        let step = self.steps % 6;
        self.steps += 1;
        if step == 0 {
            self.person = secret(outbox.number());
        }
        let stream = self.person.clone();
        match step {
            0 | 1 => {
                // The outcome is remembered, and has the name.
                let request_id = Uuid::from_u128(outbox.number().into()).to_string();
                Op::Append(AppendRequest { request_id, ..append(stream, outbox) })
            }
            2 => redact(stream, 1),
            3 if outbox.one_in(3) => erase(stream),
            3 => trim(stream, 2),
            4 => Op::DeleteStream(DeleteStreamRequest { stream, ..Default::default() }),
            _ => erase(stream),
        }
    }
}

fn append(stream: String, outbox: &mut Outbox) -> AppendRequest {
    AppendRequest { stream, events: outbox.events(&["T", "U"]), ..AppendRequest::default() }
}

fn redact(stream: String, version: u64) -> Op {
    Op::RedactEvent(RedactEventRequest { stream, version, ..Default::default() })
}

fn trim(stream: String, first: u64) -> Op {
    let before = Some(Before::BeforeVersion(first));
    Op::TrimStream(TrimStreamRequest { stream, before, ..Default::default() })
}

fn erase(stream: String) -> Op {
    Op::EraseStream(EraseStreamRequest { stream, ..Default::default() })
}

/// Usually they turn compaction on.
fn limits(outbox: &mut Outbox) -> Option<StreamLimits> {
    Some(StreamLimits {
        compact: Some(!outbox.one_in(4)),
        compaction_lag: span(COMPACTION_LAG_MS),
        tombstone_age: span(TOMBSTONE_AGE_MS),
        ..StreamLimits::default()
    })
}

/// One of the last versions of a stream.
fn recent(stream: &str, outbox: &mut Outbox, model: &Topics) -> u64 {
    model.streams.version(stream).saturating_sub(outbox.rng.below(16)).max(1)
}

fn on_topics(outbox: &mut Outbox, model: &Topics) -> Op {
    let (name, partition) = outbox.partition();
    let partitions = outbox.pick(&[1, 1, 2]);
    let stream = partition_stream(&name, partition, partitions as usize);
    let group = outbox.pick(&KAFKA_GROUPS).to_owned();
    let setting = match (group == KAFKA_GROUPS[0], partition) {
        (true, _) => ("max.message.bytes", "1"),
        (false, 0) => ("message.timestamp.type", "LogAppendTime"),
        (false, _) => ("max.message.bytes", ""),
    };
    let configs = [(setting.0.to_owned(), setting.1.to_owned())].into();
    match outbox.rng.below(100) {
        0..4 => {
            let partitions = partitions + 1;
            Op::CreatePartitions(CreatePartitionsRequest { name, partitions, ..Default::default() })
        }
        4..28 => {
            let drawn = limits(outbox);
            let limits = if name == TOPICS[1] { drawn } else { None };
            Op::CreateTopic(CreateTopicRequest {
                name,
                partitions,
                limits,
                configs,
                ..Default::default()
            })
        }
        28..33 => Op::AlterTopic(AlterTopicRequest {
            name,
            limits: limits(outbox),
            configs,
            ..Default::default()
        }),
        33..37 => Op::DeleteTopic(DeleteTopicRequest { name, ..Default::default() }),
        37..39 => Op::DeleteStream(DeleteStreamRequest { stream, ..Default::default() }),
        39..42 => erase(stream),
        42..54 => {
            let before_offset = (!outbox.one_in(4)).then(|| outbox.rng.below(60));
            Op::DeleteRecords(DeleteRecordsRequest { topic: name, partition, before_offset })
        }
        54..64 => {
            let version = recent(&stream, outbox, model);
            redact(stream, version)
        }
        64..68 => Op::Append(append(stream, outbox)),
        68..80 => {
            let events = outbox.events(&[""]);
            // Each record counts as one byte.
            let topic = name;
            let sent_bytes = events.len() as u32;
            let codec = sent_bytes % 5;
            let batch = ProduceRequest { topic, partition, events, ..Default::default() };
            Op::Produce(ProduceRequest { sent_bytes, codec, ..batch })
        }
        80 => {
            let settings = [("message.max.bytes".to_owned(), (partitions + 1).to_string())].into();
            Op::SetTopicDefaults(SetTopicDefaultsRequest { settings, ..Default::default() })
        }
        81..86 => Op::DeleteKafkaGroup(DeleteGroupRequest { name: group, ..Default::default() }),
        96.. => {
            // Half of them have checked an earlier generation.
            let expected_revision =
                model.groups.revision(&group).saturating_sub(outbox.rng.below(2));
            let partitions = vec![TopicPartition { topic: name, partition }];
            let request = DeleteOffsetsRequest { group, partitions, ..Default::default() };
            Op::DeleteOffsets(DeleteOffsetsRequest { expected_revision, ..request })
        }
        _ => {
            let offsets = outbox.offsets();
            Op::CommitOffsets(CommitOffsetsRequest { group, offsets, ..Default::default() })
        }
    }
}

/// A command for the streams that a rule compacts, or for their consumer groups.
fn on_compacted(outbox: &mut Outbox, model: &Topics, readers: &Groups) -> Op {
    let stream = outbox.pick(&COMPACTED).to_owned();
    let group = outbox.pick(&["x", "y"]).to_owned();
    let version = recent(&stream, outbox, model);
    let given = readers.deliveries();
    match outbox.rng.below(200) {
        0..10 => {
            let prefix = COMPACTED_PREFIX.to_owned();
            let limits = limits(outbox);
            Op::SetPrefixLimits(SetPrefixLimitsRequest { prefix, limits, ..Default::default() })
        }
        10..20 => {
            let stream_prefix = COMPACTED_PREFIX.to_owned();
            let types = Vec::from_iter(outbox.one_in(2).then(|| "T".to_owned()));
            let group = Group {
                stream: if group == "x" { stream } else { String::new() },
                name: group,
                filters: vec![EventFilter { stream_prefix, types, tags: Vec::new() }],
                strategy: 1 + outbox.rng.below(4) as i32,
                ack_timeout: span(ACK_TIMEOUT_MS),
                max_attempts: 2,
            };
            Op::CreateGroup(group.into())
        }
        20..24 => trim(stream, version),
        24 => erase(stream),
        25..33 => redact(stream, version),
        33..100 => Op::Append(append(stream, outbox)),
        100..150 if !given.is_empty() => answer(&given, &mut outbox.rng),
        _ => {
            let max = outbox.pick(&[1, 3, 8]);
            Op::Fetch(FetchRequest { group, consumer: "c".to_owned(), max, wait: None })
        }
    }
}
