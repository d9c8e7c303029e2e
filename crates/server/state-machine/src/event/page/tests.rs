//! Reads with filters return what a complete read would, forwards and backwards, in pages of any
//! size.

use bytes::Bytes;
use proptest::prelude::*;

use super::*;
use crate::{
    core::Table,
    selects,
    testing::{Harness, Map},
};
use quorate_proto::{
    command::v1::command::Op,
    event::v1::{
        AppendRequest, Event, EventFilter, SetStreamLimitsRequest, StreamLimits, TrimStreamRequest,
        trim_stream_request::Before,
    },
};

const WORDS: [&str; 3] = ["a", "b", "c"];

/// The words whose bits are set.
fn words(bits: u8) -> Vec<String> {
    let set = WORDS.iter().enumerate().filter(|(at, _)| bits & 1 << at != 0);
    set.map(|(_, word)| (*word).to_owned()).collect()
}

/// What happens to a stream: an append of an event with a type and tags, or a trim to its end.
#[derive(Clone, Copy, Debug)]
enum Step {
    Append { stream: usize, kind: usize, tags: u8 },
    Trim { stream: usize },
}

fn step() -> impl Strategy<Value = Step> {
    let append = (0_usize..3, 0_usize..3, 0_u8..8);
    prop_oneof![
        12 => append.prop_map(|(stream, kind, tags)| Step::Append { stream, kind, tags }),
        1 => (0_usize..3).prop_map(|stream| Step::Trim { stream }),
    ]
}

fn filter() -> impl Strategy<Value = EventFilter> {
    (prop::option::of(0_usize..3), 0_u8..8, 0_u8..8).prop_map(|(stream, types, tags)| EventFilter {
        stream_prefix: stream.map(|stream| WORDS[stream].to_owned()).unwrap_or_default(),
        types: words(types),
        tags: words(tags),
    })
}

fn run(h: &mut Harness, steps: &[Step]) {
    for step in steps {
        match *step {
            Step::Append { stream, kind, tags } => {
                let (kind, tags) = (WORDS[kind].to_owned(), words(tags));
                let events = vec![Event { r#type: kind, tags, ..Event::default() }];
                let stream = WORDS[stream].to_owned();
                h.apply(Op::Append(AppendRequest { stream, events, ..Default::default() }));
            }
            Step::Trim { stream } => {
                let stream = WORDS[stream];
                let last = h.view().stream_bounds(stream).unwrap().last;
                let before = Some(Before::BeforeVersion(last + 1));
                let stream = stream.to_owned();
                h.apply(Op::TrimStream(TrimStreamRequest { stream, before, ..Default::default() }));
            }
        }
    }
}

fn index(h: &Harness) -> Map {
    let labels = |key: &Bytes| key[0] == Table::EventLabel as u8;
    h.state().into_iter().filter(|(key, _)| labels(key)).collect()
}

/// The positions of all selected events, read in pages.
fn read(view: &View, of: &Selection<'_>, count_max: usize) -> Vec<u64> {
    let (mut from, mut seen) = (0, Vec::new());
    loop {
        let page = view.event_page(of, from, count_max, usize::MAX).unwrap();
        seen.extend(page.events.iter().map(|event| event.position));
        let before = from;
        from = if of.backwards { page.through - 1 } else { page.through + 1 };
        if !page.more || from == 0 {
            return seen;
        }
        assert!(before == 0 || (from > before) != of.backwards, "no progress at {from}");
    }
}

fn check(h: &Harness, filters: &[EventFilter], count_max: usize) -> Result<(), TestCaseError> {
    let view = h.view();
    for stream in ["", "b"] {
        let all = view.events(stream, 0, usize::MAX, usize::MAX).unwrap();
        let selected = all.iter().filter(|event| selects(filters, event));
        let mut expected: Vec<u64> = selected.map(|event| event.position).collect();
        for backwards in [false, true] {
            let of = Selection { stream, filters, backwards };
            prop_assert_eq!(read(&view, &of, count_max), expected.clone(), "{:?}", of);
            expected.reverse();
        }
    }
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_filtered_read_returns_the_matches_of_a_complete_read(
        steps in prop::collection::vec(step(), 1..50),
        filters in prop::collection::vec(filter(), 0..3),
        count_max in 1_usize..5,
    ) {
        let mut h = Harness::new();
        run(&mut h, &steps);
        check(&h, &filters, count_max)?;
    }
}

#[test]
fn a_page_without_matches_reports_its_position() {
    let mut h = Harness::new();
    let append = |stream| Step::Append { stream, kind: 0, tags: 0 };
    run(&mut h, &[0, 1].map(append).repeat(10));
    let filters = [EventFilter { types: vec!["b".into()], ..EventFilter::default() }];
    let of = Selection { stream: "b", filters: &filters, backwards: false };
    let page = h.view().event_page(&of, 1, 9, usize::MAX).unwrap();
    assert!(page.events.is_empty() && page.more);
    assert_eq!((page.through, page.position.value()), (5, 10));
}

#[test]
fn a_search_that_is_interrupted_at_a_compacted_end_of_a_block_advances() {
    let mut h = Harness::new();
    let compaction_lag = Some(prost_types::Duration { seconds: 1, nanos: 0 });
    let limits = Some(StreamLimits { compact: Some(true), compaction_lag, ..Default::default() });
    let stream = || "b".to_owned();
    let limit = SetStreamLimitsRequest { stream: stream(), limits, ..Default::default() };
    h.apply(Op::SetStreamLimits(limit));
    let plain = Event { r#type: "0".into(), tags: words(1), ..Event::default() };
    let keyed = Event { key: Some("k".into()), data: Some("d".into()), ..plain.clone() };
    for events in [vec![plain, keyed.clone(), keyed.clone()], vec![keyed]] {
        h.apply(Op::Append(AppendRequest { stream: stream(), events, ..Default::default() }));
    }
    for _ in 0..5 {
        h.now_ms += 1_000;
        h.apply_payload(quorate_raft::Payload::Noop);
    }
    // So many lists interrupt each search. The second page starts in the gap of the first block.
    let types = (0..5).map(|kind| kind.to_string()).collect();
    let filters = [EventFilter { types, tags: words(1), ..EventFilter::default() }];
    let of = Selection { stream: "", filters: &filters, backwards: false };
    assert_eq!(read(&h.view(), &of, 1), [1, 4]);
}

#[test]
fn the_index_has_exactly_the_labels_of_the_stored_events() {
    let mut h = Harness::new();
    let append = |stream, tags| Step::Append { stream, kind: stream, tags };
    let steps: Vec<Step> = (0..200).map(|n| append(n % 3, u8::try_from(n % 8).unwrap())).collect();
    run(&mut h, &steps);
    let complete = index(&h);
    let tags: usize = (0..200_u32).map(|n| 1 + (n % 8).count_ones() as usize).sum();
    assert_eq!(complete.len(), tags);

    run(&mut h, &[0, 1, 2].map(|stream| Step::Trim { stream }));
    for _ in 0..20 {
        h.now_ms += 1_000;
        h.apply_payload(quorate_raft::Payload::Noop);
    }
    assert!(index(&h).is_empty(), "removed events leave the index");
}
