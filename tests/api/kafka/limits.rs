//! Partitions that are added, the current versions of the requests about topics, and large records.

use quorate::{pb::event::v1::ReadRequest, testing::Cluster};
use serde_json::{Value, json};

use super::{
    client::{Api, CREATE_TOPICS, Kafka, METADATA},
    wire::{Batch, items},
};
use crate::raw_grpc::{Node, drained};

// In a flexible version, each header and each structure ends with its number of tagged fields.
pub(super) const CREATE_PARTITIONS: Api = (37, 1, "[s4[[4]]]41", "4[s2s]");
const CREATE_TOPICS_7: Api = (19, 7, "1{S42{4{4}1}{SS1}1}411", "14{S882S42{SS1111}1}1");
const DELETE_TOPICS_6: Api = (20, 6, "1{S881}41", "14{S882S1}1");
const DELETE_RECORDS_2: Api = (21, 2, "1{S{481}1}41", "14{S{4821}1}1");

#[tokio::test]
async fn partitions_are_assigned_and_added_as_in_kafka() {
    let cluster = Cluster::builder(1).kafka().start().await;
    let mut kafka = Kafka::at(&cluster, 1).await;
    for (partitions, assignments, code) in
        [(1, json!([[0, [1]]]), 42), (-1, json!([[1, [1]]]), 39), (-1, json!([[0, [1, 7]]]), 0)]
    {
        let request = json!([[["t", partitions, -1, assignments, []]], 30_000, 0]);
        assert_eq!(kafka.call(CREATE_TOPICS, request).await[1][0][1], code, "{assignments}");
    }
    kafka.produce("t", &Batch::plain(2)).await;
    for (topic, validate_only, code) in [
        (json!(["t", 9, null]), 1, 0),
        (json!(["t", 3, [[1]]]), 0, 39),
        (json!(["t", 1_025, null]), 0, 37),
        (json!(["u", 2, null]), 0, 3),
        (json!(["t", 3, [[1], [1]]]), 0, 0),
        (json!(["t", 3, null]), 0, 37),
    ] {
        let response = kafka.call(CREATE_PARTITIONS, json!([[topic], 30_000, validate_only])).await;
        assert_eq!(response[1][0][1], code, "{topic}");
    }
    assert_eq!(items(&kafka.call(METADATA, json!([["t"], 0])).await[4][0][3]).len(), 3);
    assert_eq!(kafka.produce("t", &Batch::plain(1)).await, json!([0, 2]));
}

#[tokio::test]
async fn a_new_topic_is_described_and_is_deleted_by_its_id() {
    let cluster = Cluster::builder(1).kafka().start().await;
    let mut kafka = Kafka::at(&cluster, 1).await;
    let topic = json!(["t", 2, -1, [], [["retention.ms", "60000", 0]], 0]);
    let created = kafka.call(CREATE_TOPICS_7, json!([0, [topic], 30_000, 0, 0])).await[2][0].take();
    assert_eq!(items(&created)[3..7], *items(&json!([0, null, 2, 1])));
    assert!(items(&created[7]).contains(&json!(["retention.ms", "60000", 0, 1, 0, 0])));
    kafka.produce("t", &Batch::plain(2)).await;
    let trimmed =
        kafka.call(DELETE_RECORDS_2, json!([0, [["t", [[0, 1, 0]], 0]], 30_000, 0])).await;
    assert_eq!(trimmed[2][0][1], json!([[0, 1, 0, 0]]));
    for (name, code) in [(json!("t"), 0), (Value::Null, 100)] {
        let request = json!([0, [[null, created[1], created[2], 0]], 30_000, 0]);
        let deleted = kafka.call(DELETE_TOPICS_6, request).await[2][0].take();
        assert_eq!((&deleted[0], &deleted[3]), (&name, &json!(code)));
    }
}

/// A batch with Zstandard, whose records each have a value of so many runs of 128 KiB.
fn compressed(records: usize, runs: usize) -> Batch {
    let varint = |value: usize| {
        let mut bytes = Vec::new();
        prost::encoding::encode_varint(2 * value as u64, &mut bytes);
        bytes
    };
    let block = |size: usize, kind: usize, content: &[u8]| {
        [&((size << 3 | kind) as u32).to_le_bytes()[..3], content].concat()
    };
    let head = [vec![0, 0, 0, 1], varint(runs << 17)].concat();
    let head = [varint(head.len() + (runs << 17) + 1), head].concat();
    let record =
        [block(head.len(), 0, &head), block(1 << 17, 2, b"v").repeat(runs), block(1, 0, &[0])];
    let frame =
        [b"\x28\xb5\x2f\xfd\0\x38".to_vec(), record.concat().repeat(records), block(0, 1, &[])];
    Batch { attributes: 4, records: frame.concat(), ..Batch::plain(records) }
}

#[tokio::test]
async fn the_largest_records_reach_each_node_and_a_reader_with_the_defaults_of_grpc() {
    let mut cluster = Cluster::builder(3).kafka().start().await;
    let follower = cluster.wait_for_leader().await % 3 + 1;
    let mut kafka = Kafka::at(&cluster, follower).await;
    assert_eq!(kafka.create("t", 1, json!([])).await[1], 0);
    for too_large in [compressed(1, 24), compressed(4, 20)] {
        assert_eq!(kafka.produce("t", &too_large).await[0], 10, "MESSAGE_TOO_LARGE");
    }
    // A busy machine may elect another leader meanwhile, so the producer repeats the batch.
    let batch = Batch { producer: [1, 0, 0], ..compressed(3, 23) };
    let written = json!([0, 0]);
    crate::eventually("the batch", async || {
        (kafka.produce("t", &batch).await == written).then_some(())
    })
    .await;
    for id in 1..=3 {
        let read = ReadRequest { stream: "t".to_owned(), ..Default::default() };
        let pages = drained(Node::of(&cluster, id).await.event.read(read).await).await.unwrap();
        assert!(pages.iter().all(|page| prost::Message::encoded_len(page) < 4 << 20));
        let events = pages.iter().flat_map(|page| &page.events);
        assert!(events.map(|event| event.data().len()).eq([23 << 17; 3]));
    }
}
