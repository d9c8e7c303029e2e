//! A handle acts only on what it created.
//!
//! The table has each kind of object, each way in which one ends, and each call that names one. After
//! the object has ended and has a successor of the same name, a call with the old handle must change
//! nothing and must not report success. With the successor's handle it must do both. Renewals are
//! no commands; `tests/api/errors/handles.rs` has them.

use crate::testing::{Harness, delete};
use quorate_proto::{
    cluster::v1 as cluster,
    command::v1::{self as command, Reason, command::Op, outcome::Result as Done},
    config::v1 as config,
    discovery::v1 as discovery,
    election::v1::ProclaimRequest,
    election_lock,
    event::v1::{self as event, append_request, delete_stream_request, stream_check},
    group::v1::{self as group, Action},
    kv::v1::{self as kv, compare},
    lock::v1 as lock,
    session::v1 as session,
    sql::v1::{Definition, ObjectKind},
};
use quorate_raft::{Membership, Payload};
use quorate_types::NodeId;

/// What the creator of an object knows.
#[derive(Clone, Copy, Debug, Default)]
struct Handle {
    /// Its id, token, version or revision.
    id: u64,
    session: u64,
}

type Call = fn(Handle) -> Op;
type End = fn(&mut Harness, Handle);

struct Object {
    name: &'static str,
    create: fn(&mut Harness) -> Handle,
    ends: &'static [End],
    calls: &'static [Call],
}

/// The end of an object that its successor replaces.
const REPLACED: End = |_, _| {};
const CLOSED: End = |h, handle| run(h, close(handle));
const EXPIRED: End = |h, handle| run(h, expire(handle));

const OBJECTS: &[Object] = &[
    Object {
        name: "instance with a TTL",
        create: |h| register(h, discovery::RegisterRequest { ttl: SECOND, ..instance(0) }),
        ends: &[REPLACED, CLOSED, EXPIRED, |h, handle| run(h, deregister(handle))],
        calls: INSTANCE_CALLS,
    },
    Object {
        name: "instance without a session",
        create: |h| register(h, instance(0)),
        ends: &[REPLACED, |h, handle| run(h, deregister(handle))],
        calls: INSTANCE_CALLS,
    },
    Object {
        name: "instance in the session of its predecessor",
        create: |h| {
            let session_id = if h.index().value() == 0 { open(h).session } else { 1 };
            register(h, discovery::RegisterRequest { session_id, ..instance(0) })
        },
        ends: &[REPLACED, |h, handle| run(h, deregister(handle))],
        calls: INSTANCE_CALLS,
    },
    Object {
        name: "session",
        create: open,
        ends: &[CLOSED, EXPIRED],
        calls: &[
            close,
            expire,
            |handle| Op::Put(kv::PutRequest { session_id: handle.session, ..put() }),
            |handle| {
                Op::Register(discovery::RegisterRequest {
                    session_id: handle.session,
                    ..instance(0)
                })
            },
            |handle| {
                Op::Acquire(lock::AcquireRequest { session_id: handle.session, ..acquisition() })
            },
        ],
    },
    Object {
        name: "lock or election",
        create: |h| match done(h, Op::Acquire(acquisition())) {
            Done::Acquire(grant) => Handle { id: grant.fencing_token, session: grant.session_id },
            other => panic!("{other:?}"),
        },
        ends: &[
            CLOSED,
            EXPIRED,
            |h, handle| run(h, release(handle)),
            |h, handle| run(h, break_lock(handle)),
        ],
        calls: &[
            release,
            break_lock,
            close,
            expire,
            |handle| Op::Put(kv::PutRequest { require_lock: held(handle), ..put() }),
            |handle| Op::Append(event::AppendRequest { require_lock: held(handle), ..append("s") }),
            |handle| {
                let (name, value) = ("x".into(), "v".into());
                Op::Proclaim(ProclaimRequest {
                    name,
                    value,
                    fencing_token: handle.id,
                    ..Default::default()
                })
            },
        ],
    },
    Object {
        name: "key",
        create: |h| Handle { id: h.put("k", "v"), session: 0 },
        ends: &[REPLACED, |h, _| run(h, delete("k", ""))],
        calls: &[|handle| put_if(compare::Target::ModRevision(handle.id))],
    },
    Object {
        name: "key by its creation",
        create: |h| Handle { id: h.put("k", "v"), session: 0 },
        ends: &[|h, _| run(h, delete("k", ""))],
        calls: &[|handle| put_if(compare::Target::CreateRevision(handle.id))],
    },
    Object {
        name: "document",
        create: publish_twice,
        ends: &[REPLACED, |h, handle| run(h, delete_document(handle))],
        calls: &[
            delete_document,
            |handle| publish("new", Some(handle.id)),
            |handle| roll_back(handle.id - 1, Some(handle.id)),
        ],
    },
    Object {
        name: "version of a document",
        create: publish_twice,
        ends: &[|h, handle| run(h, delete_document(handle))],
        calls: &[|handle| roll_back(handle.id - 1, None)],
    },
    Object {
        name: "stream",
        create: |h| match done(h, Op::Append(append("s"))) {
            Done::Append(append) => Handle { id: append.last_version, session: 0 },
            other => panic!("{other:?}"),
        },
        ends: &[REPLACED, |h, handle| run(h, delete_stream(handle))],
        calls: &[
            delete_stream,
            |handle| {
                let expected = Some(append_request::Expected::ExpectedVersion(handle.id));
                Op::Append(event::AppendRequest { expected, ..append("s") })
            },
            |handle| {
                let expected = Some(stream_check::Expected::ExpectedVersion(handle.id));
                let checks = vec![event::StreamCheck { stream: "s".into(), expected }];
                Op::Append(event::AppendRequest { checks, ..append("other") })
            },
        ],
    },
    Object {
        name: "delivery",
        create: deliver,
        ends: &[
            |h, _| h.now_ms += 30_000,
            |h, handle| run(h, settle(handle, Action::Retry)),
            |h, _| {
                run(
                    h,
                    Op::DeleteGroup(group::DeleteRequest {
                        group: "g".into(),
                        ..Default::default()
                    }),
                )
            },
            |h, handle| {
                run(h, settle(handle, Action::Park));
                let (group, action) = ("g".into(), group::ParkedAction::Replay.into());
                run(
                    h,
                    Op::SettleParked(group::SettleParkedRequest {
                        group,
                        action,
                        ..Default::default()
                    }),
                );
            },
        ],
        calls: &[
            |handle| settle(handle, Action::Acknowledge),
            |handle| settle(handle, Action::Skip),
            |handle| settle(handle, Action::Retry),
            |handle| settle(handle, Action::Park),
            |handle| {
                let extensions = vec![group::Extension { position: 1, delivery_id: handle.id }];
                Op::Extend(group::ExtendRequest { group: "g".into(), extensions })
            },
        ],
    },
    Object {
        name: "source",
        create: |h| define(h, definition(ObjectKind::Source, "x")),
        ends: &[|h, _| run(h, drop_definition(ObjectKind::Source))],
        calls: &[|handle| {
            let mut view = definition(ObjectKind::View, "v");
            view.definition.get_or_insert_default().uses = vec!["x".into()];
            Op::CreateDefinition(command::CreateDefinition { used_ids: vec![handle.id], ..view })
        }],
    },
    Object {
        name: "query, whose first epoch is its id",
        create: |h| {
            run(h, Op::AssignQueries(command::AssignQueries { node_id: 1, ..Default::default() }));
            let streams = Some(command::QueryStreams { output: "o".into(), ..Default::default() });
            define(h, command::CreateDefinition { streams, ..definition(ObjectKind::Query, "x") })
        },
        ends: &[|h, _| run(h, drop_definition(ObjectKind::Query))],
        calls: &[
            |handle| {
                Op::PauseQuery(command::PauseQuery {
                    name: "x".into(),
                    epoch: handle.id,
                    ..Default::default()
                })
            },
            |handle| {
                Op::CommitQuery(command::CommitQuery {
                    query_id: handle.id,
                    epoch: handle.id,
                    state_changes: vec![command::StateChange {
                        key: "k".into(),
                        value: Some("s".into()),
                    }],
                    ..Default::default()
                })
            },
        ],
    },
    Object {
        name: "member",
        create: add_member,
        ends: &[
            |h, handle| run(h, remove_member(handle)),
            |h, handle| {
                run(h, remove_member(handle));
                run(h, Op::RetireMembers(command::RetireMembers { node_ids: vec![handle.id] }));
            },
        ],
        calls: &[
            remove_member,
            |handle| {
                Op::PromoteMember(cluster::PromoteMemberRequest {
                    node_id: handle.id,
                    ..Default::default()
                })
            },
            |handle| {
                Op::ReplaceMember(cluster::ReplaceMemberRequest {
                    node_id: handle.id,
                    ..Default::default()
                })
            },
            |handle| {
                Op::SetPriority(cluster::SetPriorityRequest {
                    node_id: handle.id,
                    priority: 7,
                    ..Default::default()
                })
            },
        ],
    },
];

const INSTANCE_CALLS: &[Call] = &[
    deregister,
    |handle| Op::Register(instance(handle.id)),
    |handle| {
        let discovery::RegisterRequest { service, instance_id, registration_id, .. } =
            instance(handle.id);
        let (state, request_id) = (discovery::InstanceState::Draining.into(), String::new());
        Op::SetInstanceState(discovery::SetInstanceStateRequest {
            service,
            instance_id,
            state,
            request_id,
            registration_id,
            operator: true,
        })
    },
    |handle| {
        let discovery::RegisterRequest { service, instance_id, registration_id, .. } =
            instance(handle.id);
        let health = discovery::Health::Critical.into();
        Op::SetInstanceHealth(discovery::SetInstanceHealthRequest {
            service,
            instance_id,
            health,
            registration_id,
            ..Default::default()
        })
    },
    |handle| {
        let discovery::RegisterRequest { service, instance_id, .. } = instance(0);
        let (health, detail) = (discovery::Health::Critical.into(), String::new());
        Op::ReportProbe(command::ReportProbe {
            service,
            instance_id,
            revision: handle.id,
            health,
            detail,
            remove: false,
        })
    },
];

#[test]
fn a_call_with_an_old_handle_neither_changes_the_successor_nor_succeeds() {
    let mut cases = 0;
    for Object { name, create, ends, calls } in OBJECTS {
        for (nth, end) in ends.iter().enumerate() {
            for call in *calls {
                let mut h = Harness::new();
                let old = create(&mut h);
                end(&mut h, old);
                let new = create(&mut h);
                let case = format!("{name}, end {nth}, {:?}", call(old));
                h.now_ms += 1;
                h.apply_payload(Payload::Noop);
                let before = h.state();
                let response = done(&mut h, call(old));
                assert!(is_success(&response) != Some(true), "{case}: {response:?}");
                assert!(h.state() == before, "{case} changed the state");
                let response = done(&mut h, call(new));
                assert!(is_success(&response) != Some(false), "{case}, new handle: {response:?}");
                assert!(h.state() != before, "{case} has no effect with the new handle either");
                cases += 1;
            }
        }
    }
    println!("{cases} cases");
}

#[test]
fn the_end_of_a_session_leaves_what_has_replaced_its_key_and_instance() {
    for end in [CLOSED, EXPIRED] {
        let mut h = Harness::new();
        let old = open(&mut h);
        for session_id in [old.session, 0] {
            run(&mut h, Op::Put(kv::PutRequest { session_id, ..put() }));
            register(&mut h, discovery::RegisterRequest { session_id, ..instance(0) });
        }
        end(&mut h, old);
        assert_eq!(h.view().range(&crate::testing::range("k", "", 0)).unwrap().kvs.len(), 1);
        assert!(h.view().instance("web", "x").unwrap().is_some());
    }
}

#[test]
fn the_retry_of_a_registration_that_was_replaced_does_not_succeed() {
    let mut h = Harness::new();
    let request_id = "67e55044-10b1-426f-9247-bb680e5fe0c8".to_owned();
    let first = discovery::RegisterRequest { request_id, ..instance(0) };
    register(&mut h, first.clone());
    register(&mut h, instance(0));
    assert_eq!(h.refused(Op::Register(first)).reason(), Reason::GrantEnded);
}

/// Whether an answer reports an effect; `None` if it is the same either way.
fn is_success(response: &Done) -> Option<bool> {
    match response {
        // Nodes propose the first kind. The second describes the member that was named.
        Done::Done(_) | Done::RemoveMember(_) => None,
        Done::Refusal(_) => Some(false),
        Done::Txn(txn) => Some(txn.succeeded),
        Done::Settle(settled) => Some(settled.expired.is_empty()),
        Done::Extend(extended) => Some(extended.expired.is_empty()),
        Done::CatalogChanged(catalog) => Some(catalog.changed),
        _ => Some(true),
    }
}

const SECOND: Option<prost_types::Duration> = Some(prost_types::Duration { seconds: 1, nanos: 0 });

fn done(h: &mut Harness, op: Op) -> Done {
    h.outcome(op).result.unwrap()
}

fn run(h: &mut Harness, op: Op) {
    let response = done(h, op);
    assert!(is_success(&response) != Some(false), "{response:?}");
}

fn open(h: &mut Harness) -> Handle {
    run(h, Op::OpenSession(session::OpenSessionRequest::default()));
    Handle { id: 0, session: h.index().value() }
}

fn close(handle: Handle) -> Op {
    Op::CloseSession(session::CloseSessionRequest {
        session_id: handle.session,
        ..Default::default()
    })
}

fn expire(handle: Handle) -> Op {
    let sessions = vec![command::ExpiredSession { session_id: handle.session, epoch: 1 }];
    Op::ExpireSessions(command::ExpireSessions { term: 1, sessions })
}

fn instance(registration_id: u64) -> discovery::RegisterRequest {
    let (service, instance_id, address) = ("web".into(), "x".into(), "host:80".into());
    discovery::RegisterRequest {
        service,
        instance_id,
        address,
        registration_id,
        ..Default::default()
    }
}

fn register(h: &mut Harness, request: discovery::RegisterRequest) -> Handle {
    match done(h, Op::Register(request)) {
        Done::Register(done) => Handle { id: done.registration_id, session: done.session_id },
        other => panic!("{other:?}"),
    }
}

fn deregister(handle: Handle) -> Op {
    let discovery::RegisterRequest { service, instance_id, registration_id, request_id, .. } =
        instance(handle.id);
    Op::Deregister(discovery::DeregisterRequest {
        service,
        instance_id,
        request_id,
        registration_id,
        forget_service: false,
    })
}

fn acquisition() -> lock::AcquireRequest {
    lock::AcquireRequest { name: election_lock("x"), ..Default::default() }
}

fn held(handle: Handle) -> Option<kv::HeldLock> {
    Some(kv::HeldLock { name: election_lock("x"), fencing_token: handle.id })
}

fn release(handle: Handle) -> Op {
    let (name, request_id) = (election_lock("x"), String::new());
    Op::Release(lock::ReleaseRequest {
        name,
        fencing_token: handle.id,
        request_id,
        ..Default::default()
    })
}

fn break_lock(handle: Handle) -> Op {
    let (name, reason) = (election_lock("x"), "test".into());
    Op::BreakLock(lock::BreakRequest {
        name,
        reason,
        fencing_token: handle.id,
        ..Default::default()
    })
}

fn put() -> kv::PutRequest {
    kv::PutRequest { key: "k".into(), ..Default::default() }
}

fn put_if(target: compare::Target) -> Op {
    let (operator, target) = (compare::Operator::Equal.into(), Some(target));
    let compare = vec![kv::Compare { key: "k".into(), operator, target, ..Default::default() }];
    let success = vec![kv::RequestOp { request: Some(kv::request_op::Request::Put(put())) }];
    Op::Txn(kv::TxnRequest { compare, success, ..Default::default() })
}

fn publish(content: &str, expected_version: Option<u64>) -> Op {
    let request = config::PublishRequest::new("d", config::Format::Text, content);
    let request = Some(config::PublishRequest { expected_version, ..request });
    Op::PublishConfig(command::PublishConfig { request, check: None })
}

fn publish_twice(h: &mut Harness) -> Handle {
    run(h, publish("first", None));
    run(h, publish("second", None));
    Handle { id: h.view().document("d", 0).unwrap().version, session: 0 }
}

fn roll_back(version: u64, expected_version: Option<u64>) -> Op {
    let name = "d".into();
    let request = config::RollbackRequest { name, version, expected_version, ..Default::default() };
    Op::RollbackConfig(command::RollbackConfig { request: Some(request), check: None })
}

fn delete_document(handle: Handle) -> Op {
    let (name, expected_version) = ("d".into(), Some(handle.id));
    Op::DeleteConfig(config::DeleteRequest { name, expected_version, ..Default::default() })
}

fn append(stream: &str) -> event::AppendRequest {
    let events = vec![event::Event { r#type: "T".into(), ..Default::default() }];
    event::AppendRequest { stream: stream.into(), events, ..Default::default() }
}

fn delete_stream(handle: Handle) -> Op {
    let expected = Some(delete_stream_request::Expected::ExpectedVersion(handle.id));
    Op::DeleteStream(event::DeleteStreamRequest {
        stream: "s".into(),
        expected,
        ..Default::default()
    })
}

/// Delivers the first event.
fn deliver(h: &mut Harness) -> Handle {
    run(h, Op::CreateGroup(group::Group { name: "g".into(), ..Default::default() }.into()));
    run(h, Op::Append(append("s")));
    let (group, consumer) = ("g".into(), "c".into());
    run(h, Op::Fetch(group::FetchRequest { group, consumer, max: 1, wait: None }));
    Handle { id: h.index().value(), session: 0 }
}

fn settle(handle: Handle, action: Action) -> Op {
    let (action, delivery_id) = (action.into(), handle.id);
    let settlements =
        vec![group::Settlement { position: 1, delivery_id, action, ..Default::default() }];
    Op::Settle(group::SettleRequest { group: "g".into(), settlements, ..Default::default() })
}

fn definition(kind: ObjectKind, name: &str) -> command::CreateDefinition {
    let definition = Definition { name: name.into(), kind: kind.into(), ..Default::default() };
    command::CreateDefinition { definition: Some(definition), ..Default::default() }
}

fn define(h: &mut Harness, definition: command::CreateDefinition) -> Handle {
    run(h, Op::CreateDefinition(definition));
    Handle { id: h.index().value(), session: 0 }
}

fn drop_definition(kind: ObjectKind) -> Op {
    let (name, kind) = ("x".into(), kind.into());
    Op::DropDefinition(command::DropDefinition { name, kind, ..Default::default() })
}

fn add_member(h: &mut Harness) -> Handle {
    h.apply_payload(Payload::Membership(Membership::of([NodeId::new(1)])));
    let peer_address = "host:2".into();
    let request = cluster::AddMemberRequest { peer_address, learner: true, ..Default::default() };
    match done(h, Op::AddMember(request)) {
        Done::AddMember(added) => Handle { id: added.member.unwrap().node_id, session: 0 },
        other => panic!("{other:?}"),
    }
}

fn remove_member(handle: Handle) -> Op {
    Op::RemoveMember(cluster::RemoveMemberRequest { node_id: handle.id, ..Default::default() })
}
