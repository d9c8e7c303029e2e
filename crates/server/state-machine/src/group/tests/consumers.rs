//! A description names the consumers of a group, and the list is bounded.

use super::{super::consumers::CONSUMERS_MAX, *};
use quorate_proto::{
    command::v1::SetTimeOffset,
    group::v1::{DescribeRequest, SeekRequest},
};

fn with_a_group() -> Harness {
    let mut h = Harness::new();
    create(&mut h, group(How::RoundRobin));
    h
}

/// The name of each consumer, the events that it holds, and those that it has received.
fn consumers(h: &Harness) -> Vec<String> {
    let request = DescribeRequest { group: "g".into(), stale: false };
    let consumers = h.view().describe_group(&request).unwrap().consumers.into_iter();
    Vec::from_iter(
        consumers.map(|one| format!("{} {} {}", one.name, one.in_flight_count, one.delivery_count)),
    )
}

#[test]
fn a_description_names_who_holds_events_and_omits_who_stopped_long_ago() {
    let mut h = with_a_group();
    append_many(&mut h, "s", 3);
    let (first, second) = (fetch(&mut h, "b", 2), fetch(&mut h, "a", 2));
    assert!(fetch(&mut h, "idle", 2).is_empty());
    assert_eq!(consumers(&h), ["a 1 1", "b 2 2"]);

    settle(&mut h, &first[..1], Action::Acknowledge);
    settle(&mut h, &second, Action::Acknowledge);
    assert_eq!(consumers(&h), ["a 0 1", "b 1 2"]);
    rest(&mut h);
    assert_eq!(consumers(&h), ["a 0 1", "b 0 2"], "its delivery has timed out");

    h.now_ms += 2 * 3_600_000;
    assert_eq!(fetch(&mut h, "a", 2), [(2, 2)]);
    assert_eq!(consumers(&h), ["a 1 2"]);
    h.apply(Op::SeekGroup(SeekRequest { group: "g".into(), ..Default::default() }));
    assert!(consumers(&h).is_empty());
}

#[test]
fn a_delivery_before_a_repair_of_log_time_hides_no_later_consumer() {
    const DAY_MS: u64 = 86_400_000;
    let mut h = with_a_group();
    append_many(&mut h, "s", 2);
    h.now_ms += DAY_MS;
    let before = fetch(&mut h, "a", 1);
    settle(&mut h, &before, Action::Acknowledge);
    h.apply(Op::SetTimeOffset(SetTimeOffset { expected_ms: 0, offset_ms: DAY_MS }));
    let after = fetch(&mut h, "b", 1);
    settle(&mut h, &after, Action::Acknowledge);
    assert_eq!(consumers(&h), ["a 0 1", "b 0 1"]);
}

#[test]
fn a_new_consumer_replaces_the_least_recent_one_in_a_full_list() {
    let mut h = with_a_group();
    let names = (0..CONSUMERS_MAX).chain([0, CONSUMERS_MAX]).map(|number| format!("{number:04}"));
    for name in names {
        append(&mut h, "s", "");
        let events = fetch(&mut h, &name, 1);
        settle(&mut h, &events, Action::Acknowledge);
    }
    let listed = consumers(&h);
    assert_eq!(listed.len() as u64, CONSUMERS_MAX);
    assert_eq!(listed[..2], ["0000 0 2", "0002 0 1"]);
}
