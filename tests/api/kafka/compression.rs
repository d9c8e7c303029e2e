//! Which codec a consumer gets.

use quorate::testing::Cluster;
use serde_json::{Value, json};

use super::{
    client::{Api, Kafka},
    wire::Batch,
};

/// The first version of Fetch whose clients know Zstandard.
const FETCH_10: Api = (1, 10, "4444144[s[44884]][s[4]]", "424[s[42888[88]r]]");

async fn fetch_10(kafka: &mut Kafka, topic: &str, offset: i64) -> Value {
    let topics = json!([[topic, [[0, -1, offset, -1, 1 << 20]]]]);
    let request = json!([-1, 0, 1, 1 << 20, 0, 0, -1, topics, []]);
    kafka.call(FETCH_10, request).await[3][0][1][0][6].take()
}

#[tokio::test]
async fn a_fetch_has_the_codec_of_the_topic_or_else_that_of_the_producer() {
    let cluster = Cluster::builder(1).kafka().start().await;
    let mut kafka = Kafka::at(&cluster, 1).await;
    let plain = Batch::plain(100);
    assert_eq!(kafka.create("plain", 1, json!([["compression.type", "uncompressed"]])).await[1], 0);
    assert_eq!(kafka.create("producer", 1, json!([])).await[1], 0);
    for (codec, name) in (1..).zip(["gzip", "snappy", "lz4", "zstd"]) {
        assert_eq!(kafka.create(name, 1, json!([["compression.type", name]])).await[1], 0);
        assert_eq!(kafka.produce(name, &plain).await, json!([0, 0]));
        let fetched = fetch_10(&mut kafka, name, 0).await[0].take();
        assert_eq!((&fetched["codec"], &fetched["count"]), (&json!(codec), &json!(100)), "{name}");
        let records: Vec<u8> = serde_json::from_value(fetched["records"].clone()).unwrap();
        assert!(records.len() < plain.records.len(), "{name}");

        // A producer sends that batch.
        let compressed = Batch { attributes: codec, records, ..plain.clone() };
        let offset = 100 * i64::from(codec - 1);
        for topic in ["plain", "producer"] {
            assert_eq!(kafka.produce(topic, &compressed).await, json!([0, offset]), "{name}");
        }
        // Its base time is now 0.
        let last = json!([offset + 99, 0, null, "v", []]);
        assert_eq!(fetch_10(&mut kafka, "plain", offset).await[99], last, "{name}");
        assert_eq!(fetch_10(&mut kafka, "producer", 0).await[0]["codec"], codec, "{name}");
    }
    assert_eq!(kafka.fetch("producer", 0).await[1][0]["codec"], 1, "version 4 lacks zstd");

    assert_eq!(kafka.produce("producer", &plain).await, json!([0, 400]));
    assert_eq!(fetch_10(&mut kafka, "producer", 399).await[0]["codec"], 4);
    let after = fetch_10(&mut kafka, "producer", 400).await;
    assert_eq!(
        after[0],
        json!([400, 1_000, null, "v", []]),
        "the producer has stopped compressing"
    );
}
