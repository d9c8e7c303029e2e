//! The audit log: changes of permissions, and administrative and destructive commands, become events
//! of the stream `$audit` in the entry that carries them out.
//!
//! It begins with the first user, and then runs in every mode. A refused command has no event, and
//! neither has a retry. An event never contains a value, a document or a secret.

use core::fmt::Display;

use crate::{
    core::{
        audit::{Record, list, shown},
        command::{Command, Properties, done},
        error::{Error, invalid},
        rows::write_buffer::WriteBuffer,
    },
    lock,
    session::{self, ending},
    transaction,
};
use quorate_proto::{
    NODE_SERVICE,
    auth::v1::{Grant, Namespace, Token},
    command::v1::{
        Done, Origin, Outcome, RecordCall, Refusal, command::Op, limited_deletion,
        outcome::Result as Answer, record_call::Call,
    },
    event::v1::{EraseStreamResponse, StreamLimits},
    group::v1::{ParkedAction, SeekRequest},
    kv::v1::{
        DeleteRangeRequest, DeleteRangeResponse, TxnRequest, TxnResponse, request_op::Request,
        response_op::Response, retention::Limit,
    },
    shard::v1::DefineResponse,
    transaction::v1::{CommitRequest, WriteResponse},
};
use quorate_store::StoreError;
use quorate_types::plant;

/// The record of a command with which an administrator, or that of a resource, is about to end
/// something of another user.
pub(crate) fn intervention(
    buffer: &WriteBuffer<'_>,
    op: &Op,
) -> Result<Option<Record>, StoreError> {
    if let Op::AbortTransaction(it) = op {
        let record =
            || Record::new("AbortTransaction", &it.transaction_id, shown(it.reason.as_bytes()));
        return Ok(transaction::is_intervention(buffer, it)?.then(record));
    }
    let Some(rights) = buffer.rights.as_ref().filter(|it| it.is_administrator()) else {
        return Ok(None);
    };
    let (session, record) = match op {
        Op::CloseSession(it) => {
            let session = ending::closed_by(buffer, it)?;
            (session, Record::new("CloseSession", session.unwrap_or_default(), ""))
        }
        Op::Release(it) => (
            lock::holder(buffer, &it.name, it.fencing_token)?,
            Record::new("Release", &it.name, format_args!("token {}", it.fencing_token)),
        ),
        _ => return Ok(None),
    };
    let user = session::user_of(buffer, session.unwrap_or_default())?;
    Ok(user.filter(|user| *user != rights.actor().user_id).map(|_| record))
}

/// Whether a command removes data and may be audited, so that its event may take more than it frees.
#[must_use]
pub fn is_audited_removal(op: &Op) -> bool {
    let is_range = |it: &DeleteRangeRequest| !it.range_end.is_empty();
    match op {
        Op::DeleteRange(it) => is_range(it),
        Op::RedactEvent(_) | Op::EraseStream(_) => true,
        Op::TrimStream(_) | Op::DeleteStream(_) | Op::SettleParked(_) | Op::DeleteConfig(_) => true,
        Op::DeleteTopic(_) | Op::DeleteRecords(_) | Op::DeleteKafkaGroup(_) => true,
        _ => op.txn().is_some_and(|txn| {
            txn.leaves().any(|op| matches!(op, Request::DeleteRange(it) if is_range(it)))
        }),
    }
}

/// The records of a command that has succeeded. There is no default: each command is listed.
pub(crate) fn records(buffer: &WriteBuffer<'_>, op: &Op, outcome: &Outcome) -> Vec<Record> {
    let Some(answer) = &outcome.result else { return Vec::new() };
    let of = |action, object: &dyn Display, detail: &dyn Display| {
        vec![Record::new(action, object, detail)]
    };
    match op {
        Op::DeleteRange(it) => deletions(Some(it), None, answer),
        Op::Txn(it) => deletions(None, Some(it), answer),
        Op::Write(it) => deletions(None, it.keys.as_deref(), answer),
        Op::CommitTransaction(it) => committed(buffer, it),
        Op::LimitedDeletion(it) => match &it.request {
            Some(limited_deletion::Request::DeleteRange(it)) => deletions(Some(it), None, answer),
            Some(limited_deletion::Request::Txn(it)) => deletions(None, Some(it), answer),
            Some(limited_deletion::Request::Write(it)) => {
                deletions(None, it.keys.as_deref(), answer)
            }
            Some(limited_deletion::Request::CommitTransaction(it)) => committed(buffer, it),
            None => Vec::new(),
        },
        Op::Compact(it) => {
            of("Compact", &it.revision, &if it.coordination { "coordination" } else { "keys" })
        }
        Op::SetRetention(it) => match it.retention.unwrap_or_default().limit {
            Some(Limit::Revisions(count)) => {
                of("SetRetention", &"", &format_args!("{count} revisions"))
            }
            Some(Limit::Age(age)) => of("SetRetention", &"", &age),
            None => of("SetRetention", &"", &"manual"),
        },
        Op::SkipRevisions(it) => of("SkipRevisions", &it.revision, &""),
        Op::BreakLock(it) => of("BreakLock", &it.name, &it.reason),
        Op::SetStreamLimits(it) => of("SetStreamLimits", &it.stream, &limits(it.limits)),
        Op::SetPrefixLimits(it) => of("SetPrefixLimits", &it.prefix, &limits(it.limits)),
        Op::TrimStream(it) => match answer {
            Answer::TrimStream(trim) if trim.trimmed_count > 0 => {
                of("TrimStream", &it.stream, &format_args!("{} events", trim.trimmed_count))
            }
            _ => Vec::new(),
        },
        Op::DeleteStream(it) => of("DeleteStream", &it.stream, &""),
        Op::RedactEvent(it) => {
            of("RedactEvent", &it.stream, &format_args!("version {}", it.version))
        }
        Op::EraseStream(it) => match answer {
            Answer::EraseStream(EraseStreamResponse { erasure: Some(new) }) => {
                let object = if new.erases_name { &new.stream_hash } else { &it.stream };
                of("EraseStream", object, &format_args!("erasure {}", new.erasure_id))
            }
            _ => Vec::new(),
        },
        // Without limits, it is ordinary work of a producer.
        Op::CreateTopic(it) if it.limits.unwrap_or_default() == StreamLimits::default() => {
            Vec::new()
        }
        Op::CreateTopic(it) => of("CreateTopic", &it.name, &limits(it.limits)),
        Op::AlterTopic(it) => of("AlterTopic", &it.name, &limits(it.limits)),
        Op::DeleteTopic(it) => of("DeleteTopic", &it.name, &""),
        Op::DeleteRecords(it) => {
            let start =
                if let Answer::DeleteRecords(done) = answer { done.start_offset } else { 0 };
            let detail = format!("partition {} before offset {start}", it.partition);
            of("DeleteRecords", &it.topic, &detail)
        }
        Op::DeleteKafkaGroup(it) => of("DeleteKafkaGroup", &it.name, &""),
        Op::UpdateGroup(it) => {
            let timeout = it.ack_timeout.map(|timeout| format!("ack timeout {timeout}"));
            let attempts =
                (it.max_attempts > 0).then(|| format!("max attempts {}", it.max_attempts));
            of("UpdateGroup", &it.group, &list([timeout, attempts].iter().flatten()))
        }
        Op::SeekGroup(it) => of("SeekGroup", &it.group, &seek(it, answer)),
        Op::DeleteGroup(it) => of("DeleteGroup", &it.group, &""),
        Op::SettleParked(it) => match answer {
            Answer::SettleParked(parked) if parked.settled_count > 0 => {
                let drops = it.action() == ParkedAction::Drop;
                let action = if drops { "DropParked" } else { "ReplayParked" };
                of(action, &it.group, &format_args!("{} events", parked.settled_count))
            }
            _ => Vec::new(),
        },
        Op::PublishConfig(it) => match (&it.request, answer) {
            (Some(it), Answer::PublishConfig(new)) if !new.unchanged => {
                of("PublishDocument", &it.name, &format_args!("version {}", new.version))
            }
            _ => Vec::new(),
        },
        Op::RollbackConfig(it) => match (&it.request, answer) {
            (Some(it), Answer::RollbackConfig(new)) if !new.unchanged => {
                let detail = format!("version {} restores version {}", new.version, it.version);
                of("RollbackDocument", &it.name, &detail)
            }
            _ => Vec::new(),
        },
        // It is ordinary work if a process or a node drains its own instance.
        Op::SetInstanceState(it) if it.registration_id != 0 || it.service == NODE_SERVICE => {
            Vec::new()
        }
        Op::SetInstanceState(it) => {
            let state = it.state().as_str_name().trim_start_matches("INSTANCE_STATE_");
            let detail = format!("instance {}: {}", it.instance_id, state.to_ascii_lowercase());
            of("SetInstanceState", &it.service, &detail)
        }
        Op::DeleteConfig(it) => of("DeleteDocument", &it.name, &""),
        Op::CreateDefinitions(it) => match (answer, it.members.first().map(|it| &it.definition)) {
            (Answer::CatalogChanged(done), Some(Some(new))) if done.replaced => {
                of("DropDefinition", &new.name, &"replaced")
            }
            _ => Vec::new(),
        },
        Op::DropDefinition(it) => match answer {
            Answer::CatalogChanged(drop) if drop.changed => of("DropDefinition", &it.name, &""),
            _ => Vec::new(),
        },
        Op::RegisterResource(it) => match (&it.resource, answer) {
            (Some(it), Answer::RegisterResource(new)) if new.created => {
                of("RegisterResource", &it.name, &it.resource_id)
            }
            _ => Vec::new(),
        },
        Op::DeleteResource(it) => {
            let count =
                if let Answer::DeleteResource(done) = answer { done.abandoned_count } else { 0 };
            of("DeleteResource", &it.name, &format_args!("{count} branches abandoned"))
        }
        Op::DefineShards(it) => match answer {
            // Each member may send `if_not_exists` when it starts.
            Answer::DefineShards(DefineResponse { set: Some(set), created })
                if *created || !it.if_not_exists =>
            {
                let detail = format!("{} shards on service {}", set.shard_count, set.service);
                of("DefineShards", &set.name, &detail)
            }
            _ => Vec::new(),
        },
        Op::DeleteShards(it) => of("DeleteShards", &it.name, &""),
        Op::PinShard(it) => {
            of("PinShard", &it.name, &format_args!("shard {} to {:?}", it.shard, it.instance_id))
        }

        Op::AddMember(it) => of("AddMember", &member(answer), &it.peer_address),
        Op::RemoveMember(it) => of("RemoveMember", &it.node_id, &""),
        Op::ReplaceMember(it) => {
            of("ReplaceMember", &it.node_id, &format_args!("by node {}", member(answer)))
        }
        Op::PromoteMember(it) => of("PromoteMember", &it.node_id, &""),
        Op::SetPriority(it) => of("SetPriority", &it.node_id, &it.priority),
        Op::SetTimeOffset(it) => of("RepairTime", &"", &format_args!("offset {} ms", it.offset_ms)),
        Op::RecordCall(it) => match &it.call {
            Some(Call::TransferLeadership(it)) => of("TransferLeadership", &it.target_id, &""),
            Some(Call::SaveSnapshot(_)) | None => of("SaveSnapshot", &"", &""),
        },

        // These two have no request id; a retry changes nothing.
        Op::InitAuth(_) | Op::RecoverAdmin(_)
            if buffer.head.auth.version != buffer.entry_number() =>
        {
            Vec::new()
        }
        Op::InitAuth(it) => of("InitAuth", &"admin", &format_args!("mode {}", it.mode().word())),
        Op::RecoverAdmin(_) => of("RecoverAdmin", &"admin", &""),
        Op::SetAuthMode(it) => of("SetAuthMode", &it.mode().word(), &""),
        Op::CreateUser(it) => {
            of("CreateUser", &it.name, &changes(&[&it.roles, &it.identities], &[]))
        }
        Op::UpdateUser(it) => {
            let added = [&it.add_roles, &it.add_identities];
            of("UpdateUser", &it.name, &changes(&added, &[&it.remove_roles, &it.remove_identities]))
        }
        Op::DeleteUser(it) => of("DeleteUser", &it.name, &""),
        Op::CreateToken(it) => of("CreateToken", &it.user, &token(answer)),
        Op::RevokeToken(it) => of("RevokeToken", &it.user, &format_args!("token {}", it.token_id)),
        Op::CreateRole(it) => of("CreateRole", &it.name, &changes::<Grant>(&[&it.grants], &[])),
        Op::UpdateRole(it) => {
            of("UpdateRole", &it.name, &changes(&[&it.add_grants], &[&it.remove_grants]))
        }
        Op::DeleteRole(it) => of("DeleteRole", &it.name, &""),
        Op::CreateNamespace(it) => of("CreateNamespace", &it.name, &quotas(answer)),
        Op::UpdateNamespace(it) => of("UpdateNamespace", &it.name, &quotas(answer)),
        Op::DeleteNamespace(it) => of("DeleteNamespace", &it.name, &""),

        Op::Put(_)
        | Op::PutBatch(_)
        | Op::OpenSession(_)
        | Op::CloseSession(_)
        | Op::Acquire(_)
        | Op::Release(_)
        | Op::Proclaim(_)
        | Op::CancelAcquire(_)
        | Op::Register(_)
        | Op::Deregister(_)
        | Op::SetInstanceHealth(_)
        | Op::ReportProbe(_)
        | Op::Append(_)
        | Op::InitProducer(_)
        | Op::Produce(_)
        | Op::SaveKafkaGroup(_)
        | Op::CommitOffsets(_)
        | Op::CreateGroup(_)
        | Op::Fetch(_)
        | Op::Settle(_)
        | Op::Extend(_)
        | Op::AbortTransaction(_)
        | Op::FinishBranches(_)
        | Op::ReportScan(_)
        | Op::JoinShards(_)
        | Op::ReportShards(_)
        | Op::CreateDefinition(_)
        | Op::PauseQuery(_)
        | Op::ResumeQuery(_)
        | Op::AssignQueries(_)
        | Op::CommitQuery(_)
        | Op::Join(_)
        | Op::RetireMembers(_)
        | Op::ReportPurge(_)
        | Op::ExpireSessions(_)
        | Op::CheckpointSessions(_)
        | Op::AdvanceTime(_)
        | Op::FoundCluster(_)
        | Op::RaiseStateFormat(_)
        | Op::TestCommand(_)
        | Op::RegisterMember(_) => Vec::new(),
    }
}

fn limits(limits: Option<StreamLimits>) -> String {
    let limits = limits.unwrap_or_default();
    let age = limits.max_age.map(|age| format!("max age {age}"));
    let count = limits.max_count.map(|count| format!("max count {count}"));
    let bytes = limits.max_bytes.map(|bytes| format!("max bytes {bytes}"));
    let compact = limits.compact.map(|compact| format!("compact {compact}"));
    let lag = limits.compaction_lag.map(|lag| format!("compaction lag {lag}"));
    let tombstones = limits.tombstone_age.map(|age| format!("tombstone age {age}"));
    list([age, count, bytes, compact, lag, tombstones].iter().flatten())
}

fn seek(request: &SeekRequest, answer: &Answer) -> String {
    let to = match (request.from_time, request.from_end, request.from) {
        (Some(time), ..) => time.to_string(),
        (None, true, _) => "the end".to_owned(),
        (None, false, 0) => "the start".to_owned(),
        (None, false, from) => from.to_string(),
    };
    let parked = if let Answer::SeekGroup(done) = answer { done.dropped_parked_count } else { 0 };
    format!("to {to}, {parked} parked events dropped")
}

/// One record for each range in which keys were deleted. A single key is ordinary work.
fn deletions(
    deletion: Option<&DeleteRangeRequest>,
    txn: Option<&TxnRequest>,
    answer: &Answer,
) -> Vec<Record> {
    plant!(DeletionNotAudited => let txn = None);
    let mut records = Vec::new();
    match (deletion, txn, answer) {
        (Some(request), _, Answer::DeleteRange(done)) => records.extend(deleted(request, done)),
        (_, Some(txn), Answer::Txn(done)) => add_deletions(txn, done, &mut records),
        (_, Some(txn), Answer::Write(WriteResponse { keys: Some(done), .. })) => {
            add_deletions(txn, done, &mut records);
        }
        _ => {}
    }
    records
}

/// The same for the commit of a transaction. Only its first attempt has changed keys.
fn committed(buffer: &WriteBuffer<'_>, commit: &CommitRequest) -> Vec<Record> {
    let mut records = Vec::new();
    if let (Some(txn), Some(done)) = (&commit.keys, &buffer.committed_keys) {
        add_deletions(txn, done, &mut records);
    }
    records
}

fn add_deletions(txn: &TxnRequest, response: &TxnResponse, records: &mut Vec<Record>) {
    let ops = if response.succeeded { &txn.success } else { &txn.failure };
    for (op, done) in ops.iter().zip(&response.responses) {
        match (&op.request, &done.response) {
            (Some(Request::DeleteRange(op)), Some(Response::DeleteRange(done))) => {
                records.extend(deleted(op, done));
            }
            (Some(Request::Txn(op)), Some(Response::Txn(done))) => add_deletions(op, done, records),
            _ => {}
        }
    }
}

fn deleted(request: &DeleteRangeRequest, response: &DeleteRangeResponse) -> Option<Record> {
    (response.deleted > 0 && !request.range_end.is_empty()).then(|| {
        let detail = format!("{} keys before \"{}\"", response.deleted, shown(&request.range_end));
        Record::new("DeleteRange", shown(&request.key), detail)
    })
}

fn changes<T: Display>(added: &[&Vec<T>], removed: &[&Vec<T>]) -> String {
    let removed = removed.iter().copied().flatten().map(|item| format!("-{item}"));
    list(removed.chain(added.iter().copied().flatten().map(|item| format!("+{item}"))))
}

fn member(answer: &Answer) -> u64 {
    let member = match answer {
        Answer::AddMember(it) => it.member.as_ref(),
        Answer::ReplaceMember(it) => it.member.as_ref(),
        _ => None,
    };
    member.map_or(0, |member| member.node_id)
}

fn token(answer: &Answer) -> String {
    let Answer::CreateToken(created) = answer else { return String::new() };
    let Token { token_id, expire_time, .. } = created.token.clone().unwrap_or_default();
    format!("token {token_id} until {}", expire_time.unwrap_or_default())
}

fn quotas(answer: &Answer) -> String {
    let namespace: Option<&Namespace> = match answer {
        Answer::CreateNamespace(it) => it.namespace.as_ref(),
        Answer::UpdateNamespace(it) => it.namespace.as_ref(),
        _ => None,
    };
    let it = namespace.and_then(|namespace| namespace.quotas).unwrap_or_default();
    let (bytes, keys, sessions) = (it.bytes(), it.keys(), it.sessions());
    format!("{bytes} bytes, {keys} keys, {sessions} sessions, {} writes/s", it.writes_per_second())
}

/// Its only effect is its event.
impl Command for RecordCall {
    fn properties(&self) -> Properties<'_> {
        Properties::INTERNAL
    }

    fn check(&self) -> Result<(), Refusal> {
        self.call.map(drop).ok_or_else(|| invalid("`call` is missing"))
    }

    fn apply(&self, _: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        done(Done {})
    }
}
