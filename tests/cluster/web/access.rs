//! What the page serves, to whom, and within which bounds.

use std::{fs, net::TcpListener, process::Stdio};

use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

use super::http::{OWN, Page};
use crate::{
    LIMIT, eventually,
    operations::up::{Up, free_base_port, refused},
};
use quorate::client::Client;

const FAULT_ROUTES: [&str; 5] = [
    "POST /api/faults",
    "DELETE /api/faults",
    "DELETE /api/faults/1",
    "GET /api/load",
    "POST /api/load",
];
const SQL: &str = "POST /api/rpc/quorate.sql.v1.SqlService/Execute";
const PUBLISH: &str = "POST /api/changes/quorate.config.v1.ConfigService/Publish";
const RANGE: &str = "POST /api/rpc/quorate.kv.v1.KvService/Range";

async fn one_node(more: &[&str]) -> (Page, Up) {
    let up =
        Up::start_with(tempfile::tempdir().expect("a folder"), &[&["--nodes=1"], more].concat())
            .await;
    (Page(up.base_port), up)
}

#[tokio::test]
async fn a_taken_base_port_starts_nothing() {
    let (dir, base) = (tempfile::tempdir().unwrap(), free_base_port());
    let _taken = eventually("the port", async || TcpListener::bind(("127.0.0.1", base)).ok()).await;
    let words = refused(dir.path(), base, &[]).await;
    assert!(words.contains(&format!("{base}, for the web page")), "{words}");
    assert!(!dir.path().join("quorate-data").exists());
}

#[tokio::test]
async fn every_asset_is_served_and_other_sites_get_nothing() {
    let (page, mut up) = one_node(&["--lab"]).await;
    up.say(&format!("Web page: http://127.0.0.1:{}", page.0)).await;
    for file in fs::read_dir("crates/lab/web/assets").unwrap().map(Result::unwrap) {
        let response = page.ask(&format!("GET /{}", file.file_name().display()), OWN, "").await;
        assert!(response.head.contains("script-src 'self';") && !response.head.contains("octet"));
        assert!(response.bytes().await == fs::read(file.path()).unwrap(), "{file:?}");
    }
    page.call("GET /../Cargo.toml", Value::Null, 404).await;
    page.call("GET /api/faults", Value::Null, 405).await;

    let others =
        ["GET /", "GET /x", "GET /api/events", "POST /api/sim/run", "OPTIONS /api/load", SQL];
    for route in FAULT_ROUTES.into_iter().chain(others).chain([PUBLISH, "POST /api/sql"]) {
        for headers in [
            "Accept: */*",
            "Host: evil.example\r\nOrigin: http://evil.example",
            "Host: localhost.evil.example",
            "Host: 127.0.0.1.evil.example",
            "Host: evil.example@localhost",
            "Host: 0.0.0.0",
            "Host: localhost\r\nOrigin: http://evil.example",
            "Host: localhost\r\nOrigin: null",
            "Host: localhost:1\r\nOrigin: http://localhost:2",
            "Host: localhost\r\nSec-Fetch-Site: same-site\r\nSec-Fetch-Dest: iframe",
        ] {
            let response = page.ask(route, headers, "").await;
            assert_eq!(response.status, 403, "{route} {headers}");
            assert!(response.head.contains("frame-ancestors 'none'"));
        }
    }
    let link = "Host: [::1]:1\r\nSec-Fetch-Site: cross-site\r\nSec-Fetch-Dest: document";
    assert_eq!(page.ask("GET /", link, "").await.status, 200);
    assert_eq!(page.ask("GET /api/events", link, "").await.status, 403);
    for form in ["Host: localhost", "Host: localhost\r\nContent-Type: text/plain;application/json"]
    {
        assert_eq!(page.ask("POST /api/load", form, r#"{"rate":1}"#).await.status, 415);
        assert_eq!(page.ask(PUBLISH, form, "{}").await.status, 415);
    }
    a_laboratory_allows_only_the_changes_of_the_page(page).await;
    assert_eq!(page.call("GET /api/load", Value::Null, 200).await["rate"], 0);
    up.end(Signal::INT).await;
}

async fn a_laboratory_allows_only_the_changes_of_the_page(page: Page) {
    let first = json!({"name": "a", "format": "FORMAT_TEXT", "author": "x", "expectedVersion": 0});
    page.call(PUBLISH, first.clone(), 200).await;
    assert!(page.call(PUBLISH, first, 409).await["outcome_unknown"].is_null());
    let get = "POST /api/rpc/quorate.config.v1.ConfigService/Get";
    assert_eq!(page.call(get, json!({"name": "a"}), 200).await["document"]["author"], "web page");
    let set_state = "discovery.v1.DiscoveryService/SetInstanceState";
    for (method, body, words) in [
        ("config.v1.ConfigService/Publish", json!({}), "expectedVersion"),
        ("config.v1.ConfigService/Rollback", json!({}), "expectedVersion"),
        ("discovery.v1.DiscoveryService/Deregister", json!({"instanceId": "a"}), "only forgets"),
        ("sql/Resume", json!({"name": "q", "sql": "DROP QUERY q"}), "unknown field"),
        (set_state, json!({"state": 2}), "only sets and ends"),
        (set_state, json!({"state": 3, "registrationId": 1}), "not for operators"),
    ] {
        let answer = page.call(&format!("POST /api/changes/quorate.{method}"), body, 400).await;
        assert!(answer.to_string().contains(words), "{answer}");
    }
    page.call("POST /api/changes/quorate.config.v1.ConfigService/Delete", json!({}), 404).await;
}

#[tokio::test]
async fn without_its_flag_the_page_of_web_changes_nothing() {
    let cluster = quorate::testing::Cluster::start(1).await;
    let page = Page(free_base_port());
    let address = format!("127.0.0.1:{}", page.0);
    let mut web = tokio::process::Command::new(crate::PROGRAM);
    web.args(["web", "--listen", &address, "--endpoints", &cluster.endpoint(1)]);
    let _web = web.stdout(Stdio::null()).stderr(Stdio::null()).kill_on_drop(true).spawn().unwrap();
    eventually("the page", async || TcpStream::connect(&address).await.ok()).await;
    let first = json!({"name": "a", "format": "FORMAT_TEXT", "expectedVersion": 0});
    assert!(page.call(PUBLISH, first, 403).await.to_string().contains("--allow-changes"));
}

#[tokio::test]
async fn the_page_of_up_has_no_faults_and_changes_nothing_through_its_reads() {
    let (page, up) = one_node(&[]).await;
    assert_eq!(page.call("GET /api/info", Value::Null, 200).await["faults"], false);
    for route in FAULT_ROUTES {
        page.call(route, Value::Null, 404).await;
    }
    let endpoint = format!("127.0.0.1:{}", page.0 + 1);
    let client = Client::builder().endpoints([endpoint]).timeout(LIMIT).build().unwrap();
    client.kv().set("a", "b").await.unwrap();
    client.sql("CREATE SOURCE s (n INT) FROM STREAM 's'").await.unwrap();

    let first = json!({"name": "a", "format": "FORMAT_TEXT", "expectedVersion": 0});
    page.call(PUBLISH, first, 200).await;
    page.call("POST /api/sql", json!({"sql": "DROP SOURCE s"}), 403).await;

    let reads = "Status List Resolve Read Range Describe Execute Get History Can";
    let reads: Vec<_> = reads.split(' ').collect();
    let pool = prost_reflect::DescriptorPool::decode(quorate_proto::DESCRIPTORS).unwrap();
    for service in pool.services() {
        for method in
            service.methods().filter(|method| !reads.iter().any(|r| method.name().starts_with(r)))
        {
            let route = format!("POST /api/rpc/{}/{}", service.full_name(), method.name());
            page.call(&route, json!({}), 404).await;
        }
    }
    for (sql, status) in [
        ("DROP SOURCE s", 403),
        ("/* SELECT */ -- SELECT\n dRoP SOURCE s", 403),
        ("CREATE VIEW v AS SELECT * FROM s", 403),
        ("CREATE QUERY q AS INSERT INTO STREAM t SELECT * FROM s", 403),
        ("INSERT INTO STREAM t SELECT * FROM s", 403),
        ("PAUSE QUERY q", 403),
        ("RESUME QUERY q", 403),
        ("SELECT * FROM s; DROP SOURCE s", 400),
        ("EXPLAIN DROP SOURCE s", 400),
        ("WITH w AS (SELECT * FROM s) INSERT INTO STREAM t SELECT * FROM w", 400),
        ("EXPLAIN INSERT INTO STREAM t SELECT * FROM s", 200),
        ("SHOW CREATE SOURCE s", 200),
        ("SELECT 'DROP' FROM s", 200),
    ] {
        page.call(SQL, json!({ "sql": sql }), status).await;
    }
    assert_eq!(client.sql_definitions(Default::default()).await.unwrap().definitions.len(), 1);
    let endless = page.call(SQL, json!({"sql": "SELECT * FROM s EMIT CHANGES"}), 200).await;
    assert_eq!(endless["truncated"], true);
    assert_eq!(endless["messages"][0]["header"]["columns"][0]["name"], "n");
    assert_eq!(page.call(RANGE, json!({"key": "YQ=="}), 200).await["kvs"][0]["value"], "Yg==");
    assert!(page.call(RANGE, json!({"kee": 1}), 400).await.to_string().contains("kee"));
    up.end(Signal::INT).await;
}

#[tokio::test]
async fn bodies_streams_and_connections_are_bounded() {
    let (page, up) = one_node(&[]).await;
    assert_eq!(page.ask(RANGE, OWN, &" ".repeat((128 << 10) + 1)).await.status, 413);
    let mut streams = Vec::new();
    for count in 1..=33 {
        let stream = page.ask("GET /api/events", OWN, "").await;
        assert_eq!(stream.status, if count <= 32 { 200 } else { 429 });
        streams.push(stream);
    }
    let connect = async || TcpStream::connect(("127.0.0.1", page.0)).await.unwrap();
    let mut idle = Vec::new();
    for _ in 0..128 {
        idle.push(connect().await);
    }
    let answer = async || {
        let (mut stream, mut start) = (connect().await, [0; 12]);
        stream.write_all(b"GET /api/events HTTP/1.0\r\nHost: localhost\r\n\r\n").await.ok()?;
        stream.read_exact(&mut start).await.ok().map(|_| start)
    };
    assert_eq!(answer().await, None, "a connection too many is closed");
    drop((streams, idle));
    eventually("free slots", async || answer().await.filter(|answer| answer.ends_with(b"200")))
        .await;
    up.end(Signal::INT).await;
}
