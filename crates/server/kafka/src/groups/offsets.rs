//! OffsetCommit and OffsetFetch. Any node answers them.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    codec::{Decoded, Reader, Writer},
    context::Context,
    errors::Code,
};
use quorate_api::kafka::NAMES_MAX;
use quorate_proto::{
    command::v1::{Reason, command::Op, outcome},
    kafka::v1::{CommitOffsetsRequest, Offset},
};

pub(crate) struct Commit<'a> {
    group: &'a str,
    generation: i32,
    member_id: &'a str,
    instance_id: Option<&'a str>,
    topics: Vec<(&'a str, Vec<Offset>)>,
}

pub(crate) fn decode<'a>(version: i16, mut request: Reader<'a>) -> Decoded<Commit<'a>> {
    let (group, generation, member_id) = (request.string()?, request.i32()?, request.string()?);
    let instance_id = if version >= 7 { request.nullable_string()? } else { None };
    let _retention_time = request.take(if version <= 4 { 8 } else { 0 })?;
    let offset = |request: &mut Reader<'a>| {
        let (partition, offset) = (request.i32()?.cast_unsigned(), request.i64()?);
        let _leader_epoch = request.take(if version >= 6 { 4 } else { 0 })?;
        let metadata = request.nullable_string()?.unwrap_or_default().to_owned();
        Ok(Offset { topic: String::new(), partition, offset, metadata })
    };
    let topics = request.array(|topic| Ok((topic.string()?, topic.array(offset)?)))?;
    Ok(Commit { group, generation, member_id, instance_id, topics })
}

/// Stores the offsets in one command, and returns the indexes of those without a partition.
async fn store(context: &Context, commit: &mut Commit<'_>) -> Result<Vec<u32>, Code> {
    let (api, refused) = (&context.api, |refusal| Code::of_group(&refusal));
    let (group, call) = (context.group(commit.group)?, context.call().map_err(refused)?);
    api.kafka().admit_member(&group, &call).await.map_err(refused)?;
    if commit.topics.iter().map(|(_, offsets)| offsets.len()).sum::<usize>() > NAMES_MAX {
        return Err(Code::INVALID_COMMIT_OFFSET_SIZE);
    }
    let mut request = CommitOffsetsRequest {
        group: group.clone(),
        generation: commit.generation.try_into().ok(),
        member_id: commit.member_id.to_owned(),
        ..CommitOffsetsRequest::default()
    };
    for (topic, offsets) in &mut commit.topics {
        // No topic has an empty name.
        let topic = context.topic(topic).unwrap_or_default();
        for offset in offsets {
            let (topic, metadata) = (topic.clone(), core::mem::take(&mut offset.metadata));
            request.offsets.push(Offset { topic, metadata, ..*offset });
        }
    }
    let refusal = match api.execute_retried(Op::CommitOffsets(request), call.clone()).await {
        Ok(outcome::Result::CommitOffsets(stored)) => return Ok(stored.unknown),
        Ok(_) => return Err(Code::REQUEST_TIMED_OUT),
        Err(refusal) => refusal,
    };
    Err(match (refusal.reason(), commit.instance_id) {
        (Reason::PermissionDenied, _) => Code::TOPIC_AUTHORIZATION_FAILED,
        (Reason::TooLarge, _) => Code::INVALID_COMMIT_OFFSET_SIZE,
        // An unknown member would join again, and so fence its successor.
        (Reason::UnknownMember, Some(instance)) => {
            let (group, _) = api.kafka().group(&group, &call).await.map_err(refused)?.unzip();
            let members = group.map(|group| group.members).unwrap_or_default();
            let is_replaced =
                members.iter().any(|member| member.instance_id.as_deref() == Some(instance));
            if is_replaced { Code::FENCED_INSTANCE_ID } else { Code::UNKNOWN_MEMBER_ID }
        }
        _ => refused(refusal),
    })
}

/// Handles OffsetCommit.
pub(crate) async fn commit(
    context: &Context,
    request: Reader<'_>,
    response: &mut Writer,
) -> Decoded<()> {
    let mut commit = decode(context.version, request)?;
    let (stored, mut index) = (store(context, &mut commit).await, 0);
    if context.version >= 3 {
        response.throttle();
    }
    response.array(&commit.topics, |response, (topic, offsets)| {
        response.string(topic);
        response.array(offsets, |response, offset| {
            response.i32(offset.partition.cast_signed());
            response.code(match stored.as_ref().map(|unknown| unknown.binary_search(&index)) {
                Ok(Ok(_)) => Code::UNKNOWN_TOPIC_OR_PARTITION,
                Ok(Err(_)) => Code::NONE,
                Err(code) => *code,
            });
            index += 1;
        });
    });
    Ok(())
}

async fn committed(context: &Context, group: &str) -> Result<Vec<Offset>, Code> {
    let refused = |refusal| Code::of_coordinator(&refusal);
    let (group, call) = (context.group(group)?, context.call().map_err(refused)?);
    context.api.kafka().committed(&group, &call).await.map_err(refused)
}

/// Handles OffsetFetch. A partition that is named twice is answered once.
pub(crate) async fn fetch(
    context: &Context,
    mut request: Reader<'_>,
    response: &mut Writer,
) -> Decoded<()> {
    let (version, group) = (context.version, request.string()?);
    let named = request.nullable_array(|topic| Ok((topic.string()?, topic.array(Reader::i32)?)))?;
    let committed = committed(context, group).await;
    let code = committed.as_ref().err().copied().unwrap_or(Code::NONE);
    let found: BTreeMap<(&str, i32), &Offset> = (committed.iter().flatten())
        .filter_map(|offset| {
            Some(((context.visible_name(&offset.topic)?, offset.partition.cast_signed()), offset))
        })
        .collect();
    let all = || found.keys().map(|(topic, partition)| (*topic, vec![*partition])).collect();
    let mut topics: BTreeMap<&str, BTreeSet<i32>> = BTreeMap::new();
    for (topic, partitions) in named.unwrap_or_else(all) {
        topics.entry(topic).or_default().extend(partitions);
    }
    if version >= 3 {
        response.throttle();
    }
    response.array(topics, |response, (topic, partitions)| {
        response.string(topic);
        response.array(partitions, |response, partition| {
            let offset = found.get(&(topic, partition));
            response.i32(partition);
            response.i64(offset.map_or(-1, |offset| offset.offset));
            if version >= 5 {
                // No leader epoch.
                response.i32(-1);
            }
            response.string(offset.map_or("", |offset| &offset.metadata));
            response.code(code);
        });
    });
    if version >= 2 {
        response.code(code);
    }
    Ok(())
}
