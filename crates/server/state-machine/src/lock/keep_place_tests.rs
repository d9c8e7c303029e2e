//! Requests that outlast their calls, and their withdrawal.

use super::tests::{
    acquire, cancel, expire, granted, holder_token, open_session, parked, refusal_in, release,
    with_id, woken,
};
use crate::{Applied, SessionEffect, testing::Harness};
use quorate_proto::{
    command::v1::{Reason, command::Op},
    lock::v1::{AcquireRequest, ReleaseRequest},
};

fn keeping(id: u128) -> AcquireRequest {
    AcquireRequest { keep_place: true, ..with_id("a", id) }
}

fn withdraw(h: &mut Harness, id: u128) -> Applied {
    let acquire_request_id = keeping(id).request_id;
    let request = ReleaseRequest { name: "a".into(), acquire_request_id, ..Default::default() };
    h.apply(Op::Release(request))
}

#[test]
fn a_waiter_whose_call_was_cut_stays_ahead_of_later_ones() {
    let mut h = Harness::new();
    let token = granted(&mut h, acquire("a")).fencing_token;
    let cut = parked(&mut h, keeping(7));
    parked(&mut h, acquire("a"));
    cancel(&mut h, "a", cut);
    let returned = parked(&mut h, keeping(7));
    woken(&release(&mut h, "a", token), returned);
}

#[test]
fn a_grant_between_two_calls_awaits_the_second() {
    let mut h = Harness::new();
    let token = granted(&mut h, acquire("a")).fencing_token;
    let cut = parked(&mut h, keeping(7));
    parked(&mut h, acquire("a"));
    let token = woken(&release(&mut h, "a", token), cut).fencing_token;
    cancel(&mut h, "a", cut);
    assert_eq!(granted(&mut h, keeping(7)).fencing_token, token);
}

#[test]
fn a_grant_without_a_call_is_short_until_its_waiter_returns() {
    let started = |applied: Applied| {
        applied.sessions.into_iter().find_map(|effect| match effect {
            SessionEffect::Started { ttl, .. } => Some(ttl.as_secs()),
            _ => None,
        })
    };
    let ttl = Some(prost_types::Duration { seconds: 600, nanos: 0 });
    let request = AcquireRequest { ttl, ..keeping(7) };
    let mut h = Harness::new();
    let token = granted(&mut h, acquire("a")).fencing_token;
    let cut = parked(&mut h, request.clone());
    cancel(&mut h, "a", cut);
    assert_eq!(started(release(&mut h, "a", token)), Some(10));
    assert_eq!(started(h.apply(Op::Acquire(request))), Some(600));
}

#[test]
fn a_place_ends_with_its_session() {
    let mut h = Harness::new();
    let session_id = open_session(&mut h);
    let token = granted(&mut h, acquire("a")).fencing_token;
    let cut = parked(&mut h, AcquireRequest { session_id, ..keeping(7) });
    let next = parked(&mut h, acquire("a"));
    cancel(&mut h, "a", cut);
    expire(&mut h, &[session_id]);
    woken(&release(&mut h, "a", token), next);
}

#[test]
fn a_withdrawal_ends_a_wait_or_a_grant_and_only_its_own() {
    let mut h = Harness::new();
    let token = granted(&mut h, keeping(1)).fencing_token;
    parked(&mut h, keeping(2));
    let third = parked(&mut h, keeping(3));
    withdraw(&mut h, 2);
    withdraw(&mut h, 9);
    assert_eq!(holder_token(&h, "a"), Some(token));
    let token = woken(&withdraw(&mut h, 1), third).fencing_token;
    withdraw(&mut h, 1);
    assert_eq!(holder_token(&h, "a"), Some(token));
}

#[test]
fn an_attempt_that_arrives_after_its_withdrawal_gets_nothing() {
    let mut h = Harness::new();
    granted(&mut h, keeping(1));
    parked(&mut h, keeping(2));
    for id in [2, 1, 3] {
        withdraw(&mut h, id);
    }
    let reasons = [1, 2, 3].map(|id| refusal_in(&h.outcome(Op::Acquire(keeping(id)))).reason());
    assert_eq!(reasons, [Reason::GrantEnded, Reason::RequestIdReused, Reason::RequestIdReused]);
    assert_eq!(holder_token(&h, "a"), None);
}
