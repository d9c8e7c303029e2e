//! An event of a group is settled or parked in the end, never lost, and never with two consumers at
//! once. `crates/lab/sim/src/group_tests.rs` has the search with a model.

mod change;
mod consumers;

use std::{cell::RefCell, collections::BTreeMap};

use super::rows::{GroupRow, HELD_MAX, WAITING_MAX, group_key};
use crate::{Availability, Limits, MachineConfig, SearchCursor, testing::Harness};
use quorate_proto::{
    command::v1::{Deliveries, Reason, command::Op, outcome},
    event::v1::{
        AppendRequest, Event, EventFilter, TrimStreamRequest, trim_stream_request::Before,
    },
    group::v1::{
        Action, CreateRequest, DeleteRequest, ExtendRequest, ExtendResponse, Extension,
        FetchRequest, Group, ListParkedRequest, ListRequest, ParkedAction, Progress,
        SettleParkedRequest, SettleParkedResponse, SettleRequest, Settlement, Strategy as How,
    },
};

thread_local! {
    /// The id of the last delivery of each event with this attempt.
    static GIVEN: RefCell<BTreeMap<(u64, u32), u64>> = RefCell::default();
}

const SECOND: prost_types::Duration = prost_types::Duration { seconds: 1, nanos: 0 };

fn group(strategy: How) -> Group {
    Group {
        name: "g".into(),
        strategy: strategy.into(),
        ack_timeout: Some(SECOND),
        max_attempts: 3,
        ..Group::default()
    }
}

fn create(h: &mut Harness, group: Group) {
    let request = CreateRequest { group: Some(group), ..CreateRequest::default() };
    let outcome = h.outcome(Op::CreateGroup(request)).result;
    assert!(matches!(outcome, Some(outcome::Result::CreateGroup(_))), "{outcome:?}");
}

fn append(h: &mut Harness, stream: &str, key: &str) {
    let event = Event { r#type: "T".into(), key: Some(key.to_owned().into()), ..Event::default() };
    let (stream, events) = (stream.into(), vec![event]);
    h.apply(Op::Append(AppendRequest { stream, events, ..AppendRequest::default() }));
}

fn append_many(h: &mut Harness, stream: &str, count: u64) {
    let events = (0..count).map(|_| Event { r#type: "T".into(), ..Event::default() }).collect();
    h.apply(Op::Append(AppendRequest { stream: stream.into(), events, ..Default::default() }));
}

fn trim(h: &mut Harness, stream: &str, before: u64) {
    let (stream, before) = (stream.into(), Some(Before::BeforeVersion(before)));
    h.apply(Op::TrimStream(TrimStreamRequest { stream, before, ..Default::default() }));
}

/// Lets all timers fire.
fn rest(h: &mut Harness) {
    while let Some(due) = h.machine.next_timer() {
        h.now_ms = h.now_ms.max(due.as_millis());
        h.apply_payload(quorate_raft::Payload::Noop);
    }
}

/// The lag, and the numbers of parked and missed events.
fn counts(h: &Harness) -> [u64; 3] {
    let Progress { lag, parked_count, missed_count, provisional, .. } = progress(h);
    assert!(!provisional);
    [lag, parked_count, missed_count]
}

/// The position and attempt of each event that a consumer gets. `settle` finds the ids of the
/// deliveries in `GIVEN`.
fn fetch(h: &mut Harness, consumer: &str, max: u32) -> Vec<(u64, u32)> {
    let (group, consumer) = ("g".into(), consumer.into());
    let request = FetchRequest { group, consumer, max, ..FetchRequest::default() };
    match h.outcome(Op::Fetch(request)).result {
        Some(outcome::Result::Fetch(Deliveries { deliveries })) => {
            let given = deliveries.iter().map(|d| ((d.position, d.attempt), d.delivery_id));
            GIVEN.with_borrow_mut(|ids| ids.extend(given));
            deliveries.iter().map(|delivery| (delivery.position, delivery.attempt)).collect()
        }
        other => panic!("not fetched: {other:?}"),
    }
}

/// Settles events, and returns those whose delivery was over.
fn settle(h: &mut Harness, events: &[(u64, u32)], action: Action) -> Vec<u64> {
    let id =
        |event: &(u64, u32)| GIVEN.with_borrow(|ids| ids.get(event).copied().unwrap_or_default());
    let settlement = |event: &(u64, u32)| Settlement {
        position: event.0,
        delivery_id: id(event),
        action: action.into(),
        ..Settlement::default()
    };
    let settlements = events.iter().map(settlement).collect();
    let request = SettleRequest { group: "g".into(), settlements, ..SettleRequest::default() };
    match h.outcome(Op::Settle(request)).result {
        Some(outcome::Result::Settle(response)) => response.expired,
        other => panic!("not settled: {other:?}"),
    }
}

fn settle_parked(h: &mut Harness, action: ParkedAction) -> SettleParkedResponse {
    let request = SettleParkedRequest {
        group: "g".into(),
        action: action.into(),
        ..SettleParkedRequest::default()
    };
    match h.outcome(Op::SettleParked(request)).result {
        Some(outcome::Result::SettleParked(response)) => response,
        other => panic!("not settled: {other:?}"),
    }
}

fn progress(h: &Harness) -> Progress {
    h.view().groups(&ListRequest::default()).unwrap().groups.remove(0)
}

fn parked(h: &Harness) -> Vec<(u64, u32)> {
    let request = ListParkedRequest { group: "g".into(), ..ListParkedRequest::default() };
    let page = h.view().parked(&request).unwrap();
    let event = |parked: &quorate_proto::group::v1::Delivery| {
        (parked.event.as_ref().expect("it is stored").position, parked.attempt)
    };
    page.parked.iter().map(event).collect()
}

#[test]
fn each_event_goes_to_one_consumer_and_again_to_another_after_the_timeout() {
    let mut h = Harness::new();
    create(&mut h, group(How::RoundRobin));
    for _ in 0..3 {
        append(&mut h, "s", "");
    }
    rest(&mut h);
    assert_eq!(fetch(&mut h, "a", 2), [(1, 1), (2, 1)]);
    assert_eq!(fetch(&mut h, "b", 2), [(3, 1)]);
    assert!(fetch(&mut h, "b", 2).is_empty());
    assert!(settle(&mut h, &[(1, 1)], Action::Acknowledge).is_empty());
    let due = h.machine.next_timer().expect("an entry ends the delivery of an idle cluster");
    assert_eq!(due.as_millis(), h.now_ms + 1_000);
    h.now_ms += 1_000;
    assert_eq!([fetch(&mut h, "b", 9), fetch(&mut h, "b", 9)], [[(2, 2)], [(3, 2)]]);
    let late = settle(&mut h, &[(2, 1), (1, 1), (9, 1)], Action::Acknowledge);
    assert_eq!(late, [2, 1, 9], "only the current delivery counts");
    assert!(settle(&mut h, &[(2, 2), (3, 2)], Action::Skip).is_empty());
    let Progress { through, last, open_count, parked_count, .. } = progress(&h);
    assert_eq!((through, last, open_count, parked_count), (3, 3, 0, 0));
}

#[test]
fn an_event_is_parked_after_its_last_attempt_and_can_be_replayed_or_dropped() {
    let mut h = Harness::new();
    create(&mut h, group(How::RoundRobin));
    append(&mut h, "s", "");
    append(&mut h, "s", "");
    assert_eq!(fetch(&mut h, "a", 1), [(1, 1)]);
    settle(&mut h, &[(1, 1)], Action::Retry);
    for attempt in 2..=3 {
        assert_eq!(fetch(&mut h, "a", 1), [(1, attempt)]);
        h.now_ms += 1_000;
    }
    assert_eq!(fetch(&mut h, "a", 1), [(2, 1)]);
    assert_eq!(parked(&h), [(1, 3)]);
    settle(&mut h, &[(2, 1)], Action::Park);
    assert_eq!(parked(&h), [(1, 3), (2, 1)]);
    let replayed = settle_parked(&mut h, ParkedAction::Replay);
    assert_eq!((replayed.settled_count, replayed.parked_count), (2, 0));
    let again = [fetch(&mut h, "a", 9), fetch(&mut h, "a", 9)];
    assert_eq!(again, [[(1, 1)], [(2, 1)]], "with all attempts, and still alone");
    settle(&mut h, &[(1, 1), (2, 1)], Action::Park);
    assert_eq!(settle_parked(&mut h, ParkedAction::Drop).settled_count, 2);
    assert_eq!((fetch(&mut h, "a", 9), parked(&h)), (Vec::new(), Vec::new()));
}

#[test]
fn a_late_answer_to_a_delivery_before_a_replay_does_not_settle_the_new_one() {
    let mut h = Harness::new();
    create(&mut h, Group { max_attempts: 1, ..group(How::OrderedByStream) });
    append(&mut h, "s", "");
    append(&mut h, "s", "");
    assert_eq!(fetch(&mut h, "a", 1), [(1, 1)]);
    let old = GIVEN.with_borrow(|ids| ids[&(1, 1)]);
    h.now_ms += 1_000;
    assert_eq!(fetch(&mut h, "b", 1), [(2, 1)], "the first is parked");
    settle(&mut h, &[(2, 1)], Action::Acknowledge);
    settle_parked(&mut h, ParkedAction::Replay);
    assert_eq!(fetch(&mut h, "b", 1), [(1, 1)]);
    GIVEN.with_borrow_mut(|ids| ids.insert((1, 1), old));
    assert_eq!(settle(&mut h, &[(1, 1)], Action::Acknowledge), [1]);
    assert_eq!(progress(&h).open_count, 1);
}

#[test]
fn removed_events_do_not_fill_a_group_whether_they_are_parked_or_in_flight() {
    for park in [true, false] {
        let mut h = Harness::new();
        create(&mut h, group(How::RoundRobin));
        append_many(&mut h, "kept", HELD_MAX - 10);
        append_many(&mut h, "gone", 10);
        let all = fetch(&mut h, "a", 1_000);
        if park {
            settle(&mut h, &all, Action::Park);
        }
        append(&mut h, "new", "");
        let availability =
            |h: &Harness| h.view().availability("g", "a", &mut SearchCursor::default()).unwrap();
        assert_eq!((availability(&h), progress(&h).full), (Availability::Nothing, true));
        trim(&mut h, "gone", 11);
        assert_eq!((availability(&h), progress(&h).full), (Availability::Events, false));
        assert_eq!(fetch(&mut h, "a", 1), [(HELD_MAX + 1, 1)]);
    }
}

#[test]
fn the_backlog_of_one_key_stops_no_other_and_its_rows_are_bounded() {
    let mut h = Harness::new();
    create(&mut h, group(How::OrderedByStream));
    let backlog = 3 * HELD_MAX;
    append_many(&mut h, "busy", backlog);
    append(&mut h, "quiet", "");
    append_many(&mut h, "busy", WAITING_MAX);
    let fetch_all = |h: &mut Harness| Vec::from_iter((0..50).flat_map(|_| fetch(h, "a", 1)));
    assert_eq!(fetch_all(&mut h), [(1, 1), (backlog + 1, 1)]);
    let Progress { open_count, full, .. } = progress(&h);
    assert_eq!((open_count, full), (WAITING_MAX + 2, true));
    settle(&mut h, &[(1, 1)], Action::Acknowledge);
    assert_eq!(fetch_all(&mut h), [(2, 1)], "the busy key keeps its order");
}

#[test]
fn a_consumer_that_is_busy_with_the_backlog_of_one_key_gets_another_soon() {
    let mut h = Harness::new();
    create(&mut h, group(How::OrderedByStream));
    append_many(&mut h, "busy", 3 * HELD_MAX);
    append(&mut h, "quiet", "");
    let is_delivered = (0..10).any(|_| {
        let batch = fetch(&mut h, "a", 100);
        settle(&mut h, &batch, Action::Acknowledge);
        batch.contains(&(3 * HELD_MAX + 1, 1))
    });
    assert!(is_delivered);
}

#[test]
fn a_retry_waits_for_its_delay() {
    let mut h = Harness::new();
    create(&mut h, group(How::RoundRobin));
    append(&mut h, "s", "");
    fetch(&mut h, "a", 1);
    let later = Settlement {
        position: 1,
        delivery_id: h.index().value(),
        action: Action::Retry.into(),
        delay: Some(prost_types::Duration { seconds: 5, nanos: 0 }),
        reason: String::new(),
    };
    let settlements = vec![later];
    h.apply(Op::Settle(SettleRequest { group: "g".into(), settlements, ..Default::default() }));
    h.now_ms += 4_999;
    assert!(fetch(&mut h, "a", 1).is_empty());
    h.now_ms += 1;
    assert_eq!(fetch(&mut h, "a", 1), [(1, 2)]);
}

#[test]
fn a_single_consumer_keeps_the_group_until_it_stops_fetching() {
    let mut h = Harness::new();
    create(&mut h, group(How::SingleConsumer));
    append(&mut h, "s", "");
    append(&mut h, "s", "");
    rest(&mut h);
    assert_eq!(fetch(&mut h, "a", 1), [(1, 1)]);
    settle(&mut h, &[(1, 1)], Action::Acknowledge);
    assert!(fetch(&mut h, "b", 1).is_empty());
    let next = h.machine.next_timer().expect("the others learn that it is gone");
    assert_eq!(next.as_millis(), h.now_ms + 1_000);
    h.now_ms += 1_000;
    assert_eq!(fetch(&mut h, "b", 1), [(2, 1)]);
    assert!(fetch(&mut h, "a", 1).is_empty());
}

#[test]
fn a_group_gets_what_its_stream_and_filters_select_and_nothing_that_was_removed() {
    let mut h = Harness::new();
    let types = vec!["T".to_owned()];
    let filters = vec![EventFilter { types, ..EventFilter::default() }];
    create(&mut h, Group { stream: "s".into(), filters, ..group(How::RoundRobin) });
    for stream in ["s", "other", "s", "s"] {
        append(&mut h, stream, "");
    }
    let event = Event { r#type: "U".into(), ..Event::default() };
    let (stream, events) = ("s".into(), vec![event]);
    h.apply(Op::Append(AppendRequest { stream, events, ..AppendRequest::default() }));
    assert_eq!(fetch(&mut h, "a", 1), [(1, 1)]);
    trim(&mut h, "s", 3);
    assert_eq!(fetch(&mut h, "a", 9), [(4, 1)]);
}

#[test]
fn creating_a_group_again_changes_nothing_and_a_deleted_one_leaves_no_rows() {
    let mut h = Harness::new();
    create(&mut h, group(How::OrderedByStream));
    for n in 0..200 {
        append(&mut h, &format!("s{}", n % 90), "");
    }
    fetch(&mut h, "a", 150);
    create(&mut h, group(How::OrderedByStream));
    assert!(progress(&h).open_count >= 150);
    let other = CreateRequest { group: Some(group(How::RoundRobin)), ..CreateRequest::default() };
    assert_eq!(h.refused(Op::CreateGroup(other)).reason(), Reason::GroupExists);

    let before = h.state().len();
    h.apply(Op::DeleteGroup(DeleteRequest { group: "g".into(), ..DeleteRequest::default() }));
    assert!(h.state().len() + 200 > before, "a large group is removed in steps");
    create(&mut h, group(How::RoundRobin));
    assert_eq!(fetch(&mut h, "a", 1), [(1, 1)], "the new one begins anew");
    h.apply(Op::DeleteGroup(DeleteRequest { group: "g".into(), ..DeleteRequest::default() }));
    for _ in 0..50 {
        h.now_ms += 10;
        h.apply_payload(quorate_raft::Payload::Noop);
    }
    assert!(h.state().keys().all(|key| key[0] < 0x70), "nothing is left");
    assert_eq!(h.machine.next_timer(), None);
    let fetch = FetchRequest { group: "g".into(), consumer: "a".into(), ..Default::default() };
    assert_eq!(h.refused(Op::Fetch(fetch)).reason(), Reason::GroupNotFound);
}

#[test]
fn an_event_that_crashes_its_consumer_is_parked_and_no_other() {
    for strategy in [How::RoundRobin, How::SingleConsumer, How::OrderedByKey] {
        for (max_attempts, bad, crashes) in
            [(1, 1, true), (3, 1, true), (2, 7, true), (3, 7, false)]
        {
            let mut h = Harness::new();
            create(&mut h, Group { max_attempts, ..group(strategy) });
            append_many(&mut h, "s", 10);
            for _ in 0..30 {
                let batch = fetch(&mut h, "a", 100);
                if batch.iter().any(|(position, _)| *position == bad) {
                    if !crashes {
                        settle(&mut h, &batch, Action::Retry);
                    }
                    h.now_ms += 1_000;
                } else if !batch.is_empty() {
                    settle(&mut h, &batch, Action::Acknowledge);
                }
            }
            assert_eq!(parked(&h), [(bad, max_attempts.max(2))], "{strategy:?}");
            assert_eq!(counts(&h), [0, 1, 0]);
        }
    }
}

#[test]
fn a_late_acknowledgement_counts_until_the_event_is_delivered_again() {
    let mut h = Harness::new();
    create(&mut h, Group { max_attempts: 1, ..group(How::RoundRobin) });
    append_many(&mut h, "s", 4);
    let (alone, batch) = (fetch(&mut h, "a", 1), fetch(&mut h, "a", 3));
    h.now_ms += 1_000;
    assert_eq!(fetch(&mut h, "b", 1), [(2, 2)]);
    assert_eq!(parked(&h), alone);
    assert!(settle(&mut h, &alone, Action::Acknowledge).is_empty());
    assert_eq!(settle(&mut h, &batch, Action::Acknowledge), [2]);
    assert_eq!(counts(&h), [1, 0, 0]);
}

#[test]
fn an_extended_delivery_stays_with_its_consumer_and_costs_no_attempt() {
    for strategy in [How::RoundRobin, How::SingleConsumer] {
        let mut h = Harness::new();
        create(&mut h, group(strategy));
        append(&mut h, "s", "");
        fetch(&mut h, "a", 1);
        let extensions = vec![Extension { position: 1, delivery_id: h.index().value() }];
        let extend =
            || Op::Extend(ExtendRequest { group: "g".into(), extensions: extensions.clone() });
        let response = |expired| ExtendResponse { expired, ack_timeout: Some(SECOND) }.into();
        // The last one is late, but no other consumer has asked.
        for pause in [999, 999, 5_000] {
            h.now_ms += pause;
            assert_eq!(h.outcome(extend()), response(Vec::new()));
            assert!(fetch(&mut h, "b", 1).is_empty());
        }
        h.now_ms += 1_000;
        assert_eq!(fetch(&mut h, "b", 1), [(1, 2)]);
        assert_eq!(h.outcome(extend()), response(vec![1]));
    }
}

#[test]
fn events_that_are_removed_before_they_are_settled_count_as_missed() {
    for stream in ["", "s"] {
        let mut h = Harness::new();
        append_many(&mut h, "s", 100);
        trim(&mut h, "s", 101);
        create(&mut h, Group { stream: stream.into(), ..group(How::RoundRobin) });
        append_many(&mut h, "s", 100);
        rest(&mut h);
        assert_eq!(counts(&h), [100, 0, 0], "those removed before its creation were never its own");
        let (parked, held) = (fetch(&mut h, "a", 1), fetch(&mut h, "a", 2));
        settle(&mut h, &parked, Action::Park);
        trim(&mut h, "s", 199);
        assert!(progress(&h).provisional);
        assert!(settle(&mut h, &held[..1], Action::Acknowledge).is_empty(), "it was processed");
        rest(&mut h);
        assert_eq!(counts(&h), [2, 0, 97]);
    }
}

#[test]
fn the_lag_counts_only_what_the_group_selects_however_many_other_events_there_are() {
    let prefix = EventFilter { stream_prefix: "order-".into(), ..EventFilter::default() };
    for filter in [prefix.clone(), EventFilter { types: vec!["T".into()], ..prefix }] {
        let mut h = Harness::new();
        create(&mut h, Group { filters: vec![filter], ..group(How::RoundRobin) });
        // More than a step counts.
        for _ in 0..3 {
            append_many(&mut h, "clicks", 1_000);
        }
        assert_eq!(counts(&h), [0, 0, 0]);
        append(&mut h, "order-1", "");
        assert_eq!(counts(&h), [1, 0, 0]);
        rest(&mut h);
        let row =
            crate::core::rows::write_buffer::load::<GroupRow>(h.store.as_ref(), &group_key("g"));
        let GroupRow { through, backlog, .. } = row.unwrap().unwrap();
        assert_eq!((through, backlog), (3_000, 1), "no read has to count them again");
    }
}

#[test]
fn a_start_that_would_pass_over_events_is_refused_and_an_existing_group_is_reported() {
    let mut h = Harness::new();
    append_many(&mut h, "s", 5);
    trim(&mut h, "s", 3);
    let from = |stream: &str, from| {
        let group = Group { stream: stream.into(), ..group(How::RoundRobin) };
        Op::CreateGroup(CreateRequest { from, ..group.into() })
    };
    assert_eq!(h.refused(from("s", 7)).reason(), Reason::FutureRevision);
    assert_eq!(h.refused(from("", 7)).reason(), Reason::FutureRevision);
    assert_eq!(h.refused(from("s", 2)).reason(), Reason::Trimmed);
    for (start, created) in [(6, true), (0, false)] {
        let outcome = h.outcome(from("s", start)).result;
        assert!(
            matches!(outcome, Some(outcome::Result::CreateGroup(done)) if done.created == created)
        );
        assert_eq!(progress(&h).through, 5);
    }
}

#[test]
fn a_sweep_for_many_groups_does_a_bounded_part_in_each_entry() {
    let limits = Limits { keys: 50, ..Limits::default() };
    let mut h = Harness::with(MachineConfig { limits, ..MachineConfig::default() });
    for name in 0..25 {
        create(&mut h, Group { name: name.to_string(), ..group(How::RoundRobin) });
    }
    append_many(&mut h, "s", 10);
    trim(&mut h, "s", 11);
    assert_eq!(progress(&h).missed_count, 1);
    rest(&mut h);
    assert_eq!(counts(&h), [0, 0, 10]);
}

#[test]
fn a_page_of_parked_events_reads_a_bounded_number_of_removed_ones() {
    let mut h = Harness::new();
    create(&mut h, group(How::RoundRobin));
    append_many(&mut h, "s", 200);
    rest(&mut h);
    while progress(&h).parked_count < 200 {
        let events = fetch(&mut h, "a", 100);
        assert!(!events.is_empty() && settle(&mut h, &events, Action::Park).is_empty());
    }
    trim(&mut h, "s", 200);
    let mut request = ListParkedRequest { group: "g".into(), page_size: 10, ..Default::default() };
    let mut pages = Vec::new();
    loop {
        let page = h.view().parked(&request).unwrap();
        pages.push(page.parked.len());
        request.after = page.next_after;
        if request.after == 0 {
            break;
        }
    }
    assert!(pages.len() > 1 && pages.iter().sum::<usize>() == 1, "{pages:?}");
}

#[test]
fn a_repeated_settlement_frees_nothing_also_while_deliveries_are_overdue() {
    let limits = Limits { released: 8, ..Limits::default() };
    let mut h = Harness::with(MachineConfig { limits, ..MachineConfig::default() });
    create(&mut h, group(How::RoundRobin));
    (0..10).for_each(|_| append_many(&mut h, "s", 20));
    let events = Vec::from_iter((0..10).flat_map(|_| fetch(&mut h, "c", 20)));
    let last = *events.last().unwrap();
    let settlement = Settlement {
        position: last.0,
        delivery_id: GIVEN.with_borrow(|ids| ids[&last]),
        action: Action::Acknowledge.into(),
        ..Settlement::default()
    };
    let (group, settlements) = ("g".into(), vec![settlement]);
    let op = Op::Settle(SettleRequest { group, settlements, ..SettleRequest::default() });
    let frees = |h: &Harness| {
        let rights = h.view().rights_of_caller(Default::default(), None).unwrap();
        h.view().frees(&op, rights.into(), h.machine.head().time).unwrap()
    };
    assert!(frees(&h));
    h.now_ms += 2_000;
    h.apply(op.clone());
    assert_eq!(h.machine.next_timer().unwrap().as_millis(), h.now_ms + 1, "some are left");
    assert!(!frees(&h));
}
