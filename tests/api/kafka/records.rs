//! Producing and fetching, and what the native API and SQL see of it.

use quorate::{
    pb::{
        event::v1::{AppendRequest, Event, Header, ReadRequest},
        lab::v1::{Direction, LinkFault, MessageKind},
    },
    testing::Cluster,
};
use serde_json::{Value, json};

use super::{
    client::{
        API_VERSIONS, DELETE_TOPICS, FETCH, FIND_COORDINATOR, INIT_PRODUCER_ID, Kafka, METADATA,
        PRODUCE, fetch, fetched, produce,
    },
    wire::{Batch, items},
};
use crate::{
    LIMIT, PROGRAM,
    cli::Cli,
    eventually,
    raw_grpc::{Node, drained},
};

/// One record with 40 times `a`, from the reference libraries of gzip, snappy, lz4 and zstd.
const COMPRESSED: [&[u8]; 4] = [
    b"\x1f\x8b\x08\0\0\0\0\0\x02\x03\x8b\x61\x60\x60\x60\x0c\x48\x24\x12\x30\0\0\x8c\0\x6b\x2c\x2f\0\0\0",
    b"\x2f\x18\x5c\0\0\0\x01\x50\x61\x9a\x01\0\0\0",
    b"\x04\x22\x4d\x18\x54\x40\xae\x11\0\0\0\x7f\x5c\0\0\0\x01\x50\x61\x01\0\x10\x50\x61\x61\x61\x61\
      \0\x13\xe5\x06\x2c\0\0\0\0\x26\x81\x58\xf6",
    b"\x28\xb5\x2f\xfd\x20\x2f\x75\0\0\x40\x5c\0\0\0\x01\x50\x61\0\x01\0\x4a\x60\x04",
];

/// One node with the empty topic `t`.
async fn one_topic() -> (Cluster, Kafka) {
    let cluster = Cluster::builder(1).kafka().start().await;
    let mut kafka = Kafka::at(&cluster, 1).await;
    assert_eq!(kafka.call(METADATA, json!([["t"], 1])).await[4][0][0], 0, "it is created");
    (cluster, kafka)
}

#[tokio::test]
async fn what_one_api_writes_the_other_and_sql_read() {
    let (cluster, mut kafka) = one_topic().await;
    let headers = json!([["h", "1"], ["h", null], ["", ""]]);
    let records = json!([[2_000, "k", r#"{"n":1}"#, headers], [1_000, "", null, []]]);
    assert_eq!(kafka.produce("t", &Batch::of(&records)).await, json!([0, 0]));
    let events = vec![Event {
        r#type: "Paid".to_owned(),
        data: Some(r#"{"n":2}"#.into()),
        event_time: Some(prost_types::Timestamp { seconds: 3, nanos: 0 }),
        ..Event::default()
    }];
    let append = AppendRequest { stream: "t".to_owned(), events, ..Default::default() };
    cluster.client().events().append(append).await.unwrap();
    let typed = json!([["quorate-type", "Paid"]]);
    let again = Batch::of(&json!([[4_000, null, r#"{"n":3}"#, typed]]));
    assert_eq!(kafka.produce("t", &again).await, json!([0, 3]));
    let all = json!([
        [0, 2_000, "k", r#"{"n":1}"#, headers],
        [1, 1_000, "", null, []],
        [2, 3_000, null, r#"{"n":2}"#, typed],
        [3, 4_000, null, r#"{"n":3}"#, typed],
    ]);
    assert_eq!(kafka.fetch("t", 0).await, json!([0, all]));

    let read = ReadRequest { stream: "t".to_owned(), ..Default::default() };
    let pages = drained(Node::of(&cluster, 1).await.event.read(read).await).await.unwrap();
    let events = Vec::from_iter(pages.iter().flat_map(|page| &page.events));
    let keys = Vec::from_iter(events.iter().map(|event| event.key.as_deref()));
    assert_eq!(keys, [Some(&b"k"[..]), Some(&b""[..]), None, None]);
    assert_eq!(events[0].headers[1], Header { name: "h".to_owned(), value: None });
    assert_eq!((&*events[1].r#type, &events[1].data), ("Record", &None));
    assert_eq!((&*events[3].r#type, events[3].headers.len()), ("Paid", 0));

    let cli = Cli::of(&cluster);
    let source = "CREATE SOURCE t (n INT, event_time TIMESTAMP(3) METADATA, `key` STRING METADATA, \
                  headers ARRAY<ROW<name STRING, `value` STRING>> METADATA) FROM STREAM 't' \
                  WITH ('on-error' = 'skip')";
    let created = cli.run(&["sql", "-e", source]).await;
    assert_eq!(created.code, 0, "{created:?}");
    let query = "SELECT event_time, `key`, CARDINALITY(headers) FROM t WHERE n = 1";
    let rows = cli.run(&["sql", "-o", "csv", "-e", query]).await;
    assert!(rows.stdout.ends_with("\n1970-01-01 00:00:02.000,k,3\n"), "{rows:?}");

    // The first record at or after a time counts, although times do not rise.
    for (time, offset) in [(-2, 0), (-1, 4), (500, 0), (2_001, 2), (4_000, 3), (4_001, -1)] {
        assert_eq!(kafka.offset("t", time).await, offset, "{time}");
    }
}

#[tokio::test]
async fn a_batch_of_any_codec_or_of_10_000_records_is_appended_whole_or_not_at_all() {
    let (_cluster, mut kafka) = one_topic().await;
    for (offset, records) in (0_i16..).zip(COMPRESSED) {
        let batch = Batch { attributes: offset + 1, records: records.to_vec(), ..Batch::plain(1) };
        assert_eq!(kafka.produce("t", &batch).await, json!([0, offset]));
        assert_eq!(kafka.fetch("t", offset.into()).await[1][0][3], "a".repeat(40));
    }
    let mut records = vec![json!([1_000, null, "v", []]); 9_999];
    records.push(json!([1_i64 << 60, null, "v", []]));
    assert_ne!(kafka.produce("t", &Batch::of(&records.into())).await[0], 0, "a time is too late");
    assert_eq!(kafka.produce("t", &Batch::plain(10_000)).await, json!([0, 4]));
    assert_eq!(kafka.fetch("t", 10_003).await, json!([0, [[10_003, 1_000, null, "v", []]]]));
    assert_eq!(kafka.fetch("t", 10_005).await[0], 1, "OFFSET_OUT_OF_RANGE");
}

#[tokio::test]
async fn only_the_first_record_of_a_fetch_exceeds_its_limit() {
    let (_cluster, mut kafka) = one_topic().await;
    kafka.create("u", 1, json!([])).await;
    let batch = Batch::of(&json!([[1_000, null, "v".repeat(6_000), []]]));
    for topic in ["t", "u"] {
        assert_eq!(kafka.produce(topic, &batch).await, json!([0, 0]));
    }
    let topics = json!([["t", [[0, 0, 1 << 20]]], ["u", [[0, 0, 1 << 20]]]]);
    for (limit, expected) in [(100, [1, 0]), (10_000, [1, 0]), (20_000, [1, 1])] {
        let response = kafka.call(FETCH, json!([-1, 0, 1, limit, 0, topics])).await;
        let counts = [0_usize, 1].map(|topic| items(&response[1][topic][1][0][5]).len());
        assert_eq!(counts, expected, "{limit}");
    }
}

#[tokio::test]
async fn an_idempotent_producer_keeps_its_order_and_repeats_nothing() {
    let (_cluster, mut kafka) = one_topic().await;
    let id = kafka.call(INIT_PRODUCER_ID, json!([null, 0])).await[2].as_i64().unwrap();
    let batch = |epoch, sequence| Batch { producer: [id, epoch, sequence], ..Batch::plain(2) };
    let sequences = [0, 2, 4, 6, 8, 0, 8];
    for sequence in sequences {
        kafka.send(PRODUCE, produce("t", &batch(0, sequence))).await;
    }
    for sequence in sequences {
        let response = kafka.receive().await;
        assert_eq!(items(&response[0][0][1][0])[1..3], [0, sequence]);
    }
    assert_eq!(kafka.produce("t", &batch(0, 12)).await[0], 45, "OUT_OF_ORDER_SEQUENCE_NUMBER");
    assert_eq!(kafka.produce("t", &batch(1, 0)).await, json!([0, 10]));
    assert_eq!(kafka.produce("t", &batch(0, 10)).await[0], 47, "INVALID_PRODUCER_EPOCH");
}

#[tokio::test]
async fn an_unknown_producer_gets_the_start_offset_that_the_java_client_waits_for() {
    let (_cluster, mut kafka) = one_topic().await;
    kafka.produce("t", &Batch::plain(1)).await;
    kafka.call(DELETE_TOPICS, json!([["t"], 30_000])).await;
    assert_eq!(kafka.create("t", 1, json!([])).await[1], 0);
    let batch = Batch { producer: [1, 0, 7], ..Batch::plain(1) };
    let response = kafka.call(PRODUCE, produce("t", &batch)).await;
    assert_eq!(response[0][0][1][0], json!([0, 59, -1, -1, 0]), "UNKNOWN_PRODUCER_ID");
}

#[tokio::test]
async fn a_fetch_that_waits_in_vain_for_more_bytes_returns_what_there_is() {
    let (_cluster, mut kafka) = one_topic().await;
    kafka.produce("t", &Batch::plain(1)).await;
    let request = json!([-1, 50, 1 << 20, 1 << 20, 0, [["t", [[0, 0, 1 << 20]]]]]);
    let response = kafka.call(FETCH, request).await;
    assert_eq!(fetched(&response), json!([0, [[0, 1_000, null, "v", []]]]));
}

#[tokio::test]
async fn a_waiting_fetch_wakes_and_transactions_fail_at_once() {
    let (cluster, mut kafka) = one_topic().await;
    let mut waiting = Kafka::at(&cluster, 1).await;
    waiting.send(FETCH, fetch("t", 0, 600_000)).await;
    waiting.send(METADATA, json!([[], 0])).await;

    let versions = kafka.call(API_VERSIONS, json!([])).await;
    let keys = Vec::from_iter(items(&versions[1]).iter().map(|api| api[0].clone()));
    // The APIs of transactions.
    assert!([24, 25, 26, 28].iter().all(|key| !keys.contains(&json!(key))), "{versions}");
    let found = kafka.call(FIND_COORDINATOR, json!(["id", 1])).await;
    assert!(found[1] == 31 && found[2].as_str().unwrap().contains("transactions"), "{found}");
    assert_ne!(kafka.call(INIT_PRODUCER_ID, json!(["id", 0])).await[1], 0);
    let transactional = Batch { attributes: 0x10, producer: [1, 0, 0], ..Batch::plain(1) };
    assert_ne!(kafka.produce("t", &transactional).await[0], 0);

    kafka.produce("t", &Batch::plain(1)).await;
    assert_eq!(fetched(&waiting.receive().await), json!([0, [[0, 1_000, null, "v", []]]]));
    assert_ne!(waiting.receive().await, Value::Null, "answers keep their order");
}

#[tokio::test]
async fn a_lagging_node_never_reports_an_offset_out_of_range() {
    let mut cluster = Cluster::builder(3).kafka().lab().start().await;
    let leader = cluster.wait_for_leader().await;
    let lagging = leader % 3 + 1;
    let (mut near, mut far) =
        (Kafka::at(&cluster, leader).await, Kafka::at(&cluster, lagging).await);
    assert_eq!(far.create("t", 1, json!([])).await[1], 0);
    let (direction, kinds) = (Direction::FromPeer.into(), vec![MessageKind::Append.into()]);
    let fault = LinkFault { peer_id: leader, direction, kinds, drop: 1.0, ..Default::default() };
    cluster.break_link(lagging, fault, LIMIT).await.unwrap();
    assert_eq!(near.produce("t", &Batch::plain(3)).await, json!([0, 0]));
    let early = far.fetch("t", 2).await;
    assert!(early[0] != 1 && early[1] == json!([]), "{early}");
    cluster.heal_links().await;
    // A node that lags for long closes its connections.
    let fetch = async || Kafka::at(&cluster, lagging).await.fetch("t", 2).await;
    eventually("the record", async || (fetch().await[1][0][0] == 2).then_some(())).await;
}

#[tokio::test]
async fn the_log_names_what_is_missing_for_transactions_and_monitors() {
    let cluster = Cluster::builder(1).program(PROGRAM).kafka().start().await;
    let mut kafka = Kafka::at(&cluster, 1).await;
    assert_eq!(kafka.call(FIND_COORDINATOR, json!(["id", 1])).await[1], 31);
    let described = kafka.call(METADATA, json!([["__consumer_offsets"], 1])).await;
    assert_eq!(described[4][0][0], 3, "it is not created");
    for cause in ["unset transactional.id", "keeps offsets in no topic"] {
        eventually(cause, async || cluster.log(1).contains(cause).then_some(())).await;
    }
}
