//! JoinGroup, SyncGroup, Heartbeat and LeaveGroup: the requests that a group's coordinator answers.
//!
//! ConsumerGroupHeartbeat, of the newer protocol for groups, is always refused.

use bytes::Bytes;

use super::{
    coordinator::{GroupResponse, Identity, Input, Join, Joined, Rejection},
    driver::Groups,
};
use crate::{
    codec::{Decoded, Reader, Writer},
    context::Context,
    errors::{Code, Failure},
};
use quorate_types::Duration;

fn identity(request: &mut Reader<'_>, has_instance: bool) -> Decoded<Identity> {
    let member_id = request.string()?.to_owned();
    let instance_id = if has_instance { request.nullable_string()? } else { None };
    Ok(Identity { member_id, instance_id: instance_id.map(str::to_owned) })
}

/// Names with bytes. They are copied, so that a group does not keep whole requests in memory.
fn named_bytes(request: &mut Reader<'_>) -> Decoded<Vec<(String, Bytes)>> {
    request.array(|reader| {
        let named = (reader.string()?.to_owned(), Bytes::copy_from_slice(reader.bytes()?));
        reader.tags().map(|()| named)
    })
}

fn millis(request: &mut Reader<'_>) -> Decoded<Duration> {
    Ok(Duration::from_millis(request.i32()?.try_into().unwrap_or(0)))
}

const fn code(rejection: &Rejection) -> Code {
    match rejection {
        Rejection::MemberIdRequired(_) => Code::MEMBER_ID_REQUIRED,
        Rejection::UnknownMember => Code::UNKNOWN_MEMBER_ID,
        Rejection::FencedInstance => Code::FENCED_INSTANCE_ID,
        Rejection::IllegalGeneration => Code::ILLEGAL_GENERATION,
        Rejection::Rebalancing => Code::REBALANCE_IN_PROGRESS,
        Rejection::InconsistentProtocol => Code::INCONSISTENT_GROUP_PROTOCOL,
        Rejection::InvalidSessionTimeout => Code::INVALID_SESSION_TIMEOUT,
        Rejection::GroupFull => Code::GROUP_MAX_SIZE_REACHED,
    }
}

/// Asks the coordinator, and writes what all four responses begin with.
async fn send_to_coordinator(
    groups: &Groups,
    context: &Context,
    group: &str,
    input: Input,
    has_throttle_time: bool,
    response: &mut Writer,
) -> Option<GroupResponse> {
    let asked = async {
        let refused = |refusal| Code::of_coordinator(&refusal);
        let group = context.group(group)?;
        let mut call = context.call().map_err(refused)?;
        context.api.kafka().admit_member(&group, &call).await.map_err(refused)?;
        if matches!(input, Input::Join(_) | Input::Sync { .. }) {
            call = call.into_waiting().map_err(refused)?;
        }
        let generation = match input {
            Input::Heartbeat { generation, .. } | Input::Sync { generation, .. } => {
                Some(generation)
            }
            _ => None,
        };
        // The group gets a clone, because `call` must keep its permit during the wait.
        let answer = groups.send_to_coordinator(&group, input, call.clone()).await?;
        if matches!(answer, GroupResponse::Rejected(Rejection::UnknownMember)) {
            // A join has no generation. Its id is as old as the group's last one, or older.
            let generation = match generation {
                Some(generation) => generation,
                None => {
                    let stored = Box::pin(context.api.kafka().group(&group, &call)).await;
                    stored.map_err(refused)?.map_or(0, |(stored, _)| stored.generation)
                }
            };
            groups.note_unknown_member(&group, generation).await?;
        }
        Ok(answer)
    };
    let answer: Result<GroupResponse, Code> = asked.await;
    if has_throttle_time {
        response.throttle();
    }
    response.code(match &answer {
        Ok(GroupResponse::Rejected(rejection)) => code(rejection),
        Ok(_) => Code::NONE,
        Err(code) => *code,
    });
    answer.ok()
}

/// The group, and the request without what the connection knows about the client.
pub(crate) fn decode_join(version: i16, mut request: Reader<'_>) -> Decoded<(&str, Join)> {
    let group = request.string()?;
    let session_timeout = millis(&mut request)?;
    let join = Join {
        session_timeout,
        rebalance_timeout: if version >= 1 { millis(&mut request)? } else { session_timeout },
        identity: identity(&mut request, version >= 5)?,
        protocol_type: request.string()?.to_owned(),
        protocols: named_bytes(&mut request)?,
        asks_for_id: version >= 4,
        can_skip_assignment: version >= 9,
        client_id: String::new(),
        client_host: String::new(),
    };
    Ok((group, join))
}

/// Handles JoinGroup.
pub(crate) async fn join(
    groups: &Groups,
    context: &Context,
    request: Reader<'_>,
    response: &mut Writer,
) -> Decoded<()> {
    let version = context.version;
    let (group, mut join) = decode_join(version, request)?;
    join.client_id = context.client_id.clone();
    join.client_host = context.client_host();
    let own_id = join.identity.member_id.clone();
    let kind = join.protocol_type.clone();
    // `u32::MAX` is sent as -1, which means no generation.
    let refused = |member_id| Joined { generation: u32::MAX, member_id, ..Joined::default() };
    let input = Input::Join(join);
    let answer = send_to_coordinator(groups, context, group, input, version >= 2, response);
    let joined = match answer.await {
        Some(GroupResponse::Joined(joined)) => joined,
        Some(GroupResponse::Rejected(Rejection::MemberIdRequired(id))) => refused(id),
        _ => refused(own_id),
    };
    response.i32(joined.generation.cast_signed());
    if version >= 7 {
        let has_joined = !joined.leader.is_empty();
        response.nullable_string(has_joined.then_some(&kind));
        response.nullable_string(has_joined.then_some(&joined.protocol));
    } else {
        response.string(&joined.protocol);
    }
    response.string(&joined.leader);
    if version >= 9 {
        response.bool(joined.skips_assignment);
    }
    response.string(&joined.member_id);
    response.array(&joined.members, |response, (member, metadata)| {
        response.string(&member.member_id);
        if version >= 5 {
            response.nullable_string(member.instance_id.as_deref());
        }
        response.bytes(metadata);
        response.tags();
    });
    response.tags();
    Ok(())
}

/// The group and the input of SyncGroup.
pub(crate) fn decode_sync(version: i16, mut request: Reader<'_>) -> Decoded<(&str, Input)> {
    let group = request.string()?;
    let generation = request.i32()?.cast_unsigned();
    let identity = identity(&mut request, version >= 3)?;
    let mut text = || Ok(request.nullable_string()?.unwrap_or_default().to_owned());
    // As in Kafka, null is inconsistent with any group from version 5 on.
    let protocol = if version >= 5 { Some((text()?, text()?)) } else { None };
    let assignments = named_bytes(&mut request)?;
    Ok((group, Input::Sync { identity, generation, protocol, assignments }))
}

/// Handles SyncGroup.
pub(crate) async fn sync(
    groups: &Groups,
    context: &Context,
    request: Reader<'_>,
    response: &mut Writer,
) -> Decoded<()> {
    let version = context.version;
    let (group, input) = decode_sync(version, request)?;
    let stated = if let Input::Sync { protocol, .. } = &input { protocol.clone() } else { None };
    let answer = send_to_coordinator(groups, context, group, input, version >= 1, response);
    let (protocol, assignment) = match answer.await {
        Some(GroupResponse::Synced(assignment)) => (stated, assignment),
        _ => (None, Bytes::new()),
    };
    if version >= 5 {
        let (kind, name) = protocol.unzip();
        response.nullable_string(kind.as_deref());
        response.nullable_string(name.as_deref());
    }
    response.bytes(&assignment);
    response.tags();
    Ok(())
}

/// Handles Heartbeat.
pub(crate) async fn heartbeat(
    groups: &Groups,
    context: &Context,
    mut request: Reader<'_>,
    response: &mut Writer,
) -> Decoded<()> {
    let group = request.string()?;
    let generation = request.i32()?.cast_unsigned();
    let identity = identity(&mut request, context.version >= 3)?;
    let input = Input::Heartbeat { identity, generation };
    send_to_coordinator(groups, context, group, input, context.version >= 1, response).await;
    response.tags();
    Ok(())
}

/// The group and the members of LeaveGroup.
pub(crate) fn decode_leave(
    version: i16,
    mut request: Reader<'_>,
) -> Decoded<(&str, Vec<Identity>)> {
    let group = request.string()?;
    if version < 3 {
        return Ok((group, vec![identity(&mut request, false)?]));
    }
    let members = request.array(|member| {
        let identity = identity(member, true)?;
        let _reason = if version >= 5 { member.nullable_string()? } else { None };
        member.tags().map(|()| identity)
    })?;
    Ok((group, members))
}

/// Handles LeaveGroup.
pub(crate) async fn leave(
    groups: &Groups,
    context: &Context,
    request: Reader<'_>,
    response: &mut Writer,
) -> Decoded<()> {
    let version = context.version;
    let (group, members) = decode_leave(version, request)?;
    let input = Input::Leave(members.clone());
    let answer = send_to_coordinator(groups, context, group, input, version >= 1, response);
    let left = match answer.await {
        Some(GroupResponse::Left(left)) => left,
        _ => Vec::new(),
    };
    if version >= 3 {
        response.array(members.iter().zip(&left), |response, (member, rejection)| {
            response.string(&member.member_id);
            response.nullable_string(member.instance_id.as_deref());
            response.code(rejection.as_ref().map_or(Code::NONE, code));
            response.tags();
        });
        response.tags();
    } else if let [Some(rejection)] = &left[..] {
        // The code of the only member replaces that of the request.
        response.buffer.truncate(response.buffer.len() - size_of::<i16>());
        response.code(code(rejection));
    }
    Ok(())
}

/// Handles ConsumerGroupHeartbeat like a broker at which KIP-848 is disabled. If the API were not
/// announced, librdkafka would look for another coordinator indefinitely, and report nothing.
pub(crate) fn refuse_new_protocol(context: &Context, response: &mut Writer) {
    let message = "Quorate has only the classic protocol for groups: set group.protocol=classic";
    tracing::warn!(client = format!("{:.80}", context.client_id), "Kafka consumer needs KIP-848");
    response.throttle();
    response.outcome(&Err::<(), _>(Failure::new(Code::UNSUPPORTED_VERSION, message)));
    // No member id, epoch, interval or assignment.
    response.nullable_string(None);
    response.i32(0);
    response.i32(0);
    response.i8(-1);
    response.tags();
}
