//! The usual calls allocate no more than they did: the Rust client and a node of one together.
//!
//! Both run in this process, under an allocator that counts for all threads. So the file has one test.
//! `--nocapture` prints the counts. The state machine's `cost_tests.rs` counts rows, and
//! `.ci/conformance instructions` counts instructions.

use std::alloc::System;

use bytes::Bytes;
use futures_util::future::try_join_all;
use stats_alloc::{INSTRUMENTED_SYSTEM, Region, StatsAlloc};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

use quorate::{
    pb::{
        event::v1::{AppendRequest, Event},
        kv::v1::PutRequest,
        lock::v1::{AcquireRequest, ReleaseRequest},
    },
    testing::Cluster,
};

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

/// The number of calls, or of Kafka's records, that are counted together.
const CALLS: usize = 64;
/// Timers allocate too, and calls may need several rounds of consensus. So one of so many counts must be low enough.
const COUNTS_MAX: usize = 100;
const VALUE: Bytes = Bytes::from_static(&[b'v'; 256]);

/// Asserts that each of the [`CALLS`] operations of `load` needs at most `limit` allocations.
async fn assert_allocations(name: &str, limit: f64, mut load: impl AsyncFnMut()) {
    let mut least = f64::MAX;
    for _ in 0..COUNTS_MAX {
        let region = Region::new(ALLOCATOR);
        load().await;
        let change = region.change();
        least = least.min((change.allocations + change.reallocations) as f64 / CALLS as f64);
        if least <= limit {
            return println!("{name}: {least:.1} allocations, at most {limit}");
        }
    }
    panic!("{name} needs {least:.1} allocations, and may need {limit}");
}

fn int(value: usize) -> [u8; 4] {
    (value as u32).to_be_bytes()
}

/// Kafka's Produce request of version 3, with one batch for the topic `t`.
fn produce_request() -> Vec<u8> {
    // A record has 57 bytes, of which 51 are its value. A length is written as its double.
    let record =
        |at: usize| [&[2 * 57, 0, 0, 2 * at as u8, 1, 2 * 51][..], &[7; 51], &[0]].concat();
    let records = Vec::from_iter((0..CALLS).flat_map(record));
    let checked =
        [&[0; 2][..], &int(CALLS - 1), &[0; 16], &[0xff; 14], &int(CALLS), &records].concat();
    let (length, checksum) = (int(checked.len() + 9), crc32c::crc32c(&checked).to_be_bytes());
    let batch = [&[0; 8][..], &length, &[0, 0, 0, 0, 2], &checksum, &checked].concat();
    let partition = [&int(0)[..], &int(batch.len()), &batch].concat();
    [&[0xff; 4][..], &int(60_000), &int(1), b"\0\x01t", &int(1), &partition].concat()
}

async fn call_kafka(tcp: &mut TcpStream, key: u8, version: u8, body: &[u8]) -> Vec<u8> {
    let header = [0, key, 0, version, 0, 0, 0, 0, 0xff, 0xff];
    let frame = [&int(header.len() + body.len())[..], &header, body].concat();
    tcp.write_all(&frame).await.expect("the connection is open");
    let mut response = vec![0; tcp.read_u32().await.expect("the node answers") as usize];
    tcp.read_exact(&mut response).await.expect("the answer is complete");
    response
}

#[tokio::test]
async fn the_usual_calls_allocate_no_more_than_they_did() {
    let cluster = Cluster::builder(1).kafka().start().await;
    let client = cluster.client();
    let (kv, events, locks) = (client.kv(), client.events(), client.locks());
    let key = |at| Bytes::from(format!("key/{at}"));

    assert_allocations("a batched put", 49.0, async || {
        let put = |at| kv.put(PutRequest { key: key(at), value: VALUE, ..Default::default() });
        try_join_all((0..CALLS).map(put)).await.unwrap();
    })
    .await;

    assert_allocations("a batched read", 42.0, async || {
        let values = try_join_all((0..CALLS).map(|at| kv.get(key(at)))).await.unwrap();
        assert!(values.iter().all(Option::is_some));
    })
    .await;

    assert_allocations("a batched append", 74.0, async || {
        let append = |at| {
            let event = Event { r#type: "Made".into(), data: Some(VALUE), ..Event::default() };
            let stream = format!("stream-{at}");
            events.append(AppendRequest { stream, events: vec![event], ..Default::default() })
        };
        try_join_all((0..CALLS).map(append)).await.unwrap();
    })
    .await;

    assert_allocations("a free lock and its release", 390.0, async || {
        for _ in 0..CALLS {
            let ttl = Some(prost_types::Duration { seconds: 600, nanos: 0 });
            let request = AcquireRequest { name: "lock".into(), ttl, ..Default::default() };
            let grant = locks.acquire(request).await.unwrap();
            let (name, fencing_token) = (grant.name, grant.fencing_token);
            let request = ReleaseRequest { name, fencing_token, ..Default::default() };
            locks.release(request).await.unwrap();
        }
    })
    .await;

    let mut tcp = TcpStream::connect(cluster.kafka_address(1)).await.unwrap();
    // This request for metadata creates the topic.
    call_kafka(&mut tcp, 3, 1, b"\0\0\0\x01\0\x01t").await;
    let request = produce_request();
    assert_allocations("a Kafka record", 1.9, async || {
        let response = call_kafka(&mut tcp, 0, 3, &request).await;
        assert_eq!(response[19..21], [0, 0], "the error code");
    })
    .await;
}
