//! OffsetDelete. Any node answers it.
//!
//! The node reads what the stored members subscribe to. The state machine deletes the other offsets
//! only if the group still has these members.

use std::collections::BTreeSet;

use crate::{
    codec::{Decoded, Reader, Writer},
    context::Context,
    errors::Code,
};
use quorate_api::kafka::NAMES_MAX;
use quorate_proto::{
    command::v1::{Reason, command::Op},
    kafka::v1::{DeleteOffsetsRequest, Group, TopicPartition},
};

type Topics<'a> = Vec<(&'a str, Vec<i32>)>;

pub(crate) fn decode(mut request: Reader<'_>) -> Decoded<(&str, Topics<'_>)> {
    let group = request.string()?;
    Ok((group, request.array(|topic| Ok((topic.string()?, topic.array(Reader::i32)?)))?))
}

/// The topics that consumers subscribe to. Each version of their metadata begins with them.
pub(crate) fn subscriptions(group: &Group) -> Decoded<BTreeSet<&str>> {
    let mut topics = BTreeSet::new();
    for member in &group.members {
        let mut metadata = Reader::new(&member.metadata, false);
        let _version = metadata.i16()?;
        topics.extend(metadata.array(Reader::string)?);
    }
    Ok(topics)
}

/// Deletes the offsets in one command, and returns the code of each partition.
async fn delete(context: &Context, group: &str, topics: &Topics<'_>) -> Result<Vec<Code>, Code> {
    let kafka = context.api.kafka();
    let refused = |refusal| Code::of_group(&refusal);
    let name = context.group(group)?;
    let call = context.call().map_err(refused)?;
    if topics.iter().map(|(_, partitions)| partitions.len().max(1)).sum::<usize>() > NAMES_MAX {
        return Err(Code::INVALID_REQUEST);
    }
    let stored = kafka.group(&name, &call).await.map_err(refused)?;
    let (group, expected_revision) = stored.ok_or(Code::GROUP_ID_NOT_FOUND)?;
    if !group.members.is_empty() && group.protocol_type != "consumer" {
        return Err(Code::NON_EMPTY_GROUP);
    }
    // As in Kafka, a member whose metadata cannot be read subscribes to everything.
    let subscribed = subscriptions(&group).ok();
    // An illegal name becomes the empty one, which no topic has.
    let names = topics.iter().map(|(topic, _)| context.topic(topic).unwrap_or_default()).collect();
    let found = kafka.topics(names, &call).await.map_err(refused)?;
    let mut codes = Vec::new();
    let mut partitions = Vec::new();
    for ((topic, indexes), found) in topics.iter().zip(found) {
        let is_subscribed = subscribed.as_ref().is_none_or(|all| all.contains(topic));
        for partition in indexes.iter().map(|index| index.cast_unsigned()) {
            codes.push(match &found {
                Err(refusal) if refusal.reason() == Reason::NoQuorum => {
                    return Err(Code::COORDINATOR_NOT_AVAILABLE);
                }
                Err(refusal) => Code::of_read(refusal),
                Ok(found) if partition as usize >= found.topic.bases.len() => {
                    Code::UNKNOWN_TOPIC_OR_PARTITION
                }
                Ok(_) if is_subscribed => Code::GROUP_SUBSCRIBED_TO_TOPIC,
                Ok(found) => {
                    partitions.push(TopicPartition { topic: found.topic.name.clone(), partition });
                    Code::NONE
                }
            });
        }
    }
    let request_id = String::new();
    let request = DeleteOffsetsRequest { group: name, expected_revision, partitions, request_id };
    match context.api.execute_retried(Op::DeleteOffsets(request), call).await {
        Ok(_) => Ok(codes),
        // The members have changed. The client repeats its request.
        Err(refusal) if refusal.reason() == Reason::WrongGeneration => {
            Err(Code::COORDINATOR_LOAD_IN_PROGRESS)
        }
        Err(refusal) => Err(refused(refusal)),
    }
}

/// Handles OffsetDelete.
pub(crate) async fn handle(
    context: &Context,
    request: Reader<'_>,
    response: &mut Writer,
) -> Decoded<()> {
    let (group, topics) = decode(request)?;
    let deleted = delete(context, group, &topics).await;
    response.code(deleted.as_ref().err().copied().unwrap_or(Code::NONE));
    response.throttle();
    let topics = if deleted.is_ok() { topics } else { Vec::new() };
    let mut codes = deleted.unwrap_or_default().into_iter();
    response.array(topics, |response, (topic, partitions)| {
        response.string(topic);
        response.array(partitions, |response, partition| {
            response.i32(partition);
            response.code(codes.next().expect("each partition has a code"));
        });
    });
    Ok(())
}
