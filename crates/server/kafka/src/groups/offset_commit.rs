//! OffsetCommit. Any node answers it, and the state machine fences it.
//!
//! An offset after records that a restore has lost is refused, because the group would skip new ones.

use core::mem::take;

use super::{
    driver::Groups,
    topics::{decode_topic, full_names},
};
use crate::{
    codec::{Decoded, Reader, Writer},
    context::{Context, TopicKey},
    errors::Code,
};
use quorate_api::{
    Call, Refusal,
    kafka::{NAMES_MAX, OFFSET_METADATA_BYTES_MAX, ReadPosition},
};
use quorate_proto::{
    command::v1::{Reason, command::Op, outcome},
    kafka::v1::{CommitOffsetsRequest, Offset},
};

pub(crate) struct Commit<'a> {
    group: &'a str,
    generation: i32,
    member_id: &'a str,
    instance_id: Option<&'a str>,
    topics: Vec<(TopicKey<'a>, Vec<Offset>)>,
}

pub(crate) fn decode<'a>(version: i16, mut request: Reader<'a>) -> Decoded<Commit<'a>> {
    let group = request.string()?;
    let generation = request.i32()?;
    let member_id = request.string()?;
    let instance_id = if version >= 7 { request.nullable_string()? } else { None };
    let _retention_time = request.take(if version <= 4 { 8 } else { 0 })?;
    let offset = |request: &mut Reader<'a>| {
        let partition = request.i32()?.cast_unsigned();
        let offset = request.i64()?;
        let leader_epoch = if version >= 6 { request.i32()?.try_into().ok() } else { None };
        let metadata = request.nullable_string()?.unwrap_or_default().to_owned();
        request.tags()?;
        Ok(Offset { topic: String::new(), partition, offset, metadata, leader_epoch })
    };
    let topics = request.array(|request| {
        let topic = (decode_topic(version, request)?, request.array(offset)?);
        request.tags().map(|()| topic)
    })?;
    Ok(Commit { group, generation, member_id, instance_id, topics })
}

/// Removes the offsets of a lost history from a commit. Returns for each offset whether it is one.
async fn remove_lost(
    context: &Context,
    request: &mut CommitOffsetsRequest,
    call: &Call,
) -> Result<Vec<bool>, Refusal> {
    let restore = context.api.kafka().restore_epoch().await?;
    let is_new = |offset: &Offset| offset.leader_epoch.unwrap_or(0) >= restore;
    // A member from before the restore is fenced, and must see that code.
    if request.offsets.iter().all(is_new) || request.generation.is_some_and(|own| own < restore) {
        return Ok(Vec::new());
    }
    let position = |offset: &Offset| ReadPosition {
        topic: offset.topic.clone(),
        partition: offset.partition,
        offset: offset.offset,
        // A member has joined after the restore, and Sarama repeats the epoch that it has found then.
        epoch: if request.generation.is_none() {
            offset.leader_epoch.map(u32::cast_signed)
        } else {
            None
        },
    };
    let positions = request.offsets.iter().map(position).collect();
    let ends = context.api.kafka().lost_positions(positions, call).await?;
    let mut each = ends.iter();
    request.offsets.retain(|_| each.next().is_some_and(Option::is_none));
    Ok(ends.iter().map(Option::is_some).collect())
}

/// Whether a member of the group has this static instance id.
async fn has_instance(
    context: &Context,
    group: &str,
    instance: &str,
    call: &Call,
) -> Result<bool, Refusal> {
    let Some((group, _)) = context.api.kafka().group(group, call).await? else { return Ok(false) };
    Ok(group.members.iter().any(|member| member.instance_id.as_deref() == Some(instance)))
}

/// Stores the offsets in one command, and returns the code of each.
async fn store(
    groups: &Groups,
    context: &Context,
    commit: &mut Commit<'_>,
    response: &mut Writer,
) -> Result<Vec<Code>, Code> {
    let api = &context.api;
    let refused = |refusal| Code::of_group(&refusal);
    let group = context.group(commit.group)?;
    let call = context.call().map_err(refused)?;
    api.kafka().admit_member(&group, &call).await.map_err(refused)?;
    if commit.topics.iter().map(|(_, offsets)| offsets.len()).sum::<usize>() > NAMES_MAX {
        return Err(Code::INVALID_COMMIT_OFFSET_SIZE);
    }
    let names =
        full_names(context, commit.topics.iter().map(|(topic, _)| *topic).collect()).await?;
    let mut request = CommitOffsetsRequest {
        group: group.clone(),
        generation: commit.generation.try_into().ok(),
        member_id: commit.member_id.to_owned(),
        ..CommitOffsetsRequest::default()
    };
    let mut codes = Vec::new();
    // For each offset of the command, the index of its code.
    let mut indexes = Vec::new();
    for (name, (_, offsets)) in names.iter().zip(&mut commit.topics) {
        for offset in offsets {
            codes.push(match name {
                Err(code) => *code,
                Ok(_) if offset.metadata.len() > OFFSET_METADATA_BYTES_MAX => {
                    Code::OFFSET_METADATA_TOO_LARGE
                }
                Ok(name) => {
                    let topic = name.clone();
                    let metadata = take(&mut offset.metadata);
                    request.offsets.push(Offset { topic, metadata, ..*offset });
                    indexes.push(codes.len());
                    Code::NONE
                }
            });
        }
    }
    let lost = Box::pin(remove_lost(context, &mut request, &call)).await;
    let lost = lost.map_err(|refusal| Code::of_coordinator(&refusal))?;
    for (&index, _) in indexes.iter().zip(&lost).filter(|(_, is_lost)| **is_lost) {
        codes[index] = Code::OFFSET_OUT_OF_RANGE;
    }
    if lost.contains(&true) {
        indexes.retain(|&index| codes[index] == Code::NONE);
        let cause = format!("group {group:?} commits after records that a restore has lost");
        response.refuse("", Code::OFFSET_OUT_OF_RANGE, &cause);
    }
    let refusal = match api.execute_retried(Op::CommitOffsets(request), call.clone()).await {
        Ok(outcome::Result::CommitOffsets(stored)) => {
            for &index in stored.unknown.iter().filter_map(|&index| indexes.get(index as usize)) {
                codes[index] = Code::UNKNOWN_TOPIC_OR_PARTITION;
            }
            return Ok(codes);
        }
        Ok(_) => return Err(Code::REQUEST_TIMED_OUT),
        Err(refusal) => refusal,
    };
    if refusal.reason() == Reason::UnknownMember {
        groups.note_unknown_member(&group, commit.generation.cast_unsigned()).await?;
    }
    let code = match (refusal.reason(), commit.instance_id) {
        (Reason::PermissionDenied, _) => Code::TOPIC_AUTHORIZATION_FAILED,
        (Reason::TooLarge, _) => Code::INVALID_COMMIT_OFFSET_SIZE,
        // An unknown member would join again, and so fence its successor.
        (Reason::UnknownMember, Some(instance)) => {
            let is_replaced =
                has_instance(context, &group, instance, &call).await.map_err(refused)?;
            if is_replaced { Code::FENCED_INSTANCE_ID } else { Code::UNKNOWN_MEMBER_ID }
        }
        _ => Code::of_group(&refusal),
    };
    if code.is_logged() {
        // The response has no field for the cause.
        response.refuse("", code, &format!("group {group:?}: {}", refusal.message));
    }
    Err(code)
}

/// Handles OffsetCommit.
pub(crate) async fn handle(
    groups: &Groups,
    context: &Context,
    request: Reader<'_>,
    response: &mut Writer,
) -> Decoded<()> {
    let mut commit = decode(context.version, request)?;
    let stored = store(groups, context, &mut commit, response).await;
    let mut index = 0;
    if context.version >= 3 {
        response.throttle();
    }
    response.array(&commit.topics, |response, (topic, offsets)| {
        topic.write(response);
        response.array(offsets, |response, offset| {
            response.i32(offset.partition.cast_signed());
            response.code(stored.as_ref().map_or_else(|code| *code, |codes| codes[index]));
            response.tags();
            index += 1;
        });
        response.tags();
    });
    response.tags();
    Ok(())
}
