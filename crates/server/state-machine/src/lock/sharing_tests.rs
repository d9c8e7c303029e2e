//! What shared locks, semaphores, lock delays, broken locks and elections promise.

use super::{
    lock_event,
    mode::HOLDERS_MAX,
    tests::{
        SECOND, acquire, cancel, describe, expire, granted, open_session, parked, release, seconds,
        with_id, woken,
    },
};
use crate::{Applied, Limits, MachineConfig, testing::Harness};
use quorate_proto::{
    command::v1::{AdvanceTime, Reason, command::Op},
    election::v1::ProclaimRequest,
    event::v1::{AppendRequest, Event},
    kv::v1::HeldLock,
    lock::v1::{AcquireRequest, BreakRequest, DescribeRequest, ListRequest, lock_event::Kind},
    session::v1::CloseSessionRequest,
};
use quorate_types::{Rng, SessionId};

fn reader() -> AcquireRequest {
    AcquireRequest { shared: true, ..acquire("a") }
}

fn permit(permits: u32) -> AcquireRequest {
    AcquireRequest { permits, ..acquire("a") }
}

fn delayed(request: AcquireRequest) -> AcquireRequest {
    AcquireRequest { lock_delay: seconds(5), ..request }
}

fn break_lock(fencing_token: u64) -> Op {
    Op::BreakLock(BreakRequest {
        name: "a".into(),
        fencing_token,
        reason: "stuck".into(),
        ..Default::default()
    })
}

fn fenced_append(fencing_token: u64) -> Op {
    Op::Append(AppendRequest {
        stream: "s".into(),
        events: vec![Event { r#type: "T".into(), ..Event::default() }],
        require_lock: Some(HeldLock { name: "a".into(), fencing_token }),
        ..AppendRequest::default()
    })
}

fn advance(h: &mut Harness, ms: u64) -> Applied {
    h.now_ms += ms;
    h.apply(Op::AdvanceTime(AdvanceTime {}))
}

fn tokens(h: &Harness) -> Vec<u64> {
    let lock = describe(h, "a");
    lock.holder.iter().chain(&lock.other_holders).map(|holder| holder.fencing_token).collect()
}

fn releasing(released: u64) -> Harness {
    let limits = Limits { released, ..Limits::default() };
    Harness::with(MachineConfig { limits, remembered_requests: 2, ..MachineConfig::default() })
}

#[test]
fn l7_readers_share_a_lock_and_never_overtake_a_writer() {
    let mut h = Harness::new();
    let [one, two] = [(); 2].map(|()| granted(&mut h, reader()).fencing_token);
    let writer = parked(&mut h, acquire("a"));
    let late = [(); 2].map(|()| parked(&mut h, reader()));
    parked(&mut h, acquire("a"));
    release(&mut h, "a", one);
    assert_eq!(tokens(&h), [two]);
    let applied = release(&mut h, "a", two);
    let kinds: Vec<_> = applied.changes.iter().map(|change| lock_event(change).kind()).collect();
    assert_eq!(kinds, [Kind::Left, Kind::Granted]);
    let writer = woken(&applied, writer).fencing_token;
    assert_eq!(tokens(&h), [writer]);
    let applied = release(&mut h, "a", writer);
    let late = late.map(|call| woken(&applied, call).fencing_token);
    assert_eq!(tokens(&h), late);
    assert!([one, two, writer, late[0], late[1]].is_sorted_by(|a, b| a < b));
}

#[test]
fn l7_readers_join_when_the_writer_before_them_leaves() {
    let mut h = Harness::new();
    granted(&mut h, reader());
    let writer = parked(&mut h, acquire("a"));
    let behind = parked(&mut h, reader());
    cancel(&mut h, "a", writer);
    woken(&advance(&mut h, 1), behind);
}

#[test]
fn many_readers_are_admitted_over_several_entries() {
    let mut h = releasing(2);
    let writer = granted(&mut h, acquire("a"));
    for _ in 0..6 {
        parked(&mut h, reader());
    }
    assert!(release(&mut h, "a", writer.fencing_token).next_timer.is_some());
    assert_eq!(tokens(&h).len(), 3);
    advance(&mut h, 1);
    assert_eq!(tokens(&h).len(), 6);
}

#[test]
fn l1_a_semaphore_grants_no_more_than_its_permits() {
    let mut h = Harness::new();
    let [one, two] = [(); 2].map(|()| granted(&mut h, permit(2)));
    let [third, _] = [(); 2].map(|()| parked(&mut h, permit(2)));
    let third = woken(&expire(&mut h, &[two.session_id]), third);
    assert_eq!(tokens(&h), [one.fencing_token, third.fencing_token]);
}

#[test]
fn a_permit_count_that_contradicts_a_holder_or_waiter_changes_nothing() {
    let mut h = Harness::new();
    granted(&mut h, acquire("a"));
    parked(&mut h, permit(2));
    for _role in ["waiter", "holder"] {
        let before = h.state();
        for request in [permit(3), reader()] {
            let refusal = h.refused(Op::Acquire(request));
            assert_eq!(refusal.reason(), Reason::PermitsDiffer);
            assert_eq!(refusal.metadata["permits"], "2");
        }
        assert_eq!(h.state(), before);
        h.apply(break_lock(0));
    }
    granted(&mut h, permit(3));
}

#[test]
fn wrong_options_are_refused_with_their_field() {
    for (request, field) in [
        (permit(HOLDERS_MAX + 1), "`permits`"),
        (AcquireRequest { permits: 2, ..reader() }, "`shared`"),
        (AcquireRequest { lock_delay: seconds(61), ..reader() }, "`lock_delay`"),
        (AcquireRequest { lock_delay: seconds(-1), ..reader() }, "`lock_delay`"),
        (AcquireRequest { value: "v".repeat(1_025), ..reader() }, "`value`"),
        (AcquireRequest { name: "election/e".into(), ..reader() }, "`name`"),
    ] {
        let refusal = Harness::new().refused(Op::Acquire(request));
        assert!(refusal.message.contains(field), "{refusal:?}");
    }
}

#[test]
fn l8_a_retry_takes_no_second_permit_even_if_its_request_is_forgotten() {
    let mut h = releasing(512);
    let request = |id| AcquireRequest { permits: 9, ..with_id("a", id) };
    let first: Vec<_> = (1..=5).map(|id| granted(&mut h, request(id))).collect();
    let again: Vec<_> = (1..=5).map(|id| granted(&mut h, request(id))).collect();
    assert_eq!(first, again);
}

#[test]
fn a_session_holds_a_shared_lock_once_and_a_cancel_takes_back_only_its_grant() {
    let mut h = Harness::new();
    let session_id = open_session(&mut h);
    let kept = granted(&mut h, AcquireRequest { session_id, ..reader() });
    for request in [reader(), acquire("a")] {
        let refusal = h.refused(Op::Acquire(AcquireRequest { session_id, ..request }));
        assert!(refusal.message.contains("already holds"), "{refusal:?}");
    }
    let session = h.view().session_description(SessionId::new(session_id));
    assert_eq!(session.unwrap().locks, ["a"]);
    let call = h.next_origin();
    granted(&mut h, reader());
    cancel(&mut h, "a", call);
    assert_eq!(tokens(&h), [kept.fencing_token]);
}

#[test]
fn l10_an_expired_grant_keeps_others_out_for_its_delay_and_a_released_one_does_not() {
    for request in [delayed(acquire("a")), delayed(permit(1))] {
        let mut h = Harness::new();
        let crashed = granted(&mut h, request.clone());
        expire(&mut h, &[crashed.session_id]);
        let [next, third, last] = [(); 3].map(|()| parked(&mut h, request.clone()));
        advance(&mut h, 5 * SECOND - 1);
        assert!(tokens(&h).is_empty());
        assert_eq!(describe(&h, "a").delayed[0].fencing_token, crashed.fencing_token);
        let next = woken(&advance(&mut h, 1), next);
        let session_id = woken(&release(&mut h, "a", next.fencing_token), third).session_id;
        let close = CloseSessionRequest { session_id, ..Default::default() };
        woken(&h.apply(Op::CloseSession(close)), last);
    }
}

#[test]
fn l4_the_token_of_a_broken_lock_appends_nothing_and_its_delay_ends_only_on_request() {
    let mut h = Harness::new();
    let session_id = open_session(&mut h);
    let request = AcquireRequest { session_id, ..delayed(with_id("a", 1)) };
    let token = granted(&mut h, request.clone()).fencing_token;
    let next = parked(&mut h, acquire("a"));
    assert_eq!(h.refused(break_lock(token + 1)).reason(), Reason::WrongFencingToken);
    assert_eq!(h.apply(fenced_append(token)).events.len(), 1);
    h.apply(break_lock(token));
    assert_eq!(h.refused(fenced_append(token)).reason(), Reason::WrongFencingToken);
    assert_eq!(h.refused(Op::Acquire(request)).reason(), Reason::GrantEnded);
    assert_eq!(h.view().lock_session("a", token).unwrap(), None);
    assert!(h.view().session(SessionId::new(session_id)).unwrap().is_some());
    for token in [0, token] {
        assert!(h.refused(break_lock(token)).message.contains("lock delay"));
    }
    let Op::BreakLock(request) = break_lock(token) else { unreachable!() };
    let applied = h.apply(Op::BreakLock(BreakRequest { skip_delay: true, ..request }));
    woken(&applied, next);
    assert_eq!(applied.next_timer, None);
}

#[test]
fn a_waiter_finds_its_position_and_a_list_has_each_lock_once() {
    let mut h = Harness::new();
    for request in [reader(), reader(), acquire("a\u{1}"), acquire("ab")] {
        granted(&mut h, request);
    }
    for owner in ["x", "y", "z"] {
        parked(&mut h, AcquireRequest { owner: owner.into(), ..acquire("a") });
    }
    let request = DescribeRequest { name: "a".into(), waiter_owner: "y".into(), stale: false };
    let waiters = h.view().describe_lock(&request).unwrap().lock.unwrap().waiters;
    assert_eq!(waiters.iter().map(|waiter| waiter.position).collect::<Vec<_>>(), [2]);
    let mut request = ListRequest { page_size: 1, ..ListRequest::default() };
    for expected in [("a", 2), ("a\u{1}", 1), ("ab", 1)] {
        let page = h.view().locks(&request).unwrap();
        assert_eq!((&*page.locks[0].name, page.locks[0].grant_count), expected);
        request.page_token = page.next_page_token;
    }
    assert_eq!(request.page_token, "");
}

#[test]
fn l5_only_the_leader_proclaims_and_it_keeps_its_token() {
    let mut h = Harness::new();
    let candidate = |value: &str| AcquireRequest { value: value.into(), ..acquire("election/e") };
    let first = granted(&mut h, candidate("one"));
    parked(&mut h, candidate("two"));
    let proclaim = Op::Proclaim(ProclaimRequest {
        name: "e".into(),
        fencing_token: first.fencing_token,
        value: "ready".into(),
        ..Default::default()
    });
    h.apply(proclaim.clone());
    let leader = h.view().leader("e").unwrap().leader.unwrap();
    assert_eq!((&*leader.value, leader.fencing_token), ("ready", first.fencing_token));
    expire(&mut h, &[first.session_id]);
    assert_eq!(h.refused(proclaim).reason(), Reason::WrongFencingToken);
    assert_eq!(h.view().leader("e").unwrap().leader.unwrap().value, "two");
}

#[test]
fn a_restore_keeps_shared_holders_and_grants_nothing_to_old_waiters() {
    let mut h = Harness::new();
    let kept = granted(&mut h, reader());
    parked(&mut h, acquire("a"));
    parked(&mut h, reader());
    crate::restore(h.store.as_ref(), "backup").unwrap();
    assert_eq!(tokens(&h), [kept.fencing_token]);
    assert_eq!(describe(&h, "a").waiter_count, 0);
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn l1_holds_for_random_commands_and_no_row_outlives_its_lock() {
    for seed in 0..100 {
        let mut rng = Rng::new(seed);
        let mut h = releasing(1 + rng.below(3));
        let sessions = |h: &Harness| -> Vec<u64> {
            h.view().sessions().unwrap().iter().map(|info| info.session.value()).collect()
        };
        for _ in 0..200 {
            let mut any = |of: Vec<u64>| {
                of.get(rng.below(of.len() as u64 + 1) as usize).copied().unwrap_or(0)
            };
            let (session, token) = (any(sessions(&h)), any(tokens(&h)));
            let mut call = h.next_origin();
            call.sequence = call.sequence.saturating_sub(rng.below(8));
            match rng.below(12) {
                0 => drop(release(&mut h, "a", token)),
                1 => drop(h.apply(break_lock(token))),
                2 => drop(expire(&mut h, &[session, session + 1, session + 2])),
                3 => drop(cancel(&mut h, "a", call)),
                4 => drop(open_session(&mut h)),
                5 => drop(advance(&mut h, rng.below(2 * SECOND))),
                kind => drop(h.apply(Op::Acquire(AcquireRequest {
                    permits: if kind == 6 { 0 } else { 3 },
                    session_id: if kind == 7 { session } else { 0 },
                    lock_delay: seconds(rng.below(2).cast_signed()),
                    wait: seconds(rng.below(4).cast_signed()),
                    ..with_id(["a", "a", "b"][rng.below(3) as usize], rng.below(30).into())
                }))),
            }
            let lock = describe(&h, "a");
            assert_eq!(lock.grant_count as usize, tokens(&h).len() + lock.delayed.len());
            let most = lock.holder.map_or(3, |holder| holder.permits.max(1));
            assert!(tokens(&h).len() + lock.delayed.len() <= most as usize, "seed {seed}");
            assert!(lock.grant_count > 0 || lock.waiter_count == 0, "seed {seed}");
        }
        let all = sessions(&h);
        expire(&mut h, &all);
        while advance(&mut h, SECOND).next_timer.is_some() {}
        let left: Vec<_> = h.state().into_keys().filter(|key| key[0] & 0xf0 == 0x30).collect();
        assert!(left.is_empty(), "seed {seed}: {left:?}");
    }
}
