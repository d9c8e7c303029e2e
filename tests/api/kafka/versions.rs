//! What the current versions add: topic ids, leader epochs, replicas in sync, and zones.

use std::time::SystemTime;

use quorate::{
    pb::event::v1::{AppendRequest, Event},
    testing::Cluster,
};
use serde_json::{Value, json};

use super::{
    client::{Api, DELETE_RECORDS, DELETE_TOPICS, Kafka},
    settings::value,
    wire::{Batch, items},
};
use crate::{PROGRAM, eventually};

// Each layout begins with the tags of the header. A topic's id is two integers.
const PRODUCE: Api = (0, 13, "1S24{88{4R1}1}1", "1{88{42888{4S1}S1}1}41");
const FETCH: Api = (1, 18, "1444144{88{4484841}1}{88{4}1}S1", "1424{88{42888{881}4R1}1}1");
const LIST_OFFSETS: Api = (2, 11, "141{S{4481}1}41", "14{S{428841}1}1");
const METADATA: Api = (3, 13, "1{88S1}111", "14{4S4S1}S4{2S881{2444{4}{4}{4}1}41}21");
const END_OF_EPOCH: Api = (23, 4, "14{S{4441}1}1", "14{S{24481}1}1");
const LOG_DIRS: Api = (35, 5, "1{S{4}1}1", "142{2S{S{48811}1}8811}1");
const DESCRIBE_CLUSTER: Api = (60, 2, "11111", "142S1S4{4S4S11}41");

const UNKNOWN_TOPIC_ID: i64 = 100;

impl Kafka {
    async fn topic(&mut self, name: &str) -> Value {
        self.call(METADATA, json!([0, [[0, 0, name, 0]], 0, 0, 0])).await[5][0].take()
    }

    pub(super) async fn topic_id(&mut self, name: &str) -> Value {
        let topic = self.topic(name).await;
        json!([topic[2], topic[3]])
    }

    /// `[error, name]`.
    pub(super) async fn topic_name(&mut self, id: &Value) -> Value {
        let response = self.call(METADATA, json!([0, [[id[0], id[1], null, 0]], 1, 0, 0])).await;
        json!([response[5][0][0], response[5][0][1]])
    }

    /// Partition 0 of `t`: `[error, index, leader, epoch, replicas, in sync, offline, tags]`.
    async fn partition(&mut self) -> Value {
        self.topic("t").await[5][0].take()
    }

    pub(super) async fn epoch(&mut self) -> i64 {
        self.partition().await[3].as_i64().expect("it has an epoch")
    }

    /// Fetches partition 0 from its start, and returns `[error, preferred node, number of records]`.
    async fn fetch_by_id(&mut self, id: &Value, epoch: i64, zone: &str) -> Value {
        let topic = json!([id[0], id[1], [[0, epoch, 0, -1, -1, 1 << 20, 0]], 0]);
        let request = json!([0, 0, 1, 1 << 20, 0, 0, -1, [topic], [], zone, 0]);
        let partition = &self.call(FETCH, request).await[4][0][2][0];
        json!([partition[1], partition[6], items(&partition[7]).len()])
    }

    /// `[error, timestamp, offset, epoch]` in partition 0 of `t`.
    async fn offset_at(&mut self, time: i64) -> Value {
        let request = json!([0, -1, 0, [["t", [[0, -1, time, 0]], 0]], 30_000, 0]);
        items(&self.call(LIST_OFFSETS, request).await[2][0][1][0])[1..5].into()
    }

    /// `[error, end offset]` in partition 0 of `t`.
    async fn end_of_epoch(&mut self, current: i64, epoch: i64) -> Value {
        let request = json!([0, -1, [["t", [[0, current, epoch, 0]], 0]], 0]);
        let partition = &self.call(END_OF_EPOCH, request).await[2][0][1][0];
        json!([partition[0], partition[3]])
    }
}

#[tokio::test]
async fn an_id_names_one_topic_and_never_its_successor() {
    let cluster = Cluster::builder(1).kafka().start().await;
    let mut kafka = Kafka::at(&cluster, 1).await;
    let mut ids = Vec::new();
    for is_created in [true, true, false, false] {
        if is_created {
            assert_eq!(kafka.create("t", 1, json!([])).await[1], 0);
        } else {
            let events = vec![Event { r#type: "Native".into(), ..Event::default() }];
            let request = AppendRequest { stream: "t".into(), events, ..Default::default() };
            cluster.client().events().append(request).await.unwrap();
        }
        let id = kafka.topic_id("t").await;
        let topic = json!([id[0], id[1], [[0, Batch::plain(2).bytes(), 0]], 0]);
        let produced = kafka.call(PRODUCE, json!([0, null, -1, 30_000, [topic], 0])).await;
        assert_eq!(produced[1][0][2][0][1], 0, "{produced}");
        assert_eq!(kafka.topic_name(&id).await, json!([0, "t"]));
        if is_created {
            assert_eq!(kafka.fetch_by_id(&id, -1, "").await, json!([0, -1, 2]));
        }
        for old in &ids {
            assert_eq!(kafka.fetch_by_id(old, -1, "").await[0], UNKNOWN_TOPIC_ID);
            assert_eq!(kafka.topic_name(old).await, json!([UNKNOWN_TOPIC_ID, null]));
        }
        ids.push(id);
        assert_eq!(kafka.call(DELETE_TOPICS, json!([["t"], 30_000])).await[1][0][1], 0);
    }
}

#[tokio::test]
async fn the_highest_timestamp_and_the_size_are_those_of_the_retained_records() {
    let cluster = Cluster::builder(1).kafka().start().await;
    let mut kafka = Kafka::at(&cluster, 1).await;
    assert_eq!(kafka.create("t", 1, json!([])).await[1], 0);
    assert_eq!(kafka.offset_at(-3).await, json!([0, -1, -1, -1]));
    let records = [10, 90, 20, 50, 50, 30].map(|time| json!([time, null, "v", []]));
    kafka.produce("t", &Batch::of(&json!(records))).await;
    assert_eq!(kafka.offset_at(-3).await, json!([0, 90, 1, 0]));
    let size = async |kafka: &mut Kafka| {
        let dirs = kafka.call(LOG_DIRS, json!([0, null, 0])).await;
        dirs[3][0][2][0][1][0][1].as_u64().expect("the partition is listed")
    };
    let before = size(&mut kafka).await;
    kafka.call(DELETE_RECORDS, json!([[["t", [[0, 2]]]], 30_000])).await;
    assert!((1..before).contains(&size(&mut kafka).await));
    assert_eq!(kafka.offset_at(-3).await, json!([0, 50, 3, 0]));
    assert_eq!(kafka.offset_at(-4).await, json!([0, -1, 2, 0]));
    assert_eq!(kafka.offset_at(-5).await, json!([0, -1, -1, -1]));
}

#[tokio::test]
async fn after_a_restore_a_consumer_is_fenced_and_learns_where_the_records_differ() {
    let mut cluster = Cluster::builder(1).kafka().start().await;
    let mut kafka = Kafka::at(&cluster, 1).await;
    assert_eq!(kafka.create("t", 1, json!([])).await[1], 0);
    kafka.produce("t", &Batch::plain(2)).await;
    let (id, first) = (kafka.topic_id("t").await, kafka.epoch().await);
    let dir = tempfile::tempdir().unwrap();
    cluster.save_backup(&dir.path().join("backup")).await;
    cluster.kill(1).await;
    cluster.restart(1).await;
    cluster.wait_until_ready().await;
    let mut kafka = Kafka::at(&cluster, 1).await;
    kafka.produce("t", &Batch::plain(3)).await;
    let old = kafka.epoch().await;
    assert!(old > first, "an election raises it");
    assert_eq!(kafka.end_of_epoch(old, 0).await, json!([0, 5]));
    cluster.save_backup(&dir.path().join("newer")).await;

    cluster.restore_backup(&dir.path().join("backup")).await;
    let mut kafka = Kafka::at(&cluster, 1).await;
    assert_eq!(kafka.produce("t", &Batch::plain(9)).await, json!([0, 2]));
    let new = kafka.epoch().await;
    assert!(new > old, "{new} after {old}");
    assert_eq!(kafka.fetch_by_id(&id, old, "").await, json!([74, -1, 0]), "FENCED_LEADER_EPOCH");
    assert_eq!(kafka.fetch_by_id(&id, new + 1, "").await[0], 75, "UNKNOWN_LEADER_EPOCH");
    assert_eq!(kafka.fetch_by_id(&id, new, "").await, json!([0, -1, 11]));
    for (epoch, end) in [(0, 2), (old, 2), (new, 11), (new + 1, -1)] {
        assert_eq!(kafka.end_of_epoch(new, epoch).await, json!([0, end]), "{epoch}");
    }
    assert_eq!(kafka.offset_at(-2).await[3], 0);
    assert!(kafka.offset_at(-1).await[3].as_i64() > Some(old));

    // Epochs count seconds, so only a later second distinguishes the next restore from this one.
    let seconds =
        || SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs().cast_signed() - 1_735_689_600;
    eventually("a later second", async || (seconds() > new).then_some(())).await;
    cluster.restore_backup(&dir.path().join("newer")).await;
    let mut kafka = Kafka::at(&cluster, 1).await;
    for (epoch, end) in [(0, 5), (new, 0)] {
        assert_eq!(kafka.end_of_epoch(-1, epoch).await, json!([0, end]), "{epoch}");
    }
}

#[tokio::test]
async fn a_node_serves_its_zone_only_while_it_is_in_sync_and_stays_a_replica() {
    let mut cluster = Cluster::builder(3).program(PROGRAM).kafka().start().await;
    let near = cluster.wait_for_leader().await % 3 + 1;
    cluster.stop(near).await;
    let others = Vec::from_iter((1..=3).filter(|id| *id != near));
    let leader = cluster.wait_for_leader().await;
    let mut kafka = Kafka::at(&cluster, leader).await;
    assert_eq!(kafka.create("t", 1, json!([])).await[1], 0);
    kafka.produce("t", &Batch::plain(1)).await;
    let id = kafka.topic_id("t").await;
    let await_replicas = async |cluster: &Cluster, at: u64, expected: Value| {
        eventually("the replicas", async || {
            let partition = Kafka::at(cluster, at).await.partition().await;
            let mut replicas = [1, 2, 3];
            replicas.sort_by_key(|id| partition[2] != *id);
            let is_leader_first = partition[4] == json!(replicas);
            (is_leader_first && json!([partition[5], partition[6]]) == expected).then_some(())
        })
        .await;
    };
    for &at in &others {
        await_replicas(&cluster, at, json!([others, [near]])).await;
    }
    assert_eq!(value(&mut kafka, (2, "t"), "min.insync.replicas").await, json!(["2", 5]));
    assert_eq!(kafka.fetch_by_id(&id, -1, "b").await, json!([0, -1, 1]));

    cluster.restart_as(near, PROGRAM, &["--zone", "b"]).await;
    await_replicas(&cluster, leader, json!([[1, 2, 3], []])).await;
    let leader = cluster.wait_for_leader().await;
    let mut kafka = Kafka::at(&cluster, leader).await;
    let expected = if leader == near { json!([0, -1, 1]) } else { json!([0, near, 0]) };
    assert_eq!(kafka.fetch_by_id(&id, -1, "b").await, expected);
    assert_eq!(kafka.fetch_by_id(&id, -1, "c").await, json!([0, -1, 1]));
    let fetched = Kafka::at(&cluster, near).await.fetch_by_id(&id, -1, "b").await;
    assert_eq!(fetched, json!([0, -1, 1]));
    let described = kafka.call(DESCRIBE_CLUSTER, json!([0, 0, 1, 0, 0])).await;
    assert_eq!(json!([described[6], described[7][near as usize - 1][3]]), json!([leader, "b"]));

    // DescribeAcls.
    assert!(kafka.call((29, 1, "", ""), json!([])).await.is_null());
    let is_logged = |line: &str| line.contains("unsupported Kafka") && line.contains("\"test\"");
    eventually("the log", async || cluster.log(leader).lines().any(is_logged).then_some(())).await;
}
