//! How many audit events a command must have.

use super::model::READABLE;
use quorate_proto::{
    NODE_SERVICE,
    command::v1::{command::Op, outcome::Result as Done},
    event::v1::DescribeStreamRequest,
    group::v1::{DescribeRequest, SeekRequest, UpdateRequest},
    kv::v1::{TxnRequest, TxnResponse, request_op::Request, response_op::Response},
};
use quorate_state_machine::{View, catch_refusal};

/// What readers see of the thing that a command sets, if it can succeed without a change. It needs
/// its event only if this changes.
pub(super) fn setting(op: &Op, view: &View) -> Option<String> {
    let head = view.head().expect(READABLE);
    Some(match op {
        Op::SetAuthMode(_) => format!("{:?}", head.auth.mode),
        Op::SetTimeOffset(_) => format!("{:?}", head.time_offset),
        Op::Compact(_) | Op::SkipRevisions(_) => format!("{:?}", (head.compact_revision, head.kv)),
        Op::SetRetention(_) => format!("{:?}", view.retention().expect(READABLE).retention),
        Op::UpdateUser(_) => format!("{:?}", view.users(&Default::default())),
        Op::UpdateRole(_) => format!("{:?}", view.roles(&Default::default())),
        Op::UpdateNamespace(_) => {
            let all = view.namespaces(&Default::default()).expect(READABLE).namespaces;
            format!("{:?}", Vec::from_iter(all.iter().map(|namespace| namespace.quotas)))
        }
        Op::RemoveMember(_) | Op::ReplaceMember(_) | Op::PromoteMember(_) | Op::SetPriority(_) => {
            format!("{:?}", Vec::from_iter(view.roster().expect(READABLE).members()))
        }
        Op::SetInstanceState(_) => format!("{:?}", view.instances()),
        Op::SetPrefixLimits(_) => format!("{:?}", view.prefix_limits(&Default::default())),
        Op::SetStreamLimits(set) => {
            let request =
                DescribeStreamRequest { stream: set.stream.clone(), ..Default::default() };
            let found = catch_refusal(view.describe_stream(&request)).expect(READABLE);
            format!("{:?}", found.ok().and_then(|found| found.stream?.limits))
        }
        Op::UpdateGroup(UpdateRequest { group, .. }) | Op::SeekGroup(SeekRequest { group, .. }) => {
            let request = DescribeRequest { group: group.clone(), ..Default::default() };
            format!("{:?}", catch_refusal(view.describe_group(&request)).expect(READABLE))
        }
        _ => return None,
    })
}

/// The number of events of a command that took effect. `intervenes` is whether an administrator ends
/// a session or a grant of another user, or anyone its transaction.
pub(super) fn events_of(op: &Op, done: &Done, intervenes: bool) -> usize {
    usize::from(match (op, done) {
        (Op::Txn(txn), Done::Txn(done)) => return deletions(txn, done),
        (Op::Write(write), Done::Write(done)) => {
            return write.keys.iter().zip(&done.keys).map(|(txn, done)| deletions(txn, done)).sum();
        }
        (_, Done::RegisterResource(done)) => done.created,
        (Op::DeleteRange(delete), Done::DeleteRange(done)) => {
            !delete.range_end.is_empty() && done.deleted > 0
        }
        (_, Done::TrimStream(done)) => done.trimmed_count > 0,
        (_, Done::SettleParked(done)) => done.settled_count > 0,
        (_, Done::PublishConfig(done)) => !done.unchanged,
        (_, Done::RollbackConfig(done)) => !done.unchanged,
        (Op::SetInstanceState(request), _) => {
            request.registration_id == 0 && request.service != NODE_SERVICE
        }
        (Op::CreateDefinitions(_), Done::CatalogChanged(done)) => done.replaced,
        (Op::DropDefinition(_), Done::CatalogChanged(done)) => done.changed,
        (Op::CloseSession(_) | Op::Release(_) | Op::AbortTransaction(_), _) => intervenes,
        _ => matches!(
            op,
            Op::Compact(_)
                | Op::SetRetention(_)
                | Op::SkipRevisions(_)
                | Op::BreakLock(_)
                | Op::SetStreamLimits(_)
                | Op::DeleteStream(_)
                | Op::SetPrefixLimits(_)
                | Op::UpdateGroup(_)
                | Op::SeekGroup(_)
                | Op::DeleteGroup(_)
                | Op::DeleteConfig(_)
                | Op::DeleteResource(_)
                | Op::AddMember(_)
                | Op::RemoveMember(_)
                | Op::ReplaceMember(_)
                | Op::PromoteMember(_)
                | Op::SetPriority(_)
                | Op::SetTimeOffset(_)
                | Op::RecordCall(_)
                | Op::ForgetArchive(_)
                | Op::InitAuth(_)
                | Op::RecoverAdmin(_)
                | Op::SetAuthMode(_)
                | Op::CreateUser(_)
                | Op::UpdateUser(_)
                | Op::DeleteUser(_)
                | Op::CreateToken(_)
                | Op::RevokeToken(_)
                | Op::CreateRole(_)
                | Op::UpdateRole(_)
                | Op::DeleteRole(_)
                | Op::CreateNamespace(_)
                | Op::UpdateNamespace(_)
                | Op::DeleteNamespace(_)
        ),
    })
}

/// The deletions of ranges that have found a key, at any depth.
fn deletions(txn: &TxnRequest, done: &TxnResponse) -> usize {
    let branch = if done.succeeded { &txn.success } else { &txn.failure };
    let parts = branch.iter().zip(&done.responses).map(|(a, b)| (&a.request, &b.response));
    let counts = parts.map(|part| match part {
        (Some(Request::DeleteRange(delete)), Some(Response::DeleteRange(done))) => {
            usize::from(!delete.range_end.is_empty() && done.deleted > 0)
        }
        (Some(Request::Txn(txn)), Some(Response::Txn(done))) => deletions(txn, done),
        _ => 0,
    });
    counts.sum()
}
