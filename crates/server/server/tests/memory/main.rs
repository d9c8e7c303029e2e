//! No request makes a node allocate much more than it carries (docs/operations/memory.md).
//!
//! A real node runs in this process, under an allocator that counts the bytes of all threads. It
//! gets the requests of `cases.txt`, which build a large state and ask little of it. On a new node,
//! each RPC of all listeners then gets its first case, with each list and text grown to the extremes.
//! `--nocapture` prints every measurement.

mod batch;
mod kafka;
mod protos;
mod standards;

use std::{net::SocketAddr, time::Duration};

use bytes::Bytes;
use h2::{RecvStream, client::SendRequest};
use peak_alloc::PeakAlloc;
use serde_json::Value;
use tempfile::TempDir;
use tokio::{net::TcpStream, time::timeout};
use tonic::{Code, Status};

use protos::{Protos, Rpc, TOKEN};
use quorate_server::{Config, Scope, Server};

#[global_allocator]
static ALLOCATOR: PeakAlloc = PeakAlloc;

/// The documented bound: this multiple of the largest messages of request and response, and a
/// fixed part for what a node reads ahead and for its buffers.
const MULTIPLE: usize = 6;
const FIXED_BYTES: usize = 16 << 20;
/// What a parsed document may take in addition.
const DOCUMENT_BYTES: usize = 112 << 20;
/// The same for the deletion of 4 MiB of keys, which writes each key several times.
const DELETED_BYTES: usize = 48 << 20;
/// The same for the 32 values of 1 MiB that a transaction keeps, and so writes again.
const KEPT_BYTES: usize = 3 * (32 << 20);
/// The same for the put of the longest key, which several rows and their segments repeat.
const LONGEST_KEY_BYTES: usize = 16 << 20;
/// The same for the 21,952 ranges of a wide transaction.
const WIDE_BYTES: usize = 21_952 << 10;
/// The same for the services of an xDS stream, and for the attributes of a batch of CloudEvents.
const PARTS_BYTES: usize = 16 << 20;
/// The most that a response counts if it is sent in parts: one value.
const PART_BYTES: usize = 2 << 20;
const LONG_KEYS: [&str; 2] = [r#"{"ID":8#}"#, r#"{"key":"longest/","range_end":"longest0"}"#];

const LIMIT: Duration = Duration::from_secs(120);

/// A line of `cases.txt`.
struct Case {
    times: usize,
    rpc: String,
    code: String,
    /// How much of a stream is read.
    stream_bytes: usize,
    json: String,
}

fn cases() -> Vec<Case> {
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/memory/cases.txt");
    let text = std::fs::read_to_string(file).expect("it is in the repository");
    let lines = text.lines().filter(|line| !line.is_empty() && !line.starts_with("//"));
    let case = |line: &str| {
        let (rpc, rest) = line.split_once(' ')?;
        let (code, json) = rest.split_once(' ')?;
        let (rpc, times) = rpc.split_once('*').unwrap_or((rpc, "1"));
        let (code, bytes) = code.split_once(':').unwrap_or((code, "1"));
        let (times, stream_bytes) = (times.parse().ok()?, bytes.parse().ok()?);
        Some(Case { times, rpc: rpc.into(), code: code.into(), stream_bytes, json: json.into() })
    };
    lines.map(|line| case(line).expect(line)).collect()
}

struct Node {
    server: Server,
    _dir: TempDir,
    client: SendRequest<Bytes>,
    peer: SendRequest<Bytes>,
    etcd: SendRequest<Bytes>,
    calls: usize,
    faults: Vec<String>,
}

async fn connect(address: SocketAddr) -> SendRequest<Bytes> {
    let tcp = TcpStream::connect(address).await.expect("the node listens");
    tcp.set_nodelay(true).expect("it is open");
    let (requests, connection) = h2::client::handshake(tcp).await.expect("it speaks HTTP/2");
    tokio::spawn(connection);
    requests
}

impl Node {
    /// The request of a case. It fills in the ids of the cluster and of the newest session.
    fn encode(&self, protos: &Protos, rpc: &Rpc, case: &Case, number: usize) -> Vec<u8> {
        let node = self.server.handle();
        let cluster = node.directory().cluster_id().expect("it is founded");
        let sessions = node.view().sessions().expect("the state is readable");
        let session =
            sessions.iter().map(|session| session.session.value()).max().unwrap_or_default();
        let json = case.json.replace('#', &number.to_string());
        let json = json.replace("$cluster", &cluster.to_string());
        let json =
            json.replace("$transaction", &format!("{}-{session:x}", cluster.uuid().simple()));
        let json: Value = serde_json::from_str(&json.replace("$session", &session.to_string()))
            .expect(&case.json);
        match rpc.area() {
            "json" => protos.encode_json(&rpc.request, &json),
            _ => protos.encode(&rpc.request, &json),
        }
    }

    /// Replaces the client's connection for an RPC. h2 closes one as a flood if more than 50 large
    /// requests a second are refused before their end, which a fast machine reaches here.
    async fn reconnect(&mut self, rpc: &Rpc) {
        let addresses = self.server.addresses();
        match rpc.area() {
            "raft" => {}
            "etcd" => self.etcd = connect(addresses.etcd.expect("it is turned on")).await,
            _ => self.client = connect(addresses.client).await,
        }
    }

    /// Makes a call, and records a fault if its peak exceeds the bound. Returns its status.
    async fn measure(&mut self, rpc: &Rpc, what: &str, message: &[u8], read: usize) -> Status {
        let length = u32::try_from(message.len()).expect("it is small").to_be_bytes();
        // A stream must not keep what it has received.
        let copies = if rpc.streams_requests && message.len() > 4 << 20 { 12 } else { 1 };
        let framed = Bytes::from(match rpc.area() {
            "json" | "http" => message.to_vec(),
            _ => [&[0], &length[..], message].concat(),
        });
        let before = ALLOCATOR.current_usage();
        ALLOCATOR.reset_peak_usage();
        let called = timeout(LIMIT, self.call(rpc, &framed, copies, read)).await;
        let peak = ALLOCATOR.peak_usage().saturating_sub(before);
        let called = called.unwrap_or_else(|_| panic!("{} {what}: no answer", rpc.name));
        let (status, response) =
            called.unwrap_or_else(|error| (Status::unknown(error.to_string()), 0));
        let report = format!(
            "{} {what:.100}: {:?}, request {}, response {response}, peak {peak}",
            rpc.name,
            status.code(),
            message.len()
        );
        println!("{report}");
        self.calls += 1;
        let extra = match &*rpc.name {
            "config/Publish" | "flagd/Fetch" | "http/Spring" => DOCUMENT_BYTES,
            "xds/Services" | "http/Attributes" => PARTS_BYTES,
            "etcd/LeaseRevoke" | "kv/DeleteRange" if LONG_KEYS.contains(&what) => DELETED_BYTES,
            // The deletion is carried out during these calls.
            "etcd/DeleteRange" | "json/DeleteRange" | "etcd/Watch" | "json/Watch"
                if what.contains("logical/") =>
            {
                DELETED_BYTES
            }
            "etcd/Txn" | "json/Txn" if what.contains(r#""*":28"#) => WIDE_BYTES,
            "etcd/Put" | "json/Put" if what.contains("<k*1500000>") => LONGEST_KEY_BYTES,
            "kv/Txn" if what.contains("keep_value") => KEPT_BYTES,
            _ => 0,
        };
        // These are encoded while they are sent.
        let is_in_parts = match rpc.name.split_once('/') {
            Some(("kv", "Range")) => what.contains("whole"),
            Some(("kv" | "etcd" | "json", "DeleteRange" | "Txn")) => true,
            Some(("etcd" | "json", method)) => {
                matches!(method, "Range" | "RangeStream" | "Watch" | "LeaseTimeToLive")
            }
            _ => false,
        };
        let response = if is_in_parts { response.min(PART_BYTES) } else { response };
        if peak > MULTIPLE * (message.len() + response) + FIXED_BYTES + extra {
            self.faults.push(report);
        }
        status
    }

    /// Returns the status and the size of the largest response, which it does not keep.
    async fn call(
        &self,
        rpc: &Rpc,
        framed: &Bytes,
        copies: usize,
        read: usize,
    ) -> Result<(Status, usize), h2::Error> {
        if matches!(rpc.area(), "xds" | "flagd" | "http") {
            return self.call_standard(rpc, framed).await;
        }
        let head = http::Request::post(format!("http://node{}", rpc.path));
        let content_type =
            if rpc.area() == "json" { "application/json" } else { "application/grpc" };
        let head = head.header("content-type", content_type);
        let (listener, head) = match rpc.area() {
            "raft" => (&self.peer, head),
            "etcd" | "json" if rpc.path.to_lowercase().contains("auth/") => {
                (&self.etcd, head.header("authorization", TOKEN))
            }
            "etcd" | "json" => (&self.etcd, head),
            "auth" => (&self.client, head.header("authorization", format!("Bearer {TOKEN}"))),
            _ => (&self.client, head),
        };
        let head = head.body(()).expect("it is well formed");
        let (response, mut body) = listener.clone().ready().await?.send_request(head, false)?;
        for copy in 1..=copies {
            // The node may have refused the call already.
            let _refused = body.send_data(framed.clone(), copy == copies);
        }
        let read = if rpc.stays_open { read } else { usize::MAX };
        match rpc.area() {
            "json" => receive_json(response.await?, read).await,
            _ => receive(response.await?, read, copies).await,
        }
    }

    /// Records a fault if idle observers keep the large value that they have sent. Call it when that
    /// is on disk, so that each reads a copy.
    async fn observe_large_value(&mut self) {
        let (before, mut idle) = (ALLOCATOR.current_usage(), Vec::new());
        for _ in 0..40 {
            let head = http::Request::post("http://node/v3/election/observe").body(());
            let mut sender = self.etcd.clone().ready().await.expect("it is open");
            let (response, mut body) =
                sender.send_request(head.expect("it is well formed"), false).expect("it is open");
            // The name is `large1`.
            body.send_data(r#"{"name":"bGFyZ2Ux"}"#.into(), true).expect("it is open");
            let (mut response, mut bytes) = (response.await.expect("it answers").into_body(), 0);
            loop {
                let data = response.data().await.expect("it has the value").expect("it is open");
                response.flow_control().release_capacity(data.len()).expect("it was received");
                bytes += data.len();
                if data.ends_with(b"\n") {
                    break;
                }
            }
            assert!(bytes > 2_000_000, "the line has only {bytes} bytes");
            idle.push(response);
        }
        // The sweep of the cases before may fill a write buffer meanwhile, which a persist frees.
        let kept = || ALLOCATOR.current_usage().saturating_sub(before);
        let mut looks = tokio::time::interval(Duration::from_millis(100));
        let _late = timeout(LIMIT / 4, async {
            while kept() > FIXED_BYTES {
                looks.tick().await;
            }
        })
        .await;
        let kept = kept();
        println!("{} idle observers keep {kept} bytes", idle.len());
        if kept > FIXED_BYTES {
            self.faults.push(format!("{} idle observers keep {kept} bytes", idle.len()));
        }
    }

    /// Sends a case so many times, which it counts from `first`.
    async fn run(&mut self, protos: &Protos, rpc: &Rpc, case: &Case, first: usize) {
        for number in first..first + case.times {
            let message = self.encode(protos, rpc, case, number);
            let status = self.measure(rpc, &case.json, &message, case.stream_bytes).await;
            if format!("{:?}", status.code()) != case.code {
                let (code, message) = (status.code(), status.message());
                self.faults.push(format!("{} {}: {code:?}: {message}", rpc.name, case.json));
                break;
            }
        }
    }
}

/// Reads a gRPC response to its end, or until it has had `read` bytes and has begun so many messages.
async fn receive(
    response: http::Response<RecvStream>,
    read: usize,
    mut messages: usize,
) -> Result<(Status, usize), h2::Error> {
    let (head, mut answer) = response.into_parts();
    let (mut prefix, mut left, mut largest, mut total) = (Vec::new(), 0, 0, 0);
    while let Some(data) = answer.data().await {
        let mut data = data?;
        answer.flow_control().release_capacity(data.len())?;
        total += data.len();
        while !data.is_empty() {
            if left > 0 {
                left -= data.split_to(left.min(data.len())).len();
                continue;
            }
            prefix.extend(data.split_to(1));
            if let [_, a, b, c, d] = prefix[..] {
                left = u32::from_be_bytes([a, b, c, d]) as usize;
                (largest, messages) = (largest.max(left), messages.saturating_sub(1));
                prefix.clear();
            }
        }
        if total >= read && messages == 0 {
            return Ok((Status::ok(""), largest));
        }
    }
    let trailers = answer.trailers().await?.unwrap_or(head.headers);
    Ok((Status::from_header_map(&trailers).expect("a status"), largest))
}

/// The same for the gateway, where each message of a stream is a line that ends a frame.
async fn receive_json(
    response: http::Response<RecvStream>,
    read: usize,
) -> Result<(Status, usize), h2::Error> {
    let (head, mut answer) = response.into_parts();
    let (mut error, mut line, mut largest, mut total) = (Vec::new(), 0, 0, 0);
    while let Some(data) = answer.data().await {
        let data = data?;
        answer.flow_control().release_capacity(data.len())?;
        (line, total) = (line + data.len(), total + data.len());
        largest = largest.max(line);
        if !head.status.is_success() || data.starts_with(b"{\"error\"") {
            error.extend_from_slice(&data);
        } else if data.ends_with(b"\n") && total >= read {
            break;
        } else if data.ends_with(b"\n") {
            line = 0;
        }
    }
    if error.is_empty() && head.status.is_success() {
        return Ok((Status::ok(""), largest));
    }
    let json: Value = serde_json::from_slice(&error).expect("an error is JSON");
    let error = json.get("error").unwrap_or(&json);
    let code = error["code"].as_i64().and_then(|code| code.try_into().ok()).expect("a code");
    Ok((Status::new(Code::from_i32(code), error["message"].to_string()), largest))
}

async fn start() -> Node {
    let dir = tempfile::tempdir().expect("a directory");
    let loopback = || "127.0.0.1:0".to_owned();
    let config = Config {
        id: 1,
        data_dir: dir.path().to_owned(),
        listen: loopback(),
        peer_listen: loopback(),
        admin_listen: loopback(),
        etcd_listen: loopback(),
        kafka_listen: loopback(),
        xds_listen: loopback(),
        flagd_listen: loopback(),
        http_listen: loopback(),
        bootstrap: true,
        initial_cluster: "1=127.0.0.1:1".to_owned(),
        lab: true,
        etcd_password_iterations: 1_000,
        ..Config::default()
    };
    let server = Server::start(config.validate().expect("it is valid")).await.expect("it starts");
    let founded = async {
        // Its own registration opens a session.
        let node = server.handle();
        let mut changes = node.feed().subscribe();
        while node.view().sessions().expect("the state is readable").is_empty() {
            changes.changed().await.expect("the node runs");
        }
        while node.directory().cluster_id().is_none() {
            tokio::task::yield_now().await;
        }
    };
    timeout(LIMIT, founded).await.expect("it leads itself");
    let (client, peer) = (server.addresses().client, server.addresses().peer);
    let (client, peer) = (connect(client).await, connect(peer).await);
    let etcd = connect(server.addresses().etcd.expect("it is turned on")).await;
    Node { server, _dir: dir, client, peer, etcd, calls: 0, faults: Vec::new() }
}

/// It is the only test of this program, because the allocator counts all threads.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/slow runs it"]
async fn the_worst_requests_of_each_rpc_take_a_bounded_multiple_of_their_size() {
    let (protos, cases) = (Protos::read(), cases());
    let mut node = start().await;
    for case in &cases {
        let name = case.rpc.replace("json/", "etcd/");
        let rpc = protos.rpcs.iter().find(|rpc| rpc.name == name).expect(&case.rpc);
        if rpc.name == case.rpc {
            node.run(&protos, rpc, case, 1).await;
        }
        if let Some(rpc) = rpc.in_gateway() {
            node.run(&protos, &rpc, case, 1 + case.times).await;
        }
    }
    timeout(LIMIT, node.observe_large_value()).await.expect("the observers get the value");
    node.server.stop(Scope::Cluster).await;
    let mut node = Node { calls: node.calls, faults: node.faults, ..start().await };
    // Without an administrator, the other calls of its service would be refused unread. Without a
    // member's identity, the peer port would close the connection.
    for name in ["auth/Init", "raft/ServeRead"] {
        let rpc = protos.rpcs.iter().find(|rpc| rpc.name == name).expect("it is an RPC");
        let first = cases.iter().find(|case| case.rpc == name && case.code == "Ok");
        let request = node.encode(&protos, rpc, first.expect("it has a case"), 1);
        let status = node.measure(rpc, "", &request, 1).await;
        assert_eq!(status.code(), Code::Ok, "{status}");
    }
    for rpc in &protos.rpcs {
        let Some(case) = cases.iter().find(|case| case.rpc == rpc.name) else {
            node.faults.push(format!("{} needs a line in cases.txt", rpc.name));
            continue;
        };
        let valid = node.encode(&protos, rpc, case, 1);
        for extreme in protos.extremes(&rpc.request) {
            node.reconnect(rpc).await;
            for size in extreme.sizes {
                let (what, message) = (format!("{} x {size}", extreme.what), extreme.encode(*size));
                let status = node.measure(rpc, &what, &[&valid[..], &message].concat(), 1).await;
                // etcd has no other code for the errors of its elections.
                if status.code() == Code::Unknown && !status.message().starts_with("election: ") {
                    node.faults.push(format!("{} {what}: {}", rpc.name, status.message()));
                }
            }
        }
    }
    node.server.stop(Scope::Cluster).await;
    let mut node = Node { calls: node.calls, faults: node.faults, ..start().await };
    node.run_standards(&protos).await;
    node.run_kafka().await;
    node.run_unread_batches(&protos).await;
    println!("{} calls of {} RPCs", node.calls, protos.rpcs.len());
    assert!(node.faults.is_empty(), "\n{}", node.faults.join("\n"));
}
