//! The search for a time finds what a complete read finds.

use super::*;
use crate::{Selection, testing::Harness};
use quorate_proto::{
    command::v1::{SetTimeOffset, command::Op},
    event::v1::{
        AppendRequest, Event, RecordedEvent, TrimStreamRequest, trim_stream_request::Before,
    },
};

fn append(h: &mut Harness, stream: &str, count: usize) {
    let events = vec![Event { r#type: "T".into(), ..Event::default() }; count];
    h.apply(Op::Append(AppendRequest { stream: stream.into(), events, ..Default::default() }));
}

fn at(millis: u64) -> Timestamp {
    LogTime::from_millis(millis).to_timestamp()
}

fn read(h: &Harness, stream: &str, from: u64, backwards: bool) -> Vec<RecordedEvent> {
    let of = Selection { stream, filters: &[], backwards };
    h.view().event_page(&of, from, usize::MAX, usize::MAX).unwrap().events
}

#[test]
fn a_start_at_a_time_gives_exactly_the_retained_events_since_or_until_then() {
    let mut h = Harness::new();
    let begin = h.now_ms;
    for round in 0..30 {
        h.now_ms += 2;
        append(&mut h, "a", round % 5 + 1);
        append(&mut h, "b", 1);
    }
    // Some of the removed events are swept, and some are still stored.
    let (stream, before) = ("a".into(), Some(Before::BeforeVersion(50)));
    h.apply(Op::TrimStream(TrimStreamRequest { stream, before, ..Default::default() }));
    let view = h.view();
    for time in (begin..h.now_ms + 3).map(at) {
        let compare = |event: &RecordedEvent| order(event.record_time.unwrap()).cmp(&order(time));
        for stream in ["", "a", "b", "none"] {
            let mut since = read(&h, stream, 0, false);
            since.retain(|event| compare(event).is_ge());
            assert_eq!(read(&h, stream, view.first_since(stream, time).unwrap(), false), since);
            let mut until = read(&h, stream, 0, true);
            until.retain(|event| compare(event).is_le());
            match view.last_until(stream, time).unwrap() {
                0 => assert!(until.is_empty(), "{stream} {time}"),
                last => assert_eq!(read(&h, stream, last, true), until),
            }
        }
    }
}

#[test]
fn a_repair_of_log_time_hides_no_event_from_a_start_at_a_time() {
    const LEAD_MS: u64 = 1_000_000;
    let mut h = Harness::new();
    let mut true_times = Vec::new();
    for n in 0..30 {
        h.now_ms += if n == 10 { LEAD_MS } else { 10 };
        if n == 20 {
            h.apply(Op::SetTimeOffset(SetTimeOffset { expected_ms: 0, offset_ms: LEAD_MS }));
        }
        append(&mut h, "a", 1);
        true_times.push(h.now_ms - if n < 10 { 0 } else { LEAD_MS });
    }
    for (version, time) in (1..).zip(true_times) {
        let first = h.view().first_since("a", at(time)).unwrap();
        assert!(first <= version, "{first} passes version {version}");
    }
}

#[test]
fn two_starts_a_malformed_time_and_a_time_in_the_future_are_refused() {
    let malformed = Timestamp { seconds: 0, nanos: -1 };
    for (from, from_end, time) in [(1, false, at(1)), (0, true, at(1)), (0, false, malformed)] {
        assert!(check_from(from, from_end, Some(time)).is_err());
    }
    assert_eq!(check_past(at(11_000), LogTime::from_millis(1_000)), Ok(()));
    let refusal = check_past(at(11_001), LogTime::from_millis(1_000)).unwrap_err();
    assert_eq!(refusal.reason(), Reason::FutureRevision);
}
