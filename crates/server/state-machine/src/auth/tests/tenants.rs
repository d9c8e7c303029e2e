//! A cluster with the tenants `shop` and `bank`, and short forms of their commands.

use super::secret;
use crate::{
    MachineConfig, Shares, View,
    testing::{Decided as _, Harness},
};
use quorate_proto::{
    AUDIT_STREAM,
    auth::v1::{CreateRoleRequest, Grant, Quotas},
    command::v1::{FoundCluster, ReportPurge, command::Op, outcome::Result as Answer},
    event::v1::*,
    session::v1::OpenSessionRequest,
    transaction::v1::*,
};
use quorate_raft::{Membership, Payload};
use quorate_types::{NodeId, SessionId, TransactionId};

/// A command with these fields, and defaults for the rest.
macro_rules! op {
    ($($request:ident)::+ { $($field:ident: $value:expr),* $(,)? }) => {{
        let mut request = <$($request)::+>::default();
        $(set(&mut request.$field, $value);)*
        Op::from(request)
    }};
}
pub(super) use op;

pub(super) fn set<T>(field: &mut T, value: impl Into<T>) {
    *field = value.into();
}

pub(super) fn uuid(number: u128) -> String {
    uuid::Uuid::from_u128(number).to_string()
}

/// Three members. The users `shop/app` and `bank/app` administer their namespaces.
pub(super) fn cluster_with(shares: Shares) -> Harness {
    let mut h = Harness::with(MachineConfig { shares, kept_decisions: 8, ..Default::default() });
    let voters = [1, 2, 3].map(NodeId::new).into();
    h.apply_payload(Payload::Membership(Membership { voters, ..Default::default() }));
    h.ok(op!(FoundCluster { cluster_id: uuid(1), state_format: crate::FEATURE_LEVEL }));
    h.enforce();
    h.tenant("shop", "admin", Quotas::default());
    h.tenant("bank", "admin", Quotas::default());
    h
}

pub(super) fn cluster() -> Harness {
    cluster_with(Shares::default())
}

/// Adds a user outside of all namespaces, whose role and token have its name.
pub(super) fn add_user(h: &mut Harness, name: &str, grants: &[Grant]) {
    h.log_in("admin").ok(op!(CreateRoleRequest { name: name, grants: grants }));
    h.ok(super::create_user(name, name));
    h.ok(super::create_token(name, name));
}

pub(super) fn view_of(h: &Harness, token: &str) -> View {
    let rights = h.view().rights_of_token(&secret(token).unwrap().sha256).unwrap();
    h.view().for_viewer(rights.into())
}

#[track_caller]
pub(super) fn answer(h: &mut Harness, op: Op) -> Answer {
    let answer = h.outcome(op).result.unwrap();
    assert!(!matches!(answer, Answer::Refusal(_)), "{answer:?}");
    answer
}

/// Applies an entry at each timer of the next milliseconds.
pub(super) fn wait(h: &mut Harness, ms: u64) {
    let end = h.now_ms + ms;
    while let Some(due) = h.machine.next_timer().filter(|due| due.as_millis() <= end) {
        h.now_ms = h.now_ms.max(due.as_millis());
        h.apply_payload(Payload::Noop);
    }
    h.now_ms = end;
}

/// Lets the erasures remove their rows, and all members purge. Returns whether a purge was due.
pub(super) fn purge(h: &mut Harness) -> bool {
    wait(h, 2_000);
    let (actor, due) = (h.actor.take(), h.view().purge_due(1).unwrap());
    for (node_id, purge) in (1..=3_u64).filter_map(|node_id| Some((node_id, due?))) {
        h.ok(op!(ReportPurge { node_id: node_id, purge: purge }));
    }
    h.actor = actor;
    due.is_some()
}

/// The data of all audit events that are kept.
pub(super) fn audit_log(h: &Harness) -> Vec<String> {
    let first = h.view().stream_bounds(AUDIT_STREAM).unwrap().first;
    let events = h.view().events(AUDIT_STREAM, first, 1_000, 1 << 20).unwrap();
    let text = |event: RecordedEvent| String::from_utf8(event.data.unwrap().into()).unwrap();
    events.into_iter().map(text).collect()
}

pub(super) fn append(stream: &str) -> Op {
    let event = Event { r#type: "T".into(), data: Some("data".into()), ..Event::default() };
    op!(AppendRequest { stream: stream, events: [event] })
}

pub(super) fn delete_stream(stream: &str) -> Op {
    op!(DeleteStreamRequest { stream: stream })
}

pub(super) fn erase(stream: &str) -> Op {
    op!(EraseStreamRequest { stream: stream })
}

pub(super) fn max_count(count: u64) -> StreamLimits {
    StreamLimits { max_count: Some(count), ..Default::default() }
}

pub(super) fn limit(stream: &str, count: u64) -> Op {
    op!(SetStreamLimitsRequest { stream: stream, limits: max_count(count) })
}

/// Creates, deletes and erases a stream. Returns the erasure's id.
#[track_caller]
pub(super) fn erase_new(h: &mut Harness, stream: &str) -> u64 {
    h.ok(append(stream));
    h.ok(delete_stream(stream));
    let Answer::EraseStream(started) = answer(h, erase(stream)) else { panic!("not started") };
    started.erasure.unwrap().erasure_id
}

/// Opens a session, and returns its transaction 0.
pub(super) fn begin(h: &mut Harness) -> TransactionId {
    h.ok(OpenSessionRequest::default().into());
    let cluster = h.view().cluster_id().unwrap().unwrap();
    TransactionId { cluster, session: SessionId::new(h.index().value()), number: 0 }
}

pub(super) fn resource(name: &str, database: u128) -> Resource {
    Resource { name: name.into(), resource_id: uuid(database) }
}

pub(super) fn register(resource: &Resource) -> Op {
    op!(RegisterResourceRequest { resource: resource.clone() })
}

pub(super) fn commit(id: TransactionId, resources: &[&Resource]) -> Op {
    let branch = |(resource, number): (&&Resource, u32)| Branch {
        resource: Some((*resource).clone()),
        number,
        finished: false,
    };
    let branches = Vec::from_iter(resources.iter().zip(0..).map(branch));
    op!(CommitRequest { transaction_id: id.to_string(), branches: branches })
}

/// The cause of a commit's abort; empty if it commits.
pub(super) fn cause(h: &mut Harness, commit: Op) -> String {
    let Answer::CommitTransaction(done) = answer(h, commit) else { panic!("not decided") };
    done.transaction.unwrap().cause
}

pub(super) fn abort(id: TransactionId, resource: &str) -> Op {
    op!(AbortRequest { transaction_id: id.to_string(), resource: resource })
}

pub(super) fn branch(id: TransactionId) -> BranchId {
    BranchId { transaction_id: id.to_string(), number: 0 }
}

/// The state of a transaction for an administrator.
pub(super) fn state_of(h: &Harness, id: TransactionId) -> State {
    let request = DescribeRequest { transaction_id: id.to_string(), stale: false };
    h.view().transaction_description(&request).decided().unwrap().transaction.unwrap().state()
}
