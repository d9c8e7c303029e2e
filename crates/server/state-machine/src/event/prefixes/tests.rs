//! A stream follows its own limits, or else the rule for its longest prefix.

use super::*;
use crate::{core::duration, testing::Harness};
use quorate_proto::{
    AUDIT_STREAM,
    command::v1::{Reason, command::Op},
    event::v1::{
        AppendRequest, DescribeStreamRequest, Event, SetStreamLimitsRequest, StreamLimits,
    },
};
use quorate_raft::Payload;

fn count(max: u64) -> Option<StreamLimits> {
    Some(StreamLimits { max_count: Some(max), ..StreamLimits::default() })
}

fn age(seconds: u64) -> Option<StreamLimits> {
    let max_age = Some(duration::to_wire(Duration::from_secs(seconds)));
    Some(StreamLimits { max_age, ..StreamLimits::default() })
}

fn rule(prefix: &str, limits: Option<StreamLimits>) -> Op {
    let prefix = prefix.to_owned();
    Op::SetPrefixLimits(SetPrefixLimitsRequest { prefix, limits, ..Default::default() })
}

fn own(stream: &str, limits: Option<StreamLimits>) -> Op {
    let stream = stream.to_owned();
    Op::SetStreamLimits(SetStreamLimitsRequest { stream, limits, ..Default::default() })
}

fn append(h: &mut Harness, stream: &str, count: usize) {
    let events = vec![Event { r#type: "T".into(), ..Event::default() }; count];
    h.apply(Op::Append(AppendRequest { stream: stream.into(), events, ..Default::default() }));
}

/// How many events a stream retains, and the prefix of its rule.
fn kept(h: &Harness, stream: &str) -> (u64, Option<String>) {
    let request = DescribeStreamRequest { stream: stream.into(), stale: false };
    let stream = h.view().describe_stream(&request).unwrap().stream.unwrap();
    (stream.version + 1 - stream.first_version, stream.limits_prefix)
}

fn rules(h: &Harness) -> Vec<PrefixLimits> {
    h.view().prefix_limits(&ListPrefixLimitsRequest::default()).unwrap().rules
}

/// Lets the timers of the next milliseconds fire.
fn pass(h: &mut Harness, millis: u64) {
    let end = h.now_ms + millis;
    while let Some(due) = h.machine.next_timer().filter(|due| due.as_millis() <= end) {
        h.now_ms = h.now_ms.max(due.as_millis());
        h.apply_payload(Payload::Noop);
    }
    h.now_ms = end;
}

#[test]
fn own_limits_win_over_the_longest_prefix_and_that_over_shorter_ones() {
    let by = |count: u64, prefix: &str| (count, Some(prefix.to_owned()));
    let mut h = Harness::new();
    append(&mut h, "order-old", 9);
    for (prefix, max) in [("", 2), ("order-", 4), ("order-eu-", 6), ("order-eu-2", 1)] {
        h.apply(rule(prefix, count(max)));
    }
    assert_eq!(kept(&h, "order-old"), by(2, "order-"), "the default came first");
    h.apply(own("order-own", age(60)));
    for stream in ["click", "order-us-1", "order-eu-3", "order-own", "zone"] {
        append(&mut h, stream, 9);
    }
    assert_eq!([kept(&h, "click"), kept(&h, "zone")], [by(2, ""), by(2, "")]);
    assert_eq!(kept(&h, "order-us-1"), by(4, "order-"));
    assert_eq!(kept(&h, "order-eu-3"), by(6, "order-eu-"));
    assert_eq!(kept(&h, "order-own"), (9, None));

    h.apply(own("order-own", age(0)));
    h.apply(rule("order-eu-", count(0)));
    assert_eq!([kept(&h, "order-own"), kept(&h, "order-eu-3")], [by(4, "order-"), by(4, "order-")]);
    assert_eq!(rules(&h).len(), 3);
}

#[test]
fn no_rule_applies_to_a_reserved_stream() {
    let mut h = Harness::new();
    h.apply(rule("", count(1)));
    assert_eq!(h.refused(rule("$", count(1))).reason(), Reason::InvalidArgument);
    let (view, row) = (h.view(), StreamRow::default());
    let limits = |name| crate::event::limits::describe(view.reader().as_ref(), name, &row);
    assert_eq!(limits(AUDIT_STREAM).unwrap().limits, None);
    assert_eq!(limits("audit").unwrap().limits, count(1));
}

#[test]
fn a_rule_reaches_many_idle_streams_in_steps_and_starts_over_when_it_changes() {
    let mut h = Harness::new();
    let names: Vec<_> = (0..3 * STREAMS_PER_STEP).map(|n| format!("s{n:03}")).collect();
    names.iter().for_each(|name| append(&mut h, name, 3));
    let with = |h: &Harness, count| names.iter().filter(|name| kept(h, name).0 == count).count();
    h.apply(rule("s", count(2)));
    assert!(with(&h, 2) == STREAMS_PER_STEP && rules(&h)[0].applying);
    h.apply(rule("s", count(1)));
    pass(&mut h, 1_000);
    assert!(with(&h, 1) == names.len() && !rules(&h)[0].applying);
    assert_eq!(h.machine.next_timer(), None);
}

#[test]
fn idle_streams_expire_by_the_current_rule_and_not_by_a_removed_one() {
    let mut h = Harness::new();
    append(&mut h, "a", 1);
    append(&mut h, "b", 1);
    for op in [rule("a", age(600)), rule("a", age(5)), rule("b", age(5)), rule("b", age(0))] {
        h.apply(op);
    }
    pass(&mut h, 7_000);
    assert_eq!((kept(&h, "a").0, kept(&h, "b")), (0, (1, None)));
}

#[test]
fn the_number_of_rules_is_limited() {
    let mut h = Harness::new();
    for n in 0..RULES_MAX {
        h.apply(rule(&n.to_string(), count(1)));
    }
    assert_eq!(h.refused(rule("more", count(1))).reason(), Reason::TooLarge);
    h.apply(rule("7", count(2)));
    h.apply(rule("8", count(0)));
    h.apply(rule("more", count(1)));
    assert_eq!(rules(&h).len(), RULES_MAX);
}
