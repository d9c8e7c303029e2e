//! FindCoordinator, DescribeGroups, ListGroups and DeleteGroups.

use std::collections::BTreeMap;

use super::driver::Groups;
use crate::{
    codec::{Decoded, Reader, Writer},
    context::Context,
    errors::{Code, Failure},
    metadata::cluster,
};
use quorate_api::{Refusal, kafka::GroupSummary};
use quorate_proto::{
    command::v1::command::Op,
    kafka::v1::{DeleteGroupRequest, Group},
};

/// Once a response has this many bytes, the client must ask again for the other groups.
const DESCRIBED_BYTES_MAX: usize = 4 << 20;

/// The state of a group that does not exist.
const DEAD: &str = "Dead";
/// The type of a key of FindCoordinator that names a group.
const GROUP_KEY: i8 = 0;

/// The id, the host and the port of the coordinator.
async fn coordinator(context: &Context, key_type: i8) -> Result<(i32, String, i32), Failure> {
    if key_type != GROUP_KEY {
        // Only at this code do both Java and librdkafka give up at once and print the message. Java
        // drops it at TRANSACTIONAL_ID_AUTHORIZATION_FAILED, and librdkafka retries at the others.
        let message = "Quorate has no Kafka transactions or share groups: unset transactional.id";
        return Err(Failure::new(Code::CLUSTER_AUTHORIZATION_FAILED, message));
    }
    let found = cluster(context)
        .await
        .map_err(|refusal| Failure::new(Code::of_coordinator(&refusal), refusal.message));
    let leader = found?.leader.map(|leader| (leader.id, leader.host, leader.port));
    leader.ok_or_else(|| Failure::new(Code::COORDINATOR_NOT_AVAILABLE, "there is no leader now"))
}

/// The type of the keys, and the keys. Versions below 4 have one.
pub(crate) fn decode_find(version: i16, mut request: Reader<'_>) -> Decoded<(i8, Vec<&str>)> {
    if version >= 4 {
        return Ok((request.i8()?, request.array(Reader::string)?));
    }
    let key = request.string()?;
    Ok((if version >= 1 { request.i8()? } else { GROUP_KEY }, vec![key]))
}

/// Handles FindCoordinator. All groups have the same one.
pub(crate) async fn find(
    context: &Context,
    request: Reader<'_>,
    response: &mut Writer,
) -> Decoded<()> {
    let version = context.version;
    let (key_type, keys) = decode_find(version, request)?;
    let found = coordinator(context, key_type).await;
    // Most clients drop the message, so only the node's log tells their users the cause.
    if key_type != GROUP_KEY
        && let Err(failure) = &found
    {
        response.refuse("", failure.code, &failure.message);
    }
    let write_node = |response: &mut Writer| {
        let (id, host, port) =
            found.as_ref().map_or((-1, "", -1), |(id, host, port)| (*id, host.as_str(), *port));
        response.i32(id);
        response.string(host);
        response.i32(port);
    };
    if version >= 1 {
        response.throttle();
    }
    if version >= 4 {
        response.array(keys, |response, key| {
            response.string(key);
            write_node(response);
            response.outcome(&found);
            response.tags();
        });
    } else {
        if version >= 1 {
            response.outcome(&found);
        } else {
            response.code(found.as_ref().map_or_else(|failure| failure.code, |_| Code::NONE));
        }
        write_node(response);
    }
    response.tags();
    Ok(())
}

const fn state(is_rebalancing: bool, has_members: bool, assigned: bool) -> &'static str {
    match (is_rebalancing, has_members, assigned) {
        (true, _, _) => "PreparingRebalance",
        (false, false, _) => "Empty",
        (false, true, false) => "CompletingRebalance",
        (false, true, true) => "Stable",
    }
}

/// The state of a group, and its stored generation.
async fn load(
    groups: &Groups,
    context: &Context,
    name: &str,
) -> Result<(&'static str, Group), Code> {
    let refused = |refusal| Code::of_coordinator(&refusal);
    let name = context.group(name)?;
    let call = context.call().map_err(refused)?;
    let stored = context.api.kafka().group(&name, &call).await.map_err(refused)?;
    Ok(match (stored, groups.is_rebalancing(&name)?) {
        (None, false) => (DEAD, Group::default()),
        (stored, is_rebalancing) => {
            let (group, _) = stored.unwrap_or_default();
            (state(is_rebalancing, !group.members.is_empty(), group.assigned), group)
        }
    })
}

/// Handles DescribeGroups.
pub(crate) async fn describe(
    groups: &Groups,
    context: &Context,
    mut request: Reader<'_>,
    response: &mut Writer,
) -> Decoded<()> {
    let version = context.version;
    let names = request.array(Reader::string)?;
    if version >= 1 {
        response.throttle();
    }
    response.count(names.len());
    for name in names {
        let loaded = if response.buffer.len() < DESCRIBED_BYTES_MAX {
            load(groups, context, name).await
        } else {
            Err(Code::COORDINATOR_LOAD_IN_PROGRESS)
        };
        // A missing group is an error only from version 6 on (KIP-1043).
        if version >= 6 && matches!(loaded, Ok((DEAD, _))) {
            let message = format!("there is no group {name:?}: list the groups to see their names");
            response.outcome(&Err::<(), _>(Failure::new(Code::GROUP_ID_NOT_FOUND, message)));
        } else {
            response.code(loaded.as_ref().err().copied().unwrap_or(Code::NONE));
            if version >= 6 {
                response.nullable_string(None);
            }
        }
        let (state, group) = loaded.unwrap_or_default();
        for text in [name, state, group.protocol_type.as_str(), group.protocol.as_str()] {
            response.string(text);
        }
        response.array(&group.members, |response, member| {
            response.string(&member.member_id);
            if version >= 4 {
                response.nullable_string(member.instance_id.as_deref());
            }
            response.string(&member.client_id);
            response.string(&member.client_host);
            response.bytes(&member.metadata);
            response.bytes(&member.assignment);
            response.tags();
        });
        if version >= 3 {
            // The authorized operations are not reported.
            response.i32(i32::MIN);
        }
        response.tags();
    }
    response.tags();
    Ok(())
}

/// Clients join the lists of all brokers, so only the coordinator has one.
async fn listed(context: &Context) -> Result<Vec<GroupSummary>, Code> {
    let refused = |refusal| Code::of_coordinator(&refusal);
    let call = context.call().map_err(refused)?;
    match context.api.kafka().coordinator_term() {
        Some(_) => context.api.kafka().groups(&call).await.map_err(refused),
        None if context.api.knows_leader() => Ok(Vec::new()),
        None => Err(Code::COORDINATOR_NOT_AVAILABLE),
    }
}

/// Handles ListGroups.
pub(crate) async fn list(
    groups: &Groups,
    context: &Context,
    mut request: Reader<'_>,
    response: &mut Writer,
) -> Decoded<()> {
    let version = context.version;
    let states = if version >= 4 { request.array(Reader::string)? } else { Vec::new() };
    let types = if version >= 5 { request.array(Reader::string)? } else { Vec::new() };
    let passes = |filter: &[&str], value: &str| {
        filter.is_empty() || filter.iter().any(|wanted| wanted.eq_ignore_ascii_case(value))
    };
    let listed = listed(context).await;
    let mut shown = Vec::new();
    let mut matches_by_state = BTreeMap::new();
    for group in listed.iter().flatten() {
        let is_rebalancing = groups.is_rebalancing(&group.name).unwrap_or(false);
        let state = state(is_rebalancing, group.has_members, group.assigned);
        // The filters may be long, so each state is matched once.
        let matches_filters = || passes(&states, state) && passes(&types, "classic");
        if *matches_by_state.entry(state).or_insert_with(matches_filters) {
            shown.extend(context.visible_name(&group.name).map(|name| (name, group, state)));
        }
    }
    if version >= 1 {
        response.throttle();
    }
    response.code(listed.as_ref().err().copied().unwrap_or(Code::NONE));
    response.array(shown, |response, (name, group, state)| {
        response.string(name);
        response.string(&group.protocol_type);
        if version >= 4 {
            response.string(state);
        }
        if version >= 5 {
            response.string("classic");
        }
        response.tags();
    });
    response.tags();
    Ok(())
}

async fn delete_one(context: &Context, name: &str) -> Result<(), Failure> {
    let refused = |refusal: Refusal| Failure::new(Code::of_group(&refusal), refusal.message);
    let name = context.group(name).map_err(|code| Failure::new(code, "illegal name of a group"))?;
    let request = DeleteGroupRequest { name, request_id: String::new() };
    let op = Op::DeleteKafkaGroup(request);
    let call = context.call().map_err(refused)?;
    context.api.execute_retried(op, call).await.map(drop).map_err(refused)
}

/// Handles DeleteGroups.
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
        if context.version >= 3 {
            response.outcome(&deleted);
        } else {
            response.code(deleted.map_or_else(|failure| failure.code, |()| Code::NONE));
        }
        response.tags();
    }
    response.tags();
    Ok(())
}
