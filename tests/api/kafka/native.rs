//! The native commands and SQL on the names of Kafka's topics and groups.

use bytes::Bytes;
use quorate::{
    pb::event::v1::{AppendRequest, Event, Header, ReadRequest},
    testing::Cluster,
};
use serde_json::json;

use super::{client::Kafka, limits::CREATE_PARTITIONS, wire::Batch};
use crate::cli::Cli;

const NONE: &str =
    r#""t" is no partition of the Kafka topic "t", which has the streams t:0 to t:2"#;
const FIRST: &str =
    r#""u" is only partition 0 of the Kafka topic "u", which has the streams u, u:1 to u:2"#;
const KAFKA_GROUP: &str = r#""g" is a group of Kafka's clients"#;

/// A command line, its exit code, and a part of what it prints. `t` has had three partitions from the start,
/// and `u` has grown to three. `g` has committed in the first partition of `u`.
const CASES: &[(&str, i32, &str)] = &[
    ("events limits t --max-age 1h", 70, "kafka-configs.sh"),
    ("events limits t:3 --max-age 1h", 70, r#"use "t:0" to "t:2""#),
    ("events limits t --max-age none", 70, NONE),
    ("events limits t", 69, NONE),
    ("events describe t", 69, NONE),
    ("events read t", 69, r#"--prefix "t:" selects them all"#),
    ("events read u:0", 69, r#""u:0" is no partition"#),
    ("events export - t", 69, NONE),
    ("events trim t --before 1", 69, NONE),
    ("events delete t --all", 69, "kafka-topics.sh --delete"),
    ("events erase t", 69, NONE),
    ("events append t:3", 70, r#"use "t:0" to "t:2""#),
    ("events groups create n --stream t", 69, NONE),
    ("events append u:2", 0, "u:2: version 1"),
    ("events list", 0, "u, u:1 to u:2"),
    ("events groups list", 0, "3 to 4"),
    ("events groups describe g", 0, "u 2 - 1 - -"),
    ("events groups delete g", 69, KAFKA_GROUP),
    ("events groups seek g --from start", 69, KAFKA_GROUP),
    ("events groups parked g", 69, KAFKA_GROUP),
    ("events consume g", 69, KAFKA_GROUP),
    ("events groups delete other", 69, "there is no consumer group"),
    ("events read u", 0, FIRST),
    ("events read --prefix u:", 0, r#"the prefix "u:" lacks partition 0"#),
    ("events subscribe u --from start --limit 1", 0, FIRST),
    ("events groups create n --stream u", 0, FIRST),
    ("events limits u --max-age 30d", 0, FIRST),
    ("events limits --prefix t: --max-age 3h", 0, r#"own limits: 3 streams, such as "t:0""#),
    ("events topic-defaults log.retention.ms=7d", 67, "a number of milliseconds from -1"),
    ("events topic-defaults log.retention.ms=60000000", 0, "60000000"),
    ("events limits --prefix v --max-bytes 1MiB", 0, "do not copy log.retention.ms=60000000"),
    ("sql -e SELECT COUNT(*) AS n FROM t", 0, r#"{"n":0}"#),
    ("sql -e SELECT COUNT(*) AS n FROM u", 0, r#"{"n":6}"#),
    ("sql -e CREATE SOURCE r (a INT) FROM STREAM PREFIX 'u:'", 0, "FROM STREAM 'u' reads all"),
    ("sql -e CREATE QUERY q AS INSERT INTO STREAM 't' SELECT a FROM r", 70, r#""t:0" to "t:2""#),
    ("events trim u --before 2", 0, FIRST),
    ("events delete u --all", 0, FIRST),
    ("events erase u", 0, FIRST),
];

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn no_command_misses_a_topic_or_some_of_its_partitions_silently() {
    let cluster = Cluster::builder(1).kafka().start().await;
    let (mut kafka, cli) = (Kafka::at(&cluster, 1).await, Cli::of(&cluster));
    kafka.create("t", 3, json!([["retention.ms", "86400000"]])).await;
    kafka.create("u", 1, json!([])).await;
    kafka.produce("u", &Batch::plain(5)).await;
    assert_eq!(kafka.commit(&json!(["g", -1, "", null]), "u", 2).await, 0);
    let grown = kafka.call(CREATE_PARTITIONS, json!([[["u", 3, null]], 30_000, 0])).await;
    assert_eq!(grown[1][0][1], 0);
    let mut wrong = Vec::new();
    for (line, code, part) in CASES {
        let words = if line.starts_with("sql") { 3 } else { usize::MAX };
        let ended = cli.run_with(&Vec::from_iter(line.splitn(words, ' ')), r#"{"type":"A"}"#).await;
        let words = ended.stdout.split_whitespace().chain(ended.stderr.split_whitespace());
        if ended.code != *code || !Vec::from_iter(words).join(" ").contains(part) {
            wrong.push((line, ended));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
    // A command that reaches what it names has no note.
    cli.ok(&["events", "read", "u:2"]).await;
    cli.ok(&["events", "read", "--prefix", "t:"]).await;
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn an_export_with_the_largest_parts_of_a_record_is_imported() {
    let cluster = Cluster::builder(1).start().await;
    let (events, cli) = (cluster.client().events(), Cli::of(&cluster));
    let header = |name: String| Header { name, value: None };
    let record = Event { r#type: "Record".to_owned(), ..Event::default() };
    // Each of these bytes takes six in a line.
    let escaped = Bytes::from(vec![1; 1_500_000]);
    let records = [
        Event { headers: vec![header(String::new()); 70_000], ..record.clone() },
        Event { headers: vec![header("h".repeat(1 << 20) + "\0")], ..record.clone() },
        Event { key: Some(vec![b'k'; 20_000].into()), data: Some(escaped), ..record },
    ];
    let request =
        AppendRequest { stream: "t".into(), events: records.to_vec(), ..Default::default() };
    events.append(AppendRequest { record_limits: true, ..request }).await.expect("it is appended");
    let folder = tempfile::tempdir().expect("it is created");
    let file = folder.path().join("t.jsonl").display().to_string();
    // The second export continues after the long line.
    for args in [["export", &file, "t"], ["export", &file, "t"], ["import", &file, "copy"]] {
        let ended = cli.run(&[&["events"], &args[..]].concat()).await;
        assert_eq!(ended.code, 0, "{ended:?}");
    }
    let mut read = events.read(ReadRequest { stream: "copy".into(), ..Default::default() });
    let mut copies = Vec::new();
    while let Some(page) = read.next().await.expect("it is read") {
        copies.extend(page.events.into_iter().map(|copy| (copy.key, copy.data, copy.headers)));
    }
    assert!(copies.into_iter().eq(records.map(|record| (record.key, record.data, record.headers))));
}
