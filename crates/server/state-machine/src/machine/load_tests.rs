//! Small requests over large rows: each reads a bounded number of bytes, and neither its answer nor
//! its effects keep more memory than they count.

use bytes::Bytes;
use prost::Message as _;

use crate::{
    COMMAND_VERSION, ChangeFilter, ChangePosition, Keyspace, Selection, View,
    testing::{Decided as _, Harness, range},
};
use quorate_proto::{
    command::v1::{Command, Reason, command::Op},
    discovery::v1::RegisterRequest,
    event::v1::{AppendCondition, AppendRequest, DeleteStreamRequest, Event, EventFilter},
    group::v1::{FetchRequest, Group},
    kv::v1::{
        Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
        compare::{Operator, Target},
        request_op::Request,
    },
};
use quorate_raft::Payload;
use quorate_types::{KeyRange, Revision};

const MIB: usize = 1 << 20;
/// What a command may read: its budget of 4 MiB, and the rows that exceed it.
const COMMAND_READ_BYTES_MAX: usize = 6 * MIB;

/// Keys of 1 MiB each, and the last revision at which all have their first value.
fn overwritten(count: usize, second: &str) -> (Harness, u64) {
    let mut h = Harness::new();
    let keys: Vec<_> = (0..count).map(|key| format!("k{key:03}")).collect();
    let past = keys.iter().map(|key| h.put(key, &"x".repeat(MIB))).max().unwrap();
    for key in &keys {
        h.put(key, second);
    }
    (h, past)
}

/// The result of `work`, and the bytes that it read from the store.
fn reading<T>(h: &mut Harness, work: impl FnOnce(&mut Harness, &View) -> T) -> (T, usize) {
    let before = h.store.read().bytes;
    let view = View::new(h.store.clone());
    let result = work(h, &view);
    (result, h.store.read().bytes - before)
}

fn txn(requests: impl IntoIterator<Item = Request>) -> TxnRequest {
    let success = requests.into_iter().map(|op| RequestOp { request: Some(op) }).collect();
    TxnRequest { success, ..Default::default() }
}

fn is_within(part: &[u8], whole: &[u8]) -> bool {
    (whole.as_ptr_range().start..=whole.as_ptr_range().end).contains(&part.as_ptr())
}

#[test]
fn keys_without_values_do_not_keep_their_rows_in_memory() {
    let (h, past) = overwritten(3, "small");
    let request = RangeRequest { keys_only: true, ..range("k", "l", past) };
    let kvs = h.view().range(&request).unwrap().kvs;
    assert_eq!(kvs.len(), 3);
    for (kv, row) in kvs.iter().flat_map(|kv| h.state().into_values().map(move |row| (kv, row))) {
        assert!(!is_within(&kv.key, &row) && !is_within(&kv.value, &row), "{:?}", kv.key);
    }
}

#[test]
fn a_command_over_large_keys_is_refused_after_its_budget() {
    let (mut h, past) = overwritten(16, &"y".repeat(MIB));
    h.limit_writes(20_000);
    let key = |number: usize| Bytes::from(format!("k{number:03}"));
    let keys_at = |request| Request::Range(RangeRequest { keys_only: true, ..request });
    let compare = |key, range_end: &'static str| Compare {
        key,
        range_end: range_end.into(),
        operator: Operator::NotEqual.into(),
        target: Some(Target::Value(Bytes::new())),
    };
    let replace = |key| Request::Put(PutRequest { key, prev_kv: true, ..Default::default() });
    let (start, range_end) = ("k".into(), "l".into());
    let delete = DeleteRangeRequest { key: start, range_end, prev_kv: true, ..Default::default() };
    let cases = [
        ("ranges of old keys", txn(vec![keys_at(range("k", "l", past)); 128])),
        ("single old keys", txn(vec![keys_at(range("k000", "", past)); 128])),
        ("compared keys", TxnRequest { compare: vec![compare(key(0), ""); 128], ..txn([]) }),
        ("compared ranges", TxnRequest { compare: vec![compare(key(0), "l"); 128], ..txn([]) }),
        ("replaced values", txn((0..16).map(key).map(replace))),
        ("deleted values", txn([Request::DeleteRange(delete)])),
    ];
    for (case, request) in cases {
        // The range that exceeds the budget is tried once more, as an outline.
        let has_range =
            request.success.iter().any(|op| matches!(op.request, Some(Request::Range(_))));
        let attempts = if has_range { 2 } else { 1 };
        let (refusal, bytes) = reading(&mut h, |h, _| h.refused(Op::Txn(request)));
        assert_eq!(refusal.reason(), Reason::TooLarge, "{case}");
        assert!(bytes <= attempts * COMMAND_READ_BYTES_MAX, "{case}: {bytes} bytes");
    }

    // Current keys can be counted without their values, so this command succeeds as an outline.
    let single_values = txn(vec![Request::Range(range("k000", "", 0)); 128]);
    let (outcome, bytes) = reading(&mut h, |h, _| h.outcome(Op::Txn(single_values)));
    assert!(crate::is_outline(&outcome));
    assert!(bytes <= COMMAND_READ_BYTES_MAX, "single values: {bytes} bytes");
}

#[test]
fn counted_keys_are_charged_to_the_budget() {
    let mut h = Harness::new();
    h.limit_writes(20_000);
    for key in 0..10 {
        h.put(&format!("k{key:8000}"), "");
    }
    let count = Request::Range(RangeRequest { count_only: true, ..range("k", "l", 0) });
    assert_eq!(h.refused(Op::Txn(txn(vec![count; 128]))).reason(), Reason::TooLarge);
}

#[test]
fn pages_at_a_past_revision_read_a_bounded_part_of_history_and_omit_no_key() {
    let (mut large, large_past) = overwritten(70, "small");
    // Each of these keys is found by following 30 changes back.
    let mut busy = Harness::new();
    let keys: Vec<_> = (0..400).map(|key| format!("k{key:03}")).collect();
    let busy_past = keys.iter().map(|key| busy.put(key, "")).max().unwrap();
    for key in keys.iter().flat_map(|key| [key; 30]) {
        busy.put(key, &"x".repeat(4_000));
    }
    let count = |revision| RangeRequest { count_only: true, ..range("k", "l", revision) };
    let listed = RangeRequest { keys_only: true, ..range("k", "l", large_past) };
    let check = |h: &mut Harness, mut request: RangeRequest, expected| {
        let mut found = 0;
        while !request.key.is_empty() {
            let (page, bytes) = reading(h, |_, view| view.range(&request).unwrap());
            assert!(bytes < 34 * MIB, "{bytes} bytes for {request:?}");
            found += page.count;
            request.key = page.next_key;
        }
        assert_eq!(found, expected);
    };
    check(&mut large, listed, 70);
    check(&mut large, count(large_past), 70);
    check(&mut busy, count(busy_past), 400);
}

#[test]
fn reads_that_skip_large_rows_end_early() {
    let (mut h, _) = overwritten(16, "small");
    let none = ChangeFilter::new(Keyspace::User, KeyRange::prefix(b"none"));
    let start = ChangePosition::after(Revision::ZERO);
    let (list, bytes) = reading(&mut h, |_, view| view.changes(&none, start, MIB).decided());
    assert!(list.unwrap().more && bytes < 3 * MIB, "changes: {bytes} bytes");

    append_large(&mut h, 16);
    let filters = [EventFilter { stream_prefix: "none".into(), ..Default::default() }];
    let of = Selection { filters: &filters, ..Default::default() };
    let (page, bytes) = reading(&mut h, |_, view| view.event_page(&of, 1, 10, MIB).unwrap());
    assert!(page.more && bytes <= COMMAND_READ_BYTES_MAX, "events: {bytes} bytes");

    let none_match = vec![EventFilter { types: vec!["T".into()], ..filters[0].clone() }];
    let condition = Some(AppendCondition { none_match, ..Default::default() });
    let append = Op::Append(AppendRequest { condition, ..append_of(1) });
    let (refusal, bytes) = reading(&mut h, |h, _| h.refused(append));
    assert!(refusal.reason() == Reason::TooLarge && bytes <= COMMAND_READ_BYTES_MAX, "{bytes}");
}

fn append_of(bytes: usize) -> AppendRequest {
    let event = Event { r#type: "T".into(), data: Some(vec![7; bytes].into()), ..Event::default() };
    AppendRequest { stream: "s".into(), events: vec![event], ..Default::default() }
}

fn append_large(h: &mut Harness, count: usize) {
    for _ in 0..count {
        h.apply(Op::Append(append_of(MIB)));
    }
}

#[test]
fn a_fetch_passes_over_a_bounded_size_of_removed_events() {
    let mut h = Harness::new();
    let group = Group { name: "g".into(), stream: "s".into(), ..Default::default() };
    h.apply(Op::CreateGroup(group.into()));
    let fetch =
        |max| FetchRequest { group: "g".into(), consumer: "c".into(), max, ..Default::default() };
    for _ in 0..60 {
        append_large(&mut h, 1);
        h.apply(Op::Fetch(fetch(1)));
    }
    // All deliveries time out, and the deletion sweeps only 32 events at once.
    h.now_ms += 3_600_000;
    h.apply_payload(Payload::Noop);
    h.apply(Op::DeleteStream(DeleteStreamRequest { stream: "s".into(), ..Default::default() }));
    let (_, bytes) = reading(&mut h, |h, _| h.apply(Op::Fetch(fetch(100))));
    assert!(bytes <= COMMAND_READ_BYTES_MAX, "{bytes} bytes");
}

#[test]
fn the_list_of_services_reads_no_instance() {
    let mut h = Harness::new();
    for service in ["a", "a", "ab"] {
        h.apply(Op::Register(RegisterRequest {
            service: service.into(),
            address: "10.0.0.1:80".into(),
            metadata: [("m".into(), "x".repeat(16_000))].into(),
            ..Default::default()
        }));
    }
    let (list, bytes) = reading(&mut h, |_, view| view.services().unwrap().services);
    let counts: Vec<_> =
        list.iter().map(|service| (&*service.name, service.instance_count)).collect();
    assert_eq!(counts, [("a", 2), ("ab", 1)]);
    assert!(bytes < 1_000, "{bytes} bytes");
}

#[test]
fn small_changes_and_events_do_not_keep_a_large_command_in_memory() {
    let put = |bytes| {
        let (key, value) = ("k".into(), vec![7; bytes].into());
        Request::Put(PutRequest { key, value, ..Default::default() })
    };
    let unused = txn([put(MIB)]).success;
    let types = (0..32).map(|kind| format!("{kind:0200}")).collect();
    let none_match = vec![EventFilter { types, ..Default::default() }];
    let condition = Some(AppendCondition { none_match, ..Default::default() });
    for op in [
        Op::Txn(TxnRequest { failure: unused, ..txn([put(1)]) }),
        Op::Append(AppendRequest { condition, ..append_of(1) }),
    ] {
        let command = Command { version: COMMAND_VERSION, op: Some(op), ..Default::default() };
        let command = Bytes::from(command.encode_to_vec());
        let applied = Harness::new().apply_payload(Payload::Command(command.clone()));
        assert_eq!(applied.changes.len() + applied.events.len(), 1);
        assert!(command.is_unique(), "the effects share the command");
    }
}
