//! An append to several streams takes place completely or not at all, and only if all its
//! conditions hold.

use super::*;
use crate::testing::Harness;
use quorate_proto::{
    command::v1::{command::Op, outcome},
    event::v1::{
        AppendResponse, AppendedStream, Event, EventFilter, StreamCheck, TrimStreamRequest,
        trim_stream_request::Before,
    },
};

fn event(stream: &str, tag: &str) -> Event {
    let tags = if tag.is_empty() { Vec::new() } else { vec![tag.to_owned()] };
    Event { stream: stream.into(), r#type: "T".into(), tags, ..Event::default() }
}

fn request(events: Vec<Event>) -> AppendRequest {
    AppendRequest { events, ..AppendRequest::default() }
}

fn append(h: &mut Harness, request: AppendRequest) -> AppendResponse {
    match h.outcome(Op::Append(request)).result {
        Some(outcome::Result::Append(response)) => response,
        other => panic!("not appended: {other:?}"),
    }
}

fn version(stream: &str, version: u64) -> StreamCheck {
    let expected = Some(stream_check::Expected::ExpectedVersion(version));
    StreamCheck { stream: stream.into(), expected }
}

fn unless(tag: &str, after: u64) -> Option<AppendCondition> {
    let filter = EventFilter { tags: vec![tag.into()], ..EventFilter::default() };
    Some(AppendCondition { none_match: vec![filter], after })
}

#[test]
fn several_streams_are_appended_to_in_one_step_and_a_retry_repeats_the_answer() {
    let mut h = Harness::new();
    append(&mut h, request(vec![event("b", "")]));
    let id = |n: u128| uuid::Uuid::from_u128(n).to_string();
    let named = |stream, n| Event { id: id(n), ..event(stream, "") };
    let transfer = request(vec![named("a", 1), named("b", 1), named("a", 2)]);
    let first = append(&mut h, transfer.clone());
    let of = |stream: &str, first_version, last_version| AppendedStream {
        stream: stream.into(),
        first_version,
        last_version,
    };
    assert_eq!(first.streams, [of("a", 1, 2), of("b", 2, 2)]);
    assert_eq!((first.stream.as_str(), first.first_version, first.last_version), ("a", 1, 2));
    assert_eq!((first.first_position, first.last_position), (2, 4));
    append(&mut h, request(vec![event("b", "")]));
    let again = append(&mut h, transfer);
    assert_eq!(again, AppendResponse { duplicate: true, ..first });

    let partial = request(vec![named("a", 1), named("c", 1)]);
    assert_eq!(h.refused(Op::Append(partial)).reason(), Reason::EventIdExists);
    assert_eq!(h.machine.head().position.value(), 5);
}

#[test]
fn a_refusal_lists_all_streams_that_do_not_have_their_expected_version() {
    let mut h = Harness::new();
    append(&mut h, request(vec![event("a", ""), event("b", ""), event("b", "")]));
    let mut wrong = request(vec![event("a", ""), event("c", "")]);
    wrong.checks = vec![version("a", 1), version("b", 1), version("c", 7)];
    let refusal = h.refused(Op::Append(wrong.clone()));
    assert_eq!(refusal.reason(), Reason::WrongExpectedVersion);
    let detail = |key: &str| refusal.metadata.get(key).map(String::as_str);
    assert_eq!((detail("stream"), detail("actual_version")), (Some("b"), Some("2")));
    assert_eq!((detail("stream_2"), detail("actual_version_2")), (Some("c"), Some("0")));
    assert_eq!(detail("stream_3"), None);
    assert!(refusal.message.contains("\"b\" is at version 2"), "{}", refusal.message);
    assert_eq!(h.machine.head().position.value(), 3, "nothing was appended");

    wrong.checks = vec![version("a", 1), version("b", 2), version("c", 0)];
    append(&mut h, wrong);
    assert_eq!(h.machine.head().position.value(), 5);
    let long = "s".repeat(450);
    let many = (0..20).map(|n| version(&format!("{long}{n}"), 1)).collect();
    let refusal =
        h.refused(Op::Append(AppendRequest { checks: many, ..request(vec![event("a", "")]) }));
    assert!(
        refusal.metadata.contains_key("stream_7") && !refusal.metadata.contains_key("stream_8")
    );
    assert!(refusal.message.ends_with("and 13 more"), "{}", refusal.message);
}

#[test]
fn an_append_is_refused_if_an_event_after_a_position_matches_its_condition() {
    let mut h = Harness::new();
    let claim = |tag: &str, after| AppendRequest {
        condition: unless(tag, after),
        ..request(vec![event("users", tag)])
    };
    append(&mut h, claim("email:ada", 0));
    let refusal = h.refused(Op::Append(claim("email:ada", 0)));
    assert_eq!(refusal.reason(), Reason::EventMatches);
    let detail = |key: &str| refusal.metadata[key].as_str();
    assert_eq!((detail("stream"), detail("position"), detail("type")), ("users", "1", "T"));
    append(&mut h, claim("email:bob", 0));
    append(&mut h, claim("email:ada", 1));
    assert_eq!(h.refused(Op::Append(claim("email:ada", 2))).reason(), Reason::EventMatches);
    assert_eq!(h.refused(Op::Append(claim("email:eve", 9))).reason(), Reason::FutureRevision);

    let mut elsewhere = claim("email:ada", 0);
    elsewhere.condition.as_mut().unwrap().none_match[0].stream_prefix = "staff".into();
    append(&mut h, elsewhere);
    // A removed event does not count, even before its rows are deleted.
    let trim = TrimStreamRequest {
        stream: "users".into(),
        before: Some(Before::BeforeVersion(5)),
        ..TrimStreamRequest::default()
    };
    h.apply(Op::TrimStream(trim));
    append(&mut h, claim("email:ada", 0));
}

#[test]
fn a_condition_that_reads_too_much_is_refused_with_advice() {
    let limits = crate::Limits { keys: 5, ..crate::Limits::default() };
    let mut h = Harness::with(crate::MachineConfig { limits, ..Default::default() });
    for _ in 0..9 {
        append(&mut h, request(vec![event("a", "t")]));
    }
    // The index finds each event, and only reading it shows that its stream is another.
    let after = |after| {
        let filter =
            EventFilter { stream_prefix: "b".into(), tags: vec!["t".into()], ..Default::default() };
        let condition = Some(AppendCondition { none_match: vec![filter], after });
        AppendRequest { condition, ..request(vec![event("a", "")]) }
    };
    let refusal = h.refused(Op::Append(after(0)));
    assert_eq!((refusal.reason(), &*refusal.metadata["exceeded"]), (Reason::TooLarge, "condition"));
    assert!(refusal.message.contains("`condition.after`"), "{}", refusal.message);
    append(&mut h, after(7));
}

#[test]
fn malformed_conditions_are_refused_with_the_name_of_the_field() {
    let mut h = Harness::new();
    let good = request(vec![event("a", "")]);
    let none = StreamCheck { stream: "a".into(), expected: None };
    let state = stream_check::Expected::ExpectedState(9);
    let unknown = StreamCheck { stream: "a".into(), expected: Some(state) };
    let condition = |filter| {
        Some(AppendCondition { none_match: Vec::from_iter(filter), ..AppendCondition::default() })
    };
    let prefix = EventFilter { stream_prefix: "a".into(), ..EventFilter::default() };
    let tag = EventFilter { tags: vec![String::new()], ..EventFilter::default() };
    let bad = [
        ("`stream`", AppendRequest { events: vec![event("", "")], ..good.clone() }),
        (
            "`stream`",
            AppendRequest { expected: Some(Expected::ExpectedVersion(1)), ..good.clone() },
        ),
        ("`checks`", AppendRequest { checks: vec![none], ..good.clone() }),
        ("`expected_state`", AppendRequest { checks: vec![unknown], ..good.clone() }),
        ("`condition.none_match`", AppendRequest { condition: condition(None), ..good.clone() }),
        (
            "`condition.none_match`",
            AppendRequest { condition: condition(Some(prefix)), ..good.clone() },
        ),
        ("`condition.none_match.tags`", AppendRequest { condition: condition(Some(tag)), ..good }),
    ];
    for (field, request) in bad {
        let refusal = h.refused(Op::Append(request));
        assert_eq!(refusal.reason(), Reason::InvalidArgument);
        assert!(refusal.message.contains(field), "{field}: {}", refusal.message);
    }
    assert!(h.state().is_empty());
}
