//! What a node records of its callers: their addresses in audit events, and failed logins in its log.

use std::net::Ipv4Addr;

use quorate::{
    pb::kv::v1::{DeleteRangeRequest, PutRequest},
    testing::Cluster,
};
use quorate_etcd_proto::etcdserverpb::AuthenticateRequest;
use quorate_net::Token;
use serde_json::Value;
use tokio::process::Command;

use super::{
    http2::{DEFAULT_WINDOW, Http2},
    listeners::{Listener, http_call, kafka_call, kafka_login, kafka_request},
    target::{Target, must},
};
use crate::{CALM, PROGRAM, eventually};

fn host(number: u8) -> Ipv4Addr {
    Ipv4Addr::new(127, 2, 0, number)
}

/// Waits for a line of the log with all these words.
async fn logged(target: &Target, words: &[&str]) {
    let has_all = |line: &str| words.iter().all(|word| line.contains(word));
    let is_logged = async || target.cluster.log(1).lines().any(has_all).then_some(());
    eventually(&format!("a line with {words:?}"), is_logged).await;
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn an_audit_event_has_the_callers_address_through_each_protocol_and_a_follower() {
    let mut target = Target::start(Cluster::builder(2).auth().settings(CALM)).await;
    let follower = 3 - target.cluster.wait_for_leader().await;
    target.listeners = target.listeners_of(follower);
    let (token, port) = (Some(&target.admin), |name| &target.listener(name).port);
    // Both APIs number these fields alike.
    let delete =
        DeleteRangeRequest { key: "a".into(), range_end: "b".into(), ..Default::default() };
    let calls = async {
        let mut writer = target.connect(host(9)).await?;
        let put = PutRequest { key: "a".into(), ..Default::default() };
        for (name, path, number) in [
            ("client", "/quorate.kv.v1.KvService/DeleteRange", 1),
            ("etcd, HTTP/2", "/etcdserverpb.KV/DeleteRange", 2),
        ] {
            writer.call("/quorate.kv.v1.KvService/Put", token, &put).await?;
            let socket = port(name).connect(host(number)).await?;
            Http2::new(socket, DEFAULT_WINDOW).call(path, token, &delete).await?;
        }
        writer.call("/quorate.kv.v1.KvService/Put", token, &put).await?;
        let txn = r#"{"success":[{"request_delete_range":{"key":"YQ==","range_end":"Yg=="}}]}"#;
        let mut socket = port("etcd, HTTP/1.1").connect(host(3)).await?;
        http_call(&mut socket, "POST /v3/kv/txn", token, txn).await?;
        let mut socket = port("kafka").connect(host(4)).await?;
        kafka_login(&mut socket, "admin", &target.admin).await?;
        let topic = b"\0\0\0\x01\0\x01t\0\0\0\x01\0\x01\0\0\0\0\0\0\0\0\0\0\x75\x30\0";
        kafka_call(&mut socket, &kafka_request(19, 2, topic)).await?;
        kafka_call(&mut socket, &kafka_request(20, 1, b"\0\0\0\x01\0\x01t\0\0\x75\x30")).await
    };
    must("a call", calls).await;

    let mut read = Command::new(PROGRAM);
    read.args(["events", "read", "$audit", "--endpoints", &target.cluster.endpoint(1)]);
    read.env("QUORATE_TIMEOUT", "30s");
    let output = read.env("QUORATE_TOKEN", target.admin.expose()).output().await.unwrap();
    let events = String::from_utf8(output.stdout).unwrap();
    let found = Vec::from_iter(events.lines().skip(events.lines().count() - 4).map(|line| {
        let data = &serde_json::from_str::<Value>(line).unwrap()["data"];
        format!(
            "{} {}",
            data["action"].as_str().expect(line),
            data["address"].as_str().expect(line)
        )
    }));
    let last = [
        "DeleteRange 127.2.0.1",
        "DeleteRange 127.2.0.2",
        "DeleteRange 127.2.0.3",
        "DeleteTopic 127.2.0.4",
    ];
    assert_eq!(found, last);
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn each_listener_logs_a_wrong_credential_with_its_address_also_during_a_flood() {
    let target = Target::start(Cluster::builder(1).auth()).await;
    let (wrong, etcd) = (Token::generate(), &target.listener("etcd, HTTP/2").port);
    let log_in = async |from, name: &str| {
        let request = AuthenticateRequest { name: name.into(), password: wrong.expose().into() };
        let mut client = Http2::new(etcd.connect(from).await.unwrap(), DEFAULT_WINDOW);
        client.call("/etcdserverpb.Auth/Authenticate", None, &request).await.unwrap_err();
    };
    for number in 0..300 {
        log_in(host(100), &format!("guess-{number}")).await;
    }
    log_in(host(101), "shop/web").await;
    logged(&target, &["login failed", "user=\"shop/web\"", "from=127.2.0.101 "]).await;
    log_in(host(102), target.admin.expose()).await;
    logged(&target, &["login failed", "from=127.2.0.102 "]).await;

    // These visits present no credential.
    let is_open = |listener: &&Listener| {
        ["peer", "admin, HTTP/2", "http, HTTP/2", "dns"].contains(&listener.name)
    };
    for (listener, number) in target.listeners.iter().filter(|listener| !is_open(listener)).zip(1..)
    {
        listener.visit(host(number), &wrong).await.expect_err(listener.name);
        let user = if listener.name == "kafka" { "user=\"admin\"" } else { "user=" };
        logged(&target, &[user, &format!("from={} ", host(number))]).await;
    }
    let put = PutRequest { key: "bank/a".into(), ..Default::default() };
    let mut client = target.connect(host(103)).await.unwrap();
    client.call("/quorate.kv.v1.KvService/Put", Some(&target.tenant), &put).await.unwrap_err();
    logged(&target, &["call denied", "user=\"shop/web\"", "from=127.2.0.103 "]).await;

    logged(&target, &["further denials were not logged", "suppressed="]).await;
    let log = target.cluster.log(1);
    assert!(log.matches("guess-").count() < 300 && !log.contains("qt_"), "{log}");
}
