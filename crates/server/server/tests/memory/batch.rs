//! Clients that send batches without end, and read no answer.
//!
//! A stream of small calls takes no more than the unary calls that a node admits. Large responses and
//! many streams take the share of their connection, and as much again for what is read and encoded.

use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use tokio::{
    net::TcpStream,
    time::{MissedTickBehavior, interval, timeout},
};

use crate::{ALLOCATOR, Case, FIXED_BYTES, LIMIT, Node, protos::Protos};
use quorate_proto::{
    batch::v1::{Call, ExchangeRequest},
    batching::{CALLS_MAX, framed},
};

/// The memory of one connection: a quarter of 256 MiB.
const SHARE_BYTES: usize = 64 << 20;

/// The default of `calls_max`. One stream can begin them all before the first answer is ready.
const CALLS_ADMITTED: usize = 4_096;

/// The requests of each stream. Their answers would take far more than the bounds.
const REQUESTS: usize = 400;

/// The node has stopped reading if its peak is the same at so many looks.
const LOOKS: usize = 5;

impl Node {
    pub(crate) async fn run_unread_batches(&mut self, protos: &Protos) {
        let put = protos.rpcs.iter().find(|rpc| rpc.name == "kv/Put").expect("it is an RPC");
        let (rpc, code) = (put.name.clone(), "Ok".to_owned());
        let json = r#"{"key":"large","value":"<v*1048576>"}"#.to_owned();
        self.reconnect(put).await;
        self.run(protos, put, &Case { times: 1, rpc, code, stream_bytes: 1, json }, 1).await;
        let shared = 2 * SHARE_BYTES + FIXED_BYTES;
        let admitted = CALLS_ADMITTED * quorate_net::call_bytes("");
        for (what, streams, request, bound) in [
            ("small responses", 1, "\n\x05small", admitted),
            ("large responses", 1, "\n\x05large", shared),
            ("many streams", 40, "\n\x05small", shared),
        ] {
            let peak = timeout(LIMIT, self.send_unread(streams, request)).await;
            let peak = peak.unwrap_or_else(|_| panic!("unread batches, {what}: the node grows"));
            let report = format!("unread batches, {what}: peak {peak}");
            println!("{report}");
            self.faults.extend((peak > bound).then_some(report));
        }
    }

    /// Repeats a request of `Range` on a new connection without a window. Returns the peak.
    async fn send_unread(&self, streams: usize, request: &'static str) -> usize {
        let method = "/quorate.kv.v1.KvService/Range".to_owned();
        let calls = vec![Call { method, request: request.into(), ..Call::default() }; CALLS_MAX];
        let data = framed(&ExchangeRequest { calls }.encode_to_vec()).expect("it is small");
        let data = Bytes::from(data.repeat(REQUESTS));
        let tcp = TcpStream::connect(self.server.addresses().client).await.expect("it listens");
        let handshake = h2::client::Builder::new().initial_window_size(0).handshake(tcp).await;
        let (sender, connection) = handshake.expect("it speaks HTTP/2");
        let connection = tokio::spawn(connection);
        let (before, mut open) = (ALLOCATOR.current_usage(), Vec::new());
        ALLOCATOR.reset_peak_usage();
        while open.len() < streams {
            let head = http::Request::post(format!("http://node{}", ExchangeRequest::METHOD.path));
            let head = head.header("content-type", "application/grpc").body(());
            let mut sender = sender.clone().ready().await.expect("it is open");
            let (response, body) =
                sender.send_request(head.expect("it is well formed"), false).expect("it is open");
            let response = response.await.expect("it answers");
            // The node may refuse streams for a moment after the case before.
            if !response.headers().contains_key("grpc-status") {
                open.push((response, body));
            }
        }
        for (_, body) in &mut open {
            body.send_data(data.clone(), false).expect("it is open");
        }
        let mut looks = interval(Duration::from_millis(100));
        looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut peak, mut same) = (0, 0);
        while same < LOOKS {
            looks.tick().await;
            let last = std::mem::replace(&mut peak, ALLOCATOR.peak_usage());
            same = if last == peak { same + 1 } else { 0 };
        }
        connection.abort();
        peak.saturating_sub(before)
    }
}
