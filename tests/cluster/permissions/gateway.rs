//! Calls etcd's RPCs through the JSON gateway. Its responses are encoded as protobuf again, because
//! a search finds no text in base64.

use std::net::SocketAddr;

use prost::Message as _;
use prost_reflect::DynamicMessage;
use quorate_harness::http::Request;
use serde_json::Value;
use tokio::{
    io::{AsyncBufReadExt as _, BufReader},
    net::TcpStream,
    time::timeout,
};
use tonic::Code;

use super::caller::{Answer, RPCS, ends_etcd_stream, json, path};
use crate::LIMIT;

/// The path of an RPC after `/v3`, if the gateway has it.
pub(super) fn route(rpc: &str) -> Option<&'static str> {
    let path = path(rpc);
    quorate_etcd::ROUTES.iter().find(|(_, rpc)| *rpc == path).map(|(route, _)| *route)
}

pub(super) async fn send(
    address: SocketAddr,
    token: Option<&str>,
    rpc: &str,
    request: &DynamicMessage,
) -> Answer {
    let mut body = serde_json::to_string(request).expect("it has a JSON form");
    if rpc == "etcd/Watch" {
        body += r#"{"progress_request":{}}"#;
    }
    let token = token.map(|token| format!("Authorization: {token}\r\n")).unwrap_or_default();
    let route = format!("POST /v3{}", route(rpc).expect(rpc));
    let request =
        Request { version: "HTTP/1.0", headers: &token, body: &body, ..Request::new(&route) };
    let stream = request.send(address).await.expect("it listens");
    let received = timeout(LIMIT, receive(stream, rpc)).await;
    received.unwrap_or_else(|_| panic!("still open: {request}")).conclude()
}

async fn receive(stream: TcpStream, rpc: &str) -> Answer {
    let (mut lines, mut answer) = (BufReader::new(stream).lines(), Answer::default());
    let mut sentence = String::new();
    while let Some(line) = lines.next_line().await.expect("it is text") {
        answer.wire += &line;
        sentence += line.strip_prefix("grpc-metadata-quorate-message:").unwrap_or_default();
        if !line.starts_with('{') {
            continue;
        }
        let line: Value = serde_json::from_str(&line).expect(&line);
        let error = line.get("error").unwrap_or(&line);
        if let Some(code) = error["code"].as_i64() {
            let code = Code::from_i32(code.try_into().expect("it is small"));
            answer.reason = format!("{code:?}").to_uppercase();
            answer.error = format!("{}{sentence}", error["message"].as_str().expect("a text"));
            return answer;
        }
        let message =
            DynamicMessage::deserialize(RPCS[rpc].output(), line.get("result").unwrap_or(&line));
        let message = message.expect("it fits the proto");
        answer.wire += &String::from_utf8_lossy(&message.encode_to_vec());
        answer.messages.push(json(&message));
        if ends_etcd_stream(rpc, &json(&message)) {
            break;
        }
    }
    assert!(!answer.messages.is_empty(), "{rpc} has no response: {answer:?}");
    answer
}
