//! Blocks change how events are stored, and nothing of what is read: a list of events is the model.

use proptest::prelude::*;

use super::*;
use crate::{Selection, selects, testing::Harness};
use quorate_proto::{
    command::v1::{command::Op, outcome},
    event::v1::{
        AppendRequest, AppendResponse, DescribeStreamRequest, Header, TrimStreamRequest,
        trim_stream_request::Before,
    },
};
use quorate_types::Rng;

const WORDS: [&str; 3] = ["a", "b", "c"];

fn word(rng: &mut Rng) -> String {
    WORDS[rng.below(3) as usize].to_owned()
}

/// Absent, empty, short, or long enough to end a block.
fn value(rng: &mut Rng) -> Option<Bytes> {
    let size = [None, Some(0), Some(3), Some(3), Some(200), Some(3_000)][rng.below(6) as usize];
    size.map(|size| vec![rng.below(256) as u8; size].into())
}

fn event(rng: &mut Rng, has_id: bool) -> Event {
    let id = Uuid::from_u64_pair(rng.below(u64::MAX), rng.below(u64::MAX));
    let header =
        |rng: &mut Rng| Header { name: "h".repeat(rng.below(2) as usize), value: value(rng) };
    Event {
        id: if has_id { id.to_string() } else { String::new() },
        r#type: word(rng),
        data: value(rng),
        metadata: (0..rng.below(2))
            .map(|_| (word(rng), "v".repeat(rng.below(2) as usize)))
            .collect(),
        tags: (0..rng.below(3)).map(|_| word(rng)).collect(),
        content_type: "t".repeat(rng.below(2) as usize),
        key: value(rng),
        headers: (0..rng.below(3)).map(|_| header(rng)).collect(),
        event_time: (rng.below(2) == 0).then_some(Timestamp { seconds: -7, nanos: 5_000_000 }),
        stream: if rng.below(8) == 0 { word(rng) } else { String::new() },
    }
}

fn append(h: &mut Harness, stream: &str, events: Vec<Event>) -> AppendResponse {
    let request = AppendRequest { stream: stream.to_owned(), events, ..AppendRequest::default() };
    match h.outcome(Op::Append(request)).result {
        Some(outcome::Result::Append(response)) => response,
        other => panic!("not appended: {other:?}"),
    }
}

/// Appends a batch, and adds what it must become to the model. Derived ids are taken from the state.
fn append_some(h: &mut Harness, rng: &mut Rng, model: &mut Vec<RecordedEvent>) {
    let (stream, ids) = (word(rng), rng.below(3));
    let has_id = |n: u64| ids == 0 || (ids == 1 && n % 5 < 2);
    let events: Vec<Event> = (0..=rng.below(60)).map(|n| event(rng, has_id(n))).collect();
    let mut versions = WORDS.map(|stream| h.view().stream_bounds(stream).expect("readable").last);
    let first = append(h, &stream, events.clone()).first_position;
    let stored = h.view().events("", first, usize::MAX, usize::MAX).expect("readable");
    for ((position, event), stored) in (first..).zip(events).zip(stored) {
        let stream = if event.stream.is_empty() { stream.clone() } else { event.stream };
        let version = &mut versions[usize::from(stream.as_bytes()[0] - b'a')];
        *version += 1;
        model.push(RecordedEvent {
            stream,
            version: *version,
            position,
            id: if event.id.is_empty() { stored.id } else { event.id },
            r#type: event.r#type,
            data: event.data,
            metadata: event.metadata,
            tags: event.tags,
            record_time: Some(LogTime::from_millis(h.now_ms).to_timestamp()),
            content_type: event.content_type,
            key: event.key,
            headers: event.headers,
            event_time: event.event_time,
            redacted: false,
        });
    }
}

/// Reads in pages, and checks that all ways to look at a stored event agree.
fn read(h: &Harness, of: &Selection<'_>, mut from: u64, count_max: usize) -> Vec<RecordedEvent> {
    let mut seen = Vec::new();
    loop {
        let page = h.view().stored_page(of, from, count_max, 20_000).expect("readable");
        for event in &page.events {
            let (decoded, mut sent) = (event.decode().expect("well-formed"), Vec::new());
            event.encode(&mut sent);
            assert_eq!(RecordedEvent::decode(&sent[..]).as_ref(), Ok(&decoded));
            assert_eq!([event.size(), decoded.encoded_len()], [sent.len(); 2]);
            assert_eq!(
                (event.data(), event.key()),
                (decoded.data.as_deref(), decoded.key.as_deref())
            );
            let headers = decoded
                .headers
                .iter()
                .map(|header| (header.name.as_bytes(), header.value.as_deref()));
            assert!(event.headers().eq(headers));
            assert_eq!(event.time_ms() == -6_995, decoded.event_time.is_some());
            seen.push(decoded);
        }
        from = if of.backwards { page.through - 1 } else { page.through + 1 };
        if !page.more || from == 0 {
            return seen;
        }
    }
}

fn check_reads(h: &Harness, rng: &mut Rng, model: &[RecordedEvent]) {
    let words = |rng: &mut Rng| (0..rng.below(3)).map(|_| word(rng)).collect();
    let filter =
        |rng: &mut Rng| EventFilter { types: words(rng), tags: words(rng), ..Default::default() };
    let filters: Vec<EventFilter> = (0..rng.below(3)).map(|_| filter(rng)).collect();
    let stream = if rng.below(2) == 0 { word(rng) } else { String::new() };
    let of = Selection { stream: &stream, filters: &filters, backwards: rng.below(2) == 0 };
    let place =
        |event: &RecordedEvent| if stream.is_empty() { event.position } else { event.version };
    let mut expected = model.to_vec();
    expected.retain(|event| event.stream.starts_with(&stream));
    let from = 1 + rng.below(expected.last().map_or(0, place) + 2);
    let places = if of.backwards { 0..=from } else { from..=u64::MAX };
    expected.retain(|event| selects(&filters, event) && places.contains(&place(event)));
    if of.backwards {
        expected.reverse();
    }
    assert!(read(h, &of, from, 1 + rng.below(40) as usize) == expected, "{of:?} from {from}");
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn batches_and_trims_read_back_as_a_list_of_events_would(seed: u64) {
        let (mut h, rng, mut model) = (Harness::new(), &mut Rng::new(seed), Vec::new());
        for _ in 0..8 {
            append_some(&mut h, rng, &mut model);
            let chosen = model[rng.below(model.len() as u64) as usize].clone();
            let RecordedEvent { stream, position, id, .. } = chosen;
            let id = Uuid::try_parse(&id).unwrap();
            prop_assert!(h.view().has_event(&stream, id).unwrap());
            let trims = rng.below(3) == 0;
            if trims {
                let before = Some(Before::BeforePosition(position + 1));
                let stream = stream.clone();
                h.apply(Op::TrimStream(TrimStreamRequest { stream, before, ..Default::default() }));
            }
            model.retain(|event| !trims || event.stream != stream || event.position > position);
            let known = WORDS.map(|stream| h.view().has_event(stream, id).unwrap());
            prop_assert_eq!(known, WORDS.map(|word| word == stream && !trims));
            let own = || model.iter().filter(|event| event.stream == stream);
            let request = DescribeStreamRequest { stream: stream.clone(), stale: false };
            let bytes = h.view().describe_stream(&request).unwrap().stream.unwrap().bytes;
            prop_assert_eq!(bytes, own().map(|event| event.encoded_len() as u64).sum::<u64>());
            let after = rng.below(position + 1);
            let merged = h.view().merged_page(&[&stream], &[], after, usize::MAX).unwrap().unwrap().decode().unwrap();
            prop_assert!(merged.events.iter().eq(own().filter(|event| event.position > after)));
            (0..4).for_each(|_| check_reads(&h, rng, &model));
        }
    }
}

#[test]
fn an_event_of_100_bytes_with_an_id_takes_149_in_a_batch() {
    let mut h = Harness::new();
    let size =
        |h: &Harness| h.state().iter().map(|(key, row)| key.len() + row.len()).sum::<usize>();
    let event = |n| Event {
        id: Uuid::from_u128(n).to_string(),
        r#type: "OrderPlaced".to_owned(),
        data: Some(vec![0; 100].into()),
        ..Event::default()
    };
    let before = size(&h);
    append(&mut h, "orders-of-the-shop", (0..1_000).map(event).collect());
    assert_eq!((size(&h) - before) / 1_000, 149);
}

#[test]
fn a_derived_id_is_recognized_when_it_comes_back() {
    let mut h = Harness::new();
    let event = Event { r#type: "a".to_owned(), ..Event::default() };
    append(&mut h, "a", vec![event.clone(); 600]);
    let read = h.view().events("a", 255, 3, usize::MAX).unwrap();
    let again: Vec<Event> =
        read.into_iter().map(|stored| Event { id: stored.id, ..event.clone() }).collect();
    let response = append(&mut h, "a", again.clone());
    assert_eq!(
        (response.duplicate, response.first_version, response.last_position),
        (true, 255, 257)
    );
    let foreign = Uuid::try_parse(&again[0].id).unwrap().as_u128() ^ 1;
    assert!(!h.view().has_event("a", Uuid::from_u128(foreign)).unwrap(), "of another cluster");
    assert!(!append(&mut h, "b", again).duplicate, "ids belong to a stream");
}

#[test]
fn a_damaged_block_is_an_error_or_readable() {
    let (mut h, rng) = (Harness::new(), &mut Rng::new(1));
    let events = (0..4).map(|_| Event { stream: String::new(), ..event(rng, true) }).collect();
    append(&mut h, "a", events);
    let (key, row) = h.state().into_iter().find(|(key, _)| key[0] == Table::Event as u8).unwrap();
    let mut refused = 0;
    for _ in 0..2_000 {
        let damaged = quorate_fuzz::mutate(&[row.to_vec()], rng).into();
        let Ok(block) = Block::parse(last_number(&key).unwrap(), &damaged) else {
            refused += 1;
            continue;
        };
        for event in block.events() {
            let mut sent = Vec::new();
            event.encode(&mut sent);
            assert_eq!(event.size(), sent.len());
            let _ = (event.decode(), event.time_ms(), event.headers().count());
        }
    }
    assert!(refused > 100, "{refused}");
}
