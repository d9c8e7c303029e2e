//! The ids of leases, their limits, and their end.

use crate::{
    Limits, MachineConfig,
    testing::{Decided as _, Harness, delete, range},
};
use quorate_proto::{
    command::v1::{ExpireSessions, ExpiredSession, Reason, command::Op},
    event::v1::{AppendRequest, Event},
    group::v1::{CreateRequest, FetchRequest, Group},
    kv::v1::{PutRequest, RequestOp, TxnRequest, request_op::Request},
    session::v1::{CloseSessionRequest, OpenSessionRequest},
};
use quorate_raft::Payload;

fn grant(lease_id: i64) -> Op {
    Op::OpenSession(OpenSessionRequest { lease_id, ..Default::default() })
}

fn revoke(lease_id: i64) -> Op {
    Op::CloseSession(CloseSessionRequest { lease_id, ..Default::default() })
}

fn leased(key: &str, lease_id: i64) -> PutRequest {
    PutRequest { key: key.to_owned().into(), value: "v".into(), lease_id, ..Default::default() }
}

/// Grants a lease with hundreds of keys, and returns its session.
fn fill(h: &mut Harness, lease_id: i64, hundreds: usize) -> u64 {
    h.apply(grant(lease_id));
    let session = h.index().value();
    for batch in 0..hundreds {
        let put = |key| Some(Request::Put(leased(&format!("{lease_id}/{batch}/{key}"), lease_id)));
        let success = (0..100).map(|key| RequestOp { request: put(key) }).collect();
        assert_eq!(
            h.apply(Op::Txn(TxnRequest { success, ..Default::default() })).changes.len(),
            100
        );
    }
    session
}

#[test]
fn an_id_names_one_lease_at_a_time_and_no_other_session() {
    let mut h = Harness::new();
    h.apply(grant(0));
    assert_eq!(h.refused(Op::Put(leased("a", 1))).reason(), Reason::SessionNotFound);
    assert_eq!(h.refused(revoke(1)).reason(), Reason::SessionNotFound);
    let before = h.state();
    for _ in 0..2 {
        let session_id = fill(&mut h, -7, 1);
        assert_eq!(h.refused(grant(-7)).reason(), Reason::LeaseExists);
        let by_session = Op::Put(PutRequest { session_id, ..leased("a", 0) });
        assert_eq!(h.refused(by_session).reason(), Reason::SessionNotFound);
        let view = h.view();
        let session = view.lease(-7).unwrap().unwrap().session;
        assert_eq!(
            (session.value(), view.lease_keys(session, b"").unwrap().count()),
            (session_id, 100)
        );
        assert_eq!(view.lease_ids(|_| Ok(())).decided(), Ok(vec![-7]));
        assert_eq!(h.apply(revoke(-7)).changes.len(), 100);
        assert_eq!(h.view().lease(-7).unwrap(), None);
    }
    let of_sessions = |rows: crate::testing::Map| rows.keys().filter(|key| key[0] >= 0x20).count();
    assert_eq!(of_sessions(h.state()), of_sessions(before));
}

#[test]
fn a_full_lease_refuses_a_further_key_and_ends_in_one_revision() {
    let mut h = Harness::new();
    h.limit_writes(10_000);
    fill(&mut h, 5, 100);
    assert_eq!(h.refused(Op::Put(leased("new", 5))).reason(), Reason::TooLarge);
    assert_eq!(h.apply(Op::Put(leased("5/0/0", 5))).changes.len(), 1, "it can still be written");
    h.apply(delete("5/0/0", ""));
    h.apply(Op::Put(leased("new", 5)));
    let changes = h.apply(revoke(5)).changes;
    assert_eq!(changes.len(), 10_000);
    assert_eq!(changes[0].kv.mod_revision, changes[9_999].kv.mod_revision);

    h.apply(grant(6));
    let long = |number: u32| Op::Put(leased(&format!("{number:8192}"), 6));
    (0..512).for_each(|number| assert_eq!(h.apply(long(number)).changes.len(), 1));
    assert_eq!(h.refused(long(512)).reason(), Reason::TooLarge);
}

#[test]
fn large_leases_that_expire_together_are_deleted_by_one_entry_each() {
    let mut h = Harness::new();
    let sessions = (1..=3).map(|id| ExpiredSession { session_id: fill(&mut h, id, 6), epoch: 1 });
    let expiry = ExpireSessions { term: 1, sessions: sessions.collect() };
    let mut deleted = vec![h.apply(Op::ExpireSessions(expiry)).changes.len()];
    while let Some(due) = h.machine.next_timer() {
        h.now_ms = due.as_millis();
        deleted.push(h.apply_payload(Payload::Noop).changes.len());
    }
    deleted.retain(|count| *count > 0);
    assert_eq!(deleted, [600; 3]);
}

#[test]
fn a_put_keeps_the_value_or_the_lease_of_an_existing_key() {
    let mut h = Harness::new();
    h.apply(grant(5));
    let keep_value = Op::Put(PutRequest { keep_value: true, value: "".into(), ..leased("a", 5) });
    let keep_lease = Op::Put(PutRequest { keep_session: true, ..leased("a", 0) });
    assert_eq!(h.refused(keep_value.clone()).reason(), Reason::KeyNotFound);
    assert_eq!(h.refused(keep_lease.clone()).reason(), Reason::KeyNotFound);
    h.put("a", "old");
    for (op, value) in [(keep_value, "old"), (keep_lease, "v")] {
        h.apply(op);
        let kv = h.view().range(&range("a", "", 0)).unwrap().kvs.remove(0);
        assert_eq!((&*kv.value, kv.lease_id), (value.as_bytes(), 5));
    }
    assert_eq!(h.apply(revoke(5)).changes.len(), 1);
}

#[test]
fn a_revocation_deletes_the_keys_although_timers_of_its_entry_have_done_all_they_may() {
    let limits = Limits { released: 1, ..Limits::default() };
    let mut h = Harness::with(MachineConfig { limits, ..MachineConfig::default() });
    let events = vec![Event { r#type: "a".into(), ..Event::default() }];
    let group = Some(Group { name: "g".into(), ..Group::default() });
    for op in [
        Op::Append(AppendRequest { stream: "s".into(), events, ..Default::default() }),
        Op::CreateGroup(CreateRequest { group, ..Default::default() }),
        Op::Fetch(FetchRequest { group: "g".into(), consumer: "c".into(), ..Default::default() }),
        grant(7),
        Op::Put(leased("key", 7)),
    ] {
        h.apply(op);
    }
    // The delivery times out.
    h.now_ms += 3_600_000;
    h.apply(revoke(7));
    assert_eq!(h.view().range(&range("key", "", 0)).unwrap().count, 0);
}
