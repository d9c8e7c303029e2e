//! What ended sessions leave behind, and for how long.

use super::*;
use crate::{Applied, Limits, MachineConfig, testing::Harness};
use quorate_proto::{
    command::v1::{AdvanceTime, Reason, command::Op, outcome},
    discovery::v1::RegisterRequest,
    kv::v1::{HeldLock, PutRequest},
    lock::v1::{AcquireRequest, ReleaseRequest},
    session::v1::{CloseSessionRequest, OpenSessionRequest},
};

fn harness(released: u64) -> Harness {
    let limits = Limits { released, ..Limits::default() };
    Harness::with(MachineConfig { limits, ..MachineConfig::default() })
}

fn open(h: &mut Harness) -> u64 {
    h.outcome(Op::OpenSession(OpenSessionRequest::default()));
    h.index().value()
}

fn close(h: &mut Harness, session_id: u64) -> Applied {
    h.apply(Op::CloseSession(CloseSessionRequest { session_id, ..Default::default() }))
}

fn bind(key: &str, session_id: u64) -> PutRequest {
    PutRequest { key: key.to_owned().into(), session_id, ..PutRequest::default() }
}

fn acquire(name: &str, session_id: u64) -> Op {
    Op::Acquire(AcquireRequest { name: name.into(), session_id, ..AcquireRequest::default() })
}

fn token(h: &mut Harness, name: &str, session_id: u64) -> u64 {
    match h.outcome(acquire(name, session_id)).result {
        Some(outcome::Result::Acquire(granted)) => granted.fencing_token,
        other => panic!("not granted: {other:?}"),
    }
}

/// What an idle cluster does: an entry whenever a timer is due.
fn idle(h: &mut Harness) -> Vec<Applied> {
    let mut entries = Vec::new();
    while let Some(due) = h.machine.next_timer() {
        h.now_ms = due.as_millis();
        entries.push(h.apply(Op::AdvanceTime(AdvanceTime {})));
        assert!(entries.len() < 1_000, "it comes to an end");
    }
    entries
}

fn rows(h: &Harness, table: Table) -> usize {
    let range = Key::of(table).prefix();
    h.store.rows().keys().filter(|key| range.contains(key)).count()
}

#[test]
fn a_session_with_many_keys_ends_at_once_and_its_keys_go_in_bounded_steps() {
    let mut h = harness(10);
    let session = open(&mut h);
    for key in 0..95 {
        h.outcome(Op::Put(bind(&format!("{key:02}"), session)));
    }
    let register = RegisterRequest {
        service: "s".into(),
        address: "a:1".into(),
        session_id: session,
        ..RegisterRequest::default()
    };
    h.outcome(Op::Register(register));
    assert_eq!(close(&mut h, session).changes.len(), 10);
    assert_eq!(h.view().services().unwrap().services, [], "instances leave before keys");
    assert_eq!(h.refused(Op::Put(bind("new", session))).reason(), Reason::SessionNotFound);
    let again = CloseSessionRequest { session_id: session, ..Default::default() };
    assert_eq!(h.refused(Op::CloseSession(again)).reason(), Reason::SessionNotFound);
    // A key that another session has written since belongs to that session.
    h.put("94", "kept");
    let steps = idle(&mut h);
    assert!(steps.iter().all(|applied| applied.changes.len() <= 10));
    assert!(steps.len() > 7, "{} steps", steps.len());
    assert_eq!(rows(&h, Table::Current), 1);
    assert_eq!((rows(&h, Table::Bound), rows(&h, Table::EndedSession)), (0, 0));
    assert_eq!(h.machine.next_timer(), None);
}

#[test]
fn tokens_of_an_ended_session_are_void_before_its_locks_are_handed_over() {
    let mut h = harness(1);
    let (session, next) = (open(&mut h), open(&mut h));
    let tokens = ["a", "b", "c"].map(|name| (name, token(&mut h, name, session)));
    for (name, _) in tokens {
        h.apply(acquire(name, next));
    }
    close(&mut h, session);
    let (name, fencing_token) = tokens[2];
    let holder = |h: &Harness, name| {
        let lock = h.view().lock(name).unwrap().lock.unwrap_or_default();
        lock.holder.map(|holder| (holder.session_id, holder.fencing_token))
    };
    assert_eq!(holder(&h, name), Some((session, fencing_token)), "it is not its turn yet");
    let lock = HeldLock { name: name.into(), fencing_token };
    let fenced = PutRequest { require_lock: Some(lock), ..bind("k", 0) };
    assert_eq!(h.refused(Op::Put(fenced)).reason(), Reason::WrongFencingToken);
    let release = ReleaseRequest { name: name.into(), fencing_token, ..Default::default() };
    assert_eq!(h.refused(Op::Release(release)).reason(), Reason::WrongFencingToken);
    idle(&mut h);
    for (name, before) in tokens {
        let (session, token) = holder(&h, name).expect("it is held");
        assert!(session == next && token > before, "{name}: {session}, {token}");
    }
}

#[test]
fn a_lock_is_never_handed_to_a_session_that_has_ended() {
    let mut h = harness(1);
    let [holder, ended, next] = [(); 3].map(|()| open(&mut h));
    let held = ["a", "b", "c"].map(|name| (name, token(&mut h, name, holder)));
    let mut waiting = Vec::new();
    for (name, _) in held {
        waiting.push(h.next_origin());
        h.apply(acquire(name, ended));
        h.apply(acquire(name, next));
    }
    let closed = close(&mut h, ended);
    let (name, fencing_token) = held[2];
    let release = ReleaseRequest { name: name.into(), fencing_token, ..Default::default() };
    let released = h.apply(Op::Release(release));
    let lock = h.view().lock(name).unwrap().lock.unwrap_or_default();
    assert_eq!(lock.holder.map(|holder| holder.session_id), Some(next));
    let reported =
        [closed, released].into_iter().chain(idle(&mut h)).flat_map(|applied| applied.outcomes);
    let mut reported: Vec<_> = reported.filter(|(call, _)| waiting.contains(call)).collect();
    reported.sort_by_key(|(call, _)| call.sequence);
    assert_eq!(reported.iter().map(|(call, _)| *call).collect::<Vec<_>>(), waiting, "each once");
    for (_, outcome) in reported {
        match outcome.result {
            Some(outcome::Result::Refusal(refusal)) => {
                assert_eq!(refusal.reason(), Reason::SessionNotFound);
            }
            other => panic!("not refused: {other:?}"),
        }
    }
}

#[test]
fn locks_of_all_ended_sessions_come_before_keys_of_any() {
    let mut h = harness(4);
    let [first, second] = [(); 2].map(|()| open(&mut h));
    for key in 0..40 {
        h.outcome(Op::Put(bind(&format!("{key:02}"), first)));
    }
    for name in 0..8 {
        token(&mut h, &name.to_string(), second);
    }
    close(&mut h, first);
    close(&mut h, second);
    while rows(&h, Table::Lock) > 0 {
        assert!(rows(&h, Table::Bound) > 20, "keys went first");
        h.now_ms = h.machine.next_timer().expect("something is left").as_millis();
        h.apply(Op::AdvanceTime(AdvanceTime {}));
    }
}
