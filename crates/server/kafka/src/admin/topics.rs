//! CreateTopics, DeleteTopics and DeleteRecords.

use super::{
    configs::{execute, find},
    settings::{Edit, SET, Settings, check_replicas},
};
use crate::{
    codec::{Decoded, Reader, Writer},
    context::Context,
    errors::{Code, Failure},
};
use quorate_api::kafka::PARTITIONS_MAX;
use quorate_proto::{
    command::v1::{command::Op, outcome},
    event::v1::StreamLimits,
    kafka::v1::{AlterTopicRequest, CreateTopicRequest, DeleteRecordsRequest, DeleteTopicRequest},
};

pub(crate) struct NewTopic<'a> {
    name: &'a str,
    partitions: i32,
    replicas: i16,
    assignments: usize,
    edits: Vec<Edit<'a>>,
}

pub(crate) fn new_topic<'a>(request: &mut Reader<'a>) -> Decoded<NewTopic<'a>> {
    Ok(NewTopic {
        name: request.string()?,
        partitions: request.i32()?,
        replicas: request.i16()?,
        assignments: request
            .array(|reader| Ok((reader.i32()?, reader.array(Reader::i32)?.len())))?
            .len(),
        edits: request.array(|reader| Ok((reader.string()?, SET, reader.nullable_string()?)))?,
    })
}

/// The code after which a client repeats a request that it has sent to the controller.
fn for_controller(mut failure: Failure) -> Failure {
    if failure.code == Code::NOT_LEADER_OR_FOLLOWER {
        failure.code = Code::NOT_CONTROLLER;
    }
    failure
}

async fn create_one(
    context: &Context,
    new: &NewTopic<'_>,
    validate_only: bool,
) -> Result<(), Failure> {
    let name = context.topic(new.name)?;
    let partitions = if new.partitions == -1 { 1 } else { new.partitions.cast_unsigned() };
    if new.assignments > 0 {
        let message = "every node has every partition: give a number of partitions instead";
        return Err(Failure::new(Code::INVALID_REPLICA_ASSIGNMENT, message));
    }
    if !(1..=PARTITIONS_MAX).contains(&partitions) {
        let message = format!("{} partitions: use 1 to {PARTITIONS_MAX}", new.partitions);
        return Err(Failure::new(Code::INVALID_PARTITIONS, message));
    }
    if new.replicas == 0 || new.replicas < -1 {
        let message = format!("a replication factor of {}: leave it out", new.replicas);
        return Err(Failure::new(Code::INVALID_REPLICATION_FACTOR, message));
    }
    check_replicas(&new.edits, context.api.kafka().majority())?;
    let (limits, configs) = Settings::default().change(&new.edits)?;
    if validate_only {
        match find(context, &name).await {
            Ok(_) => {
                let message = format!("topic {:?} exists: use it, or delete it first", new.name);
                return Err(Failure::new(Code::TOPIC_ALREADY_EXISTS, message));
            }
            Err(failure) if failure.code == Code::UNKNOWN_TOPIC_OR_PARTITION => {}
            Err(failure) => return Err(failure),
        }
    }
    let may_inherit = limits == StreamLimits::default() && !new.edits.is_empty();
    let (limits, request_id) = (Some(limits), String::new());
    let request =
        CreateTopicRequest { name: name.clone(), partitions, limits, configs, request_id };
    execute(context, Op::CreateTopic(request), validate_only).await?;
    if may_inherit && !validate_only { exempt(context, name, &new.edits).await } else { Ok(()) }
}

/// Overrides the limits of a new topic's prefix if they contradict its settings, such as
/// `retention.ms=-1`. That is a command of its own, because only it needs `admin`.
async fn exempt(context: &Context, name: String, edits: &[Edit<'_>]) -> Result<(), Failure> {
    let (limits, configs) = Settings::alter(&find(context, &name).await?, edits)?;
    if limits == StreamLimits::default() {
        return Ok(());
    }
    let request = AlterTopicRequest { name, limits: Some(limits), configs, ..Default::default() };
    execute(context, Op::AlterTopic(request), false).await
}

/// Handles CreateTopics.
pub(crate) async fn create(
    context: &Context,
    mut request: Reader<'_>,
    response: &mut Writer,
) -> Decoded<()> {
    let (topics, _timeout) = (request.array(new_topic)?, request.i32()?);
    let validate_only = request.bool()?;
    response.throttle();
    response.count(topics.len());
    for topic in &topics {
        let created = create_one(context, topic, validate_only).await;
        response.string(topic.name);
        response.outcome(&created.map_err(for_controller));
    }
    Ok(())
}

async fn delete_one(context: &Context, name: &str) -> Result<(), Failure> {
    let request = DeleteTopicRequest { name: context.topic(name)?, request_id: String::new() };
    execute(context, Op::DeleteTopic(request), false).await
}

/// Handles DeleteTopics.
pub(crate) async fn delete(
    context: &Context,
    mut request: Reader<'_>,
    response: &mut Writer,
) -> Decoded<()> {
    let names = request.array(Reader::string)?;
    response.throttle();
    response.count(names.len());
    for name in names {
        let deleted = delete_one(context, name).await;
        response.string(name);
        response.code(deleted.err().map_or(Code::NONE, |failure| for_controller(failure).code));
    }
    Ok(())
}

/// Deletes the records before an offset, or all for -1, and returns the first retained offset.
async fn trim_one(context: &Context, topic: &str, at: (i32, i64)) -> Result<u64, Code> {
    let (partition, offset) = (at.0.cast_unsigned(), at.1);
    let topic = context.topic(topic).map_err(|failure| failure.code)?;
    // Any other negative offset becomes one that is out of range.
    let before_offset = (offset != -1).then_some(offset.cast_unsigned());
    let op = Op::DeleteRecords(DeleteRecordsRequest { topic, partition, before_offset });
    let refused = |refusal| Code::of_topic(&refusal);
    let call = context.call().map_err(refused)?;
    match context.api.execute_retried(op, call).await.map_err(refused)? {
        outcome::Result::DeleteRecords(trimmed) => Ok(trimmed.start_offset),
        _ => Err(Code::REQUEST_TIMED_OUT),
    }
}

/// Handles DeleteRecords.
pub(crate) async fn trim(
    context: &Context,
    mut request: Reader<'_>,
    response: &mut Writer,
) -> Decoded<()> {
    let topics = request.array(|reader| {
        Ok((reader.string()?, reader.array(|reader| Ok((reader.i32()?, reader.i64()?)))?))
    })?;
    response.throttle();
    response.count(topics.len());
    for (topic, partitions) in topics {
        response.string(topic);
        response.count(partitions.len());
        for at in partitions {
            let start = trim_one(context, topic, at).await;
            response.i32(at.0);
            response.i64(start.map_or(-1, u64::cast_signed));
            response.code(start.err().unwrap_or(Code::NONE));
        }
    }
    Ok(())
}
