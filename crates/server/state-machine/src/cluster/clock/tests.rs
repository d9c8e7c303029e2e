//! Log time that wrong clocks moved ahead: repaired, and nothing that goes by it notices.

use super::*;
use crate::{core::duration::to_wire, testing::Harness};
use quorate_proto::{
    command::v1::command::Op,
    event::v1::{AppendRequest, Event, SetStreamLimitsRequest, StreamLimits},
};
use quorate_raft::{Membership, Payload};

const NOW_MS: u64 = 1_700_000_000_000;
const YEAR_MS: u64 = 365 * 86_400_000;

fn members() -> Harness {
    let mut h = Harness::new();
    h.now_ms = NOW_MS;
    h.apply_payload(Payload::Membership(Membership::of((1..=3).map(NodeId::new))));
    h
}

fn append(h: &mut Harness) {
    let events = vec![Event { r#type: "T".into(), ..Event::default() }];
    h.outcome(Op::Append(AppendRequest { stream: "s".into(), events, ..Default::default() }));
}

/// The times of the events that are kept, as readers see them.
fn recorded(h: &Harness) -> Vec<LogTime> {
    let events = h.view().events("s", 0, usize::MAX, usize::MAX).unwrap();
    let times = events.into_iter().filter_map(|event| event.record_time);
    times.map(LogTime::from_timestamp).collect()
}

fn clocks(shown_ms: [u64; 3]) -> impl Fn(NodeId) -> LogTime {
    move |node| LogTime::from_millis(shown_ms[usize::try_from(node.value()).unwrap() - 1])
}

#[test]
fn events_recorded_in_the_future_expire_by_age_after_a_repair() {
    let mut h = members();
    let limits = Some(StreamLimits {
        max_age: Some(to_wire(Duration::from_secs(60))),
        ..StreamLimits::default()
    });
    h.outcome(Op::SetStreamLimits(SetStreamLimitsRequest {
        stream: "s".into(),
        limits,
        ..Default::default()
    }));
    // The clocks of a majority are a year ahead for one entry.
    h.now_ms = NOW_MS + YEAR_MS;
    append(&mut h);
    let repair = repair(h.machine.head(), clocks([NOW_MS; 3])).unwrap().expect("it is ahead");
    assert_eq!((repair.expected_ms, repair.offset_ms), (0, YEAR_MS));
    h.apply(Op::SetTimeOffset(repair));
    h.now_ms += 30_000;
    append(&mut h);
    let times = [NOW_MS + YEAR_MS, NOW_MS + 30_000].map(LogTime::from_millis);
    assert_eq!(recorded(&h), times, "the new event has the time of day");
    h.now_ms += 31_000;
    h.apply_payload(Payload::Noop);
    assert_eq!(recorded(&h), times[1..], "a minute after it was recorded the first event goes");
}

#[test]
fn log_time_never_goes_back_in_a_repair() {
    let mut h = members();
    h.now_ms = NOW_MS + YEAR_MS;
    h.apply_payload(Payload::Noop);
    let before = h.machine.head().time;
    let repair = repair(h.machine.head(), clocks([NOW_MS; 3])).unwrap().expect("it is ahead");
    h.apply(Op::SetTimeOffset(repair));
    let head = h.machine.head();
    assert_eq!((head.time, head.time_of_day()), (before, LogTime::from_millis(NOW_MS)));
}

#[test]
fn of_two_repairs_at_once_the_second_changes_nothing() {
    let mut h = members();
    h.now_ms = NOW_MS + YEAR_MS;
    h.apply_payload(Payload::Noop);
    let both = [0, 5].map(|late| {
        repair(h.machine.head(), clocks([NOW_MS + late; 3])).unwrap().expect("it is ahead")
    });
    for repair in both {
        h.apply(Op::SetTimeOffset(repair));
    }
    assert_eq!(h.machine.head().time_offset, Duration::from_millis(YEAR_MS));
    assert_eq!(repair(h.machine.head(), clocks([NOW_MS; 3])), Ok(None), "it is repaired");
}

#[test]
fn a_repair_goes_by_a_majority_of_clocks_that_agree() {
    let mut h = members();
    h.now_ms = NOW_MS + YEAR_MS;
    h.apply_payload(Payload::Noop);
    let of = |shown| repair(h.machine.head(), clocks(shown));
    assert_eq!(of([NOW_MS, NOW_MS, 7]).unwrap().unwrap().offset_ms, YEAR_MS);
    assert_eq!(of([NOW_MS, NOW_MS, NOW_MS + 9 * YEAR_MS]).unwrap().unwrap().offset_ms, YEAR_MS);
    for apart in [[NOW_MS, NOW_MS - 60_000, NOW_MS + 60_000], [NOW_MS, 0, 0]] {
        assert_eq!(of(apart).unwrap_err().reason(), Reason::ClocksDiffer);
    }
    // A clock that is right finds nothing to repair.
    assert_eq!(of([NOW_MS + YEAR_MS; 3]), Ok(None));
}
