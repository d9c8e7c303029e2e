//! What the settings of topics and of the cluster do.

use std::time::{Duration, SystemTime};

use quorate::{pb::lab::v1::NodeFault, testing::Cluster};
use serde_json::{Value, json};

use super::{
    client::{ALTER_CONFIGS, Api, DESCRIBE_CONFIGS, Kafka, METADATA, PRODUCE, fetch, produce},
    wire::{Batch, items},
};
use crate::{cli::Cli, eventually};

const DESCRIBE_DOCUMENTED: Api = (32, 3, "[1s[s]]11", "4[2s1s[ss111[ss1]1s]]");
const REPLACE_CONFIGS: Api = (33, 1, "[1s[ss]]1", "4[2s1s]");
/// A fetch with the fields of a single batch, whose record has 8 bytes.
const FETCH_HEAD: Api = (1, 4, "44441[s[484]]", "4[s[4288[88]484414248882448]]");

fn record_at(time_ms: u128) -> Batch {
    Batch::of(&json!([[time_ms as u64, null, "v", []]]))
}

fn now_ms() -> u128 {
    SystemTime::UNIX_EPOCH.elapsed().expect("it is after 1970").as_millis()
}

/// Edits a topic (2) or broker (4), and returns the error.
async fn alter(kafka: &mut Kafka, (kind, name): (i8, &str), edits: Value) -> Value {
    kafka.call(ALTER_CONFIGS, json!([[[kind, name, edits]], 0])).await[1][0][0].take()
}

/// The value of a setting, and its source.
pub(super) async fn value(kafka: &mut Kafka, (kind, name): (i8, &str), setting: &str) -> Value {
    let described = kafka.call(DESCRIBE_CONFIGS, json!([[[kind, name, [setting]]], 0])).await;
    json!([described[1][0][4][0][1], described[1][0][4][0][3]])
}

#[tokio::test]
async fn a_producer_continues_while_a_jump_of_all_clocks_is_pending() {
    let cluster = Cluster::builder(1).kafka().lab().start().await;
    let mut kafka = Kafka::at(&cluster, 1).await;
    assert_eq!(kafka.create("t", 1, json!([])).await[1], 0);
    let fault = NodeFault { clock_offset_ms: 86_400_000, ..NodeFault::default() };
    cluster.client().lab().add_node_fault(fault, Duration::from_secs(300)).await.unwrap();
    let in_days = |days: u128| record_at(now_ms() + days * 86_400_000);
    let accepted = async || {
        (Kafka::at(&cluster, 1).await.produce("t", &in_days(1)).await[0] == 0).then_some(())
    };
    eventually("the record", accepted).await;
    assert_eq!(kafka.produce("t", &in_days(2)).await[0], 32, "INVALID_TIMESTAMP");
}

#[tokio::test]
async fn a_topic_limits_the_size_and_the_timestamps_of_its_batches() {
    let cluster = Cluster::builder(1).kafka().start().await;
    let (mut kafka, t) = (Kafka::at(&cluster, 1).await, (2, "t"));
    let size = items(&Batch::plain(2).bytes()).len().to_string();
    assert_eq!(kafka.create("t", 1, json!([["max.message.bytes", size]])).await[1], 0);
    assert_eq!(kafka.produce("t", &Batch::plain(2)).await, json!([0, 0]));
    assert_eq!(kafka.produce("t", &Batch::plain(3)).await[0], 10, "MESSAGE_TOO_LARGE");
    let tomorrow = record_at(now_ms() + 86_400_000);
    assert_eq!(kafka.produce("t", &tomorrow).await[0], 32, "INVALID_TIMESTAMP");
    let edits = json!([
        ["message.timestamp.after.max.ms", 0, "90000000"],
        ["message.timestamp.before.max.ms", 0, "90000000"],
        ["max.message.bytes", 1, null],
        ["no.such.setting", 1, null],
    ]);
    assert_eq!(alter(&mut kafka, t, edits).await, 0);
    assert_eq!(kafka.produce("t", &tomorrow).await, json!([0, 2]));
    assert_eq!(kafka.produce("t", &Batch::plain(3)).await[0], 32, "they are from 1970");

    // AlterConfigs returns all other settings to their defaults.
    let stamped = json!([[[2, "t", [["message.timestamp.type", "LogAppendTime"]]]], 0]);
    assert_eq!(kafka.call(REPLACE_CONFIGS, stamped).await[1][0][0], 0);
    let after = value(&mut kafka, t, "message.timestamp.after.max.ms").await;
    assert_eq!(after, json!(["3600000", 5]));
    assert_eq!(kafka.produce("t", &tomorrow).await, json!([0, 3]));
}

#[tokio::test]
async fn log_append_time_is_the_timestamp_of_responses_fetches_and_searches() {
    let cluster = Cluster::builder(1).kafka().start().await;
    let mut kafka = Kafka::at(&cluster, 1).await;
    kafka.create("t", 1, json!([["message.timestamp.type", "LogAppendTime"]])).await;
    let batch = Batch { producer: [7, 0, 0], ..record_at(5) };
    let first = kafka.call(PRODUCE, produce("t", &batch)).await;
    assert_eq!(kafka.call(PRODUCE, produce("t", &batch)).await, first, "a retry gets the same");
    let time = first[0][0][1][0][3].as_i64().unwrap();
    assert!(time > 1_000_000_000_000, "{first}");
    let fetched = kafka.call(FETCH_HEAD, fetch("t", 0, 0)).await;
    let head = items(&fetched[1][0][1][0]);
    // The attributes, and the highest timestamp.
    assert_eq!(json!([head[11], head[14]]), json!([8, time]));
    assert_eq!(kafka.offset("t", time).await, 0);
    assert_eq!(kafka.offset("t", time + 1).await, -1);
}

#[tokio::test]
async fn new_topics_follow_the_settings_of_the_cluster() {
    let cluster = Cluster::builder(1).kafka().start().await;
    let (mut kafka, cli, all) = (Kafka::at(&cluster, 1).await, Cli::of(&cluster), (4, ""));
    kafka.create("old", 1, json!([])).await;
    let edits = json!([["num.partitions", 0, "3"], ["log.retention.ms", 0, "60000"]]);
    assert_eq!(alter(&mut kafka, all, edits).await, 0);
    assert_eq!(alter(&mut kafka, all, json!([["num.partitions", 0, "0"]])).await, 42);
    assert_eq!(value(&mut kafka, (4, "1"), "num.partitions").await, json!(["3", 3]));
    assert_eq!(items(&kafka.call(METADATA, json!([["auto"], 1])).await[4][0][3]).len(), 3);
    kafka.create("own", -1, json!([["retention.ms", "-1"]])).await;
    kafka.create("table", -1, json!([["cleanup.policy", "compact"]])).await;
    for (stream, is_limited) in [("auto:2", true), ("own:2", false), ("table:2", false)] {
        let shown = cli.run(&["events", "limits", stream]).await.stdout;
        assert_eq!(shown.contains("age 60s"), is_limited, "{stream}: {shown}");
    }
    assert_eq!(value(&mut kafka, (2, "old"), "retention.ms").await, json!(["-1", 5]));
    let described = json!([[[2, "own", ["retention.ms"]]], 1, 1]);
    let described = kafka.call(DESCRIBE_DOCUMENTED, described).await[1][0][4][0].take();
    let (own, copied) = (json!(["retention.ms", "-1", 1]), json!(["log.retention.ms", "60000", 3]));
    assert_eq!(described[5], json!([own, copied, ["log.retention.ms", "-1", 5]]));
    assert!(described[6] == 5 && described[7].is_string(), "{described}");

    let settings = ["auto.create.topics.enable=false", "log.retention.ms="];
    let set = cli.run(&["events", "topic-defaults", settings[0], settings[1]]).await;
    assert!(set.code == 0 && set.stdout.contains("num.partitions"), "{set:?}");
    assert_eq!(kafka.call(METADATA, json!([["no"], 1])).await[4][0][0], 3);
    // A topic keeps the retention that it has copied, also when MirrorMaker deletes its own.
    for topic in ["auto", "own"] {
        assert_eq!(alter(&mut kafka, (2, topic), json!([["retention.ms", 1, null]])).await, 0);
        assert_eq!(value(&mut kafka, (2, topic), "retention.ms").await, json!(["60000", 3]));
    }
}
