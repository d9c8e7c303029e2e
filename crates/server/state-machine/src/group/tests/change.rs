//! A group can be changed and moved, and keeps the reasons of failures.

use super::*;
use crate::testing::Decided as _;
use quorate_proto::group::v1::{Delivery, SeekRequest, UpdateRequest};
use quorate_types::LogTime;

fn seek(request: SeekRequest) -> Op {
    Op::SeekGroup(SeekRequest { group: "g".into(), ..request })
}

fn update(seconds: i64, max_attempts: u32) -> Op {
    let ack_timeout = (seconds > 0).then_some(prost_types::Duration { seconds, nanos: 0 });
    let group = "g".into();
    Op::UpdateGroup(UpdateRequest { group, ack_timeout, max_attempts, ..Default::default() })
}

fn first_parked(h: &Harness) -> Delivery {
    let request = ListParkedRequest { group: "g".into(), ..ListParkedRequest::default() };
    h.view().parked(&request).unwrap().parked.remove(0)
}

/// Asks for a retry of the event that the last entry has delivered.
fn fail(h: &Harness, position: u64, reason: &str) -> Op {
    let settlements = vec![Settlement {
        position,
        delivery_id: h.index().value(),
        action: Action::Retry.into(),
        delay: None,
        reason: reason.into(),
    }];
    Op::Settle(SettleRequest { group: "g".into(), settlements, ..SettleRequest::default() })
}

#[test]
fn a_seek_ends_deliveries_in_flight_and_delivers_everything_from_its_start() {
    let mut h = Harness::new();
    create(&mut h, group(How::RoundRobin));
    append_many(&mut h, "s", 3);
    let given = fetch(&mut h, "a", 3);
    settle(&mut h, &given[..1], Action::Acknowledge);
    settle(&mut h, &given[1..2], Action::Park);
    let mut seen = SearchCursor::default();
    assert_eq!(h.view().availability("g", "b", &mut seen).decided(), Ok(Availability::Nothing));

    let moved = h.outcome(seek(SeekRequest { from: 2, ..Default::default() })).result;
    let Some(outcome::Result::SeekGroup(moved)) = moved else { panic!("not moved: {moved:?}") };
    assert_eq!((moved.dropped_parked_count, counts(&h)), (1, [2, 0, 0]));
    assert_eq!(h.view().availability("g", "b", &mut seen).decided(), Ok(Availability::Events));
    let earlier = GIVEN.with_borrow(|ids| ids[&(3, 1)]);
    assert_eq!(fetch(&mut h, "b", 9), [(2, 1), (3, 1)]);
    GIVEN.with_borrow_mut(|ids| ids.insert((3, 1), earlier));
    assert_eq!(settle(&mut h, &[(3, 1)], Action::Acknowledge), [3]);
    assert_eq!(counts(&h), [2, 0, 0]);

    h.apply(seek(SeekRequest { from_end: true, ..Default::default() }));
    rest(&mut h);
    assert!(fetch(&mut h, "b", 9).is_empty() && counts(&h) == [0, 0, 0]);
    let details = crate::core::rows::tables::Table::GroupDetail as u8;
    assert!(h.state().keys().all(|key| key[0] != details), "the old rows are swept");
}

#[test]
fn a_group_starts_at_a_past_time_and_not_at_a_future_one() {
    let at = |millis| Some(LogTime::from_millis(millis).to_timestamp());
    let mut h = Harness::new();
    append(&mut h, "s", "");
    h.now_ms += 100;
    let (group, from_time) = (Some(group(How::RoundRobin)), at(h.now_ms));
    append(&mut h, "s", "");
    h.apply(Op::CreateGroup(CreateRequest { group, from_time, ..Default::default() }));
    assert_eq!(fetch(&mut h, "a", 9), [(2, 1)]);
    let future = seek(SeekRequest { from_time: at(h.now_ms + 60_000), ..Default::default() });
    assert_eq!(h.refused(future).reason(), Reason::FutureRevision);
    h.apply(seek(SeekRequest { from_time: at(0), ..Default::default() }));
    assert_eq!(fetch(&mut h, "a", 9), [(1, 1), (2, 1)]);
}

#[test]
fn an_update_keeps_the_position_the_parked_events_and_the_deadlines() {
    let mut h = Harness::new();
    create(&mut h, group(How::SingleConsumer));
    append_many(&mut h, "s", 3);
    h.apply(update(60, 0));
    let given = fetch(&mut h, "a", 2);
    settle(&mut h, &given[..1], Action::Park);
    h.apply(update(1, 7));
    assert_eq!((parked(&h), counts(&h)), (vec![(1, 1)], [2, 1, 0]));
    assert_eq!(fetch(&mut h, "a", 9), [(3, 1)]);
    h.now_ms += 2_000;
    assert!(fetch(&mut h, "b", 9).is_empty(), "the first consumer still has event 2");
    assert_eq!(fetch(&mut h, "a", 9), [(3, 2)]);

    assert_eq!(h.refused(update(0, 0)).reason(), Reason::InvalidArgument);
    let message = h.refused(Op::CreateGroup(group(How::SingleConsumer).into())).message;
    assert!(message.contains("(max_attempts is 7)") && message.contains("update"), "{message}");
}

#[test]
fn a_parked_event_has_its_attempts_its_time_and_the_reason_of_the_last_failure() {
    let mut h = Harness::new();
    create(&mut h, Group { max_attempts: 2, ..group(How::RoundRobin) });
    append(&mut h, "s", "");
    fetch(&mut h, "a", 1);
    assert_eq!(h.refused(fail(&h, 1, &"r".repeat(1_025))).reason(), Reason::TooLarge);
    h.now_ms += 1_000;
    fetch(&mut h, "a", 1);
    h.apply(fail(&h, 1, "no such customer"));
    let Delivery { attempt, reason, park_time, .. } = first_parked(&h);
    assert_eq!((attempt, reason.as_str()), (2, "no such customer"));
    assert_eq!(park_time, Some(LogTime::from_millis(h.now_ms).to_timestamp()));

    h.apply(update(0, 1));
    settle_parked(&mut h, ParkedAction::Replay);
    fetch(&mut h, "a", 1);
    rest(&mut h);
    assert_eq!(first_parked(&h).reason, "not settled within the ack timeout");
}
