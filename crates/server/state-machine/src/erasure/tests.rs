//! After an erasure no row has the payload or the name, and all others are as they were.

use std::sync::Arc;

use bytes::Bytes;
use uuid::Uuid;

use super::mentions::contains;
use crate::{
    Availability, FEATURE_LEVEL, Limits, Machine, MachineConfig, SearchCursor,
    core::Table,
    testing::{Decided as _, Harness},
};
use quorate_proto::{
    AUDIT_STREAM,
    auth::v1::{self as auth, Access, Grant, Kind},
    cluster::v1::RemoveMemberRequest,
    command::v1::{self as command, Reason, command::Op, outcome::Result as Answer},
    event::v1::*,
    group::v1::{self as group, Strategy},
    kafka::v1 as kafka,
    raft::v1::JoinRequest,
    session::v1::OpenSessionRequest,
    sql::v1::{Definition, ObjectKind},
    transaction::v1::{CommitRequest, WriteRequest},
};
use quorate_raft::{Membership, Payload};
use quorate_types::NodeId;

const NAME: &str = "ada.lovelace";
const SECRET: &str = "the-secret";

fn uuid(number: u64) -> String {
    Uuid::from_u128(number.into()).to_string()
}

#[track_caller]
fn ok(h: &mut Harness, op: Op) -> Answer {
    let response = h.outcome(op).result.expect("an outcome has a result");
    assert!(!matches!(response, Answer::Refusal(_)), "{response:?}");
    response
}

fn set_voters(h: &mut Harness, voters: &[u64]) {
    let voters = voters.iter().copied().map(NodeId::new).collect();
    h.apply_payload(Payload::Membership(Membership { voters, ..Default::default() }));
}

fn found(h: &mut Harness, cluster: u64) {
    set_voters(h, &[1, 2, 3]);
    let (cluster_id, members) = (uuid(cluster), Vec::new());
    ok(
        h,
        Op::FoundCluster(command::FoundCluster {
            cluster_id,
            members,
            state_format: FEATURE_LEVEL,
        }),
    );
}

fn secret(token: &str) -> Option<auth::Secret> {
    Some(auth::Secret { sha256: format!("{token:32}").into(), scram: None })
}

/// Three members with an audit log, whose entries do little work.
fn cluster() -> Harness {
    let limits = Limits { keys: 100, ..Limits::default() };
    let mut h = Harness::with(MachineConfig { limits, ..MachineConfig::default() });
    found(&mut h, 1);
    let mode = auth::Mode::Enforce.into();
    ok(&mut h, Op::InitAuth(auth::InitRequest { secret: secret("admin"), ttl: None, mode }));
    h
}

fn log_in(h: &mut Harness, token: &str) -> crate::View {
    let rights = h.view().rights_of_token(format!("{token:32}").as_bytes()).expect("it is read");
    h.actor = Some(rights.actor());
    h.view().for_viewer(Arc::new(rights))
}

fn event(text: &str) -> Event {
    let bytes = Some(Bytes::from(text.to_owned()));
    Event {
        r#type: "T".into(),
        data: bytes.clone(),
        metadata: [("m".to_owned(), text.to_owned())].into(),
        headers: vec![Header { name: "h".into(), value: bytes }],
        ..Event::default()
    }
}

fn appending(stream: &str, events: Vec<Event>, request_id: &str) -> AppendRequest {
    let (stream, request_id) = (stream.into(), request_id.into());
    AppendRequest { stream, events, request_id, ..Default::default() }
}

fn append(stream: &str, text: &str, request_id: &str) -> Op {
    Op::Append(appending(stream, vec![event(text)], request_id))
}

fn delete(stream: &str) -> Op {
    Op::DeleteStream(DeleteStreamRequest { stream: stream.into(), ..Default::default() })
}

fn redact(stream: &str, version: u64) -> Op {
    Op::RedactEvent(RedactEventRequest { stream: stream.into(), version, ..Default::default() })
}

fn erase(stream: &str) -> Op {
    Op::EraseStream(EraseStreamRequest { stream: stream.into(), ..Default::default() })
}

fn trim(stream: &str, before: u64, request_id: String) -> Op {
    let before = Some(trim_stream_request::Before::BeforeVersion(before));
    Op::TrimStream(TrimStreamRequest { stream: stream.into(), before, request_id })
}

fn create_group(name: &str, stream: &str, strategy: Strategy, request_id: String) -> Op {
    let (name, stream, strategy) = (name.into(), stream.into(), strategy.into());
    let ack_timeout = Some(prost_types::Duration { seconds: 3_600, nanos: 0 });
    let group = Some(group::Group { name, stream, strategy, ack_timeout, ..Default::default() });
    Op::CreateGroup(group::CreateRequest { group, request_id, ..Default::default() })
}

fn fetch(h: &mut Harness, name: &str) -> Vec<command::Delivery> {
    let (group, consumer) = (name.into(), "c".into());
    match ok(h, Op::Fetch(group::FetchRequest { group, consumer, max: 100, ..Default::default() }))
    {
        Answer::Fetch(given) => given.deliveries,
        other => panic!("not fetched: {other:?}"),
    }
}

fn create_role(name: &str, access: Access, stream: &str, request_id: String) -> Op {
    let (kind, access) = (Kind::Stream.into(), access.into());
    let grants = vec![Grant { kind, access, name: stream.to_owned().into(), prefix: false }];
    Op::CreateRole(auth::CreateRoleRequest { name: name.into(), grants, request_id })
}

fn erasure(h: &Harness, id: u64) -> Erasure {
    h.view().erasure(id).expect("it exists")
}

/// Lets time pass until an erasure purges. Returns the most rows that an entry has read.
fn remove(h: &mut Harness, id: u64) -> usize {
    let mut most = 0;
    for _ in 0..1_000 {
        if erasure(h, id).state() == ErasureState::Purging {
            return most;
        }
        h.now_ms += 10;
        let before = h.store.read().rows;
        h.apply_payload(Payload::Noop);
        most = most.max(h.store.read().rows - before);
    }
    panic!("the removal never ends");
}

fn report(h: &mut Harness, node_id: u64, purge: u64) {
    ok(h, Op::ReportPurge(command::ReportPurge { node_id, purge }));
}

/// The tables with a row that has the text.
fn tables_with(h: &Harness, text: &str) -> Vec<u8> {
    let rows = h.store.rows();
    let rows = rows.iter().filter(|(key, value)| contains(key, text) || contains(value, text));
    let mut tables = Vec::from_iter(rows.map(|(key, _)| key[0]));
    tables.dedup();
    tables
}

/// The actions and objects in the audit log.
fn audit(h: &Harness) -> Vec<String> {
    let events = h.view().events(AUDIT_STREAM, 2, 1_000, 1 << 20).expect("they are read");
    let line = |event: RecordedEvent| {
        let data = event.data.unwrap_or_default();
        let data: serde_json::Value = serde_json::from_slice(&data).expect("it is JSON");
        format!("{} {}", event.r#type, data["object"].as_str().unwrap_or_default())
    };
    events.into_iter().map(line).collect()
}

/// Uses everything that can hold the name or the content of a stream, and removes what users own.
fn use_everywhere(h: &mut Harness) {
    let hour = Some(prost_types::Duration { seconds: 3_600, nanos: 0 });
    let (compact, compaction_lag) =
        (Some(true), Some(prost_types::Duration { seconds: 1, nanos: 0 }));
    let limits =
        Some(StreamLimits { max_age: hour, compact, compaction_lag, ..Default::default() });
    let open = Op::OpenSession(OpenSessionRequest { ttl: hour, ..Default::default() });
    let Answer::OpenSession(session) = ok(h, open) else { panic!("not opened") };
    let keyed = |n| Event {
        key: Some(format!("{SECRET}{n}").into()),
        tags: vec![SECRET.into()],
        ..event(SECRET)
    };
    let both = vec![event("other"), Event { stream: NAME.into(), ..keyed(0) }];
    let events = Some(appending(NAME, vec![keyed(1)], "").into());
    let offsets = vec![kafka::Offset { topic: NAME.into(), ..Default::default() }];
    let sequence = Some(kafka::ProducerSequence { producer_id: 1, ..Default::default() });
    for op in [
        Op::CreateTopic(kafka::CreateTopicRequest {
            name: NAME.into(),
            partitions: 1,
            limits,
            ..Default::default()
        }),
        Op::SetStreamLimits(SetStreamLimitsRequest {
            stream: NAME.into(),
            limits,
            request_id: uuid(1),
        }),
        Op::Append(appending(NAME, (0..200).map(keyed).collect(), &uuid(2))),
        Op::Append(appending("other", both, &uuid(3))),
        append(NAME, SECRET, &format!("{}:1:1", session.session_id)),
        Op::Write(WriteRequest { keys: None, events, request_id: uuid(4) }),
        Op::InitProducer(kafka::InitProducerRequest {}),
        Op::Produce(kafka::ProduceRequest {
            topic: NAME.into(),
            partition: 0,
            events: vec![event(SECRET)],
            sequence,
            ..Default::default()
        }),
        Op::CommitOffsets(kafka::CommitOffsetsRequest {
            group: "k".into(),
            offsets,
            ..Default::default()
        }),
        create_group("by-stream", "", Strategy::OrderedByStream, String::new()),
        create_group("by-key", "", Strategy::OrderedByKey, String::new()),
        create_group("own", NAME, Strategy::OrderedByKey, uuid(5)),
        create_role("reader", Access::Read, NAME, uuid(6)),
        Op::DeleteRole(auth::DeleteRoleRequest { name: "reader".into(), ..Default::default() }),
        redact(NAME, 9),
        trim(NAME, 2, uuid(7)),
    ] {
        ok(h, op);
    }
    for _ in 0..30 {
        h.now_ms += 100;
        h.apply_payload(Payload::Noop);
    }
    for name in ["by-stream", "own"] {
        assert!(!fetch(h, name).is_empty());
    }
    // The first deliveries are from the audit log.
    let command::Delivery { position, delivery_id, .. } = fetch(h, "by-key").pop().unwrap();
    let (action, reason) = (group::Action::Park.into(), SECRET.to_owned());
    let settlements =
        vec![group::Settlement { position, delivery_id, action, reason, delay: None }];
    ok(
        h,
        Op::Settle(group::SettleRequest {
            group: "by-key".into(),
            settlements,
            ..Default::default()
        }),
    );
    let deletion = DeleteStreamRequest { stream: NAME.into(), request_id: uuid(8), expected: None };
    ok(h, Op::DeleteStream(deletion));
    ok(h, Op::DeleteGroup(group::DeleteRequest { group: "own".into(), ..Default::default() }));
}

#[test]
fn no_row_has_the_payload_or_the_name_of_an_erased_stream() {
    let mut h = cluster();
    use_everywhere(&mut h);
    assert!(tables_with(&h, NAME).len() >= 8 && tables_with(&h, SECRET).len() >= 3);
    let request = EraseStreamRequest { stream: NAME.into(), request_id: uuid(9) };
    let started = ok(&mut h, Op::EraseStream(request.clone()));
    let limits = Some(StreamLimits { max_count: Some(1), ..Default::default() });
    let limit = SetStreamLimitsRequest { stream: NAME.into(), limits, ..Default::default() };
    for op in [append(NAME, SECRET, ""), Op::SetStreamLimits(limit), erase(NAME)] {
        assert_eq!(h.refused(op).reason(), Reason::ErasureRunning);
    }
    h.machine = Machine::open(h.store.clone(), MachineConfig::default()).unwrap();
    remove(&mut h, 1);
    assert_eq!((tables_with(&h, NAME), tables_with(&h, SECRET)), (vec![], vec![]));
    assert_eq!(ok(&mut h, Op::EraseStream(request)), started);
    assert_eq!(h.refused(trim(NAME, 2, uuid(7))).reason(), Reason::ResultNotKept);
    assert_eq!(h.view().events("other", 1, 9, 1 << 20).unwrap().len(), 1);
    let Answer::Append(appended) = ok(&mut h, append(NAME, "new", "")) else { panic!() };
    assert_eq!(appended.first_version, 1);
}

#[test]
fn only_whole_fields_that_mean_the_stream_are_replaced_by_its_hash() {
    let mut h = cluster();
    let user = Op::CreateUser(auth::CreateUserRequest { name: "a".into(), ..Default::default() });
    let first = ok(&mut h, append("ab", "a", &uuid(1)));
    for op in [user, append("a", "", ""), delete("a"), delete("ab"), erase("a")] {
        ok(&mut h, op);
    }
    remove(&mut h, 1);
    (1..=3).for_each(|node| report(&mut h, node, 1));
    // printf %s 00000000-0000-0000-0000-000000000001:a | sha256sum
    let hash = "sha256:d9b9756f2be65e55483e760c1404cb91e62d4fdadfb50a0daefc5fcab74e735a";
    assert_eq!(erasure(&h, 1).stream_hash, hash);
    let hashed = |action| format!("{action} {hash}");
    let (user, other) = ("CreateUser a".to_owned(), "DeleteStream ab".to_owned());
    let expected =
        [user, hashed("DeleteStream"), other, hashed("EraseStream"), hashed("FinishErasure")];
    assert_eq!(audit(&h), expected);
    assert_eq!(ok(&mut h, append("ab", "a", &uuid(1))), first);
    assert_eq!(h.refused(erase("b")).reason(), Reason::StreamNotFound);
}

#[test]
fn an_erasure_of_a_live_stream_removes_what_is_redacted_or_trimmed_and_nothing_else() {
    let mut h = cluster();
    let tagged = Event { key: Some("k".into()), tags: vec!["t".into()], ..event(SECRET) };
    let mut events = vec![event(SECRET); 300];
    events.extend([event("kept"), tagged]);
    ok(&mut h, Op::Append(appending(NAME, events, "")));
    let mut expected = h.view().events(NAME, 301, 9, 1 << 20).unwrap();
    for op in [trim(NAME, 301, String::new()), redact(NAME, 302), redact(NAME, 302), erase(NAME)] {
        ok(&mut h, op);
    }
    for version in [300, 303] {
        assert_eq!(h.refused(redact(NAME, version)).reason(), Reason::EventNotFound);
    }
    assert_eq!(h.refused(redact(AUDIT_STREAM, 1)).reason(), Reason::InvalidArgument);
    ok(&mut h, append(NAME, "later", ""));
    remove(&mut h, 1);
    assert_eq!((tables_with(&h, SECRET), erasure(&h, 1).erases_name), (vec![], false));
    let last = &mut expected[1];
    (last.data, last.metadata, last.headers) = Default::default();
    last.redacted = true;
    assert_eq!(h.view().events(NAME, 301, 2, 1 << 20).unwrap(), expected);
    assert_eq!(h.machine.head().notices, 1);
    ok(&mut h, erase(NAME));
}

#[test]
fn a_redaction_removes_the_reasons_of_its_events_failures_and_the_event_stays_parked() {
    let mut h = Harness::new();
    ok(&mut h, Op::Append(appending(NAME, vec![event(SECRET), event("kept")], "")));
    for (name, stream) in [("own", NAME), ("all", "")] {
        ok(&mut h, create_group(name, stream, Strategy::RoundRobin, String::new()));
        let given = fetch(&mut h, name).into_iter().zip([SECRET, "another reason"]);
        let settlements = Vec::from_iter(given.map(|(event, reason)| group::Settlement {
            position: event.position,
            delivery_id: event.delivery_id,
            action: group::Action::Park.into(),
            reason: reason.to_owned(),
            delay: None,
        }));
        let settle = group::SettleRequest { group: name.into(), settlements, ..Default::default() };
        ok(&mut h, Op::Settle(settle));
    }
    assert_eq!(tables_with(&h, SECRET).len(), 2);
    ok(&mut h, redact(NAME, 1));
    assert_eq!((tables_with(&h, SECRET).len(), tables_with(&h, "another reason").len()), (0, 1));
    let describe = group::DescribeRequest { group: "own".into(), stale: false };
    let progress = h.view().describe_group(&describe).unwrap().progress.unwrap();
    assert_eq!(progress.parked_count, 2);
}

#[test]
fn an_erasure_is_done_when_each_current_member_has_reported_its_purge() {
    let mut h = cluster();
    let due = |h: &Harness, node| h.view().purge_due(node).unwrap();
    for op in [append("s", SECRET, ""), erase("s")] {
        ok(&mut h, op);
    }
    assert_eq!(due(&h, 1), None);
    remove(&mut h, 1);
    report(&mut h, 1, 1);
    report(&mut h, 2, 1);
    assert_eq!((due(&h, 2), due(&h, 3), erasure(&h, 1).waiting_node_ids), (None, Some(1), vec![3]));
    ok(&mut h, redact("s", 1));
    ok(&mut h, erase("s"));
    remove(&mut h, 2);
    report(&mut h, 3, 1);
    assert_eq!(erasure(&h, 1).state(), ErasureState::Done);
    let (peer_address, client_address) = ("host:4".into(), "host:80".into());
    let (incarnation, feature_level) = (uuid(4), FEATURE_LEVEL);
    ok(
        &mut h,
        Op::Join(JoinRequest {
            node_id: 4,
            incarnation,
            peer_address,
            client_address,
            feature_level,
        }),
    );
    assert_eq!(erasure(&h, 2).waiting_node_ids, [1, 2, 3, 4]);
    [1, 2, 4].into_iter().for_each(|node| report(&mut h, node, 2));
    ok(&mut h, Op::RemoveMember(RemoveMemberRequest { node_id: 3, ..Default::default() }));
    set_voters(&mut h, &[1, 2]);
    assert_eq!(erasure(&h, 2).state(), ErasureState::Purging);
    ok(&mut h, Op::RetireMembers(command::RetireMembers { node_ids: vec![3] }));
    assert_eq!((erasure(&h, 2).state(), due(&h, 5)), (ErasureState::Done, None));
}

#[test]
fn a_restored_cluster_finishes_the_erasures_of_its_backup_with_its_own_members() {
    let mut h = cluster();
    for op in [append("s", "", ""), append(NAME, "", ""), delete(NAME), erase("s")] {
        ok(&mut h, op);
    }
    remove(&mut h, 1);
    report(&mut h, 1, 1);
    ok(&mut h, erase(NAME));
    crate::restore(h.store.as_ref(), "backup").unwrap();
    h.machine = Machine::open(h.store.clone(), MachineConfig::default()).unwrap();
    found(&mut h, 2);
    assert_eq!(erasure(&h, 1).waiting_node_ids, [1, 2, 3]);
    remove(&mut h, 2);
    (1..=3).for_each(|node| report(&mut h, node, 2));
    assert_eq!([1, 2].map(|id| erasure(&h, id).state()), [ErasureState::Done; 2]);
    assert_eq!(tables_with(&h, NAME), [0_u8; 0]);
}

#[test]
fn objects_of_users_are_listed_for_callers_that_may_read_them_and_a_group_starts_again() {
    let mut h = cluster();
    let query = |name: &str, input: &str| {
        let (name, kind) = (name.to_owned(), ObjectKind::Query.into());
        let (inputs, output) = (vec![input.to_owned()], name.clone());
        let streams = Some(command::QueryStreams { inputs, output, ..Default::default() });
        let definition = Some(Definition { name, kind, ..Default::default() });
        Op::CreateDefinition(command::CreateDefinition {
            definition,
            streams,
            ..Default::default()
        })
    };
    let (name, roles) = ("eraser".to_owned(), vec!["eraser".to_owned()]);
    let token = auth::CreateTokenRequest {
        user: name.clone(),
        secret: secret("eraser"),
        ..Default::default()
    };
    for op in [
        query("copy", "s"),
        query("second", "copy"),
        query("unrelated", "ss"),
        create_group("sums-of-s", "s", Strategy::RoundRobin, String::new()),
        create_role("eraser", Access::Admin, "s", String::new()),
        Op::CreateUser(auth::CreateUserRequest { name, roles, ..Default::default() }),
        Op::CreateToken(token),
        append("s", "", ""),
        append("ss", "", ""),
        delete("s"),
        erase("ss"),
    ] {
        ok(&mut h, op);
    }
    let mut seen = SearchCursor::default();
    assert_eq!(
        h.view().availability("sums-of-s", "c", &mut seen).decided(),
        Ok(Availability::Nothing)
    );
    log_in(&mut h, "eraser");
    let report = Op::ReportPurge(command::ReportPurge { node_id: 1, purge: 0 });
    for op in [erase("ss"), redact("ss", 1), report] {
        assert_eq!(h.refused(op).reason(), Reason::PermissionDenied);
    }
    ok(&mut h, erase("s"));
    remove(&mut h, 2);
    let Erasure { remainders, stream_hash, .. } = erasure(&h, 2);
    let listed = Vec::from_iter(
        remainders.iter().map(|remainder| format!("{} {}", remainder.kind, remainder.name)),
    );
    let group = format!("group sums-of-{stream_hash}");
    assert_eq!(listed, ["query copy", "query second", group.as_str(), "role eraser"]);
    let view = log_in(&mut h, "eraser");
    assert_eq!(view.erasure(1).decided().unwrap_err().reason(), Reason::ErasureNotFound);
    assert!(view.erasure(2).unwrap().remainders.iter().all(|remainder| remainder.name.is_empty()));
    h.actor = None;
    ok(&mut h, append("s", "", ""));
    assert_eq!(
        h.view().availability("sums-of-s", "c", &mut seen).decided(),
        Ok(Availability::Events)
    );
    assert_eq!(fetch(&mut h, "sums-of-s").len(), 1);
}

#[test]
fn an_entry_reads_a_bounded_part_of_the_audit_log_and_the_outcomes_above_a_quota_too() {
    let mut h = cluster();
    for number in 1..=200 {
        ok(&mut h, append("shop/s", "", &uuid(number)));
        ok(&mut h, delete("shop/s"));
    }
    ok(&mut h, append("shop/large", SECRET, ""));
    let quotas = Some(auth::Quotas { bytes: Some(1), ..Default::default() });
    let namespace =
        auth::CreateNamespaceRequest { name: "shop".into(), quotas, ..Default::default() };
    ok(&mut h, Op::CreateNamespace(namespace));
    let usage = |h: &Harness| h.view().namespaces(&Default::default()).unwrap().namespaces[0].usage;
    let before = usage(&h).unwrap().bytes;
    for op in [redact("shop/large", 1), erase("shop/s")] {
        assert!(!crate::policy(&op).needs_space());
        ok(&mut h, op);
    }
    assert!(remove(&mut h, 1) < 150);
    assert_eq!(tables_with(&h, "shop/s"), [0_u8; 0]);
    assert!(usage(&h).unwrap().bytes < before);
    // A name that was erased can be erased again.
    ok(&mut h, erase("shop/s"));
}

#[test]
fn the_name_leaves_the_reason_of_an_abort_and_the_list_of_an_earlier_erasure() {
    let mut h = cluster();
    ok(&mut h, append(NAME, "a", ""));
    ok(&mut h, append("in", "a", ""));
    ok(&mut h, Op::OpenSession(OpenSessionRequest::default()));
    let transaction_id = format!("{}-{:x}-0", uuid(1).replace('-', ""), h.index().value());
    let expected = Some(append_request::Expected::ExpectedVersion(7));
    let events =
        Some(Box::new(AppendRequest { expected, ..appending(NAME, vec![event("b")], "") }));
    ok(
        &mut h,
        Op::CommitTransaction(CommitRequest { transaction_id, events, ..Default::default() }),
    );
    let (name, kind) = (NAME.to_owned(), ObjectKind::Query.into());
    let definition = Some(Definition { name: name.clone(), kind, ..Default::default() });
    let (inputs, output) = (vec!["in".into()], name.clone());
    let streams = Some(command::QueryStreams { inputs, output, ..Default::default() });
    let query = command::CreateDefinition { definition, streams, ..Default::default() };
    let drop_query = command::DropDefinition { name, kind, ..Default::default() };
    let tables_with_name = |h: &mut Harness, ops: Vec<Op>| {
        ops.into_iter().for_each(|op| drop(ok(h, op)));
        for _ in 0..100 {
            h.now_ms += 10;
            h.apply_payload(Payload::Noop);
        }
        let rows = h.state().into_iter().filter(|(_, row)| contains(row, NAME));
        Vec::from_iter(rows.map(|(key, _)| key[0]))
    };
    let tables = tables_with_name(&mut h, vec![Op::CreateDefinition(query), erase("in")]);
    assert!([Table::Decision, Table::Erasure].iter().all(|table| tables.contains(&(*table as u8))));
    let as_advised = vec![Op::DropDefinition(drop_query), delete(NAME), erase(NAME)];
    assert_eq!(tables_with_name(&mut h, as_advised), [0_u8; 0]);
}

#[test]
fn the_name_leaves_the_reason_of_an_abort_that_quotes_it_as_a_topic() {
    let mut h = cluster();
    let limits = Some(StreamLimits { max_count: Some(4), ..Default::default() });
    let limited = SetStreamLimitsRequest { stream: NAME.into(), limits, ..Default::default() };
    ok(&mut h, Op::SetStreamLimits(limited));
    let topic =
        kafka::CreateTopicRequest { name: NAME.into(), partitions: 3, ..Default::default() };
    ok(&mut h, Op::CreateTopic(topic));
    ok(&mut h, Op::OpenSession(OpenSessionRequest::default()));
    let transaction_id = format!("{}-{:x}-0", uuid(1).replace('-', ""), h.index().value());
    let events = Some(Box::new(appending(NAME, vec![event("b")], "")));
    ok(
        &mut h,
        Op::CommitTransaction(CommitRequest { transaction_id, events, ..Default::default() }),
    );
    let is_in_reason = |h: &Harness| tables_with(h, NAME).contains(&(Table::Decision as u8));
    assert!(is_in_reason(&h));
    ok(&mut h, erase(NAME));
    remove(&mut h, 1);
    assert!(!is_in_reason(&h));
}

#[test]
fn a_group_that_is_used_and_deleted_during_an_erasure_leaves_no_outcome_with_the_name() {
    let mut h = cluster();
    ok(&mut h, Op::Append(appending(NAME, vec![event("a"); 1_000], "")));
    ok(&mut h, create_group("g", NAME, Strategy::RoundRobin, String::new()));
    ok(&mut h, delete(NAME));
    ok(&mut h, erase(NAME));
    h.now_ms += 1;
    let seek = group::SeekRequest { group: "g".into(), request_id: uuid(7), ..Default::default() };
    ok(&mut h, Op::SeekGroup(seek));
    ok(&mut h, Op::DeleteGroup(group::DeleteRequest { group: "g".into(), ..Default::default() }));
    assert!(tables_with(&h, NAME).contains(&(Table::Request as u8)));
    remove(&mut h, 1);
    assert_eq!((erasure(&h, 1).remainders, tables_with(&h, NAME)), (vec![], vec![]));
}
