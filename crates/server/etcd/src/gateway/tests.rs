//! Tests of the conversions, their bounds and the pages, without a node.

use bytes::Bytes;
use futures_util::stream;
use http::{HeaderMap, HeaderValue, Request, Response};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use prost::Message;
use prost_reflect::{
    DynamicMessage, Kind, MessageDescriptor, MethodDescriptor, SerializeOptions, Value,
};
use tonic::{Status, body::Body};

use super::{
    Fact,
    call::metadata,
    page,
    requests::{DEPTH_MAX, ELEMENTS, messages},
    responses::{PIECE_BYTES, respond},
    routes::{ROUTES, describe, rpc_at},
    transcoder::Transcoder,
};
use crate::{methods::METHODS, status};
use quorate_api::{Admission, Drain, Limits, Memory};
use quorate_etcd_proto::{etcdserverpb as pb, mvccpb::KeyValue};
use quorate_health::{Health, Options, Outcome, Thresholds};
use quorate_listener::{PREFIX_BYTES, broken};
use quorate_metrics::Metrics;
use quorate_net::Caller;
use quorate_proto::command::v1::Reason;

/// An RPC on a node with 1 MiB for its clients, and messages of up to 128 KiB.
fn rpc(path: &str) -> (MethodDescriptor, Memory) {
    let path = rpc_at(path).unwrap();
    let limits =
        Limits { buffer_bytes_max: 1 << 20, message_bytes_max: 128 << 10, ..Limits::default() };
    let admission = Admission::new(&limits, Drain::default(), Default::default(), &Metrics::new());
    let operation = METHODS.iter().find(|row| row.name == path).unwrap();
    (describe(path).unwrap(), admission.memory(operation, &Caller::default()))
}

/// A body that arrives in pieces of so many bytes, and then has this status.
fn body(bytes: &[u8], piece: usize, status: Option<Status>) -> Body {
    let data = bytes.chunks(piece).map(|piece| Frame::data(Bytes::copy_from_slice(piece)));
    let trailers = status.map(|status| Frame::trailers(status.into_http::<()>().headers().clone()));
    let frames = Vec::from_iter(data.chain(trailers).map(Ok::<_, Status>));
    Body::new(StreamBody::new(stream::iter(frames)))
}

fn framed(messages: &[impl Message]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for message in messages {
        bytes.push(0);
        bytes.extend(u32::try_from(message.encoded_len()).unwrap().to_be_bytes());
        bytes.extend(message.encode_to_vec());
    }
    bytes
}

/// The gRPC body for this JSON, which must not depend on how the bytes arrive.
async fn converted(path: &str, json: &str) -> Result<Vec<u8>, Reason> {
    let mut results = Vec::new();
    for piece in [usize::MAX, 3] {
        let (rpc, memory) = rpc(path);
        let all = messages(body(json.as_bytes(), piece, None), &rpc, memory).collect().await;
        results
            .push(all.map(|all| all.to_bytes().to_vec()).map_err(|error| broken(error).reason()));
    }
    assert_eq!(results[0], results[1]);
    results.remove(0)
}

/// The status code and the chunks of a response.
async fn chunks(response: Response<Body>) -> (u16, Vec<String>) {
    let (head, mut body) = response.into_parts();
    let mut chunks = Vec::new();
    while let Some(frame) = body.frame().await {
        chunks.push(String::from_utf8(frame.unwrap().into_data().unwrap().to_vec()).unwrap());
    }
    (head.status.as_u16(), chunks)
}

#[test]
fn each_route_is_served_or_names_a_command_and_each_rpc_has_its_route() {
    for (path, rpc) in ROUTES {
        assert_eq!(rpc_at(&format!("/v3beta{path}")), Some(*rpc));
        assert_ne!(describe(rpc).is_some(), status::unsupported(rpc).is_some(), "{rpc}");
    }
    let rows = METHODS.iter().map(|row| row.name).filter(|name| !name.starts_with("/grpc."));
    let unrouted = rows.filter(|name| ROUTES.iter().all(|(_, rpc)| rpc != name));
    assert_eq!(Vec::from_iter(unrouted), ["/etcdserverpb.KV/RangeStream"], "as in etcd");
}

#[test]
fn only_metadata_reaches_the_call() {
    let mut headers = HeaderMap::new();
    for name in ["authorization", "grpc-metadata-hasleader", "token", "grpc-encoding"] {
        headers.insert(name, HeaderValue::from_static("true"));
    }
    let mut names = Vec::from_iter(metadata(&headers).keys().map(ToString::to_string));
    names.sort();
    assert_eq!(names, ["authorization", "hasleader"]);
}

#[tokio::test]
async fn requests_are_read_in_all_forms_that_clients_send() {
    let put = pb::PutRequest { key: "a".into(), lease: -7, prev_kv: true, ..Default::default() };
    for json in [
        r#"{"key":"YQ==","lease":"-7","prev_kv":true}"#,
        r#" {"key":"YQ","lease":-7,"prevKv":true,"value":null,"new":["}\"{\\",{}]} {"key":5}"#,
        r#"{"key":"Y\r\nQ==\n","lease":"-7","prev_kv":true,"new":"\\n"}} and more"#,
    ] {
        assert_eq!(converted("/v3/kv/put", json).await, Ok(framed(std::slice::from_ref(&put))));
    }
    for json in ["\n", " null\n", "{}}"] {
        assert_eq!(converted("/v3/cluster/member/list", json).await, Ok(vec![0; PREFIX_BYTES]));
    }
    let login = pb::AuthenticateRequest { name: String::new(), password: "a\nb".into() };
    let unchanged = converted("/v3/auth/authenticate", r#"{"password":"a\nb"}"#).await;
    assert_eq!(unchanged, Ok(framed(&[login])));
    let renewals = [1, 2].map(|id| pb::LeaseKeepAliveRequest { id });
    let several = converted("/v3/lease/keepalive", "{\"ID\":1}\n{\"ID\":\"2\"}\nmore{").await;
    assert_eq!(several, Ok(framed(&renewals)));
    assert_eq!(converted("/v3/watch", "").await, Ok(Vec::new()));
    for json in ["[]", "nul", "none", "{", r#"{"key":5}"#, r#"{"key":"*"}"#, "{]"] {
        assert_eq!(converted("/v3/kv/put", json).await, Err(Reason::InvalidArgument), "{json}");
    }
}

#[tokio::test]
async fn json_is_bounded_and_counted_before_it_is_parsed() {
    let list = |count| format!(r#"{{"new":[{}{{}}]}}"#, "{}  ,".repeat(count));
    let nested = |depth| format!(r#"{{"new":{}{}}}"#, "[".repeat(depth), "]".repeat(depth));
    let value = |bytes| format!(r#"{{"new":"{}"}}"#, "[".repeat(bytes));
    for (what, json, expected) in [
        ("a short list", list(100), None),
        ("a list that the memory does not hold", list(1_000), Some(Reason::TooLarge)),
        ("a long list", list(ELEMENTS.0 / 2), Some(Reason::TooLarge)),
        ("the most levels", nested(DEPTH_MAX - 1), None),
        ("more levels", nested(DEPTH_MAX), Some(Reason::TooLarge)),
        ("a text with brackets", value(64 << 10), None),
        ("a long text", value(128 << 10), Some(Reason::TooLarge)),
    ] {
        assert_eq!(converted("/v3/kv/put", &json).await.err(), expected, "{what}");
    }
    assert!(converted("/v3/kv/txn", &list(1_000)).await.is_ok(), "its elements take less");
}

#[tokio::test]
async fn the_deepest_transaction_is_converted() {
    use pb::request_op::Request::{RequestPut, RequestTxn};

    let around = |request| pb::TxnRequest {
        compare: vec![pb::Compare { key: "a".into(), ..Default::default() }],
        failure: vec![pb::RequestOp { request: Some(request) }],
        ..Default::default()
    };
    let text =
        |op| format!(r#"{{"failure":[{{{op}}}],"success":null,"compare":[{{"key":"YQ=="}}]}}"#);
    let mut txn = around(RequestPut(pb::PutRequest::default()));
    let mut json = text(r#""request_put":{},"request_txn":null"#.to_owned());
    for name in ["request_txn", "requestTxn"].into_iter().cycle().take(127) {
        (txn, json) = (around(RequestTxn(txn)), text(format!(r#""{name}":{json}"#)));
    }
    assert_eq!(converted("/v3/kv/txn", &json).await, Ok(framed(&[txn])));
}

/// A message with all fields, and two elements in each list. Of a oneof it has the field that `variant`
/// selects.
fn filled(descriptor: &MessageDescriptor, variant: usize, depth: usize) -> DynamicMessage {
    let mut message = DynamicMessage::new(descriptor.clone());
    for field in descriptor.fields().filter(|_| depth > 0) {
        if field.containing_oneof().is_some() && field.number() as usize != variant {
            continue;
        }
        let value = match field.kind() {
            Kind::Bool => Value::Bool(true),
            Kind::Uint32 => Value::U32(u32::MAX),
            Kind::Uint64 => Value::U64(u64::MAX),
            Kind::Int64 => Value::I64(-1),
            Kind::Enum(_) => Value::EnumNumber(variant as i32),
            Kind::String => Value::String("\"ä\n".to_owned()),
            Kind::Bytes => Value::Bytes(Bytes::from_static(&[0xfb, 0xff, 0, 1, 2])),
            Kind::Message(inner) => Value::Message(filled(&inner, variant, depth - 1)),
            other => panic!("the transcoder does not know {other:?}"),
        };
        let value = if field.is_list() { Value::List(vec![value; 2]) } else { value };
        message.set_field(&field, value);
    }
    message
}

#[test]
fn each_response_is_written_as_reflection_would_write_it_however_its_bytes_arrive() {
    let options = SerializeOptions::new().use_proto_field_name(true);
    for response in ROUTES.iter().filter_map(|(_, rpc)| describe(rpc)).map(|rpc| rpc.output()) {
        for variant in 0..=4 {
            let message = filled(&response, variant, 5);
            let mut expected = serde_json::Serializer::new(Vec::new());
            message.serialize_with_options(&mut expected, &options).unwrap();
            let expected = String::from_utf8(expected.into_inner()).unwrap();
            let encoded = message.encode_to_vec();
            for piece in [usize::MAX, 7, 1] {
                let mut transcoder = Transcoder::new(response.clone(), encoded.len());
                let (mut written, mut unused) = (String::new(), Vec::new());
                for piece in encoded.chunks(piece).chain([&[][..]]) {
                    unused.extend(piece);
                    let used = transcoder.write(&mut written, &unused).unwrap();
                    unused.drain(..used);
                    assert!(unused.len() < 20);
                }
                assert_eq!(written, expected);
            }
        }
    }
}

#[tokio::test]
async fn responses_and_refusals_have_the_forms_of_grpc_gateway() {
    let response = async |path: &str, grpc: Response<Body>| {
        let (rpc, memory) = rpc(path);
        chunks(respond(grpc, rpc, memory).await).await
    };
    let sent = |bytes: &[u8], status| Response::new(body(bytes, 4, Some(status)));
    let deleted = framed(&[pb::DeleteRangeResponse { deleted: 2, ..Default::default() }]);
    let unary = response("/v3/kv/deleterange", sent(&deleted, Status::ok(""))).await;
    assert_eq!(unary, (200, vec![r#"{"deleted":"2"}"#.to_owned()]));
    let cut = response("/v3/kv/deleterange", sent(&deleted[..6], Status::out_of_range("no"))).await;
    assert_eq!(cut, (400, vec![r#"{"code":11,"message":"no"}"#.to_owned()]));

    let error = "{\"error\":{\"code\":14,\"message\":\"no\"}}\n".to_owned();
    let refused = response("/v3/watch", Status::unavailable("no").into_http()).await;
    assert_eq!(refused, (503, vec![error.clone()]));
    let created = [true, false].map(|created| pb::WatchResponse { created, ..Default::default() });
    let ended = response("/v3/watch", sent(&framed(&created), Status::unavailable("no"))).await;
    let lines = ["{\"result\":{\"created\":true}}\n", "{\"result\":{}}\n", error.as_str()];
    assert_eq!(ended, (200, lines.map(str::to_owned).to_vec()));
}

#[tokio::test]
async fn a_response_counts_against_the_memory_until_it_is_read() {
    let (rpc, memory) = rpc("/v3/kv/range");
    let response = async |bytes: usize| {
        let kvs = vec![KeyValue { value: vec![0; bytes].into(), ..Default::default() }];
        let range = framed(&[pb::RangeResponse { kvs, ..Default::default() }]);
        let grpc = Response::new(body(&range, 16 << 10, Some(Status::ok(""))));
        respond(grpc, rpc.clone(), memory.clone()).await
    };
    let unread = [response(60_000).await, response(60_000).await];
    assert!(unread.iter().all(|response| response.status() == 200));
    assert_eq!(response(60_000).await.status(), 429, "it fits, but not with its JSON");
    drop(unread);
    assert_eq!(response(60_000).await.status(), 200);
}

#[tokio::test]
async fn a_response_above_the_memory_is_sent_in_pieces_and_a_late_error_breaks_it() {
    let (rpc, memory) = rpc("/v3/kv/range");
    let kv = KeyValue { value: vec![0; 600_000].into(), ..Default::default() };
    let range = framed(&[pb::RangeResponse { kvs: vec![kv; 2], count: 2, ..Default::default() }]);
    let response = async |bytes: &[u8], status: Status| {
        respond(Response::new(body(bytes, 10_000, Some(status))), rpc.clone(), memory.clone()).await
    };
    let (code, pieces) = chunks(response(&range, Status::ok("")).await).await;
    assert!(code == 200 && pieces.iter().all(|piece| piece.len() < 2 * PIECE_BYTES));
    let kv = format!(r#"{{"value":"{}"}}"#, "A".repeat(800_000));
    let is_equal = pieces.concat() == format!(r#"{{"kvs":[{kv},{kv}],"count":"2"}}"#);
    assert!(is_equal);

    let failure = || Status::unavailable("no");
    assert_eq!(response(&range[..100], failure()).await.status(), 503);
    let start = &range[..2 * PIECE_BYTES];
    for (bytes, status) in [(start, failure()), (start, Status::ok("")), (&range[..], failure())] {
        assert!(response(bytes, status).await.into_body().collect().await.is_err());
    }
}

#[tokio::test]
async fn the_pages_follow_readiness_and_liveness_needs_no_leader() {
    let health = Health::new();
    let thresholds = Thresholds { failures: 1, successes: 1 };
    let mut leader =
        health.reporter("leader", Options { thresholds, ..Options::default() }).unwrap();
    let get = async |path: &str, knows_leader: bool| {
        let request = Request::get(path).body(Body::empty()).unwrap();
        let holds = |fact| fact == Fact::IsIntact || (fact == Fact::KnowsLeader && knows_leader);
        let (code, text) = chunks(page(&request, &health, holds).unwrap()).await;
        format!("{code} {}", text.concat())
    };
    let healthy = r#"200 {"health":"true","reason":""}"#;
    leader.report(Outcome::passing());
    assert_eq!(get("/health", true).await, healthy);
    assert_eq!(get("/readyz?verbose", true).await, "200 [+]leader ok\nok\n");
    let linearizable = get("/readyz/linearizable_read?verbose", true).await;
    assert_eq!(linearizable, "200 [+]linearizable_read ok\nok\n");
    assert!(get("/readyz/non_learner", true).await.starts_with("503 [-]non_learner failed"));
    leader.report(Outcome::failing("none"));
    assert!(get("/readyz/linearizable_read", false).await.starts_with("503 "));
    for path in [
        "/livez/serializable_read",
        "/readyz/serializable_read",
        "/readyz/data_corruption",
        "/readyz?exclude=linearizable_read",
    ] {
        assert_eq!(get(path, false).await, "200 ok\n");
    }
    assert_eq!(get("/health", false).await, r#"503 {"health":"false","reason":"RAFT NO LEADER"}"#);
    assert_eq!(get("/readyz", false).await, "503 [-]leader failed: none\n");
    assert_eq!(get("/health?exclude=NOSPACE&serializable=true", false).await, healthy);
    assert_eq!(get("/livez", false).await, "200 ok\n");
}
