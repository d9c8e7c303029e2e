//! The scenarios of `clients/scenarios.md` for a client under its own load, behind a proxy and in an application.

use std::{net::TcpListener, process::Stdio, time::Duration};

use futures_util::future::join_all;
use quorate::{
    client::{Client, Reason, Watch},
    pb::{
        REASON_KEY,
        auth::v1::CreateNamespaceRequest,
        group::v1::{self as group, Group},
        lock::v1::{BreakRequest, DescribeRequest, ReleaseRequest},
    },
    testing::Cluster,
};
use tokio::{
    process::Command,
    time::{sleep, timeout},
};

use crate::{LIMIT, PROGRAM, eventually, limits::shares, raw_grpc::Node, settled};

/// The owners that wait for a lock, in their order.
async fn waiters(client: &Client, name: &str) -> Vec<String> {
    let request = DescribeRequest { name: name.into(), ..Default::default() };
    let lock = client.locks().describe(request).await.expect("it is described").lock;
    lock.unwrap_or_default().waiters.into_iter().map(|waiter| waiter.owner).collect()
}

async fn await_waiters(client: &Client, name: &str, count: usize) {
    eventually("the waiters", async || (waiters(client, name).await.len() == count).then_some(()))
        .await;
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_lock_is_renewed_beside_a_burst_of_puts_and_unread_streams() {
    let cluster = Cluster::processes(PROGRAM, 1).await;
    let client = cluster.client().with_timeout(4 * LIMIT);
    let kv = client.kv();
    let guard = client.locks().lock("lock").ttl(Duration::from_secs(12)).await.expect("it is free");
    let mut unread = Vec::new();
    for _ in 0..6 {
        unread.push(kv.watch(Watch::key("large")).await.expect("it is opened"));
    }
    // Together, the watches get more than the window of a connection.
    for _ in 0..4 {
        kv.set("large", vec![7; 600_000]).await.expect("it is written");
    }
    let claimed = guard.valid_until();
    for put in join_all((0..5_000).map(|_| kv.set("small", ""))).await {
        put.expect("it has waited");
    }
    eventually("a renewal", async || (guard.valid_until() > claimed).then_some(())).await;
    guard.release().await.expect("it was held");
}

#[tokio::test]
async fn of_the_locks_in_one_session_only_a_broken_one_is_lost() {
    let cluster = Cluster::processes(PROGRAM, 1).await;
    let client = cluster.client();
    let session = client.sessions().start().ttl(Duration::from_secs(9)).await.expect("it opens");
    let lock = |name| client.locks().lock(name).session(session.id());
    let broken = lock("broken").await.expect("it is free");
    let kept = lock("kept").await.expect("it is free");
    let second = lock("kept").await.expect_err("the session has it");
    assert_eq!(second.reason(), Some(Reason::LockHeld));
    let request =
        BreakRequest { name: "broken".into(), reason: "test".into(), ..Default::default() };
    client.locks().break_lock(request).await.expect("it is held");
    let loss = timeout(LIMIT, broken.lost()).await.expect("a renewal finds it");
    assert!(loss.to_string().contains("is not held with token"), "{loss}");
    kept.release().await.expect("it was held");
    assert!(session.is_alive());
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn watches_and_waiters_outlast_the_timeouts_and_limits_of_proxies() {
    if !crate::skip::installed("nginx") || !crate::skip::installed("haproxy") {
        return;
    }
    let cluster = settled().await;
    let direct = cluster.client();
    for kind in ["nginx", "haproxy"] {
        let folder = tempfile::tempdir().expect("a folder");
        let address =
            TcpListener::bind("127.0.0.1:0").and_then(|free| free.local_addr()).expect("a port");
        let mut command = Command::new("bash");
        command.args([concat!(env!("CARGO_MANIFEST_DIR"), "/clients/proxy"), kind]);
        command.arg(folder.path()).arg(address.port().to_string()).args(cluster.endpoints());
        let _proxy = command.stderr(Stdio::null()).kill_on_drop(true).spawn().expect("it starts");
        let builder = Client::builder().endpoints([address.to_string()]).discover(false);
        let client = builder.timeout(LIMIT).build().expect("it is valid");

        let held =
            client.locks().lock(kind).ttl(Duration::from_secs(18)).await.expect("it is free");
        let first = tokio::spawn(client.locks().lock(kind).owner("first").acquire());
        await_waiters(&direct, kind, 1).await;
        let later = tokio::spawn(direct.locks().lock(kind).owner("later").acquire());
        await_waiters(&direct, kind, 2).await;
        let mut watches = Vec::new();
        for _ in 0..250 {
            let mut watch = client.kv().watch(Watch::key(kind)).await.expect("it is opened");
            watches.push(tokio::spawn(async move {
                while watch
                    .next()
                    .await
                    .expect("it resumes")
                    .expect("it is endless")
                    .events
                    .is_empty()
                {}
            }));
        }
        // The proxy cuts each stream and the waiting call three times.
        sleep(Duration::from_secs(7)).await;
        assert_eq!(waiters(&client, kind).await, ["first", "later"], "{kind}");
        client.kv().set(kind, "").await.expect("no watch blocks it");
        for watch in timeout(LIMIT, join_all(watches)).await.expect("each sees the change") {
            watch.expect("it has not failed");
        }
        held.release().await.expect("it was held");
        let granted = timeout(LIMIT, first).await.expect("it is next").expect("no panic");
        assert!(granted.expect("it is granted").is_held() && !later.is_finished());
        later.abort();
    }
}

#[tokio::test]
async fn a_dropped_waiter_leaves_the_queue_although_its_session_lasts() {
    let cluster = Cluster::processes(PROGRAM, 1).await;
    let client = cluster.client();
    let session = client.sessions().start().await.expect("it opens");
    let _held = client.locks().lock("lock").await.expect("it is free");
    let waiter = tokio::spawn(client.locks().lock("lock").session(session.id()).acquire());
    await_waiters(&client, "lock", 1).await;
    waiter.abort();
    waiter.await.expect_err("it was dropped");
    client.locks().withdrawn("lock").await;
    assert_eq!(waiters(&client, "lock").await, [""; 0]);
}

#[tokio::test]
async fn a_program_with_the_variables_of_a_cluster_reaches_it() {
    let cluster = Cluster::builder(1).program(PROGRAM).tls().auth().start().await;
    let put =
        Command::new(PROGRAM).args(["kv", "put", "k", "v"]).envs(cluster.env()).output().await;
    assert!(put.expect("it runs").status.success());
    assert!(cluster.client().kv().get("k").await.expect("it is read").is_some());
}

#[tokio::test]
async fn a_group_is_declared_again_with_other_settings_but_not_on_another_stream() {
    let cluster = Cluster::processes(PROGRAM, 1).await;
    let groups = cluster.client().groups();
    let declare = async |stream: &str, max_attempts| {
        let group =
            Group { name: "g".into(), stream: stream.into(), max_attempts, ..Default::default() };
        groups.declare(group).await
    };
    for max_attempts in [3, 3, 5] {
        declare("orders", max_attempts).await.expect("it is declared");
    }
    let refused = declare("others", 7).await.expect_err("it has another stream");
    assert_eq!(refused.reason(), Some(Reason::GroupExists));
    let request = group::DescribeRequest { group: "g".into(), ..Default::default() };
    let progress = groups.describe(request).await.expect("it exists").progress;
    assert_eq!(progress.and_then(|progress| progress.group).expect("settings").max_attempts, 5);
}

#[tokio::test]
async fn a_refusal_has_its_reason_in_a_plain_trailer() {
    let cluster = Cluster::processes(PROGRAM, 1).await;
    let release = ReleaseRequest { name: "free".into(), fencing_token: 1, ..Default::default() };
    let status = Node::of(&cluster, 1).await.lock.release(release).await.expect_err("it is free");
    assert_eq!(status.metadata().get(REASON_KEY).expect("a reason"), "WRONG_FENCING_TOKEN");
}

#[tokio::test]
async fn a_tenant_learns_the_name_that_it_may_use() {
    let cluster = Cluster::builder(1).program(PROGRAM).auth().start().await;
    let namespace = CreateNamespaceRequest { name: "shop".into(), ..Default::default() };
    cluster.client().auth().create_namespace(namespace).await.expect("a namespace");
    for (role, is_named) in [("shop/writer", true), ("shop/reader", false)] {
        let client = shares::client(&cluster, &shares::user(&cluster, role, &[role]).await);
        let refused = client.locks().lock("billing").await.expect_err("it has no prefix");
        assert_eq!(refused.message().contains(r#"use "shop/billing""#), is_named, "{refused}");
    }
}
