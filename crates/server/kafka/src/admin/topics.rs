//! CreateTopics, CreatePartitions, DeleteTopics and DeleteRecords.
//!
//! Every node has every partition. So an assignment of replicas only gives the number of partitions.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    configs::{self, execute, find},
    settings::{Edit, SET, Settings},
};
use crate::{
    codec::{Decoded, Malformed, Reader, Writer},
    context::{Context, NO_ID},
    errors::{Code, Failure},
};
use quorate_api::kafka::{NAMES_MAX, PARTITIONS_MAX};
use quorate_proto::{
    command::v1::{command::Op, outcome},
    kafka::v1::{CreatePartitionsRequest, DeleteRecordsRequest, DeleteTopicRequest},
};

/// A topic of a CreateTopics request.
pub(crate) struct NewTopic<'a> {
    name: &'a str,
    partitions: i32,
    replicas: i16,
    /// Each partition with the number of its replicas.
    assignments: Vec<(i32, usize)>,
    edits: Vec<Edit<'a>>,
}

/// Reads the brokers of a partition, which end their structure, and returns their number.
fn replica_count(reader: &mut Reader<'_>) -> Decoded<usize> {
    let count = reader.array(Reader::i32)?.len();
    reader.tags().map(|()| count)
}

pub(crate) fn new_topic<'a>(request: &mut Reader<'a>) -> Decoded<NewTopic<'a>> {
    let topic = NewTopic {
        name: request.string()?,
        partitions: request.i32()?,
        replicas: request.i16()?,
        assignments: request.array(|reader| Ok((reader.i32()?, replica_count(reader)?)))?,
        edits: request.array(|reader| {
            let edit = (reader.string()?, SET, reader.nullable_string()?);
            reader.tags().map(|()| edit)
        })?,
    };
    request.tags().map(|()| topic)
}

/// The code after which a client repeats a request that it has sent to the controller.
fn for_controller(mut failure: Failure) -> Failure {
    if failure.code == Code::NOT_LEADER_OR_FOLLOWER {
        failure.code = Code::NOT_CONTROLLER;
    }
    failure
}

/// A check that fails for each of these names that occurs twice.
fn named_once<'a>(names: impl Iterator<Item = &'a str>) -> impl Fn(&str) -> Result<(), Failure> {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    names.for_each(|name| *counts.entry(name).or_default() += 1);
    move |name| match counts.get(name) {
        Some(2..) => Err(Failure::new(Code::INVALID_REQUEST, "the topic is named twice")),
        _ => Ok(()),
    }
}

fn check_count(count: i32) -> Result<u32, Failure> {
    let legal = u32::try_from(count).ok().filter(|count| (1..=PARTITIONS_MAX).contains(count));
    legal.ok_or_else(|| {
        let message = format!("{count} partitions: use 1 to {PARTITIONS_MAX}");
        Failure::new(Code::INVALID_PARTITIONS, message)
    })
}

impl NewTopic<'_> {
    /// The number of partitions; `None` leaves it to the cluster.
    fn partitions(&self) -> Result<Option<u32>, Failure> {
        // The protocol has -1 for a number that the client does not give.
        if self.assignments.is_empty() {
            if self.replicas == 0 || self.replicas < -1 {
                let message = format!("a replication factor of {}: leave it out", self.replicas);
                return Err(Failure::new(Code::INVALID_REPLICATION_FACTOR, message));
            }
            let is_given = self.partitions != -1;
            return is_given.then(|| check_count(self.partitions)).transpose();
        }
        if (self.partitions, self.replicas) != (-1, -1) {
            let message = "give either an assignment, or the numbers of partitions and replicas";
            return Err(Failure::new(Code::INVALID_REQUEST, message));
        }
        let count = self.assignments.len() as i32;
        let assigned = self.assignments.iter().filter(|(_, replicas)| *replicas > 0);
        if !BTreeSet::from_iter(assigned.map(|(index, _)| *index)).into_iter().eq(0..count) {
            let message = format!("give replicas to each of the partitions 0 to {}", count - 1);
            return Err(Failure::new(Code::INVALID_REPLICA_ASSIGNMENT, message));
        }
        check_count(count).map(Some)
    }

    /// Returns the topic's id if the response has a field for it, its partitions and its settings.
    async fn create(
        &self,
        context: &Context,
        validate_only: bool,
    ) -> Result<([u8; 16], u32, Settings), Failure> {
        let name = context.topic(self.name)?;
        let partitions = self.partitions()?;
        let (partitions, settings) =
            configs::create(context, name.clone(), partitions, &self.edits, validate_only).await?;
        let has_id = context.version >= 7 && !validate_only;
        let found = if has_id { find(context, &name).await.ok() } else { None };
        Ok((found.map_or(NO_ID, |info| info.id), partitions, settings))
    }
}

/// Handles CreateTopics.
pub(crate) async fn create(
    context: &Context,
    mut request: Reader<'_>,
    response: &mut Writer,
) -> Decoded<()> {
    let topics = request.array(new_topic)?;
    let _timeout = request.i32()?;
    let validate_only = request.bool()?;
    if topics.len() > NAMES_MAX {
        return Err(Malformed::beyond_limit("the request names more than 10000 topics"));
    }
    let once = named_once(topics.iter().map(|topic| topic.name));
    let brokers = context.api.kafka().brokers(&context.address).await;
    let replicas = brokers.map_or(1, |known| known.nodes.len() as i16);
    response.throttle();
    response.count(topics.len());
    for topic in &topics {
        let created = match once(topic.name) {
            Ok(()) => topic.create(context, validate_only).await.map_err(for_controller),
            Err(failure) => Err(failure),
        };
        response.string(topic.name);
        if context.version >= 7 {
            response.uuid(created.as_ref().map_or(NO_ID, |(id, ..)| *id));
        }
        response.note(topic.name, &created);
        response.outcome(&created);
        match created {
            _ if context.version < 5 => {}
            Ok((_, partitions, settings)) => {
                response.i32(partitions.cast_signed());
                response.i16(replicas);
                settings.write(response);
            }
            Err(_) => {
                response.i32(-1);
                response.i16(-1);
                response.count(0);
            }
        }
        response.tags();
    }
    response.tags();
    Ok(())
}

/// A topic of a CreatePartitions request.
pub(crate) struct Growth<'a> {
    name: &'a str,
    partitions: i32,
    /// The number of replicas of each new partition, if the client assigns them.
    assignments: Vec<usize>,
}

pub(crate) fn growth<'a>(request: &mut Reader<'a>) -> Decoded<Growth<'a>> {
    let name = request.string()?;
    let partitions = request.i32()?;
    let assignments = request.array(replica_count)?;
    request.tags().map(|()| Growth { name, partitions, assignments })
}

impl Growth<'_> {
    async fn apply(&self, context: &Context, validate_only: bool) -> Result<(), Failure> {
        let name = context.topic(self.name)?;
        let count = find(context, &name).await?.topic.bases.len();
        let partitions = check_count(self.partitions)?;
        let added = (partitions as usize).saturating_sub(count);
        if added == 0 {
            let message = format!("the topic has {count} partitions: ask for more than that");
            return Err(Failure::new(Code::INVALID_PARTITIONS, message));
        }
        if ![0, added].contains(&self.assignments.len()) || self.assignments.contains(&0) {
            let message =
                format!("give replicas to each of the {added} new partitions, or to none");
            return Err(Failure::new(Code::INVALID_REPLICA_ASSIGNMENT, message));
        }
        let request = CreatePartitionsRequest { name, partitions, request_id: String::new() };
        match execute(context, Op::CreatePartitions(request), validate_only).await {
            // Another client has added the partitions meanwhile.
            Err(Failure { code: Code::INVALID_REQUEST, message }) => {
                Err(Failure::new(Code::INVALID_PARTITIONS, message))
            }
            result => result,
        }
    }
}

/// Handles CreatePartitions.
pub(crate) async fn grow(
    context: &Context,
    mut request: Reader<'_>,
    response: &mut Writer,
) -> Decoded<()> {
    let topics = request.array(growth)?;
    let _timeout = request.i32()?;
    let validate_only = request.bool()?;
    let once = named_once(topics.iter().map(|topic| topic.name));
    response.throttle();
    response.count(topics.len());
    for topic in &topics {
        let grown = match once(topic.name) {
            Ok(()) => topic.apply(context, validate_only).await.map_err(for_controller),
            Err(failure) => Err(failure),
        };
        response.string(topic.name);
        response.note(topic.name, &grown);
        response.outcome(&grown);
        response.tags();
    }
    response.tags();
    Ok(())
}

/// The name and the id of a topic in a DeleteTopics request.
pub(crate) fn old_topic<'a>(
    version: i16,
    request: &mut Reader<'a>,
) -> Decoded<(Option<&'a str>, [u8; 16])> {
    if version < 6 {
        return Ok((Some(request.string()?), NO_ID));
    }
    let topic = (request.nullable_string()?, request.uuid()?);
    request.tags().map(|()| topic)
}

/// Deletes a topic by its full name. With an id, it spares a successor of that topic.
async fn delete_one(context: &Context, name: String, id: [u8; 16]) -> Result<(), Failure> {
    let mut request = DeleteTopicRequest { name, ..DeleteTopicRequest::default() };
    if id != NO_ID {
        request.id = id.to_vec().into();
    }
    execute(context, Op::DeleteTopic(request), false).await
}

/// Handles DeleteTopics.
pub(crate) async fn delete(
    context: &Context,
    mut request: Reader<'_>,
    response: &mut Writer,
) -> Decoded<()> {
    let version = context.version;
    let topics = request.array(|reader| old_topic(version, reader))?;
    let ids = Vec::from_iter(topics.iter().map(|(_, id)| *id).filter(|id| *id != NO_ID));
    let mut names = match context.call() {
        Ok(_) if ids.is_empty() => Ok(Vec::new()),
        Ok(call) => context.api.kafka().topic_names(ids, &call).await,
        Err(refusal) => Err(refusal),
    }
    .map(Vec::into_iter);
    response.throttle();
    response.count(topics.len());
    for (name, id) in topics {
        let found = (id != NO_ID).then(|| match &mut names {
            Ok(names) => names.next().expect("each id has a result"),
            Err(refusal) => Err(refusal.clone()),
        });
        let full = match (name, found) {
            (Some(name), None) => context.topic(name),
            (None, Some(found)) => found.map_err(Failure::from),
            _ => Err(Failure::new(Code::INVALID_REQUEST, "give either a name or an id")),
        };
        let deleted = match &full {
            Ok(full) => delete_one(context, full.clone(), id).await,
            Err(failure) => Err(failure.clone()),
        };
        let deleted = deleted.map_err(|failure| match failure.code {
            Code::UNKNOWN_TOPIC_OR_PARTITION if name.is_none() => {
                Failure::new(Code::UNKNOWN_TOPIC_ID, "no topic has this id")
            }
            _ => for_controller(failure),
        });
        let name = name.or_else(|| context.visible_name(full.as_ref().ok()?));
        response.note(name.unwrap_or_default(), &deleted);
        response.nullable_string(name);
        if version >= 6 {
            response.uuid(id);
        }
        if version >= 5 {
            response.outcome(&deleted);
        } else {
            response.code_of(&deleted);
        }
        response.tags();
    }
    response.tags();
    Ok(())
}

/// A topic of a DeleteRecords request: its name, and each partition with its first offset to keep.
pub(crate) fn trimmed_topic<'a>(request: &mut Reader<'a>) -> Decoded<(&'a str, Vec<(i32, i64)>)> {
    let name = request.string()?;
    let partitions = request.array(|reader| {
        let at = (reader.i32()?, reader.i64()?);
        reader.tags().map(|()| at)
    })?;
    request.tags().map(|()| (name, partitions))
}

/// Deletes the records before an offset, or all for -1, and returns the first retained offset.
async fn trim_one(
    context: &Context,
    topic: &str,
    partition: i32,
    offset: i64,
) -> Result<u64, Failure> {
    let topic = context.topic(topic)?;
    let partition = partition.cast_unsigned();
    // Any other negative offset becomes one that is out of range.
    let before_offset = (offset != -1).then_some(offset.cast_unsigned());
    let op = Op::DeleteRecords(DeleteRecordsRequest { topic, partition, before_offset });
    match context.api.execute_retried(op, context.call()?).await? {
        outcome::Result::DeleteRecords(trimmed) => Ok(trimmed.start_offset),
        _ => Err(Failure::new(Code::REQUEST_TIMED_OUT, "the result is of another kind")),
    }
}

/// Handles DeleteRecords.
pub(crate) async fn trim(
    context: &Context,
    mut request: Reader<'_>,
    response: &mut Writer,
) -> Decoded<()> {
    let topics = request.array(trimmed_topic)?;
    response.throttle();
    response.count(topics.len());
    for (topic, partitions) in topics {
        response.string(topic);
        response.count(partitions.len());
        for (partition, offset) in partitions {
            let start = trim_one(context, topic, partition, offset).await;
            response.i32(partition);
            response.i64(start.as_ref().map_or(-1, |start| start.cast_signed()));
            response.note(topic, &start);
            response.code_of(&start);
            response.tags();
        }
        response.tags();
    }
    response.tags();
    Ok(())
}
