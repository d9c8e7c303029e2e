//! Retries that arrive late: after what they were granted has ended, or after they were forgotten.

use uuid::Builder;

use super::tests::{put, revision, uuid, value};
use crate::{
    Machine, MachineConfig, SessionEffect,
    testing::{Harness, put as plain},
};
use quorate_proto::{
    command::v1::{
        ExpireSessions, ExpiredSession, Outcome, Reason, Refusal, SetTimeOffset, command::Op,
        outcome::Result as Done,
    },
    discovery::v1::{DeregisterRequest, RegisterRequest},
    kv::v1::PutRequest,
    lock::v1::{AcquireRequest, ReleaseRequest},
    session::v1::{CloseSessionRequest, OpenSessionRequest},
};
use quorate_types::Duration;

const TTL: prost_types::Duration = prost_types::Duration { seconds: 5, nanos: 0 };

/// A machine that remembers few requests.
fn forgetful() -> Harness {
    let harness =
        Harness::with(MachineConfig { remembered_requests: 3, ..MachineConfig::default() });
    Harness { now_ms: 1_000_000, ..harness }
}

/// An id of version 7, generated at this time.
fn generated(millis: u64, chance: u8) -> String {
    Builder::from_unix_timestamp_millis(millis, &[chance; 10]).into_uuid().to_string()
}

fn acquire(request_id: &str) -> Op {
    Op::Acquire(AcquireRequest {
        name: "l".into(),
        ttl: Some(TTL),
        request_id: request_id.into(),
        ..AcquireRequest::default()
    })
}

fn open(request_id: &str) -> Op {
    Op::OpenSession(OpenSessionRequest {
        ttl: Some(TTL),
        request_id: request_id.into(),
        ..OpenSessionRequest::default()
    })
}

fn register(request_id: &str, ttl: Option<prost_types::Duration>) -> Op {
    Op::Register(RegisterRequest {
        service: "web".into(),
        instance_id: "one".into(),
        address: "h:1".into(),
        ttl,
        request_id: request_id.into(),
        ..RegisterRequest::default()
    })
}

/// The session in a response.
fn session(outcome: &Outcome) -> u64 {
    match &outcome.result {
        Some(Done::Acquire(grant)) => grant.session_id,
        Some(Done::OpenSession(opened)) => opened.session_id,
        Some(Done::Register(registered)) => registered.session_id,
        other => panic!("nothing was granted: {other:?}"),
    }
}

fn expire(harness: &mut Harness, session_id: u64, epoch: u64) {
    let sessions = vec![ExpiredSession { session_id, epoch }];
    harness.outcome(Op::ExpireSessions(ExpireSessions { term: harness.term, sessions }));
}

/// Forgets all ids that were used before.
fn forget_all(harness: &mut Harness) {
    for number in 0..4 {
        harness.now_ms += 1_000;
        let id = generated(harness.now_ms, number);
        harness.outcome(put("later", &id));
    }
}

#[test]
fn a_retry_is_never_answered_with_a_grant_that_has_ended() {
    let refused = |op: Op, end: &dyn Fn(&Outcome) -> Op| -> Refusal {
        let mut harness = Harness::new();
        let first = harness.outcome(op.clone());
        assert_eq!(harness.outcome(op.clone()), first, "it is in force");
        harness.outcome(end(&first));
        let before = harness.state();
        let refused = harness.refused(op.clone());
        assert_eq!(refused.reason(), Reason::GrantEnded, "{op:?}");
        assert_eq!(refused.metadata["session_id"], session(&first).to_string());
        assert_eq!(harness.refused(op), refused, "it stays so");
        assert_eq!(harness.state(), before, "a refusal changed something");
        refused
    };
    let close = |first: &Outcome| {
        let session_id = session(first);
        Op::CloseSession(CloseSessionRequest { session_id, ..CloseSessionRequest::default() })
    };
    let release = |_: &Outcome| {
        Op::Release(ReleaseRequest {
            name: "l".into(),
            fencing_token: 1,
            request_id: String::new(),
            ..Default::default()
        })
    };
    let deregister = |_: &Outcome| {
        let (service, instance_id) = ("web".into(), "one".into());
        Op::Deregister(DeregisterRequest { service, instance_id, ..Default::default() })
    };
    let lost = refused(acquire(&uuid(1)), &release);
    assert_eq!((&*lost.metadata["lock"], &*lost.metadata["fencing_token"]), ("l", "1"));
    refused(acquire(&uuid(1)), &close);
    refused(open(&uuid(1)), &close);
    let gone = refused(register(&uuid(1), Some(TTL)), &deregister);
    assert_eq!((&*gone.metadata["service"], &*gone.metadata["instance_id"]), ("web", "one"));
    refused(register(&uuid(1), None), &deregister);
    // Another registration of the same instance ends this one.
    refused(register(&uuid(1), Some(TTL)), &|_| register("", Some(TTL)));
}

#[test]
fn a_lock_that_went_to_another_is_not_granted_to_a_retry() {
    let mut harness = Harness::new();
    let first = harness.outcome(acquire(&uuid(1)));
    expire(&mut harness, session(&first), 1);
    let second = harness.outcome(acquire(&uuid(2)));
    assert_eq!(harness.refused(acquire(&uuid(1))).reason(), Reason::GrantEnded);
    assert_eq!(harness.outcome(acquire(&uuid(2))), second);
}

#[test]
fn the_ttl_in_the_answer_to_a_retry_counts_from_the_retry() {
    for op in [acquire(&uuid(1)), open(&uuid(1)), register(&uuid(1), Some(TTL))] {
        let mut harness = Harness::new();
        let first = harness.outcome(op.clone());
        let retried = harness.apply(op.clone());
        let [SessionEffect::Started { ttl, epoch, .. }] = retried.sessions[..] else {
            panic!("{op:?}: {retried:?}");
        };
        assert_eq!((ttl, epoch), (Duration::from_secs(5), 2));
        // An expiry that was decided earlier has no effect.
        expire(&mut harness, session(&first), 1);
        assert_eq!(harness.outcome(op), first);
    }
}

#[test]
fn a_forgotten_request_is_refused_and_not_carried_out_again() {
    let mut harness = forgetful();
    let late = generated(harness.now_ms, 1);
    harness.outcome(put("1", &late));
    forget_all(&mut harness);
    let before = harness.state();
    let refused = harness.refused(put("1", &late));
    assert_eq!(refused.reason(), Reason::RequestForgotten);
    assert_eq!(refused.metadata["cluster_time_ms"], harness.now_ms.to_string());
    assert_eq!(harness.state(), before, "a refusal changed something");
    assert_eq!(value(&harness), "later");
    let store = std::sync::Arc::clone(&harness.store);
    harness.machine = Machine::open(store, MachineConfig::default()).unwrap();
    assert_eq!(harness.refused(put("1", &late)), refused, "also after a restart");
    harness.now_ms += 1;
    harness.outcome(put("new", &generated(harness.now_ms, 1)));
    assert_eq!(value(&harness), "new");
}

#[test]
fn an_id_without_a_time_runs_again_once_it_is_forgotten() {
    let mut harness = forgetful();
    let random = uuid(1);
    harness.outcome(put("1", &random));
    forget_all(&mut harness);
    harness.outcome(put("1", &random));
    assert_eq!(value(&harness), "1");
}

#[test]
fn a_clock_that_is_far_ahead_has_no_request_of_others_refused() {
    let mut harness = forgetful();
    for number in 0..10 {
        let hour_ahead = generated(harness.now_ms + 3_600_000, number);
        harness.outcome(put("ahead", &hour_ahead));
    }
    harness.outcome(put("right", &generated(harness.now_ms, 1)));
    assert_eq!(value(&harness), "right");
}

#[test]
fn an_acquire_finds_its_position_and_its_grant_though_it_is_forgotten() {
    let mut harness = forgetful();
    let (held, waits) = (generated(harness.now_ms, 1), generated(harness.now_ms, 2));
    let grant = harness.outcome(acquire(&held));
    assert_eq!(harness.apply(acquire(&waits)).parked.len(), 1);
    forget_all(&mut harness);
    assert_eq!(harness.outcome(acquire(&held)), grant);
    let parked = harness.apply(acquire(&waits)).parked;
    assert_eq!(parked.len(), 1, "it waits at its old position");
    let lock = harness.view().lock("l").unwrap().lock.unwrap();
    assert_eq!(lock.waiter_count, 1);
}

#[test]
fn of_a_result_that_is_too_large_to_keep_a_retry_learns_the_revision() {
    let mut harness = Harness::new();
    let large = "x".repeat(100 << 10);
    harness.outcome(plain("a", &large));
    let request = PutRequest {
        key: "a".into(),
        value: "2".into(),
        prev_kv: true,
        request_id: uuid(1),
        ..PutRequest::default()
    };
    let first = harness.outcome(Op::Put(request.clone()));
    harness.outcome(plain("a", "3"));
    let refused = harness.refused(Op::Put(request));
    assert_eq!(refused.reason(), Reason::ResultNotKept);
    assert_eq!(refused.metadata["revision"], revision(&first).to_string());
    assert_eq!(value(&harness), "3");
}

#[test]
fn ids_drawn_by_clocks_that_were_ahead_refuse_no_fresh_request_after_a_repair() {
    const YEAR_MS: u64 = 365 * 86_400_000;
    let mut harness = forgetful();
    let now = harness.now_ms;
    harness.now_ms += YEAR_MS;
    for chance in 0..9 {
        harness.outcome(put("a", &generated(harness.now_ms, chance)));
    }
    let refused = harness.refused(put("a", &generated(now, 9)));
    assert_eq!(refused.reason(), Reason::RequestForgotten);
    harness.outcome(Op::SetTimeOffset(SetTimeOffset { expected_ms: 0, offset_ms: YEAR_MS }));
    revision(&harness.outcome(put("a", &generated(now + 1, 9))));
}
