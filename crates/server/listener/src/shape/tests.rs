//! Tests of what the scanner admits and refuses.

use prost::Message as _;

use super::*;
use quorate_proto::{
    event::v1::{AppendCondition, AppendRequest, Event, EventFilter, Header},
    group::v1::SettleParkedRequest,
    kv::v1::{PutStreamRequest, RequestOp, StreamedPut, TxnRequest, request_op},
};

const TXN: &str = "/quorate.kv.v1.KvService/Txn";
const APPEND: &str = "/quorate.event.v1.EventService/Append";

fn framed(message: &[u8]) -> Vec<u8> {
    [&[0], &u32::try_from(message.len()).unwrap().to_be_bytes()[..], message].concat()
}

fn scanner(path: &str) -> Scanner {
    Scanner::new(&NATIVE_PROTOS, path.parse().unwrap())
}

/// The reason of the refusal, which must not depend on how the bytes arrive.
fn refusal_of(path: &str, message: &[u8]) -> Option<Reason> {
    let body = [framed(&[]), framed(message)].concat();
    let [whole, in_pieces] = [usize::MAX, 3].map(|bytes| {
        let mut scanner = scanner(path);
        let refused = body.chunks(bytes).find_map(|data| scanner.read(data, 8 << 20).err());
        refused.map(|refusal| refusal.reason())
    });
    assert_eq!(whole, in_pieces);
    whole
}

#[test]
fn the_ends_of_messages_are_found_however_the_data_is_split() {
    let mut scanner = scanner(APPEND);
    let mut read = |data: &[u8]| {
        let finished = scanner.read(data, 200).unwrap();
        (scanner.incomplete(200), finished)
    };
    let sizes: Vec<_> = framed(&[9; 2]).chunks(1).map(&mut read).collect();
    assert_eq!(
        sizes,
        [1, 2, 3, 4, 5, 6, 0].map(|read| (Some(read), if read == 0 { 7 } else { 0 }))
    );
    let several = [framed(&[]), framed(&[9; 100]), framed(&[9; 200])].concat();
    assert_eq!(read(&several[..several.len() - 1]), (Some(204), 105));
    assert_eq!(read(&[9]), (Some(0), 205));
    assert_eq!(read(&framed(&[9; 201])), (None, 0), "it is too large");
}

#[test]
fn a_compressed_message_is_not_taken_for_a_malformed_one() {
    let mut body = framed(&[0xff; 2 * UNSCANNED_BYTES_MAX]);
    assert!(scanner(TXN).read(&body, 1 << 20).is_err());
    body[0] = 1;
    assert!(scanner(TXN).read(&body, 1 << 20).is_ok());
}

#[test]
fn the_longest_lists_of_the_api_are_admitted() {
    let event = Event {
        metadata: (0..64).map(|key| (key.to_string(), "v".to_owned())).collect(),
        headers: vec![Header { name: "h".to_owned(), value: Some("v".into()) }; 64],
        tags: vec!["t".to_owned(); 8],
        ..Event::default()
    };
    let labels = vec!["l".to_owned(); 32];
    let filter = EventFilter { types: labels.clone(), tags: labels, ..Default::default() };
    let condition = Some(AppendCondition { none_match: vec![filter; 32], ..Default::default() });
    let append = AppendRequest { events: vec![event; 1_000], condition, ..Default::default() };
    assert_eq!(refusal_of(APPEND, &append.encode_to_vec()), None);
    let puts =
        PutStreamRequest { puts: vec![StreamedPut::default(); 10_000], ..Default::default() };
    assert_eq!(refusal_of("/quorate.kv.v1.KvService/PutStream", &puts.encode_to_vec()), None);
}

#[test]
fn elements_are_counted_however_they_are_encoded() {
    let too_large = Some(Reason::TooLarge);
    assert_eq!(refusal_of(TXN, &b"\x0a\x00\x12\x00".repeat(2_048)), None);
    assert_eq!(refusal_of(TXN, &b"\x0a\x00\x12\x00".repeat(2_049)), too_large);
    assert_eq!(refusal_of(TXN, &b"\x8a\x80\x00\x80\x00".repeat(2_049)), too_large, "long varints");
    let condition = AppendCondition { none_match: vec![Default::default()], ..Default::default() };
    let part = AppendRequest { condition: Some(condition), ..Default::default() }.encode_to_vec();
    assert_eq!(refusal_of(APPEND, &part.repeat(2_049)), too_large, "a message in parts");
    let packed = SettleParkedRequest { positions: vec![300; 3_000], ..Default::default() };
    let path = "/quorate.group.v1.GroupService/SettleParked";
    assert_eq!(refusal_of(path, &packed.encode_to_vec()), too_large);
    assert_eq!(refusal_of(TXN, &b"\x78\x00".repeat(FIELDS_MAX + 1)), too_large, "unknown fields");
}

#[test]
fn what_a_decoder_could_read_in_another_way_is_refused() {
    for (what, part) in [
        ("a message with the key of a number", &b"\x08\x00"[..]),
        ("a group", b"\x7b"),
        ("a field beyond its message", b"\x0a\x02\x0a\x01\x00"),
        ("a varint beyond its message", b"\x0a\x02\x18\x80\x00"),
        ("a varint without an end", b"\x80"),
    ] {
        assert_eq!(refusal_of(TXN, &part.repeat(5_000)), Some(Reason::InvalidArgument), "{what}");
    }
}

/// A transaction of so many levels, each with so many comparisons.
fn nested(levels: usize, comparisons: usize) -> Vec<u8> {
    let level = TxnRequest { compare: vec![Default::default(); comparisons], ..Default::default() };
    let around = |inner, _| {
        let success = vec![RequestOp { request: Some(request_op::Request::Txn(inner)) }];
        TxnRequest { success, ..level.clone() }
    };
    (1..levels).fold(level.clone(), around).encode_to_vec()
}

#[test]
fn nested_transactions_are_bounded_in_depth_and_counted_over_all_levels() {
    let deepest = nested(DEPTH_MAX / 2, 0);
    assert_eq!(refusal_of(TXN, &deepest), None);
    assert!(TxnRequest::decode(&deepest[..]).is_ok());
    let deeper = nested(DEPTH_MAX / 2 + 1, 0);
    assert!(deeper.len() < UNSCANNED_BYTES_MAX);
    assert_eq!(refusal_of(TXN, &deeper), Some(Reason::TooLarge));
    assert!(TxnRequest::decode(&nested(DEPTH_MAX, 0)[..]).is_err(), "the decoder has a limit too");
    for (comparisons, counted) in [(127, 0), (128, 16 * 128 + 15)] {
        let mut scanner = scanner(TXN);
        scanner.read(&framed(&nested(16, comparisons)), 1 << 20).unwrap();
        assert_eq!(scanner.element_bytes(), counted * ELEMENT_BYTES);
    }
}

#[test]
fn only_transactions_are_recursive() {
    /// Shapes are numbered from the outside, so only a recursion leads back.
    fn recurs(schema: &Schema, index: usize) -> bool {
        schema.shapes[index].0.iter().any(|field| match field.content {
            Content::Message(inner) => inner <= index || recurs(schema, inner),
            _ => false,
        })
    }
    let schema = NATIVE_PROTOS.schema();
    for (path, request) in &schema.requests {
        assert_eq!(recurs(schema, *request), is_recursive(path), "{path}");
    }
}

#[test]
fn each_longer_limit_is_of_a_list() {
    let fields = || NATIVE_PROTOS.schema().shapes.iter().flat_map(|shape| &shape.0);
    for (start, max) in schema::LONG_LISTS {
        let is_it =
            |field: &Field| field.name.starts_with(start) && field.elements_max == Some(max);
        assert!(fields().any(is_it), "{start}");
    }
}
