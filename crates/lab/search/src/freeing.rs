//! Checks the commands that no quota or rate may refuse: deletions, releases, renewals,
//! acknowledgements and aborts.
//!
//! Beyond its rate, a node proposes such a command only if `View::frees` is true. So it must be true
//! for each of them at times, and false once the command has done its work.

use std::{collections::BTreeMap, sync::Arc};

use prost::Message as _;
use uuid::Uuid;

use crate::{
    log::Step,
    member::{Error, Member},
    requests::{NAMES, TENANTS, operation_of, token_hash},
};
use quorate_proto::{
    AUDIT_STREAM, NODE_SERVICE,
    auth::v1::{CreateNamespaceRequest, InitRequest, Mode, Quotas, Secret, UpdateNamespaceRequest},
    command::v1::{Command, Reason, command::Op, outcome},
    discovery::v1::RegisterRequest,
    event::v1::{
        AppendRequest, Event, SetPrefixLimitsRequest, SetTopicDefaultsRequest, StreamLimits,
    },
    group::v1::{CreateRequest, ExtendRequest, Extension, FetchRequest, Group},
    kafka::v1::{
        self as kafka, CommitOffsetsRequest, DeleteOffsetsRequest, Offset, SaveGroupRequest,
        TopicPartition,
    },
    kv::v1::{DeleteRangeRequest, PutRequest, RequestOp, TxnRequest, request_op::Request},
    session::v1::OpenSessionRequest,
    transaction::v1::{
        Branch, BranchId, CommitRequest, FinishRequest, FinishedBranches, RegisterResourceRequest,
        Resource,
    },
};
use quorate_state_machine::{COMMAND_VERSION, Head, policy, validate};

/// How many of each command of a log are tried above the quotas.
const TRIALS_MAX: u32 = 2;

/// For each command, how often it has freed something although its namespace was above all quotas.
pub type Freed = BTreeMap<&'static str, u32>;

/// Tries the command of a step on a copy of the state in which the tenants are above all quotas.
pub(crate) fn check(member: &Member, step: &Step, freed: &mut Freed) -> Result<(), Error> {
    let command = step.decode_command();
    let Some(op) = command.op.as_ref().filter(|op| policy(op).rate.spares_freeing()) else {
        return Ok(());
    };
    let count = freed.entry(&operation_of(op).name).or_default();
    let frees = |member: &Member| -> Result<bool, Error> {
        let view = member.view();
        let rights = Arc::new(
            view.rights_of_caller(command.actor.unwrap_or_default(), command.jwt.as_ref())?,
        );
        Ok(view.frees(op, rights, member.machine.head().time)?)
    };
    let solo = NAMES[TENANTS.len()].as_bytes();
    let is_outside = step.command.windows(solo.len()).any(|part| part == solo);
    let is_skipped = *count >= TRIALS_MAX || is_outside;
    if is_skipped || validate(op).is_err() || !frees(member)? {
        return Ok(());
    }
    let mut member = above_quotas(member)?;
    // With a request id, it might only get the outcome of an earlier command.
    let mut bare = op.clone();
    bare.request_id_mut().into_iter().for_each(String::clear);
    let bare = Command { op: Some(bare), ..command.clone() };
    let step = Step { command: bare.encode_to_vec().into(), ..Step::default() };
    let (_, applied) = member.follow(&step)?;
    match step.result(&applied) {
        Some(outcome::Result::Refusal(refusal)) if refusal.reason() == Reason::QuotaExceeded => {
            let adds = match op {
                // Without a group, it creates one.
                Op::CommitOffsets(commit) => commit.generation.is_none(),
                // The audit share refuses that of an empty event, and that of another user's transaction.
                Op::RedactEvent(_) | Op::AbortTransaction(_) => {
                    refusal.metadata["quota"] == "audit"
                }
                _ => false,
            };
            if adds { Ok(()) } else { Err(refusal.message.clone().into()) }
        }
        Some(outcome::Result::Refusal(_)) => Ok(()),
        _ if !may_free_again(op) && frees(&member)? => {
            Err("each repetition changes the state, so no rate would limit it".into())
        }
        _ => {
            *count += 1;
            Ok(())
        }
    }
}

/// Commands to follow `head` that extend a delivery, finish a branch, delete a key in a transaction,
/// register a node and delete an offset and a rule, set a default
/// of topics and join a group of Kafka's clients, which random ones seldom do.
pub(crate) fn rare_commands(head: &Head, cluster: Uuid) -> [Op; 17] {
    let name = || format!("{}/last", TENANTS[0]);
    let index = head.index.value();
    let events = vec![Event { r#type: "a".to_owned(), ..Event::default() }];
    let group = Some(Group { name: name(), stream: name(), ..Group::default() });
    let extension = Extension { position: head.position.value() + 1, delivery_id: index + 3 };
    let resource = Some(Resource { name: name(), resource_id: cluster.to_string() });
    let transaction_id = format!("{}-{:x}-1", cluster.simple(), index + 5);
    let branches = vec![Branch { resource: resource.clone(), ..Branch::default() }];
    let ids = vec![BranchId { transaction_id: transaction_id.clone(), number: 0 }];
    let deletion = DeleteRangeRequest { key: name().into(), ..Default::default() };
    let success = vec![RequestOp { request: Some(Request::DeleteRange(deletion)) }];
    let service = NODE_SERVICE.to_owned();
    let address = "127.0.0.1:1".to_owned();
    let offsets = vec![Offset { topic: name(), ..Offset::default() }];
    let partitions = vec![TopicPartition { topic: name(), partition: 0 }];
    let settings = [("num.partitions".to_owned(), "2".to_owned())].into();
    let members = vec![kafka::Member::default()];
    let joined = kafka::Group { name: "joined".to_owned(), members, ..Default::default() };
    let limit_prefix = |count| {
        let limits = Some(StreamLimits { max_count: Some(count), ..StreamLimits::default() });
        SetPrefixLimitsRequest { prefix: name(), limits, ..Default::default() }.into()
    };
    [
        AppendRequest { stream: name(), events, ..Default::default() }.into(),
        CreateRequest { group, ..Default::default() }.into(),
        FetchRequest { group: name(), consumer: name(), max: 1, ..Default::default() }.into(),
        ExtendRequest { group: name(), extensions: vec![extension] }.into(),
        OpenSessionRequest::default().into(),
        RegisterResourceRequest { resource: resource.clone() }.into(),
        CommitRequest { transaction_id, branches, ..Default::default() }.into(),
        FinishRequest { resources: vec![FinishedBranches { resource, branches: ids }] }.into(),
        PutRequest { key: name().into(), ..Default::default() }.into(),
        TxnRequest { success, ..Default::default() }.into(),
        RegisterRequest { service, address, ..Default::default() }.into(),
        CommitOffsetsRequest { group: name(), offsets, ..Default::default() }.into(),
        DeleteOffsetsRequest { group: name(), partitions, ..Default::default() }.into(),
        limit_prefix(9),
        limit_prefix(0),
        SetTopicDefaultsRequest { settings, ..Default::default() }.into(),
        SaveGroupRequest { group: Some(joined), ..Default::default() }.into(),
    ]
}

/// Renewals move a time. The others may find more to do: the next holder or page, a stream with the
/// name of the topic, the other branch.
fn may_free_again(op: &Op) -> bool {
    match op {
        Op::Extend(_) | Op::CommitOffsets(_) | Op::BreakLock(_) | Op::SettleParked(_) => true,
        Op::DeleteTopic(_) | Op::Txn(_) | Op::Write(_) | Op::LimitedDeletion(_) => true,
        // An administrator finds the lease of the next user.
        Op::CloseSession(request) => request.lease_id != 0,
        // The command finds its own event there.
        _ => policy(op).subject == AUDIT_STREAM.as_bytes(),
    }
}

fn above_quotas(member: &Member) -> Result<Member, Error> {
    let mut member = member.fork()?;
    let secret = Some(Secret { sha256: token_hash(0).into(), scram: None });
    let mut ops =
        vec![Op::InitAuth(InitRequest { secret, mode: Mode::Off.into(), ..Default::default() })];
    let one = Some(1);
    let quotas = Some(Quotas {
        bytes: one,
        keys: one,
        sessions: one,
        writes_per_second: one,
        ..Quotas::default()
    });
    for name in TENANTS.map(str::to_owned) {
        let creation = CreateNamespaceRequest { name: name.clone(), ..Default::default() };
        ops.push(creation.into());
        ops.push(UpdateNamespaceRequest { name, quotas, ..Default::default() }.into());
    }
    // Commands that find their object are refused.
    for op in ops {
        let command = Command { version: COMMAND_VERSION, op: Some(op), ..Command::default() };
        member.follow(&Step { command: command.encode_to_vec().into(), ..Step::default() })?;
    }
    Ok(member)
}
