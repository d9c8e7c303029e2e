//! CloudEvents over HTTP and in files. `tests/conformance/cloudevents` runs real SDKs.

use std::fs;

use futures_util::future::join_all;
use quorate::{
    pb::event::v1::{AppendRequest, Event},
    testing::Cluster,
};
use quorate_harness::http::Request;
use serde_json::{Value, json};

use crate::cli::Cli;

const STRUCTURED: &str = "Content-Type: application/cloudevents+json; charset=utf-8\r\n";
const BATCH: &str = "Content-Type: application/cloudevents-batch+json\r\n";
const BINARY: &str = "ce-specversion: 1.0\r\nce-source: /shop\r\nce-type: Paid\r\nce-id: 1\r\n";

fn event(id: u32) -> Value {
    json!({"specversion": "1.0", "source": "/shop", "type": "Paid", "id": id.to_string()})
}

fn batch(ids: impl IntoIterator<Item = u32>) -> String {
    Value::from_iter(ids.into_iter().map(event)).to_string()
}

/// The whole response to a POST to the stream `shop/paid`.
async fn post(cluster: &Cluster, headers: &str, body: &str) -> String {
    let request = Request { host: "db", headers, body, ..Request::new("POST /events/shop%2Fpaid") };
    request.fetch(cluster.http_address(1)).await.expect("the node answers").to_string()
}

/// How many events were appended, and how many were duplicates.
fn counts(response: &str) -> [u32; 2] {
    assert!(response.starts_with("HTTP/1.1 204"), "{response}");
    ["quorate-appended: ", "quorate-duplicates: "].map(|name| {
        let value = response.lines().find_map(|line| line.strip_prefix(name)?.parse().ok());
        value.expect("the response has both headers")
    })
}

async fn exported(cli: &Cli, stream: &str) -> Vec<Value> {
    let ended = cli.run(&["events", "export", "--format", "cloudevents", "-", stream]).await;
    ended.stdout.lines().map(|line| serde_json::from_str(line).expect("it is JSON")).collect()
}

#[tokio::test]
async fn a_mistake_in_the_path_creates_no_stream_but_an_existing_one_keeps_its_name() {
    let cluster = Cluster::builder(1).http().start().await;
    let post = async |path: &str| {
        let line = format!("POST /events/{path}");
        let request = Request { host: "db", headers: BINARY, ..Request::new(&line) };
        request.fetch(cluster.http_address(1)).await.expect("the node answers").to_string()
    };
    for path in ["a/e/", "/a/e", "a//e", "a/e%2F", "a/e%20", "a/e%0D", "a/./e", "a/e.", "a/b/../e"]
    {
        let response = post(path).await;
        assert!(response[9..].starts_with("400"), "{path}: {response}");
        assert!(response.contains("post to /events/a/e\""), "{path}: {response}");
    }
    let events = vec![Event { r#type: "Paid".into(), ..Event::default() }];
    let old = AppendRequest { stream: "a/e/".into(), events, ..AppendRequest::default() };
    cluster.client().events().append(old).await.unwrap();
    assert_eq!(counts(&post("a/e/").await), [1, 0]);
    assert_eq!(counts(&post("a/e%2F").await), [0, 1]);
    assert_eq!(counts(&post("a/e").await), [1, 0]);
}

#[tokio::test]
async fn each_event_is_stored_once_in_any_mode_and_nothing_of_a_malformed_batch() {
    let cluster = Cluster::builder(1).http().start().await;
    let binary = format!("{BINARY}ce-subject: \"a\\\"%E2%82%AC\"\r\nContent-Type: text/plain\r\n");
    assert_eq!(counts(&post(&cluster, &binary, "hello").await), [1, 0]);
    assert_eq!(counts(&post(&cluster, STRUCTURED, &event(1).to_string()).await), [0, 1]);
    assert_eq!(counts(&post(&cluster, BATCH, &batch([2, 1, 3, 2])).await), [2, 2]);
    assert_eq!(counts(&post(&cluster, BATCH, &batch([2, 3])).await), [0, 2]);
    assert_eq!(counts(&post(&cluster, BATCH, &batch([3, 2])).await), [0, 2]);
    assert_eq!(counts(&post(&cluster, BATCH, "[]").await), [0, 0]);

    let malformed = batch([4, 5]).replace("\"5\"", "\"\"");
    let twice = format!("{BINARY}ce-id: 2\r\n");
    let long = batch([1, 4]).replace("Paid", &"P".repeat(300));
    for (headers, body, status, text) in [
        (BATCH, &*malformed, "400", r#""attribute":"id","index":"1""#),
        (BATCH, &*long, "400", "`type`"),
        (&*twice, "", "400", r#""attribute":"id""#),
        ("", "{}", "400", r#""attribute":"specversion""#),
        ("Content-Type: application/json\r\n", "{}", "400", "send the headers ce-*, or"),
        ("Content-Type: application/cloudevents+avro\r\n", "", "415", "avro"),
    ] {
        let response = post(&cluster, headers, body).await;
        assert!(response[9..].starts_with(status) && response.contains(text), "{response}");
    }
    let cli = Cli::of(&cluster);
    let events = exported(&cli, "shop/paid").await;
    assert_eq!(
        Value::from_iter(events.iter().map(|event| event["id"].clone())),
        json!(["1", "2", "3"])
    );
    assert_eq!(json!([events[0]["subject"], events[0]["data"]]), json!(["a\"€", "hello"]));

    let overlapping = Vec::from_iter((0..6).map(|n| batch(n * 20..n * 20 + 100)));
    let responses = join_all(overlapping.iter().map(|body| post(&cluster, BATCH, body))).await;
    assert_eq!(responses.iter().map(|response| counts(response)[0]).sum::<u32>(), 197);
    assert_eq!(exported(&cli, "shop/paid").await.len(), 200);
}

#[tokio::test]
async fn a_source_keeps_its_own_escapes_and_other_headers_must_decode_to_utf8() {
    let cluster = Cluster::builder(1).http().start().await;
    for source in ["/a%20b", "/caf%C3%A9", "/caf%E9"] {
        let binary = BINARY.replace("/shop", source);
        assert_eq!(counts(&post(&cluster, &binary, "").await), [1, 0]);
        let structured = event(1).to_string().replace("/shop", source);
        assert_eq!(counts(&post(&cluster, STRUCTURED, &structured).await), [0, 1]);
    }
    let response = post(&cluster, &format!("{BINARY}ce-subject: 50%effective\r\n"), "").await;
    assert!(response[9..].starts_with("400") && response.contains("write % as %25"), "{response}");
}

#[tokio::test]
async fn an_export_as_cloudevents_continues_and_its_import_finds_each_event() {
    let cluster = Cluster::start(1).await;
    let (cli, folder) = (Cli::of(&cluster), tempfile::tempdir().unwrap());
    let path = folder.path().join("events.jsonl");
    let file = path.to_str().unwrap();
    let run = async |command: &[&str], input: &str| {
        let args = [&["events"][..], command, &["--format", "cloudevents"]].concat();
        cli.run_with(&args, input).await.stderr
    };
    let lines = format!("{}\n{}\n{}\n", event(1), event(2), event(1));
    assert!(run(&["import", "-"], &lines).await.contains("line 1: the event names no stream"));
    assert_eq!(run(&["import", "-", "a"], &lines).await, "imported 2 events; 1 existed already\n");
    assert!(run(&["export", file], "").await.starts_with("exported 2 events"));

    let native = r#"{"type":"T","tags":["t"],"metadata":{"Odd-Name":"x"},"data_text":"1\n"}"#;
    assert_eq!(cli.run_with(&["events", "append", "b"], native).await.code, 0);
    let complete = fs::read_to_string(&path).unwrap();
    fs::write(&path, format!("{complete}{}", &complete[..30])).unwrap();
    assert!(run(&["export", file], "").await.starts_with("exported 1 events"));
    assert!(cli.fails(&["events", "export", file], 1).await.contains("does not end with"));
    assert_eq!(run(&["import", file], "").await, "imported 0 events; 3 existed already\n");
    assert!(cli.fails(&["events", "import", file], 1).await.contains("pass --format cloudevents"));
    let export = cli.run_with(&["events", "export", "-"], "").await.stdout;
    assert!(run(&["import", "-"], &export).await.contains("a native export; omit --format"));
    assert_eq!(run(&["import", file, "c"], "").await, "imported 3 events; 0 existed already\n");
}
