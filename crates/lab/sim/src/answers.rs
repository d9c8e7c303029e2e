//! Converts calls to commands, and outcomes and reads of the state to responses.
//!
//! The simulator proposes these commands itself. A workload for real processes sends the same
//! requests with the client library.

use crate::{
    history::{self, Answer, Call, Change, Contention, Event, Held, Versioned},
    invariants::{ACK_TIMEOUT_MS, ONCE, SECOND, second_event},
};
use quorate_proto::{
    ELECTION_PREFIX,
    command::v1::{
        ConfigCheck, Delivery, PublishConfig, RollbackConfig, command::Op, outcome::Result as Done,
    },
    config::v1::{DeleteRequest, Format, PublishRequest, RollbackRequest},
    discovery::v1::{DeregisterRequest, RegisterRequest, ResolveRequest, ResolveResponse},
    election::v1::ProclaimRequest,
    event::v1::{
        AppendCondition, AppendRequest, Event as NewEvent, EventFilter, ExpectedState,
        RecordedEvent, append_request::Expected,
    },
    group::v1::{Action, CreateRequest, FetchRequest, Group, SettleRequest, Settlement, Strategy},
    kv::v1::{
        CompactRequest, Compare, DeleteRangeRequest, HeldLock, KeyValue, PutRequest, RangeRequest,
        RangeResponse, RequestOp, ResponseOp, TxnRequest, compare, request_op, response_op,
    },
    lock::v1::{AcquireRequest, BreakRequest, DescribeResponse, ReleaseRequest},
    session::v1::{CloseSessionRequest, OpenSessionRequest},
};
use quorate_state_machine::View;
use quorate_types::{Duration, KeyRange};

/// The maximum number of events in a read of a stream.
const EVENTS_MAX: usize = 10_000;
/// The maximum size of these events in bytes.
const EVENTS_BYTES_MAX: usize = 1 << 20;

/// Whether a call is answered without asking another node.
pub(crate) const fn is_stale(call: &Call) -> bool {
    matches!(call, Call::Get { stale: true, .. })
}

/// What an append that requires that no event has its tag writes to a second stream, as a call of its
/// own.
pub(crate) fn second(call: &Call) -> Option<Call> {
    let Call::Append { data, once: Some(_), .. } = call else { return None };
    let data = vec![second_event(data)?];
    Some(Call::Append { stream: SECOND.to_owned(), data, expected_version: None, once: None })
}

/// The command for a call; `None` for reads and renewals.
#[must_use]
pub fn op(call: &Call, request_id: &str) -> Option<Op> {
    let request_id = request_id.to_owned();
    Some(match call.clone() {
        Call::Put { key, value, require_lock } => Op::Put(PutRequest {
            key: key.into(),
            value: value.into(),
            require_lock: require_lock
                .map(|(name, fencing_token)| HeldLock { name, fencing_token }),
            request_id,
            ..PutRequest::default()
        }),
        Call::Delete { key } => {
            let key = key.into();
            Op::DeleteRange(DeleteRangeRequest { key, request_id, ..DeleteRangeRequest::default() })
        }
        Call::Cas { key, expected, value } => {
            let compare = vec![compare(&key, expected)];
            let success = vec![put(&key, value)];
            Op::Txn(TxnRequest { compare, success, failure: Vec::new(), request_id })
        }
        Call::Txn { compares, changes, reads } => {
            Op::Txn(TxnRequest { request_id, ..txn(compares, changes, &reads) })
        }
        Call::OpenSession { ttl_ms } => {
            let ttl = span(ttl_ms);
            Op::OpenSession(OpenSessionRequest { ttl, request_id, ..OpenSessionRequest::default() })
        }
        Call::CloseSession { session } => {
            Op::CloseSession(CloseSessionRequest { session_id: session, request_id, lease_id: 0 })
        }
        Call::Acquire { lock, owner, ttl_ms, wait_ms, session } => Op::Acquire(AcquireRequest {
            name: lock,
            ttl: if session.is_none() { span(ttl_ms) } else { None },
            wait: span(wait_ms),
            session_id: session.unwrap_or(0),
            owner,
            request_id,
            ..AcquireRequest::default()
        }),
        Call::Contend { lock, step, fencing_token } => {
            contention(lock, step, fencing_token, request_id)
        }
        Call::Release { lock, fencing_token } => Op::Release(ReleaseRequest {
            name: lock,
            fencing_token,
            request_id,
            ..Default::default()
        }),
        Call::Register { service, instance, ttl_ms } => Op::Register(RegisterRequest {
            service,
            instance_id: instance,
            address: "127.0.0.1:1".into(),
            ttl: span(ttl_ms),
            request_id,
            ..RegisterRequest::default()
        }),
        Call::Deregister { service, instance } => Op::Deregister(DeregisterRequest {
            service,
            instance_id: instance,
            request_id,
            ..DeregisterRequest::default()
        }),
        Call::Append { stream, data, expected_version, once } => {
            append(stream, data, expected_version, once, request_id)
        }
        Call::Compact { revision } => {
            Op::Compact(CompactRequest { revision, request_id, coordination: false })
        }
        Call::Bind { session, keys } => bind(session, keys, request_id),
        Call::Clear { prefix } => clear(&prefix, request_id),
        Call::Publish { document, content, schema, checked } => Op::PublishConfig(PublishConfig {
            request: Some(PublishRequest {
                schema,
                request_id,
                ..PublishRequest::new(document, Format::Text, content)
            }),
            check: Some(ConfigCheck { schema_revision: checked, ..ConfigCheck::default() }),
        }),
        Call::Rollback { document: name, version } => {
            let request = RollbackRequest {
                name,
                version,
                with_schema: true,
                request_id,
                ..Default::default()
            };
            Op::RollbackConfig(RollbackConfig { request: Some(request), check: None })
        }
        Call::DeleteDocument { document: name } => {
            Op::DeleteConfig(DeleteRequest { name, expected_version: None, request_id })
        }
        Call::CreateGroup { group } => create_group(group, request_id),
        Call::Fetch { group, consumer } => {
            Op::Fetch(FetchRequest { group, consumer, max: 3, wait: None })
        }
        Call::Settle { group, events, acknowledge } => {
            let action = if acknowledge { Action::Acknowledge } else { Action::Retry };
            settle(group, events, action, request_id)
        }
        Call::Get { .. }
        | Call::RenewSession { .. }
        | Call::RenewLock { .. }
        | Call::Describe { .. }
        | Call::GuardedWrite { .. }
        | Call::Enqueue { .. }
        | Call::Dequeue { .. }
        | Call::Resolve { .. }
        | Call::ReadStream { .. } => return None,
    })
}

fn txn(compares: Vec<history::Compare>, changes: Vec<Change>, reads: &[String]) -> TxnRequest {
    let compare = compares.into_iter().map(|c| compare(&c.key, c.value)).collect();
    let changes = changes.into_iter().map(|Change { key, value }| match value {
        Some(value) => put(&key, value),
        None => delete(&key),
    });
    let failure: Vec<RequestOp> = reads.iter().map(|key| range(key)).collect();
    let success = changes.chain(failure.iter().cloned()).collect();
    TxnRequest { compare, success, failure, ..TxnRequest::default() }
}

/// With `once`, the append requires that no event has this tag, and also writes to a second stream.
fn append(
    stream: String,
    data: Vec<String>,
    expected_version: Option<u64>,
    once: Option<String>,
    request_id: String,
) -> Op {
    let second = if once.is_some() { second_event(&data) } else { None };
    let mut tags = once.map(|tag| vec![format!("{ONCE}{tag}")]).unwrap_or_default();
    let filter = EventFilter { tags: tags.clone(), ..EventFilter::default() };
    let condition =
        (!tags.is_empty()).then(|| AppendCondition { none_match: vec![filter], after: 0 });
    let events = data.into_iter().map(|data| NewEvent {
        r#type: if data.len() % 2 == 0 { "t".into() } else { "u".into() },
        tags: core::mem::take(&mut tags),
        data: Some(data.into()),
        ..NewEvent::default()
    });
    let expected = expected_version.map(|version| match version {
        0 => Expected::ExpectedState(ExpectedState::NoStream.into()),
        version => Expected::ExpectedVersion(version),
    });
    let second = second.map(|data| NewEvent {
        r#type: "t".into(),
        stream: SECOND.to_owned(),
        data: Some(data.into()),
        ..NewEvent::default()
    });
    let events = events.chain(second).collect();
    Op::Append(AppendRequest {
        stream,
        events,
        expected,
        condition,
        request_id,
        ..AppendRequest::default()
    })
}

/// Writes keys that belong to a session.
fn bind(session: u64, keys: Vec<String>, request_id: String) -> Op {
    let put = |key: String| {
        let put = PutRequest { key: key.into(), session_id: session, ..PutRequest::default() };
        RequestOp { request: Some(request_op::Request::Put(put)) }
    };
    let success = keys.into_iter().map(put).collect();
    Op::Txn(TxnRequest { success, request_id, ..TxnRequest::default() })
}

fn clear(prefix: &str, request_id: String) -> Op {
    let range = KeyRange::prefix(prefix.as_bytes());
    Op::DeleteRange(DeleteRangeRequest {
        key: range.start,
        range_end: range.end.unwrap_or_default(),
        prev_kv: true,
        request_id,
        ..DeleteRangeRequest::default()
    })
}

fn create_group(group: String, request_id: String) -> Op {
    let strategy =
        if group.ends_with('o') { Strategy::OrderedByStream } else { Strategy::RoundRobin };
    let settings = Group {
        name: group,
        strategy: strategy.into(),
        ack_timeout: span(ACK_TIMEOUT_MS),
        max_attempts: 3,
        ..Group::default()
    };
    let group = Some(settings);
    Op::CreateGroup(CreateRequest { group, request_id, ..CreateRequest::default() })
}

fn settle(group: String, events: Vec<(u64, u64)>, action: Action, request_id: String) -> Op {
    let settlement = |(position, delivery_id)| Settlement {
        position,
        delivery_id,
        action: action.into(),
        ..Settlement::default()
    };
    let settlements = events.into_iter().map(settlement).collect();
    Op::Settle(SettleRequest { group, settlements, request_id })
}

/// A span of time in the format of requests.
pub(crate) fn span(millis: u64) -> Option<prost_types::Duration> {
    Duration::from_millis(millis).try_into().ok()
}

fn compare(key: &str, value: Option<String>) -> Compare {
    let target = match value {
        Some(value) => compare::Target::Value(value.into()),
        None => compare::Target::Version(0),
    };
    Compare {
        key: key.to_owned().into(),
        operator: compare::Operator::Equal.into(),
        target: Some(target),
        ..Compare::default()
    }
}

fn put(key: &str, value: String) -> RequestOp {
    let put = PutRequest { key: key.to_owned().into(), value: value.into(), ..Default::default() };
    RequestOp { request: Some(request_op::Request::Put(put)) }
}

fn delete(key: &str) -> RequestOp {
    let delete = DeleteRangeRequest { key: key.to_owned().into(), ..Default::default() };
    RequestOp { request: Some(request_op::Request::DeleteRange(delete)) }
}

fn range(key: &str) -> RequestOp {
    let range = RangeRequest { key: key.to_owned().into(), ..Default::default() };
    RequestOp { request: Some(request_op::Request::Range(range)) }
}

/// The response for a command's result.
#[must_use]
pub fn answer(call: &Call, result: &Done) -> Answer {
    let done = |revision: u64| Answer::Done { revision: Some(revision) };
    match result {
        Done::Put(put) => done(put.revision),
        Done::DeleteRange(cleared) if matches!(call, Call::Clear { .. }) => done(cleared.revision),
        Done::Txn(bound) if matches!(call, Call::Bind { .. }) => done(bound.revision),
        Done::DeleteRange(delete) => {
            Answer::Deleted { existed: delete.deleted > 0, revision: Some(delete.revision) }
        }
        Done::Txn(txn) if matches!(call, Call::Cas { .. }) => {
            Answer::Swapped { swapped: txn.succeeded, revision: Some(txn.revision) }
        }
        Done::Txn(txn) => Answer::Txn {
            succeeded: txn.succeeded,
            reads: txn.responses.iter().filter_map(read_of).collect(),
            revision: Some(txn.revision),
        },
        Done::Compact(compact) => done(compact.revision),
        Done::OpenSession(opened) => {
            Answer::Opened { session: opened.session_id, revision: Some(opened.revision) }
        }
        Done::CloseSession(closed) => done(closed.revision),
        Done::Acquire(grant) => {
            Answer::Acquired { fencing_token: grant.fencing_token, session: grant.session_id }
        }
        Done::Release(release) => done(release.revision),
        Done::BreakLock(broken) => done(broken.revision),
        Done::Proclaim(proclaimed) => done(proclaimed.revision),
        Done::Register(registered) => Answer::Registered { revision: Some(registered.revision) },
        Done::Deregister(gone) => done(gone.revision),
        Done::Append(appended) => Answer::Appended {
            first_version: appended.first_version,
            first_position: appended.first_position,
            duplicate: appended.duplicate,
        },
        Done::PublishConfig(new) => done(new.revision),
        Done::RollbackConfig(new) => {
            Answer::Done { revision: (!new.unchanged).then_some(new.revision) }
        }
        Done::DeleteConfig(gone) => done(gone.revision),
        Done::CreateGroup(_) | Done::Settle(_) => Answer::Done { revision: None },
        Done::Fetch(given) => {
            let event = |delivery: &Delivery| (delivery.position, delivery.delivery_id);
            Answer::Fetched { events: given.deliveries.iter().map(event).collect() }
        }
        other => unreachable!("no call of a workload is answered with {other:?}"),
    }
}

fn contention(name: String, step: Contention, fencing_token: u64, request_id: String) -> Op {
    match step {
        Contention::Acquire { shared, permits, wait_ms, delay_ms } => Op::Acquire(AcquireRequest {
            name,
            shared,
            permits,
            ttl: span(1_000),
            wait: span(wait_ms.into()),
            lock_delay: span(delay_ms.into()),
            request_id,
            ..AcquireRequest::default()
        }),
        Contention::Release => {
            Op::Release(ReleaseRequest { name, fencing_token, request_id, ..Default::default() })
        }
        Contention::Proclaim => Op::Proclaim(ProclaimRequest {
            name: name.trim_start_matches(ELECTION_PREFIX).to_owned(),
            fencing_token,
            // The value shows who has proclaimed it.
            value: fencing_token.to_string(),
            request_id,
        }),
        Contention::Break | Contention::BreakAll => Op::BreakLock(BreakRequest {
            name,
            fencing_token: if step == Contention::Break { fencing_token } else { 0 },
            reason: "simulated".into(),
            skip_delay: fencing_token.is_multiple_of(3),
            request_id,
            ..BreakRequest::default()
        }),
    }
}

fn read_of(response: &ResponseOp) -> Option<Option<Versioned>> {
    match response.response.as_ref()? {
        response_op::Response::Range(range) => Some(range.kvs.first().map(versioned)),
        _ => None,
    }
}

fn versioned(kv: &KeyValue) -> Versioned {
    Versioned { value: text(&kv.value), mod_revision: Some(kv.mod_revision) }
}

/// Converts bytes to text; the workload writes only text.
#[must_use]
pub fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// The response of a read from a node's state.
pub(crate) fn read(view: &View, call: &Call) -> Answer {
    let readable = "memory is readable";
    match call {
        Call::Get { key, .. } => {
            let request = RangeRequest { key: key.clone().into(), ..RangeRequest::default() };
            view.range(&request).expect("a plain read is served").into()
        }
        Call::Describe { lock } => view.lock(lock).expect(readable).into(),
        Call::Resolve { service } => {
            let request = ResolveRequest { service: service.clone(), ..ResolveRequest::default() };
            view.resolve(&request).expect(readable).into()
        }
        Call::ReadStream { stream, from } => {
            let events = view.events(stream, *from, EVENTS_MAX, EVENTS_BYTES_MAX).expect(readable);
            Answer::Events { events: events.into_iter().map(Event::from).collect() }
        }
        other => unreachable!("{other:?} is not read"),
    }
}

impl From<RangeResponse> for Answer {
    fn from(range: RangeResponse) -> Self {
        Self::Got { value: range.kvs.first().map(versioned), revision: Some(range.revision) }
    }
}

impl From<DescribeResponse> for Answer {
    fn from(described: DescribeResponse) -> Self {
        let holder = described.lock.and_then(|lock| lock.holder);
        let holder =
            holder.map(|holder| Held { owner: holder.owner, fencing_token: holder.fencing_token });
        Self::Described { holder, revision: Some(described.revision) }
    }
}

impl From<ResolveResponse> for Answer {
    fn from(resolved: ResolveResponse) -> Self {
        let names = resolved.instances.into_iter().map(|instance| instance.instance_id);
        let mut instances: Vec<String> = names.collect();
        instances.sort();
        Self::Resolved { instances, revision: Some(resolved.revision) }
    }
}

impl From<RecordedEvent> for Event {
    fn from(event: RecordedEvent) -> Self {
        let data = text(event.data());
        Self { data, stream: event.stream, version: event.version, position: event.position }
    }
}
