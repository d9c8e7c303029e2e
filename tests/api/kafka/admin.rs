//! Topics and their settings.

use quorate::{pb::event::v1::DescribeStreamRequest, testing::Cluster};
use serde_json::{Value, json};

use super::{
    client::{
        ALTER_CONFIGS, CREATE_TOPICS, DELETE_RECORDS, DELETE_TOPICS, DESCRIBE_CONFIGS, Kafka,
        METADATA, OFFSET_FETCH,
    },
    settings::value,
    wire::{Batch, items},
};
use crate::cli::Cli;

/// The settings of `t` that are not defaults.
async fn own_configs(kafka: &mut Kafka) -> Value {
    let described = kafka.call(DESCRIBE_CONFIGS, json!([[[2, "t", null]], 0])).await;
    let own = items(&described[1][0][4]).iter().filter(|config| config[3] == 1);
    own.map(|config| json!([config[0], config[1]])).collect()
}

#[tokio::test]
async fn settings_become_limits_and_none_is_ignored() {
    let cluster = Cluster::builder(1).kafka().start().await;
    let mut kafka = Kafka::at(&cluster, 1).await;
    let checked = kafka.call(CREATE_TOPICS, json!([[["t", 2, 3, [], []]], 30_000, 1])).await;
    assert_eq!(checked[1], json!([["t", 0, null]]));
    for (name, value) in
        [("remote.storage.enable", "true"), ("retention.ms", "soon"), ("min.insync.replicas", "2")]
    {
        let refused = kafka.create("t", 2, json!([[name, value]])).await;
        assert!(refused[1] == 40 && refused[2].as_str().unwrap().contains(name), "{refused}");
    }
    assert_eq!(kafka.create("a/b", 1, json!([])).await[1], 17, "INVALID_TOPIC_EXCEPTION");
    assert_eq!(kafka.create("t", 1_025, json!([])).await[1], 37, "INVALID_PARTITIONS");
    let configs = json!([["retention.ms", "60000"], ["segment.bytes", "52428800"]]);
    assert_eq!(kafka.create("t", 2, configs.clone()).await[1], 0);
    assert_eq!(kafka.create("t", 2, json!([])).await[1], 36, "TOPIC_ALREADY_EXISTS");
    assert_eq!(items(&kafka.call(METADATA, json!([["t"], 0])).await[4][0][3]).len(), 2);
    assert_eq!(own_configs(&mut kafka).await, configs);

    let events = cluster.client().events();
    let limits = async || {
        let request = DescribeStreamRequest { stream: "t:1".to_owned(), stale: false };
        let stream = events.describe_stream(request).await.unwrap().stream.unwrap();
        let limits = stream.limits.unwrap();
        (limits.max_age.map(|age| age.seconds), limits.compact.unwrap_or(false))
    };
    assert_eq!(limits().await, (Some(60), false));
    // The operations are 0 for set, 1 for delete, 2 for append and 3 for subtract.
    let changes = json!([["cleanup.policy", 2, "compact"], ["segment.bytes", 1, null]]);
    assert_eq!(kafka.call(ALTER_CONFIGS, json!([[[2, "t", changes]], 0])).await[1][0][0], 0);
    let configs = json!([["cleanup.policy", "delete,compact"], ["retention.ms", "60000"]]);
    assert_eq!((own_configs(&mut kafka).await, limits().await), (configs, (Some(60), true)));
    let changes = json!([["cleanup.policy", 3, "delete"]]);
    assert_eq!(kafka.call(ALTER_CONFIGS, json!([[[2, "t", changes]], 0])).await[1][0][0], 0);
    assert_eq!(limits().await, (None, true), "a topic that is only compacted keeps old keys");
}

#[tokio::test]
async fn a_setting_overrides_the_prefix_and_changes_no_other_setting() {
    let cluster = Cluster::builder(1).kafka().start().await;
    let (mut kafka, cli) = (Kafka::at(&cluster, 1).await, Cli::of(&cluster));
    let ruled = cli.run(&["events", "limits", "--prefix", "t", "--max-age", "60s"]).await;
    assert_eq!(ruled.code, 0, "{ruled:?}");
    assert_eq!(kafka.create("t", 1, json!([])).await[1], 0);
    let (age, bytes) = (json!(["retention.ms", "60000"]), json!(["retention.bytes", "9000"]));
    assert_eq!(own_configs(&mut kafka).await, json!([]));
    assert_eq!(value(&mut kafka, (2, "t"), "retention.ms").await, json!(["60000", 3]));
    let unlimited = json!([["retention.bytes", "-1"], ["retention.ms", "-1"]]);
    let compacted = json!([
        ["cleanup.policy", 0, "compact"],
        ["retention.bytes", 1, null],
        ["retention.ms", 1, null]
    ]);
    for (changes, expected) in [
        (json!([["retention.bytes", 0, "9000"]]), json!([bytes, age])),
        (json!([["retention.bytes", 0, "-1"], ["retention.ms", 0, "-1"]]), unlimited),
        (compacted, json!([["cleanup.policy", "compact"]])),
        (json!([["cleanup.policy", 1, null]]), json!([])),
    ] {
        assert_eq!(kafka.call(ALTER_CONFIGS, json!([[[2, "t", changes]], 0])).await[1][0][0], 0);
        assert_eq!(own_configs(&mut kafka).await, expected, "{changes}");
    }
    assert_eq!(value(&mut kafka, (2, "t"), "retention.ms").await, json!(["60000", 3]));
    kafka.call(DELETE_TOPICS, json!([["t"], 30_000])).await;
    assert_eq!(kafka.create("t", 1, json!([["retention.ms", "-1"]])).await[1], 0);
    assert_eq!(own_configs(&mut kafka).await, json!([["retention.ms", "-1"]]));
}

#[tokio::test]
async fn records_and_topics_are_deleted_and_a_new_topic_starts_at_0() {
    let cluster = Cluster::builder(1).kafka().start().await;
    let mut kafka = Kafka::at(&cluster, 1).await;
    kafka.create("t", 1, json!([])).await;
    kafka.produce("t", &Batch::plain(5)).await;
    assert_eq!(kafka.commit(&json!(["g", -1, "", null]), "t", 4).await, 0);
    for (before, expected) in [(2, [0, 2, 0]), (6, [0, -1, 1]), (-1, [0, 5, 0])] {
        let trimmed = kafka.call(DELETE_RECORDS, json!([[["t", [[0, before]]]], 30_000])).await;
        assert_eq!(trimmed[1][0][1][0], json!(expected));
    }
    assert_eq!(kafka.fetch("t", 1).await[0], 1, "OFFSET_OUT_OF_RANGE");
    let deleted = kafka.call(DELETE_TOPICS, json!([["t", "u"], 30_000])).await;
    assert_eq!(deleted[1], json!([["t", 0], ["u", 3]]));
    assert_eq!(kafka.create("t", 1, json!([])).await[1], 0);
    assert_eq!(kafka.produce("t", &Batch::plain(1)).await, json!([0, 0]));
    assert_eq!(kafka.call(OFFSET_FETCH, json!(["g", [["t", [0]]]])).await[1][0][1][0][1], -1);
}
