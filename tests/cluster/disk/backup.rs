//! A backup is taken while the cluster works, and a new cluster is founded from it. Everything is
//! there, nothing that was granted before is granted again, and no node with other data joins.

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Output, Stdio},
};

use quorate::{
    client::{Client, Reason},
    pb::{
        cluster::v1::StatusRequest,
        event::v1::{AppendRequest, Event},
        kv::v1::{PutRequest, WatchRequest},
        lock::v1::{AcquireRequest, DescribeRequest},
        session::v1::OpenSessionRequest,
    },
    testing::Cluster,
};
use serde_json::Value;
use tempfile::TempDir;
use tokio::{
    process::{Child, Command},
    time::timeout,
};

use crate::{
    LIMIT, PROGRAM,
    disk::directories::{node, refused, wipe},
    eventually,
    failures::failover::same_state,
    load::{Load, events, range},
};

const REQUEST_ID: &str = "0191d7a4-3c5e-7cc2-b1f0-6b8a5f1d2e3c";

/// Runs the command line.
async fn quorate(endpoints: &str, arguments: &[&str]) -> Output {
    let mut command = Command::new(PROGRAM);
    let command = command
        .args(arguments)
        .env("QUORATE_ENDPOINTS", endpoints)
        .env_remove("QUORATE_OUTPUT")
        .stdin(Stdio::null())
        .kill_on_drop(true);
    timeout(LIMIT, command.output()).await.expect("it ends").expect("it starts")
}

fn text(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// Saves a backup at one node; returns the output.
async fn save(cluster: &Cluster, id: u64, file: &Path) -> Value {
    let file = file.to_str().expect("text");
    let saved = quorate(&cluster.endpoint(id), &["-o", "proto-json", "backup", "save", file]).await;
    assert!(saved.status.success(), "{}", text(&saved));
    serde_json::from_slice(&saved.stdout).expect("JSON")
}

async fn verify(file: &Path) -> Output {
    let file = file.to_str().expect("text");
    quorate("127.0.0.1:1", &["-o", "proto-json", "backup", "verify", file]).await
}

pub(crate) async fn token(client: &Client, name: &str) -> u64 {
    let ttl = Some(prost_types::Duration { seconds: 600, nanos: 0 });
    let request = AcquireRequest { name: name.to_owned(), ttl, ..Default::default() };
    client.locks().acquire(request).await.expect("granted").fencing_token
}

/// Ends the wait for locks after a restore.
pub(crate) async fn release_locks(cluster: &Cluster) {
    let released =
        quorate(&cluster.endpoints().join(","), &["restore", "release", "--locks"]).await;
    assert!(released.status.success(), "{}", text(&released));
}

async fn session(client: &Client) -> u64 {
    let opened = client.sessions().open(OpenSessionRequest::default()).await;
    opened.expect("opened").session_id
}

async fn append(client: &Client) -> u64 {
    let events = vec![Event { r#type: "T".to_owned(), ..Default::default() }];
    let request = AppendRequest { stream: "mine".to_owned(), events, ..Default::default() };
    client.events().append(request).await.expect("appended").last_position
}

async fn cluster_id(cluster: &Cluster) -> String {
    let status = cluster.client().cluster().status(StatusRequest::default()).await;
    status.expect("a status").cluster_id
}

/// A put that a client may repeat after it lost the response.
async fn put_again(client: &Client) -> u64 {
    let (key, value) = ("once".into(), "1".into());
    let request_id = REQUEST_ID.to_owned();
    let request = PutRequest { key, value, request_id, ..Default::default() };
    client.kv().put(request).await.expect("put").revision
}

/// Two different backups of one cluster, and a cluster that was restored from the first.
async fn restored() -> (TempDir, [PathBuf; 2], Cluster) {
    let dir = tempfile::tempdir().expect("a directory");
    let files = ["first", "second"].map(|name| dir.path().join(name));
    let old = Cluster::processes(PROGRAM, 3).await;
    old.client().kv().set("a", "1").await.expect("written");
    save(&old, 1, &files[0]).await;
    old.client().kv().set("a", "2").await.expect("written");
    save(&old, 2, &files[1]).await;
    drop(old);
    let new = Cluster::builder(3).program(PROGRAM).restore(&files[0]).start().await;
    (dir, files, new)
}

fn flags(file: &Path) -> [&str; 3] {
    ["--bootstrap", "--restore", file.to_str().expect("text")]
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_backup_taken_under_load_founds_a_new_cluster() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("backup");
    let mut old = Cluster::processes(PROGRAM, 3).await;
    let leader = old.wait_for_leader().await;
    let follower = old.ids().into_iter().find(|id| *id != leader).expect("three nodes");
    let client = old.client();
    for key in 0..50 {
        client.kv().set(format!("before/{key}"), "x".repeat(20_000)).await.expect("written");
        append(&client).await;
    }
    let once = put_again(&client).await;
    let held = token(&client, "held").await;
    let old_id = cluster_id(&old).await;

    let mut load = Load::start(&old, 4);
    load.progress(20).await;
    let summary = save(&old, follower, &file).await;
    load.progress(20).await;
    load.stop().await;
    let verified = verify(&file).await;
    assert!(verified.status.success(), "{}", text(&verified));
    let verified: Value = serde_json::from_slice(&verified.stdout).expect("JSON");
    assert_eq!(verified, summary, "saved and verified are one");
    assert_eq!(summary["header"]["clusterId"], old_id);

    // The old cluster continues for a while before it is lost.
    let last_token = token(&client, "later").await;
    let last_session = session(&client).await;
    let last_revision = client.kv().set("after", "1").await.expect("written").value();
    drop(old);

    let new = Cluster::builder(3).program(PROGRAM).restore(&file).start().await;
    let client = new.client();
    assert_ne!(cluster_id(&new).await, old_id);
    assert_eq!(range(&client, b"before/").await.len(), 50);
    assert_eq!(events(&client, "mine").await.len(), 50);
    let keys: u64 = summary["keys"].as_str().expect("a number").parse().expect("a number");
    let under_load = range(&client, b"load/").await.len() as u64;
    assert!(under_load > 10, "written while it was saved or just before");
    assert_eq!(50 + 1 + under_load, keys, "as many as were counted");
    assert!(client.kv().get("after").await.expect("read").is_none(), "written after the backup");

    let position: u64 = summary["header"]["position"].as_str().expect("text").parse().expect("one");
    assert_eq!(append(&client).await, position + 1, "positions have no gap");
    let endpoint = new.endpoint(1);
    let tried = quorate(&endpoint, &["lock", "acquire", "later", "--wait", "0s"]).await;
    assert!(text(&tried).contains("grants no lock for another"), "{}", text(&tried));
    let status = quorate(&endpoint, &["restore", "status"]).await;
    assert!(String::from_utf8_lossy(&status.stdout).contains("backup's holders is 600s"));
    release_locks(&new).await;
    let far = 1 << 40;
    assert!(token(&client, "later").await > last_token + far, "the old cluster granted it later");
    assert!(session(&client).await > last_session + far);
    assert!(client.kv().set("after", "2").await.expect("written").value() > last_revision + far);
    assert_eq!(put_again(&client).await, once, "a retry is answered as the first time");
    let describe = DescribeRequest { name: "held".to_owned(), ..Default::default() };
    let lock = client.locks().describe(describe).await.expect("described").lock.expect("a lock");
    assert_eq!(lock.holder.expect("held").fencing_token, held, "its holder may continue");

    for start_revision in [1, last_revision + 1, last_revision + 1_000] {
        let request = WatchRequest { key: "a".into(), start_revision, ..Default::default() };
        let mut refused = client.kv().watch(request).await.expect("from a revision");
        let refused = refused.next().await.expect_err("history is gone");
        assert_eq!(refused.reason(), Some(Reason::Compacted), "from {start_revision}");
    }
    same_state(&new).await;
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_restored_cluster_lives_on_through_crashes_and_catches_up() {
    let (_dir, _files, mut new) = restored().await;
    let leader = new.wait_for_leader().await;
    release_locks(&new).await;
    new.kill(leader).await;
    let before = token(&new.client(), "l").await;
    for id in new.ids() {
        new.kill(id).await;
    }
    for id in new.ids() {
        new.restart(id).await;
    }
    new.wait_until_ready().await;
    let value = new.client().kv().get("a").await.expect("read").expect("there").value;
    assert_eq!(value, "1");
    assert!(token(&new.client(), "m").await > before);
    same_state(&new).await;
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn founding_nodes_with_different_files_refuse_each_other() {
    let (dir, [first, second], mut old) = restored().await;
    // Only its addresses are needed.
    for id in old.ids() {
        old.kill(id).await;
    }
    let data = |id: u64| dir.path().join(format!("node-{id}"));
    let mut nodes: Vec<Child> = Vec::new();
    for id in [1, 2] {
        nodes.push(node(&old, id, id, &data(id), &flags(&first)).spawn().expect("it starts"));
    }
    let words = refused(&old, 3, &data(3), &flags(&second)).await;
    assert!(words.contains("from another one"), "{words}");
    assert!(words.contains("the same --restore file"), "{words}");
    let other = [&flags(&first)[..], &["--restore-lock-wait", "5s"]].concat();
    let words = refused(&old, 3, &data(6), &other).await;
    assert!(words.contains("the same restore_lock_wait and restore_revision_min"), "{words}");
    // A node that starts empty is rejected too.
    let words = refused(&old, 3, &data(4), &["--bootstrap"]).await;
    assert!(words.contains("node 3 was not"), "{words}");
    nodes.push(node(&old, 3, 3, &data(5), &flags(&first)).spawn().expect("it starts"));
    eventually("the third to be there", async || {
        crate::page(old.admin_address(3), "/readyz").filter(|(code, _)| *code == 200)
    })
    .await;
    let client = Client::builder().endpoints([old.endpoint(1)]).build().expect("well formed");
    client.kv().set("b", "1").await.expect("the cluster is founded");
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_used_directory_is_not_restored_over_and_a_restored_one_continues() {
    let (_dir, [first, second], mut new) = restored().await;
    let plain = Cluster::processes(PROGRAM, 1).await;
    let elsewhere = plain.data_dir(1).to_owned();
    let mut plain = plain;
    plain.kill(1).await;
    let words = refused(&plain, 1, &elsewhere, &flags(&first)).await;
    assert!(words.contains("was used before"), "{words}");
    assert!(words.contains("remove --restore"), "{words}");

    new.kill(2).await;
    let own = new.data_dir(2).to_owned();
    let words = refused(&new, 2, &own, &flags(&second)).await;
    assert!(words.contains("was restored from backup"), "{words}");
    // A service manager repeats the same command, whether the file still exists or not.
    for gone in [false, true] {
        if gone {
            fs::remove_file(&first).expect("it was there");
        }
        let mut again = node(&new, 2, 2, &own, &flags(&first)).spawn().expect("it starts");
        eventually("the node to be back", async || {
            crate::page(new.admin_address(2), "/readyz").filter(|(code, _)| *code == 200)
        })
        .await;
        again.kill().await.expect("it ran");
    }
    // Its disk is registered by now, so after a wipe it may not found the cluster again.
    wipe(&own);
    let words = refused(&new, 2, &own, &flags(&second)).await;
    assert!(words.contains("a cluster is running at"), "{words}");
    new.client().kv().set("c", "1").await.expect("two of three continue");
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn what_cannot_be_restored_is_refused_in_one_line() {
    let (dir, [first, _], mut new) = restored().await;
    new.stop_all().await;
    let fresh = || dir.path().join("fresh");
    let bad = dir.path().join("bad");
    let mut bytes = fs::read(&first).expect("it is there");
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&bad, &bytes).expect("written");
    let words = refused(&new, 1, &fresh(), &flags(&bad)).await;
    assert!(words.contains("is not a complete backup: at byte"), "{words}");
    let words = refused(&new, 1, &fresh(), &flags(&dir.path().join("nowhere"))).await;
    assert!(words.contains("nowhere: No such file"), "{words}");

    let damaged = verify(&bad).await;
    assert_eq!(damaged.status.code(), Some(1));
    assert!(text(&damaged).contains("at byte") && damaged.stdout.is_empty(), "{}", text(&damaged));
    assert_eq!(text(&damaged).lines().count(), 1, "{}", text(&damaged));
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_file_that_exists_is_left_alone_unless_it_is_meant() {
    let (dir, [first, _], new) = restored().await;
    let (file, endpoint) = (first.to_str().expect("text"), new.endpoint(1));
    let before = fs::read(&first).expect("it is there");
    let taken = quorate(&endpoint, &["backup", "save", file]).await;
    assert_eq!(taken.status.code(), Some(1));
    assert!(text(&taken).contains("exists already") && text(&taken).contains("--force"));
    assert_eq!(fs::read(&first).expect("it is there"), before);
    let meant = quorate(&endpoint, &["backup", "save", file, "--force"]).await;
    assert!(meant.status.success(), "{}", text(&meant));
    assert_ne!(fs::read(&first).expect("it is there"), before);
    let names = fs::read_dir(dir.path()).expect("a directory").count();
    assert_eq!(names, 2, "nothing is left beside the files");

    let nowhere = dir.path().join("x");
    let nowhere = nowhere.to_str().expect("text");
    let save = ["--timeout", "200ms", "backup", "save", nowhere];
    let unreachable = quorate("127.0.0.1:1", &save).await;
    assert!(matches!(unreachable.status.code(), Some(78 | 68)), "{}", text(&unreachable));
    assert!(!Path::new(nowhere).exists());
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_node_that_is_cut_off_can_still_be_saved() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("last");
    let file = file.to_str().expect("text");
    let mut cluster = Cluster::processes(PROGRAM, 3).await;
    let written = cluster.client().kv().set("a", "1").await.expect("written").value();
    eventually("node 3 to have it", async || {
        let local = StatusRequest { local: true };
        let status = cluster.client_at(3).cluster().status(local).await.ok()?;
        (status.nodes[0].revision >= written).then_some(())
    })
    .await;
    cluster.kill(1).await;
    cluster.kill(2).await;
    let endpoint = cluster.endpoint(3);
    let save = ["--timeout", "2s", "backup", "save", file];
    let refused = quorate(&endpoint, &save).await;
    assert!(!refused.status.success(), "it may not be the newest");
    let saved = quorate(&endpoint, &[&save[..], &["--stale"]].concat()).await;
    assert!(saved.status.success(), "{}", text(&saved));
    assert!(text(&saved).contains("--data-dir DIR --until last"), "{}", text(&saved));
    let alone = Cluster::builder(1).program(PROGRAM).restore(file).start().await;
    assert!(alone.client().kv().get("a").await.expect("read").is_some());
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn neither_a_subscription_nor_an_export_continues_after_a_restore() {
    let dir = tempfile::tempdir().expect("a directory");
    let (backup, file) = (dir.path().join("backup"), dir.path().join("events.jsonl"));
    let export = ["events", "export", file.to_str().expect("text"), "--type", "None"];
    let old = Cluster::processes(PROGRAM, 1).await;
    append(&old.client()).await;
    save(&old, 1, &backup).await;
    append(&old.client()).await;
    assert!(quorate(&old.endpoint(1), &export).await.status.success());

    let new = Cluster::builder(1).program(PROGRAM).restore(&backup).start().await;
    for _ in 0..3 {
        append(&new.client()).await;
    }
    let refused = quorate(&new.endpoint(1), &export).await;
    assert!(text(&refused).contains("another cluster"), "{}", text(&refused));

    // The client resumes at the second endpoint.
    let client = Client::builder().endpoints([old.endpoint(1), new.endpoint(1)]);
    let client = client.policy(quorate::client::balance::PickFirst).build().expect("it is valid");
    let request = quorate::pb::event::v1::SubscribeRequest::default();
    let mut subscription = client.events().subscribe(request).await.expect("it needs no call");
    let first = subscription.next().await.expect("it begins").expect("it has no end");
    // Either cluster may have answered.
    drop(if first.events.len() == 2 { old } else { new });
    let end = async {
        loop {
            match subscription.next().await {
                Ok(response) => assert!(response.expect("it has no end").events.is_empty()),
                Err(error) => return error,
            }
        }
    };
    assert_eq!(timeout(LIMIT, end).await.expect("it ends").reason_name(), "WRONG_IDENTITY");
}
