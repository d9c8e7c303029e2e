//! One connection to a node, and the layouts of the requests that the tests send.

use std::collections::VecDeque;

use quorate::testing::Cluster;
use serde_json::{Value, json};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    net::TcpStream,
    time::timeout,
};

use super::wire::{Batch, decode, encode};
use crate::LIMIT;

/// A key, a version, and the layouts of the request and the response.
pub(super) type Api = (i16, i16, &'static str, &'static str);

pub(super) const PRODUCE: Api = (0, 7, "s24[s[4r]]", "[s[42888]]4");
pub(super) const FETCH: Api = (1, 4, "44441[s[484]]", "4[s[4288[88]r]]");
pub(super) const LIST_OFFSETS: Api = (2, 1, "4[s[48]]", "[s[4288]]");
pub(super) const METADATA: Api = (3, 4, "[s]1", "4[4s4s]s4[2s1[244[4][4]]]");
pub(super) const OFFSET_COMMIT: Api = (8, 7, "s4ss[s[484s]]", "4[s[42]]");
pub(super) const OFFSET_FETCH: Api = (9, 5, "s[s[4]]", "4[s[484s2]]2");
pub(super) const FIND_COORDINATOR: Api = (10, 2, "s1", "42s4s4");
pub(super) const JOIN_GROUP: Api = (11, 5, "s44sss[sb]", "424sss[ssb]");
pub(super) const HEARTBEAT: Api = (12, 3, "s4ss", "42");
pub(super) const LEAVE_GROUP: Api = (13, 3, "s[ss]", "42[ss2]");
pub(super) const SYNC_GROUP: Api = (14, 3, "s4ss[sb]", "42b");
pub(super) const DESCRIBE_GROUPS: Api = (15, 4, "[s]1", "4[2ssss[ssssbb]4]");
pub(super) const LIST_GROUPS: Api = (16, 2, "", "42[ss]");
pub(super) const SASL_HANDSHAKE: Api = (17, 1, "s", "2[s]");
pub(super) const API_VERSIONS: Api = (18, 0, "", "2[222]");
pub(super) const CREATE_TOPICS: Api = (19, 4, "[s42[4[4]][ss]]41", "4[s2s]");
pub(super) const DELETE_TOPICS: Api = (20, 3, "[s]4", "4[s2]");
pub(super) const DELETE_RECORDS: Api = (21, 1, "[s[48]]4", "4[s[482]]");
pub(super) const INIT_PRODUCER_ID: Api = (22, 1, "s4", "4282");
pub(super) const DESCRIBE_CONFIGS: Api = (32, 1, "[1s[s]]1", "4[2s1s[ss111[ss1]]]");
pub(super) const SASL_AUTHENTICATE: Api = (36, 1, "b", "2sb8");
pub(super) const DELETE_GROUPS: Api = (42, 1, "[s]", "4[s2]");
pub(super) const OFFSET_DELETE: Api = (47, 0, "s[s[4]]", "24[s[42]]");
pub(super) const ALTER_CONFIGS: Api = (44, 0, "[1s[s1s]]1", "4[2s1s]");

pub(super) trait Socket: AsyncRead + AsyncWrite + Unpin {}

impl<T: AsyncRead + AsyncWrite + Unpin> Socket for T {}

pub(super) struct Kafka {
    socket: Box<dyn Socket>,
    sent: i32,
    /// The correlation ids and layouts of the responses to come.
    awaited: VecDeque<(i32, &'static str)>,
}

impl Kafka {
    pub(super) fn over(socket: impl Socket + 'static) -> Self {
        Self { socket: Box::new(socket), sent: 0, awaited: VecDeque::new() }
    }

    pub(super) async fn at(cluster: &Cluster, id: u64) -> Self {
        Self::connect(cluster.kafka_address(id)).await
    }

    /// If the node resets the connection at once, all responses are null.
    pub(super) async fn connect(address: std::net::SocketAddr) -> Self {
        match TcpStream::connect(address).await {
            Err(error) if error.kind() == std::io::ErrorKind::ConnectionReset => {
                Self::over(tokio::io::empty())
            }
            socket => Self::over(socket.expect("it listens")),
        }
    }

    pub(super) async fn send(&mut self, (key, version, request, response): Api, body: Value) {
        self.sent += 1;
        self.awaited.push_back((self.sent, response));
        let mut frame = Vec::new();
        encode("224s", &json!([key, version, self.sent, "test"]), &mut frame);
        encode(request, &body, &mut frame);
        let frame = [&(frame.len() as u32).to_be_bytes()[..], &frame].concat();
        // If the node has reset the connection, the response is null.
        let _reset = self.socket.write_all(&frame).await.and(self.socket.flush().await);
    }

    /// The next response; null if the node has closed the connection.
    pub(super) async fn receive(&mut self) -> Value {
        let (id, layout) = self.awaited.pop_front().expect("a request was sent");
        let length = timeout(LIMIT, self.socket.read_u32()).await.expect("it is answered");
        let Ok(length) = length else { return Value::Null };
        let mut frame = vec![0; length as usize];
        self.socket.read_exact(&mut frame).await.expect("the response is complete");
        let mut rest = &frame[..];
        assert_eq!(decode("4", &mut rest), id);
        let response = decode(layout, &mut rest);
        assert!(rest.is_empty(), "{layout}: {rest:?} follows {response}");
        response
    }

    /// Whether the node closes the connection; over TLS, with close_notify.
    pub(super) async fn ends_cleanly(&mut self) -> bool {
        let read = timeout(LIMIT, self.socket.read(&mut [0; 1])).await.expect("it is closed");
        read.is_ok_and(|count| count == 0)
    }

    pub(super) async fn call(&mut self, api: Api, body: Value) -> Value {
        self.send(api, body).await;
        self.receive().await
    }

    /// Creates a topic, and returns `[name, error, message]`.
    pub(super) async fn create(&mut self, topic: &str, partitions: i32, configs: Value) -> Value {
        let request = json!([[[topic, partitions, -1, [], configs]], 30_000, 0]);
        self.call(CREATE_TOPICS, request).await[1][0].take()
    }

    /// Produces to partition 0, and returns `[error, offset]`.
    pub(super) async fn produce(&mut self, topic: &str, batch: &Batch) -> Value {
        let response = self.call(PRODUCE, produce(topic, batch)).await;
        let partition = &response[0][0][1][0];
        json!([partition[1], partition[2]])
    }

    /// Fetches partition 0 without waiting, and returns `[error, records]`.
    pub(super) async fn fetch(&mut self, topic: &str, offset: i64) -> Value {
        fetched(&self.call(FETCH, fetch(topic, offset, 0)).await)
    }

    /// The offset of partition 0 for a time; -1 is its end, and -2 its start.
    pub(super) async fn offset(&mut self, topic: &str, time: i64) -> Value {
        self.call(LIST_OFFSETS, json!([-1, [[topic, [[0, time]]]]])).await[0][1][0][3].take()
    }

    /// Commits an offset of partition 0, and returns the error.
    pub(super) async fn commit(&mut self, member: &Value, topic: &str, offset: i64) -> Value {
        let topics = json!([[topic, [[0, offset, -1, "note"]]]]);
        let request = json!([member[0], member[1], member[2], member[3], topics]);
        self.call(OFFSET_COMMIT, request).await[1][0][1][0][1].take()
    }
}

pub(super) fn produce(topic: &str, batch: &Batch) -> Value {
    json!([null, -1, 30_000, [[topic, [[0, batch.bytes()]]]]])
}

pub(super) fn fetch(topic: &str, offset: i64, wait_ms: u32) -> Value {
    json!([-1, wait_ms, 1, 1 << 20, 0, [[topic, [[0, offset, 1 << 20]]]]])
}

pub(super) fn fetched(response: &Value) -> Value {
    let partition = &response[1][0][1][0];
    json!([partition[1], partition[5]])
}
