//! Compares the stored rows of the typed commands with a golden file: disks and snapshots must stay
//! readable. After a release, a change here needs a new feature level in `level.rs`.

use core::fmt::Write as _;

use crate::testing::{Harness, delete};
use quorate_proto::{
    command::v1::{FoundCluster, PutBatch, RegisterMember, command::Op, outcome::Result as Answer},
    discovery::v1::{InstanceState, RegisterRequest, SetInstanceStateRequest},
    event::v1::{
        AppendRequest, DeleteStreamRequest, EraseStreamRequest, Event, Header, RedactEventRequest,
        SetStreamLimitsRequest, StreamLimits,
    },
    kafka::v1 as kafka,
    kv::v1::StreamedPut,
    lock::v1::{AcquireRequest, BreakRequest},
    session::v1::OpenSessionRequest,
};
use quorate_raft::Payload;

const UUID: &str = "6f1d7b1e-0000-4000-8000-000000000001";

/// A state with one row of each kind.
fn filled() -> Harness {
    let seconds = |seconds| Some(prost_types::Duration { seconds, nanos: 0 });
    let mut h = Harness::new();
    let member = RegisterMember {
        node_id: 1,
        incarnation: UUID.into(),
        peer_address: "10.0.0.1:7201".into(),
        client_address: "10.0.0.1:7200".into(),
        etcd_url: String::new(),
    };
    h.apply(Op::FoundCluster(FoundCluster {
        cluster_id: UUID.into(),
        members: vec![member],
        state_format: crate::FIRST_LEVEL,
    }));
    h.apply(Op::OpenSession(OpenSessionRequest { owner: "me".into(), ..Default::default() }));
    let acquire = AcquireRequest { name: "l".into(), owner: "o".into(), ..Default::default() };
    h.apply(Op::Acquire(AcquireRequest { ttl: seconds(20), ..acquire.clone() }));
    let request_id = UUID.into();
    h.apply(Op::Acquire(AcquireRequest { wait: seconds(9), request_id, ..acquire.clone() }));
    h.apply(Op::Acquire(AcquireRequest { request_id: "2:5:4".into(), ..acquire }));
    h.apply(Op::Register(RegisterRequest {
        service: "web".into(),
        address: "10.0.0.1:80".into(),
        ttl: seconds(30),
        ..RegisterRequest::default()
    }));
    let event = Event { id: UUID.into(), r#type: "T".into(), ..Event::default() };
    let events = vec![event, Event { r#type: "T".into(), ..Event::default() }];
    h.apply(Op::Append(AppendRequest { stream: "s".into(), events, ..Default::default() }));
    let puts = vec![StreamedPut { key: "k".into(), value: "v".into(), session_id: 0 }];
    let stream_id = b"0123456789abcdef".as_slice().into();
    h.apply(Op::PutBatch(PutBatch { stream_id, first_sequence: 1, puts }));
    let many = vec![Event { r#type: "T".into(), ..Event::default() }; 36];
    h.apply(Op::Append(AppendRequest { stream: "t".into(), events: many, ..Default::default() }));
    let limits = StreamLimits {
        max_age: seconds(60),
        max_count: Some(2),
        max_bytes: Some(900),
        ..Default::default()
    };
    let (stream, limits) = ("t".into(), Some(limits));
    h.apply(Op::SetStreamLimits(SetStreamLimitsRequest { stream, limits, ..Default::default() }));
    h.apply(Op::SetInstanceState(SetInstanceStateRequest {
        service: "web".into(),
        instance_id: "i-6".into(),
        state: InstanceState::Draining.into(),
        ..SetInstanceStateRequest::default()
    }));
    h
}

fn rows(h: &Harness) -> String {
    let mut text = String::new();
    for (key, value) in h.state() {
        let (key, value) = (key.escape_ascii(), value.escape_ascii());
        writeln!(text, "{key} = {value}").unwrap();
    }
    text
}

#[test]
fn the_rows_of_a_semaphore_with_a_lock_delay_are_the_golden_ones() {
    let mut h = Harness::new();
    let lock_delay = Some(prost_types::Duration { seconds: 5, nanos: 0 });
    for request_id in [UUID, "", ""].map(String::from) {
        h.apply(Op::Acquire(AcquireRequest {
            name: "l".into(),
            permits: 2,
            value: "v".into(),
            lock_delay,
            request_id,
            ..Default::default()
        }));
    }
    h.apply(Op::BreakLock(BreakRequest {
        name: "l".into(),
        fencing_token: 2,
        reason: "r".into(),
        ..Default::default()
    }));
    let text = rows(&h);
    let golden = include_str!("../../../../../../tests/golden/semaphore.txt");
    assert!(text == golden, "the state is now\n{text}");
}

#[test]
fn the_rows_of_compaction_erasure_and_kafka_are_the_golden_ones() {
    let mut h = Harness::new();
    let keyed = |key: &'static str| Event { key: Some(key.into()), ..Event::default() };
    let full = Event {
        id: UUID.into(),
        r#type: "T".into(),
        data: Some("data".into()),
        metadata: [("m".into(), "v".into())].into(),
        tags: vec!["tag".into()],
        content_type: "text/plain".into(),
        headers: vec![Header { name: "h".into(), value: Some("v".into()) }],
        event_time: Some(prost_types::Timestamp { seconds: 7, nanos: 0 }),
        ..keyed("key")
    };
    let append = |stream: &str| {
        let (stream, events) = (stream.into(), vec![full.clone()]);
        AppendRequest { stream, events, ..Default::default() }
    };
    let compaction_lag = Some(prost_types::Duration { seconds: 1, nanos: 0 });
    let limits = Some(StreamLimits { compact: Some(true), compaction_lag, ..Default::default() });
    let (name, topic) = (|| "k".to_owned(), kafka::CreateTopicRequest::default());
    let events = ["a", "b", "a"].map(keyed).into();
    let sequence = Some(kafka::ProducerSequence { producer_id: 1, ..Default::default() });
    let offsets = vec![kafka::Offset { topic: name(), offset: 2, ..Default::default() }];
    for op in [
        Op::InitProducer(kafka::InitProducerRequest {}),
        Op::CreateTopic(kafka::CreateTopicRequest { name: name(), partitions: 1, limits, ..topic }),
        Op::Produce(kafka::ProduceRequest {
            topic: name(),
            partition: 0,
            events,
            sequence,
            ..Default::default()
        }),
        Op::CommitOffsets(kafka::CommitOffsetsRequest {
            group: "g".into(),
            offsets,
            ..Default::default()
        }),
        Op::Append(AppendRequest { request_id: UUID.into(), ..append("s") }),
        Op::Append(append("r")),
        Op::RedactEvent(RedactEventRequest {
            stream: "r".into(),
            version: 1,
            ..Default::default()
        }),
        Op::Append(append("e")),
        Op::DeleteStream(DeleteStreamRequest { stream: "e".into(), ..Default::default() }),
        Op::EraseStream(EraseStreamRequest { stream: "e".into(), ..Default::default() }),
    ] {
        let response = h.outcome(op).result;
        assert!(!matches!(response, Some(Answer::Refusal(_))), "{response:?}");
    }
    for _ in 0..20 {
        h.now_ms += 100;
        h.apply_payload(Payload::Noop);
    }
    let text = rows(&h);
    let golden = include_str!("../../../../../../tests/golden/events.txt");
    assert!(text == golden, "the state is now\n{text}");
}

#[test]
fn the_state_format_is_the_golden_one() {
    let mut h = filled();
    h.put("k", "w");
    h.apply(delete("k", ""));
    let text =
        format!("{}\n{}", h.store.rows()[&crate::core::rows::head::key()].escape_ascii(), rows(&h));
    assert!(
        text == include_str!("../../../../../../tests/golden/state.txt"),
        "the state is now\n{text}"
    );
}
