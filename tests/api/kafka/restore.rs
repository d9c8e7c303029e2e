//! Consumers and producers that keep running across a restore. `versions.rs` checks the leader epochs.

use quorate::testing::Cluster;
use serde_json::{Value, json};

use super::{
    client::{Api, HEARTBEAT, INIT_PRODUCER_ID, JOIN_GROUP, Kafka, OFFSET_COMMIT, OFFSET_FETCH},
    groups::lone_member,
    wire::Batch,
};

/// Version 12, with a response whose partition has the tagged field `DivergingEpoch`.
const DIVERGED: Api = (1, 12, "14444144{S{4484841}1}{S{4}1}S1", "1424{S{42888{881}4R111481}1}1");
const FETCH: Api = (1, 12, DIVERGED.2, "1424{S{42888{881}4R1}1}1");

const OFFSET_OUT_OF_RANGE: i64 = 1;
const UNKNOWN_MEMBER_ID: i64 = 25;
const OUT_OF_ORDER_SEQUENCE_NUMBER: i64 = 45;

/// A cluster whose backup has 2 records of `t` and the offset 1 of the group `g`. It was restored after 3
/// more records. Also returns the group's member, and the id of the producer.
async fn restored() -> (Cluster, Kafka, Value, i64) {
    let mut cluster = Cluster::builder(1).kafka().start().await;
    let mut kafka = Kafka::at(&cluster, 1).await;
    assert_eq!(kafka.create("t", 1, json!([])).await[1], 0);
    let producer =
        kafka.call(INIT_PRODUCER_ID, json!([null, 0])).await[2].as_i64().expect("it has an id");
    let batch =
        |sequence, count| Batch { producer: [producer, 0, sequence], ..Batch::plain(count) };
    assert_eq!(kafka.produce("t", &batch(0, 2)).await, json!([0, 0]));
    let member = lone_member(&mut kafka, 60_000).await;
    assert_eq!(kafka.commit(&member, "t", 1).await, 0);
    let dir = tempfile::tempdir().expect("it is created");
    cluster.save_backup(&dir.path().join("backup")).await;
    assert_eq!(kafka.produce("t", &batch(2, 3)).await, json!([0, 2]));
    cluster.restore_backup(&dir.path().join("backup")).await;
    let kafka = Kafka::at(&cluster, 1).await;
    (cluster, kafka, member, producer)
}

async fn committed(kafka: &mut Kafka, group: &str) -> Value {
    kafka.call(OFFSET_FETCH, json!([group, [["t", [0]]]])).await[1][0][1][0][1].take()
}

#[tokio::test]
async fn a_producer_continues_after_a_restore_and_no_batch_overtakes_a_failed_one() {
    let (_cluster, mut kafka, _, producer) = restored().await;
    let batch = |sequence| Batch { producer: [producer, 0, sequence], ..Batch::plain(1) };
    // The bit of a transaction makes it fail.
    assert_ne!(kafka.produce("t", &Batch { attributes: 0x10, ..batch(5) }).await[0], 0);
    assert_eq!(kafka.produce("t", &batch(6)).await[0], OUT_OF_ORDER_SEQUENCE_NUMBER);
    for (sequence, offset) in [(5, 2), (6, 3), (5, 2)] {
        assert_eq!(kafka.produce("t", &batch(sequence)).await, json!([0, offset]));
    }
    assert_eq!(kafka.produce("t", &batch(9)).await[0], OUT_OF_ORDER_SEQUENCE_NUMBER);
}

#[tokio::test]
async fn after_a_restore_no_consumer_continues_or_commits_beyond_the_lost_records() {
    let (_cluster, mut kafka, member, _) = restored().await;
    assert_eq!(kafka.produce("t", &Batch::plain(9)).await, json!([0, 2]));
    let epoch = kafka.epoch().await;

    let fetch = |offset: i64, last_epoch: i64| {
        let topic = json!(["t", [[0, epoch, offset, last_epoch, -1, 1 << 20, 0]], 0]);
        json!([0, -1, 0, 1, 1 << 20, 0, 0, -1, [topic], [], "", 0])
    };
    let diverged = kafka.call(DIVERGED, fetch(5, 0)).await[4][0][1][0].take();
    assert_eq!(json!([diverged[1], diverged[7], diverged[11], diverged[12]]), json!([0, [], 0, 2]));
    for (offset, last_epoch) in [(2, 0), (5, epoch)] {
        assert_eq!(kafka.call(FETCH, fetch(offset, last_epoch)).await[4][0][1][0][7][0][0], offset);
    }

    assert_eq!(kafka.commit(&member, "t", 5).await, UNKNOWN_MEMBER_ID, "it is in the backup");
    assert_eq!(committed(&mut kafka, "g").await, 1);
    let successor = lone_member(&mut kafka, 60_000).await;
    assert!(successor[1].as_i64() > Some(epoch - 9), "generations leap: {successor}");
    assert_eq!(kafka.commit(&successor, "t", 5).await, 0);

    let lost = OFFSET_OUT_OF_RANGE;
    for (offset, epoch, code, stored) in
        [(5, 0, lost, -1), (12, -1, lost, -1), (2, 0, 0, 2), (5, epoch, 0, 5), (11, -1, 0, 11)]
    {
        let request = json!(["alone", -1, "", null, [["t", [[0, offset, epoch, ""]]]]]);
        assert_eq!(kafka.call(OFFSET_COMMIT, request).await[1][0][1][0][1], code, "{offset}");
        assert_eq!(committed(&mut kafka, "alone").await, stored);
    }

    // A group that is younger than the backup has no offsets, and would skip to the end.
    for (generation, expected) in [(epoch + 1, -1), (1, 0)] {
        let heartbeat = json!(["young", generation, "member", null]);
        assert_eq!(kafka.call(HEARTBEAT, heartbeat).await[1], UNKNOWN_MEMBER_ID);
        assert_eq!(committed(&mut kafka, "young").await, expected);
    }
    // After an outage, franz-go sends no heartbeat, but joins with its old id.
    let join = json!(["joins", 60_000, 60_000, "member", null, "consumer", [["range", ""]]]);
    assert_eq!(kafka.call(JOIN_GROUP, join).await[1], UNKNOWN_MEMBER_ID);
    assert_eq!(committed(&mut kafka, "joins").await, 0);
}
