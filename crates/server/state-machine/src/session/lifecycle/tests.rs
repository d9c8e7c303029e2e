//! What sessions promise.

use super::*;
use crate::testing::{Decided as _, Harness};
use quorate_proto::{
    command::v1::{ExpireSessions, ExpiredSession, Reason, SessionCheckpoint, command::Op},
    discovery::v1::RegisterRequest,
    kv::v1::PutRequest,
    lock::v1::AcquireRequest,
    session::v1::CloseSessionRequest,
};

fn open(h: &mut Harness, seconds: i64) -> SessionId {
    let ttl = Some(prost_types::Duration { seconds, nanos: 0 });
    h.outcome(Op::OpenSession(OpenSessionRequest { ttl, ..OpenSessionRequest::default() }));
    SessionId::new(h.index().value())
}

fn expire(h: &mut Harness, term: u64, session: SessionId, epoch: u64) {
    let sessions = vec![ExpiredSession { session_id: session.value(), epoch }];
    h.apply(Op::ExpireSessions(ExpireSessions { term, sessions }));
}

fn lives(h: &Harness, session: SessionId) -> bool {
    h.view().session(session).unwrap().is_some()
}

#[test]
fn a_session_opens_with_the_entrys_index_and_closes_once() {
    let mut h = Harness::new();
    let first = open(&mut h, 60);
    let second = open(&mut h, 60);
    assert!(second > first);
    let ids: Vec<_> = h.view().sessions().unwrap().iter().map(|info| info.session).collect();
    assert_eq!(ids, [first, second]);
    let close = CloseSessionRequest { session_id: first.value(), ..Default::default() };
    let applied = h.apply(Op::CloseSession(close.clone()));
    assert_eq!(applied.sessions, [SessionEffect::Closed { session: first }]);
    assert_eq!(h.refused(Op::CloseSession(close)).reason(), Reason::SessionNotFound);
    assert!(!lives(&h, first) && lives(&h, second));
}

#[test]
fn the_leader_hears_of_a_new_session() {
    let mut h = Harness::new();
    let request = OpenSessionRequest { owner: "me".into(), ..OpenSessionRequest::default() };
    let applied = h.apply(Op::OpenSession(request));
    let ttl = quorate_proto::TTL_DEFAULT;
    let session = SessionId::new(1);
    let started = SessionEffect::Started { session, ttl, full_ttl: ttl, epoch: 1 };
    assert_eq!(applied.sessions, [started]);
    let info = SessionInfo { session, ttl, remaining: ttl, epoch: 1 };
    assert_eq!(h.view().session(session).unwrap(), Some(info));
}

#[test]
fn rule_24_an_expiry_of_another_term_is_void() {
    let mut h = Harness::new();
    let session = open(&mut h, 60);
    h.term = 2;
    expire(&mut h, 1, session, 1);
    assert!(lives(&h, session));
    expire(&mut h, 2, session, 1);
    assert!(!lives(&h, session));
}

#[test]
fn rule_24_an_expiry_with_an_older_epoch_is_void() {
    let mut h = Harness::new();
    let session = open(&mut h, 60);
    let checkpoint = SessionCheckpoint { session_id: session.value(), remaining_ms: 9_000 };
    let sessions = vec![checkpoint];
    let applied = h.apply(Op::CheckpointSessions(CheckpointSessions { sessions }));
    let (ttl, full_ttl) = (Duration::from_secs(9), Duration::from_secs(60));
    assert_eq!(applied.sessions, [SessionEffect::Started { session, ttl, full_ttl, epoch: 2 }]);
    assert_eq!(h.view().session(session).unwrap().unwrap().remaining, ttl);
    expire(&mut h, 1, session, 1);
    assert!(lives(&h, session));
    expire(&mut h, 1, session, 2);
    assert!(!lives(&h, session));
}

#[test]
fn a_checkpoint_never_lengthens_a_ttl_nor_revives_a_session() {
    let mut h = Harness::new();
    let session = open(&mut h, 60);
    let point = |session_id| SessionCheckpoint { session_id, remaining_ms: 90_000 };
    let sessions = vec![point(session.value()), point(77)];
    h.apply(Op::CheckpointSessions(CheckpointSessions { sessions }));
    let info = h.view().session(session).unwrap().unwrap();
    assert_eq!(info.remaining, Duration::from_secs(60));
    assert_eq!(h.view().sessions().unwrap().len(), 1);
}

#[test]
fn malformed_requests_are_refused() {
    let mut h = Harness::new();
    for seconds in [0, -1, 86_401] {
        let ttl = Some(prost_types::Duration { seconds, nanos: 0 });
        let request = OpenSessionRequest { ttl, ..OpenSessionRequest::default() };
        assert_eq!(h.refused(Op::OpenSession(request)).reason(), Reason::InvalidArgument);
    }
    let owner = "x".repeat(257);
    let request = OpenSessionRequest { owner, ..OpenSessionRequest::default() };
    assert_eq!(h.refused(Op::OpenSession(request)).reason(), Reason::TooLarge);
    let missing = CloseSessionRequest::default();
    assert_eq!(h.refused(Op::CloseSession(missing)).reason(), Reason::InvalidArgument);
}

/// The pages of a listing.
fn pages(h: &Harness, page_size: u32) -> Vec<Vec<Session>> {
    let (mut pages, mut request) = (Vec::new(), ListRequest { page_size, ..Default::default() });
    loop {
        let page = h.view().session_list(&request).expect("the token is valid");
        pages.push(page.sessions);
        if page.next_page_token.is_empty() {
            return pages;
        }
        request.page_token = page.next_page_token;
    }
}

#[test]
fn sessions_are_listed_in_pages_with_the_number_of_what_they_hold() {
    let mut h = Harness::new();
    let sessions = [open(&mut h, 60), open(&mut h, 30), open(&mut h, 60)].map(SessionId::value);
    for key in ["a", "b"] {
        let session_id = sessions[1];
        h.apply(Op::Put(PutRequest { key: key.into(), session_id, ..Default::default() }));
    }
    let register = |service: &str| {
        Op::Register(RegisterRequest {
            service: service.to_owned(),
            instance_id: "i".to_owned(),
            address: "h:1".to_owned(),
            ttl: Some(prost_types::Duration { seconds: 30, nanos: 0 }),
            ..Default::default()
        })
    };
    h.apply(register("api"));
    h.apply(register(quorate_proto::NODE_SERVICE));
    let pages = pages(&h, 2);
    assert_eq!(pages.iter().map(Vec::len).collect::<Vec<_>>(), [2, 2], "no node's session");
    let all: Vec<&Session> = pages.iter().flatten().collect();
    assert_eq!(all.iter().map(|of| of.session_id).take(3).collect::<Vec<_>>(), sessions);
    assert_eq!((all[1].key_count, all[1].lock_count, all[1].purpose()), (2, 0, Purpose::Client));
    assert_eq!((all[3].instance_count, all[3].purpose()), (1, Purpose::Instance));
    let malformed = ListRequest { page_token: "x".to_owned(), ..Default::default() };
    assert!(h.view().session_list(&malformed).decided().is_err());
}

#[test]
fn a_description_names_what_a_session_holds_and_waits_for() {
    let mut h = Harness::new();
    let (holder, waiter) = (open(&mut h, 60), open(&mut h, 60));
    for session in [holder, waiter] {
        let (name, session_id) = ("jobs".to_owned(), session.value());
        h.apply(Op::Acquire(AcquireRequest { name, session_id, ..Default::default() }));
    }
    let describe = |session| h.view().session_description(session).decided();
    let held = describe(holder).expect("it exists");
    assert_eq!((held.locks, held.waits.len()), (vec!["jobs".to_owned()], 0));
    let waits = describe(waiter).expect("it exists");
    assert_eq!((waits.locks.len(), waits.waits), (0, vec!["jobs".to_owned()]));
    assert_eq!(waits.session.map(|session| session.wait_count), Some(1));
    let absent = describe(SessionId::new(999)).expect_err("it never existed");
    assert_eq!(absent.reason(), Reason::SessionNotFound);
}
