//! Tests of `quorate kv import`, with the etcd port of another cluster as the source.

use std::{
    ffi::OsStr,
    process::{Output, Stdio},
    time::Duration,
};

use bytes::Bytes;
use quorate::{
    client::{Client, Put, Range, Reason, Revision, Txn, Watch},
    pb::{
        kv::v1::CompactRequest,
        session::v1::{CloseSessionRequest, ListRequest, OpenSessionRequest},
    },
    testing::Cluster,
};
use serde_json::{Value, json};
use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream},
    process::Command,
    time::timeout,
};

use crate::{LIMIT, PROGRAM, proto};

/// The leases of the source: their ids and their TTLs in seconds. The last one has no key.
const LEASES: [(i64, u64); 4] = [(-7, 600), (11, 700), (12, 800), (i64::MAX, 9_000_000_000)];

/// The queue of a lock: its keys and their leases. The order is neither that of the names nor that
/// of the leases.
const QUEUE: [(&str, i64); 3] = [("lock/b", 12), ("lock/c", -7), ("lock/a", 11)];

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn an_import_copies_one_revision_with_leases_and_queues_and_reports_what_it_cannot() {
    let (source, target) =
        tokio::join!(Cluster::builder(1).etcd().tls().auth().start(), Cluster::start(1));
    fill(&source.client()).await;
    a_wrong_password_changes_nothing(&source, &target).await;
    all_is_copied_and_old_watchers_start_again(&source, &target).await;
    only_replace_deletes_keys_and_only_those_of_the_prefix(&source, &target).await;
    later_writes_and_ended_leases_are_reported(&source, &target).await;
    a_compacted_revision_is_reported(&source, &target).await;
    a_cluster_does_not_replace_its_keys_by_its_own(&source).await;
}

async fn fill(client: &Client) {
    for (lease_id, ttl) in LEASES {
        let ttl = Some(proto(Duration::from_secs(ttl)));
        let request = OpenSessionRequest { lease_id, ttl, ..Default::default() };
        client.sessions().open(request).await.expect("granted");
    }
    let kv = client.kv();
    for (key, lease) in QUEUE {
        kv.put(Put::new(key, "waits").lease(lease)).await.expect("written");
    }
    kv.put(Put::new(QUEUE[0].0, "leads").keep_session()).await.expect("written");
    for part in 0..3 {
        let put = |txn: Txn, n| txn.then(Put::new(format!("app/{part}/{n}"), format!("{n}")));
        let nested = Txn::new().then((0..100).fold(Txn::new(), put));
        kv.txn(nested).await.expect("written");
        // Together they exceed a request and a page.
        kv.set(format!("big/{part}"), vec![7; 3 << 19]).await.expect("written");
    }
    kv.set(vec![0], "").await.expect("the first key");
    kv.set(vec![255, 255], vec![0, 255]).await.expect("not text");
}

async fn a_wrong_password_changes_nothing(source: &Cluster, target: &Cluster) {
    let before = revision(target).await;
    let mut command = import(source, &target.endpoint(1), &[]);
    let output = run(command.env("ETCDCTL_PASSWORD", "guessed")).await;
    let error = expect_exit(&output, 80);
    assert!(error.contains("authentication failed") && !error.contains("guessed"), "{error}");
    assert_eq!(revision(target).await, before);
}

async fn all_is_copied_and_old_watchers_start_again(source: &Cluster, target: &Cluster) {
    let output = run(&mut import(source, &target.endpoint(1), &["-o", "json"])).await;
    assert_eq!(expect_exit(&output, 0), "", "no warning, and no progress in a pipe");
    let (old, new) = (revision(source).await, revision(target).await);
    let expected = json!({
        "keys": 308, "leases": 4, "skippedKeys": 0, "endedLeaseIds": [], "etcdChanged": false,
        "etcdRevision": old, "revision": new, "wouldBeRefused": [],
    });
    assert_eq!(serde_json::from_slice::<Value>(&output.stdout).expect("JSON"), expected);
    assert!(contents(target, "").await == contents(source, "").await);

    let client = target.client();
    let mut queue = client.kv().list("lock/").await.expect("read");
    queue.sort_by_key(|kv| kv.create_revision);
    queue.dedup_by_key(|kv| kv.create_revision);
    assert_eq!(Vec::from_iter(queue.iter().map(|kv| kv.lease_id)), QUEUE.map(|(_, lease)| lease));
    assert!(queue[0].create_revision > old);

    let sessions = client.sessions().list(ListRequest::default()).await.expect("listed").sessions;
    let seconds = |ttl: Option<prost_types::Duration>| ttl.expect("a TTL").seconds.unsigned_abs();
    let mut leases =
        Vec::from_iter(sessions.iter().map(|session| (session.lease_id, seconds(session.ttl))));
    leases.sort_unstable();
    assert_eq!(leases, LEASES);
    let listed = run(&mut quorate(&target.endpoint(1), ["session", "list"])).await;
    let listed = String::from_utf8_lossy(&listed.stdout);
    assert!(listed.contains("lease 000000000000000b"), "{listed}");

    for from in [old + 1, new - 1] {
        let watch = client.kv().watch(Watch::prefix("").from(Revision::new(from))).await;
        let ended = timeout(LIMIT, watch.expect("created").next()).await.expect("it ends");
        assert_eq!(ended.expect_err("no history").reason(), Some(Reason::Compacted));
    }
}

async fn only_replace_deletes_keys_and_only_those_of_the_prefix(
    source: &Cluster,
    target: &Cluster,
) {
    let kv = target.client().kv();
    kv.set("lock/stale", "").await.expect("written");
    kv.put(Put::new("other", "stays").lease(11)).await.expect("written");
    let before = revision(target).await;
    let output = run(&mut import(source, &target.endpoint(1), &["--prefix", "lock/"])).await;
    assert!(expect_exit(&output, 73).contains("--replace"));
    assert_eq!(revision(target).await, before);

    let flags = ["--prefix", "lock/", "--replace"];
    let output = run(&mut import(source, &target.endpoint(1), &flags)).await;
    expect_exit(&output, 0);
    assert!(output.stdout.starts_with(b"imported and verified 3 keys and 3 leases"), "{output:?}");
    assert_eq!(contents(target, "lock/").await, contents(source, "lock/").await);
    assert_eq!(contents(target, "other").await, [(Bytes::from("other"), Bytes::from("stays"), 11)]);
}

async fn later_writes_and_ended_leases_are_reported(source: &Cluster, target: &Cluster) {
    let client = source.client();
    let mut expected = contents(source, "lock/").await;
    expected.retain(|(_, _, lease)| *lease != -7);
    let output = import_during(source, target, async {
        client.kv().set("lock/late", "").await.expect("written");
        let revoke = CloseSessionRequest { lease_id: -7, ..Default::default() };
        client.sessions().close(revoke).await.expect("revoked");
    })
    .await;
    let warnings = expect_exit(&output, 0);
    assert!(warnings.contains("etcd was written to during the import"), "{warnings}");
    assert!(warnings.contains("lease -000000000000007 ended"), "{warnings}");
    assert_eq!(contents(target, "lock/").await, expected);
}

async fn a_compacted_revision_is_reported(source: &Cluster, target: &Cluster) {
    let before = revision(target).await;
    let kv = source.client().kv();
    let output = import_during(source, target, async {
        let revision = kv.set("lock/later", "").await.expect("written").value();
        kv.compact(CompactRequest { revision, ..Default::default() }).await.expect("compacted");
    })
    .await;
    assert!(expect_exit(&output, 75).contains("stop what compacts it"));
    assert_eq!(revision(target).await, before);
}

async fn a_cluster_does_not_replace_its_keys_by_its_own(source: &Cluster) {
    let before = (contents(source, "lock/").await, revision(source).await);
    let mut command = import(source, &source.endpoint(1), &["--prefix", "lock/", "--replace"]);
    command.arg("--tls-ca").arg(source.ca_file()).arg("--token-file").arg(source.token_file());
    assert!(expect_exit(&run(&mut command).await, 2).contains("names this cluster"));
    assert_eq!((contents(source, "lock/").await, revision(source).await), before);
}

/// Imports `lock/` again, and runs `change` after the revision was chosen: the command first
/// connects to the target then, and a proxy holds that connection.
async fn import_during(
    source: &Cluster,
    target: &Cluster,
    change: impl Future<Output = ()>,
) -> Output {
    let proxy = TcpListener::bind("127.0.0.1:0").await.expect("loopback has ports");
    let address = proxy.local_addr().expect("it is bound").to_string();
    let mut command = import(source, &address, &["--prefix", "lock/", "--replace"]);
    let mut change = Some(change);
    let forward = async {
        loop {
            let (mut caller, _) = proxy.accept().await.expect("a connection");
            if let Some(change) = change.take() {
                change.await;
            }
            let mut node = TcpStream::connect(target.endpoint(1)).await.expect("it listens");
            tokio::spawn(async move { copy_bidirectional(&mut caller, &mut node).await });
        }
    };
    tokio::select! {
        output = run(&mut command) => output,
        never = forward => never,
    }
}

/// An import as the source's administrator. No server listens at its first endpoint.
fn import(source: &Cluster, target: &str, flags: &[&str]) -> Command {
    let endpoints = format!("https://127.0.0.1:1,https://{}", source.etcd_address(1));
    let token = std::fs::read_to_string(source.token_file()).expect("it exists");
    let mut command = quorate(target, ["kv", "import", "--from-etcd", &endpoints]);
    command.args(flags).args(["--etcd-user", "admin", "--etcd-cacert"]).arg(source.ca_file());
    command.env("ETCDCTL_PASSWORD", token.trim());
    command
}

fn quorate(endpoint: &str, arguments: impl IntoIterator<Item: AsRef<OsStr>>) -> Command {
    let mut command = Command::new(PROGRAM);
    command.args(arguments).args(["--endpoints", endpoint, "--timeout", "30s"]);
    command.env_remove("QUORATE_OUTPUT").stdin(Stdio::null()).kill_on_drop(true);
    command
}

async fn run(command: &mut Command) -> Output {
    timeout(LIMIT, command.output()).await.expect("it ends").expect("it starts")
}

/// Checks the exit code, and returns standard error.
#[track_caller]
fn expect_exit(output: &Output, code: i32) -> String {
    let errors = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(code), "{errors}");
    errors
}

async fn revision(cluster: &Cluster) -> u64 {
    cluster.client().kv().range(Range::key("any")).await.expect("read").revision
}

/// The keys with a prefix, with their values and lease ids.
async fn contents(cluster: &Cluster, prefix: &str) -> Vec<(Bytes, Bytes, i64)> {
    let all = cluster.client().kv().list(prefix).await.expect("read");
    all.into_iter().map(|kv| (kv.key, kv.value, kv.lease_id)).collect()
}
