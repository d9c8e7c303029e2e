//! Tests that a connection that does not read its responses, or does not finish its requests, uses
//! a bounded share of a node's memory, while others are served.

use bytes::{BufMut as _, Bytes, BytesMut};
use h2::{
    SendStream,
    client::{Builder, ResponseFuture, SendRequest},
};
use prost::Message;
use quorate::{
    pb::kv::v1::{PutRequest, RangeRequest},
    testing::Cluster,
};
use tokio::{net::TcpStream, task::JoinHandle};

use crate::{PROGRAM, eventually, raw_grpc::Node, settle, tls::metrics};

/// The maximum memory of one connection: a quarter of 256 MiB.
const SHARE: usize = 64 << 20;

/// About the size of three large values, which is the maximum of a response.
const ANSWER: usize = 3_000_000;

async fn one() -> Cluster {
    settle(Cluster::builder(1).program(PROGRAM).start().await).await
}

/// A connection whose window permits a node to send only headers.
pub(crate) async fn closed_window(cluster: &Cluster) -> (SendRequest<Bytes>, JoinHandle<()>) {
    let tcp = TcpStream::connect(cluster.endpoint(1)).await.expect("the node listens");
    let builder = Builder::new().initial_window_size(0).handshake(tcp).await;
    let (requests, connection) = builder.expect("the node speaks HTTP/2");
    let connection = tokio::spawn(async { drop(connection.await) });
    (requests, connection)
}

pub(crate) async fn send(
    requests: &SendRequest<Bytes>,
    method: &str,
    message: &Bytes,
    is_whole: bool,
) -> (ResponseFuture, SendStream<Bytes>) {
    let request = http::Request::post(format!("http://node/quorate.{method}"))
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .body(())
        .expect("it is well formed");
    let mut requests = requests.clone().ready().await.expect("the connection is open");
    let (answer, mut body) = requests.send_request(request, false).expect("a stream");
    body.send_data(message.clone(), is_whole).expect("it is open");
    (answer, body)
}

pub(crate) fn framed(message: &impl Message) -> Bytes {
    let mut framed = BytesMut::new();
    framed.put_u8(0);
    framed.put_u32(u32::try_from(message.encoded_len()).expect("it is small"));
    message.encode(&mut framed).expect("there is space");
    framed.freeze()
}

/// The status code of a call if the client reads no message.
async fn code(answer: ResponseFuture) -> Option<String> {
    let answer = answer.await.ok()?;
    let code = |headers: &http::HeaderMap| {
        headers.get("grpc-status").map(|code| code.to_str().expect("digits").to_owned())
    };
    if let Some(code) = code(answer.headers()) {
        return Some(code);
    }
    code(&answer.into_body().trailers().await.ok()??)
}

async fn buffered(cluster: &Cluster) -> usize {
    let page = metrics(cluster.admin_address(1)).await;
    let row = page.lines().find_map(|line| line.strip_prefix("quorate_buffered_bytes "));
    row.expect("it is exported").parse().expect("a number")
}

/// Waits until `count` calls are open and the node holds a third of a share for them. Checks that it never
/// holds more than a share in the meantime.
async fn stalled(cluster: &Cluster, method: &str, count: usize) {
    let open = format!("method=\"{method}\"}} {count}\n");
    eventually("the calls to wait", async || {
        let held = buffered(cluster).await;
        assert!(held <= SHARE, "{held} bytes are held for one connection");
        let page = metrics(cluster.admin_address(1)).await;
        let is_waiting = page.contains(&open) && page.contains("quorate_overload_in_flight 0\n");
        (is_waiting && held >= SHARE / 3).then_some(())
    })
    .await;
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn unread_responses_take_a_share_of_the_memory_and_no_more() {
    let cluster = one().await;
    let mut node = Node::of(&cluster, 1).await;
    let value = "x".repeat(ANSWER / 3);
    for key in ["large/1", "large/2", "large/3"] {
        node.put(key, &value).await;
    }
    let list =
        || RangeRequest { key: "large/".into(), range_end: "large0".into(), ..Default::default() };
    let ((requests, connection), message) = (closed_window(&cluster).await, framed(&list()));
    let mut unread = Vec::new();
    for _ in 0..300 {
        unread.push(send(&requests, "kv.v1.KvService/Range", &message, true).await);
    }
    stalled(&cluster, "Range", 300).await;
    let answer = node.kv.range(list()).await.expect("others are served");
    assert_eq!(answer.into_inner().kvs.len(), 3);
    node.put("other", "1").await;
    connection.abort();
    eventually("all to be given back", async || (buffered(&cluster).await == 0).then_some(()))
        .await;
}

#[tokio::test]
async fn requests_that_are_never_finished_take_a_share_of_the_memory_and_no_more() {
    let cluster = one().await;
    let put =
        PutRequest { key: "half".into(), value: vec![0; ANSWER].into(), ..Default::default() };
    let half = framed(&put).slice(..ANSWER / 2);
    let (requests, connection) = closed_window(&cluster).await;
    let mut open = Vec::new();
    for _ in 0..100 {
        open.push(send(&requests, "kv.v1.KvService/Put", &half, false).await);
    }
    stalled(&cluster, "Put", 100).await;
    let mut node = Node::of(&cluster, 1).await;
    node.put("whole", "1").await;
    assert_eq!(node.get("half", false).await.expect("it reads"), None);
    connection.abort();
    eventually("all to be given back", async || (buffered(&cluster).await == 0).then_some(()))
        .await;
}

#[tokio::test]
async fn a_stream_counts_with_its_request_until_it_ends() {
    let cluster = one().await;
    let watch = quorate::pb::discovery::v1::WatchRequest { service: "s".repeat(500_000) };
    let (requests, connection) = closed_window(&cluster).await;
    let open = send(&requests, "discovery.v1.DiscoveryService/Watch", &framed(&watch), true).await;
    let _stream = open.0.await.expect("it is open");
    assert!(buffered(&cluster).await >= 500_000);
    connection.abort();
    eventually("it to be given back", async || (buffered(&cluster).await == 0).then_some(())).await;
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn stalled_subscribers_on_many_connections_stay_within_the_limit_and_are_closed() {
    use quorate::pb::event::v1::{AppendRequest, Event, SubscribeRequest};

    let cluster = one().await;
    let events = cluster.client().events();
    let event =
        Event { r#type: "T".into(), data: Some(vec![7; 900_000].into()), ..Event::default() };
    let append = AppendRequest { stream: "s".into(), events: vec![event], ..Default::default() };
    events.append(append).await.expect("appended");
    let subscribe = SubscribeRequest { stream: "s".into(), from: 1, ..Default::default() };
    let (mut connections, mut streams) = (Vec::new(), Vec::new());
    for _ in 0..350 {
        let (requests, connection) = closed_window(&cluster).await;
        streams.push(
            send(&requests, "event.v1.EventService/Subscribe", &framed(&subscribe), true).await,
        );
        connections.push(connection);
    }
    eventually("a connection to be closed", async || {
        let held = buffered(&cluster).await;
        assert!(held <= 4 * SHARE, "{held} bytes are held");
        connections.iter().any(JoinHandle::is_finished).then_some(())
    })
    .await;
    let mut subscription = events.subscribe(subscribe).await.expect("it needs no call");
    let first =
        tokio::time::timeout(crate::LIMIT, subscription.next()).await.expect("it is served");
    assert_eq!(first.expect("no error").expect("no end").events.len(), 1);
    connections.iter().for_each(JoinHandle::abort);
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_stream_behind_unread_streams_of_its_connection_ends_with_a_reason() {
    use quorate::pb::event::v1::{AppendRequest, Event, SubscribeRequest};

    let cluster = Cluster::builder(1).program(PROGRAM).settings("buffer_memory = '64MiB'");
    let cluster = settle(cluster.start().await).await;
    let event =
        Event { r#type: "T".into(), data: Some(vec![7; 900_000].into()), ..Event::default() };
    let append = AppendRequest { stream: "s".into(), events: vec![event], ..Default::default() };
    cluster.client().events().append(append).await.expect("appended");
    let subscribe = framed(&SubscribeRequest { stream: "s".into(), from: 1, ..Default::default() });
    let ((requests, _connection), mut unread) = (closed_window(&cluster).await, Vec::new());
    let open = async || send(&requests, "event.v1.EventService/Subscribe", &subscribe, true).await;
    eventually("the connection to have its share", async || {
        unread.push(open().await);
        (buffered(&cluster).await >= 16 << 20).then_some(())
    })
    .await;
    let ended = tokio::time::timeout(crate::LIMIT, code(open().await.0)).await;
    assert_eq!(ended.expect("it does not stay silent").as_deref(), Some("8"));
}

#[tokio::test]
async fn requests_that_are_only_announced_keep_no_other_caller_out() {
    let cluster = one().await;
    let put =
        PutRequest { key: "k".into(), value: vec![0; ANSWER / 3].into(), ..Default::default() };
    let prefix = framed(&put).slice(..6);
    let mut open = Vec::new();
    // More calls than `--calls-max`, and more announced bytes than the node buffers.
    for _ in 0..12 {
        let (requests, connection) = closed_window(&cluster).await;
        for _ in 0..400 {
            open.push(send(&requests, "kv.v1.KvService/Put", &prefix, false).await);
        }
        drop(connection);
    }
    eventually("all calls to wait", async || {
        metrics(cluster.admin_address(1)).await.contains("method=\"Put\"} 4800\n").then_some(())
    })
    .await;
    Node::of(&cluster, 1).await.kv.put(put).await.expect("others are served");
    assert!(buffered(&cluster).await < SHARE);
}
