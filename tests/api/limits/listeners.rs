//! Tests that no caller exhausts or starves a node through its listeners.

use std::{net::SocketAddr, path::PathBuf, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::future::join_all;
use quorate::{
    pb::{
        cluster::v1::StatusRequest,
        event::v1::{AppendRequest, Event, Header},
    },
    server::Addresses,
    testing::Cluster,
};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tempfile::TempDir;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    process::Command,
    time::timeout,
};
use tokio_rustls::rustls::{ClientConfig, ClientConnection, RootCertStore};

use crate::{
    LIMIT, PROGRAM,
    cli::Cli,
    eventually,
    kafka::sticky::Broker,
    limits::unread::{framed, send},
    raw_grpc::Node,
    settle,
    tls::metrics,
};

/// Longer than a busy machine delays a thread, and shorter than the bursts below.
const ELECTIONS: &str = "election_timeout_min = '1s'\nelection_timeout_max = '1200ms'";

const CONNECT_AGAIN: Duration = Duration::from_millis(30);

/// A script that runs the program after a command of the shell. Another process writes it: a file
/// that this one has open could be inherited by a child, and cannot be executed meanwhile.
async fn program_after(command: &str) -> (TempDir, PathBuf) {
    let dir = TempDir::new().expect("a directory");
    let (path, script) =
        (dir.path().join("quorate"), format!("{command}\nexec '{PROGRAM}' \"$@\""));
    let write = r#"printf '#!/bin/sh\n%s\n' "$1" > "$0" && chmod +x "$0""#;
    let written = Command::new("sh").args(["-c", write]).arg(&path).arg(script).status().await;
    assert!(written.expect("there is a shell").success());
    (dir, path)
}

/// The client, peer, admin and, if it is on, DNS listeners of a node.
fn listeners(cluster: &Cluster, id: u64) -> Vec<SocketAddr> {
    let Addresses { client, peer, admin, dns, .. } =
        Addresses::read(cluster.data_dir(id)).expect("it runs");
    [client, peer, admin].into_iter().chain(dns).collect()
}

async fn connections(address: SocketAddr, count: usize) -> Vec<TcpStream> {
    let maximum = getrlimit(Resource::Nofile).maximum;
    let _kept = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
    let mut open = Vec::new();
    while open.len() < count {
        // If the listener's backlog is full, the system would try again only after a second.
        let connect = async || timeout(CONNECT_AGAIN, TcpStream::connect(address)).await.ok();
        let connected = match connect().await {
            Some(connected) => connected,
            None => eventually("the node to accept connections", connect).await,
        };
        open.push(connected.expect("the node listens"));
    }
    open
}

/// Reads until the node closes or resets the connection.
async fn closed(mut stream: TcpStream) {
    let _end = timeout(LIMIT, stream.read_to_end(&mut Vec::new())).await.expect("it is closed");
}

async fn terms(cluster: &Cluster) -> Vec<u64> {
    let client = cluster.client();
    eventually("all nodes to report their terms", async || {
        let nodes = client.cluster().status(StatusRequest::default()).await.ok()?.nodes;
        nodes.iter().map(|node| node.reachable.then_some(node.term)).collect()
    })
    .await
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_burst_of_handshakes_does_not_change_the_term() {
    let (_dir, program) = program_after("export TOKIO_WORKER_THREADS=1").await;
    let settings = format!("{ELECTIONS}\nhandshake_timeout = '1m'");
    let cluster = Cluster::builder(3).program(program).settings(settings).tls();
    let mut cluster = settle(cluster.start().await).await;
    let (leader, before) = (cluster.wait_for_leader().await, terms(&cluster).await);

    #[allow(deprecated, reason = "rustls has only the provider ring here")]
    let config = ClientConfig::builder()
        .with_root_certificates(RootCertStore::empty())
        .with_no_client_auth();
    let name = "localhost".try_into().expect("a name");
    let (mut hello, tls) = (Vec::new(), ClientConnection::new(Arc::new(config), name));
    tls.expect("it is valid").write_tls(&mut hello).expect("it is written");
    let listeners = listeners(&cluster, leader);
    let mut open = connections(listeners[0], 3_900).await;
    open.extend(connections(listeners[1], 200).await);
    for stream in &mut open {
        stream.write_all(&hello).await.expect("it is open");
    }
    for stream in &mut open {
        timeout(LIMIT, stream.read_u8()).await.expect("in time").expect("the node answers");
    }
    assert_eq!(terms(&cluster).await, before);
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_burst_of_invalid_requests_does_not_change_the_term() {
    let (_dir, program) = program_after("export TOKIO_WORKER_THREADS=1").await;
    let cluster = Cluster::builder(3).program(program).settings(ELECTIONS);
    let mut cluster = settle(cluster.start().await).await;
    let (leader, before) = (cluster.wait_for_leader().await, terms(&cluster).await);

    // The most work for a decoder that still runs on the worker.
    let event = Event { headers: vec![Header::default(); 30], ..Event::default() };
    let message = framed(&AppendRequest { events: vec![event; 2_000], ..Default::default() });
    let tcp = TcpStream::connect(cluster.endpoint(leader)).await.expect("the node listens");
    let (requests, connection) = h2::client::handshake(tcp).await.expect("it speaks HTTP/2");
    tokio::spawn(connection);
    let mut answers = Vec::new();
    for _ in 0..60 {
        answers.push(send(&requests, "event.v1.EventService/Append", &message, true).await.0);
    }
    for answer in join_all(answers).await {
        assert_ne!(answer.expect("it is answered").headers()["grpc-status"], "0");
    }
    assert_eq!(terms(&cluster).await, before);
}

#[tokio::test]
async fn a_call_that_is_cancelled_before_its_message_is_no_internal_error() {
    let cluster = Cluster::builder(1).program(PROGRAM).start().await;
    let tcp = TcpStream::connect(cluster.endpoint(1)).await.expect("the node listens");
    let (requests, connection) = h2::client::handshake(tcp).await.expect("it speaks HTTP/2");
    tokio::spawn(connection);
    for method in ["kv.v1.KvService/Put", "kv.v1.KvService/Watch", "lock.v1.LockService/Acquire"] {
        let label = format!(r#"method="{}""#, method.split_once('/').expect("a path").1);
        let row = async |name: &str| {
            let page = metrics(cluster.admin_address(1)).await;
            let mut rows = page.lines().filter(|row| row.starts_with(name) && row.ends_with(" 1"));
            rows.find(|row| row.contains(&label)).map(str::to_owned)
        };
        let (_answer, mut body) = send(&requests, method, &Bytes::new(), false).await;
        eventually("the call's start", async || row("quorate_grpc_open_requests").await).await;
        body.send_reset(h2::Reason::CANCEL);
        let ended = eventually("its end", async || row("quorate_grpc_requests_total").await).await;
        assert!(!ended.contains("INTERNAL"), "{ended}");
    }
}

#[tokio::test]
async fn each_listener_closes_a_silent_connection_and_one_with_an_endless_head() {
    let settings = "dns_listen = '127.0.0.1:0'\nhandshake_timeout = '1s'";
    let cluster = Cluster::builder(1).program(PROGRAM).settings(settings).start().await;
    let http2 = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0\0\0\0\x01\0\0\0\0\x01";
    let field = [&b"\0\x01x\x7c"[..], &[b'x'; 0x7c]].concat();
    let continuation = [&b"\0\x20\0\x09\0\0\0\0\x01"[..], &field.repeat(64)].concat();
    let http1 = b"GET /livez HTTP/1.1\r\nHost: quorate\r\nx: ";
    let check = async |address| {
        for (start, more) in [(&http2[..], &continuation[..]), (http1, &[b'x'; 8 << 10])] {
            let mut stream = TcpStream::connect(address).await.expect("the node listens");
            let (mut sent, mut bytes) = (stream.write_all(start).await, 0);
            while sent.is_ok() {
                // The buffers of the sockets take some megabytes.
                assert!(bytes < 32 << 20, "{address} reads an endless head");
                sent = timeout(LIMIT, stream.write_all(more)).await.expect("it is closed");
                bytes += more.len();
            }
        }
        let mut stalled = connections(address, 2).await;
        stalled[0].write_all(http1).await.expect("it is open");
        join_all(stalled.into_iter().map(closed)).await;
    };
    join_all(listeners(&cluster, 1).into_iter().map(check)).await;
}

#[tokio::test]
async fn a_connection_stays_open_after_a_request_that_is_shorter_than_the_preface_of_http2() {
    let cluster = Cluster::builder(1).kafka().settings("handshake_timeout = '2s'").start().await;
    let address = cluster.kafka_address(1);
    let mut broker = Broker::at(address).await;
    // This request has 23 bytes.
    assert_eq!(broker.brokers().await, Some(vec![1]));
    // The time limit of a later, silent connection passes.
    closed(TcpStream::connect(address).await.expect("the node listens")).await;
    assert_eq!(broker.brokers().await, Some(vec![1]));
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn connections_to_all_listeners_leave_descriptors_for_the_log_and_for_probes() {
    let (_dir, program) = program_after("ulimit -n 1024").await;
    let settings = "dns_listen = '127.0.0.1:0'\nhandshake_timeout = '1m'";
    let cluster =
        settle(Cluster::builder(1).program(program).settings(settings).start().await).await;
    let mut node = Node::of(&cluster, 1).await;
    node.put("before", "1").await;
    let mut idle = Vec::new();
    for address in listeners(&cluster, 1) {
        idle.extend(connections(address, 1_100).await);
    }
    let segments = || std::fs::read_dir(cluster.data_dir(1).join("wal")).expect("it exists");
    let newest = || segments().map(|file| file.expect("it is listed").file_name()).max();
    let (first, value) = (newest(), "v".repeat(1 << 20));
    while newest() == first {
        node.put("large", &value).await;
    }
    node.put("after", "1").await;
    let page = timeout(LIMIT, metrics(cluster.admin_address(1))).await.expect("it answers");
    assert!(page.contains("quorate_connections_refused_total{listener=\"client\"}"), "{page}");
    assert!(cluster.log(1).contains("so fewer connections are accepted"), "{}", cluster.log(1));
}

#[tokio::test]
async fn a_client_authenticates_also_its_connections_to_standby_nodes() {
    let cluster = Cluster::builder(3).auth().start().await;
    let client = cluster.client();
    client.kv().get("a").await.expect("it is served");
    for id in cluster.ids() {
        eventually("all connections of the node to authenticate", async || {
            let page = metrics(cluster.admin_address(id)).await;
            let is_zero = |name| page.contains(&format!("quorate_{name}{{listener=\"client\"}} 0"));
            (is_zero("unauthenticated_connections") && !is_zero("connections_open")).then_some(())
        })
        .await;
    }
}

#[tokio::test]
async fn a_channel_with_several_addresses_is_served() {
    let cluster = Cluster::builder(1).program(PROGRAM).start().await;
    let frame = |kind: u8, flags: u8, stream: u8, payload: &[u8]| {
        let length = u8::try_from(payload.len()).expect("it is short");
        [&[0, 0, length, kind, flags, 0, 0, 0, stream], payload].concat()
    };
    // As grpcio sends them: the second call refers to the fields of the first.
    let first = b"@\x05:path\x1c/grpc.health.v1.Health/Check\
        @\x0a:authority\x1d127.0.0.1:7401,127.0.0.1:7402\x83\x86\
        @\x0ccontent-type\x10application/grpc";
    let mut tcp = TcpStream::connect(cluster.endpoint(1)).await.expect("the node listens");
    let preface = [b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(), frame(4, 0, 0, &[])].concat();
    tcp.write_all(&preface).await.expect("it is open");
    for (stream, head) in [(1, &first[..]), (3, b"\xc0\xbf\x83\x86\xbe")] {
        let call = [frame(1, 4, stream, head), frame(0, 1, stream, &[0; 5])].concat();
        tcp.write_all(&call).await.expect("it is open");
        loop {
            let mut head = [0; 9];
            timeout(LIMIT, tcp.read_exact(&mut head)).await.expect("in time").expect("it is open");
            let [_, high, low, kind, .., of] = head;
            let mut payload = vec![0; u16::from_be_bytes([high, low]).into()];
            tcp.read_exact(&mut payload).await.expect("it is open");
            assert!(kind != 3 && kind != 7, "stream {stream} is reset: {payload:?}");
            if (kind, of) == (0, stream) {
                break;
            }
        }
    }
}

#[tokio::test]
async fn the_admin_port_as_an_endpoint_names_the_port_for_clients() {
    let cluster = Cluster::builder(1).program(PROGRAM).start().await;
    let cli = Cli::at(cluster.admin_address(1).to_string());
    for command in [&["kv", "get", "a"][..], &["kv", "put", "a", "1"], &["status"]] {
        let ended = cli.run(command).await;
        let text = ended.stderr + &ended.stdout;
        assert!(text.contains("admin port") && text.contains(&cluster.endpoint(1)), "{text}");
        assert_ne!(ended.code, 0);
    }
}
