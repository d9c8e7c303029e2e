//! A disk or an index that fills up: the node first refuses what needs space; the rest continues to work.

use std::{fs::File, path::PathBuf, process};

use quorate::{
    client::{Client, Put, Reason, Txn},
    pb::{
        cluster::v1::{Alarm, StatusRequest},
        discovery::v1::{DeregisterRequest, RegisterRequest},
        event::v1::{AppendRequest, Event, TrimStreamRequest, trim_stream_request::Before},
        kv::v1::{CompactRequest, DeleteRangeRequest, PutRequest, RangeRequest},
        lock::v1::{AcquireRequest, ReleaseRequest, RenewRequest},
        session::v1::OpenSessionRequest,
    },
    testing::Cluster,
};
use rustix::fs::{FallocateFlags, fallocate, statvfs};
use tonic::Code;

use crate::{PROGRAM, eventually};

const GIB: u64 = 1 << 30;

/// The disk space that other programs may use or free during the test.
const NOISE: u64 = 2 * GIB;

/// A file that fills the file system; removed after the test.
struct Ballast(PathBuf);

impl Ballast {
    /// `None` if the file system has no space for it.
    fn lay() -> Option<Self> {
        let ballast = Self(std::env::temp_dir().join(format!("quorate-ballast-{}", process::id())));
        let file = File::create(&ballast.0).expect("the temporary directory can be written");
        fallocate(&file, FallocateFlags::empty(), 0, 2 * NOISE).is_ok().then_some(ballast)
    }
}

impl Drop for Ballast {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.0);
    }
}

fn put(key: &str) -> PutRequest {
    PutRequest { key: key.to_owned().into(), value: "v".into(), ..Default::default() }
}

fn append(stream: &str) -> AppendRequest {
    let event = Event { r#type: "T".to_owned(), ..Default::default() };
    AppendRequest { stream: stream.to_owned(), events: vec![event; 3], ..Default::default() }
}

/// Puts a new key; returns the key if this is refused for lack of disk space.
async fn refused(client: &Client) -> Option<String> {
    let key = uuid::Uuid::new_v4().to_string();
    let error = client.kv().put(put(&key)).await.err()?;
    assert_eq!(
        (error.code(), error.reason()),
        (Code::ResourceExhausted, Some(Reason::NoSpace)),
        "{error}"
    );
    assert!(!error.outcome_unknown());
    for fact in ["node_id", "free_bytes", "reusable_bytes", "needed_bytes"] {
        assert!(error.fact(fact).is_some_and(|value| value.parse::<u64>().is_ok()), "{fact}");
    }
    Some(key)
}

/// The number of nodes that report a lack of disk space.
async fn alarms(client: &Client) -> usize {
    let status = client.cluster().status(StatusRequest::default()).await.expect("a status");
    let short =
        |node: &&quorate::pb::cluster::v1::NodeStatus| node.alarms.contains(&Alarm::NoSpace.into());
    status.nodes.iter().filter(short).count()
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_cluster_that_never_has_disk_space_starts_and_answers_and_takes_nothing() {
    let cluster = Cluster::builder(3)
        .program(PROGRAM)
        .settings("min_free_disk = \"1000000TiB\"")
        .start()
        .await;
    let client = cluster.client();
    eventually("the nodes to look at their disks", async || {
        (alarms(&client).await == 3).then_some(())
    })
    .await;
    let key = refused(&client).await.expect("a put is refused");
    let no_space = |error: quorate::client::Error| {
        assert_eq!(error.reason(), Some(Reason::NoSpace), "{error}")
    };
    no_space(client.events().append(append("a")).await.expect_err("an append"));
    let request = AcquireRequest { name: "l".to_owned(), ..Default::default() };
    no_space(client.locks().acquire(request).await.expect_err("an acquisition"));
    let request = RegisterRequest {
        service: "s".to_owned(),
        address: "127.0.0.1:1".to_owned(),
        ..Default::default()
    };
    no_space(client.discovery().register_instance(request).await.expect_err("a registration"));
    let request = RangeRequest { key: key.into(), ..Default::default() };
    assert_eq!(client.kv().range(request).await.expect("reads still work").count, 0);
    let request = DeleteRangeRequest { key: "none".into(), ..Default::default() };
    client.kv().delete_range(request).await.expect("deletions still work");
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_disk_that_fills_refuses_what_grows_until_there_is_space_again() {
    let free = statvfs(std::env::temp_dir()).expect("a file system");
    let free = free.f_bavail * free.f_frsize;
    if free < 4 * NOISE {
        crate::skip::because(&format!("{free} bytes are free, too few to fill"));
        return;
    }
    let settings = format!("min_free_disk = {}", free - NOISE);
    let cluster = Cluster::builder(3).program(PROGRAM).settings(settings).start().await;
    let client = cluster.client();
    client.kv().put(put("kept")).await.expect("there is room");
    client.events().append(append("a")).await.expect("there is room");
    let acquire = AcquireRequest { name: "l".to_owned(), ..Default::default() };
    let grant = client.locks().acquire(acquire).await.expect("granted");
    let register = RegisterRequest {
        service: "s".to_owned(),
        address: "127.0.0.1:1".to_owned(),
        ..Default::default()
    };
    let instance = client.discovery().register_instance(register).await.expect("registered");

    let Some(ballast) = Ballast::lay() else {
        crate::skip::because("the file system cannot be filled");
        return;
    };
    let key = eventually("writes to be refused", async || refused(&client).await).await;
    eventually("every node to report it", async || (alarms(&client).await == 3).then_some(()))
        .await;

    let token = grant.fencing_token;
    let renew = RenewRequest { name: "l".to_owned(), fencing_token: token };
    client.locks().renew(renew).await.expect("renewals still work");
    let release =
        ReleaseRequest { name: "l".to_owned(), fencing_token: token, ..Default::default() };
    client.locks().release(release).await.expect("releases still work");
    let deregister = DeregisterRequest {
        service: "s".to_owned(),
        instance_id: instance.instance_id,
        ..Default::default()
    };
    client.discovery().deregister(deregister).await.expect("deregistrations still work");
    let trim = TrimStreamRequest {
        stream: "a".to_owned(),
        before: Some(Before::BeforeVersion(3)),
        ..Default::default()
    };
    assert_eq!(client.events().trim_stream(trim).await.expect("trims still work").first_version, 3);
    let delete = DeleteRangeRequest { key: "kept".into(), ..Default::default() };
    let deleted = client.kv().delete_range(delete).await.expect("deletions still work");
    let compact = CompactRequest { revision: deleted.revision, ..Default::default() };
    client.kv().compact(compact).await.expect("compaction still works");

    drop(ballast);
    eventually("writes to be taken again", async || client.kv().put(put("after")).await.ok()).await;
    eventually("every node to be well", async || (alarms(&client).await == 0).then_some(())).await;
    let request = RangeRequest { key: key.into(), ..Default::default() };
    assert_eq!(
        client.kv().range(request).await.expect("read").count,
        0,
        "no refused put came later"
    );
    client.sessions().open(OpenSessionRequest::default()).await.expect("sessions open again");
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_full_index_refuses_only_new_keys_until_some_are_deleted() {
    let cluster =
        Cluster::builder(1).program(PROGRAM).settings("index_memory = '1MiB'").start().await;
    let (client, long) = (cluster.client(), |number| format!("{number:05}{:500}", ""));
    let puts = client.kv().put_stream();
    for number in 0..3_000 {
        // The limit may end the stream.
        let _sent = puts.send(long(number), "v").await;
    }
    let _ended = puts.finish().await;
    let refused = async || client.kv().put(put(&uuid::Uuid::new_v4().to_string())).await.err();
    let error = eventually("the limit", refused).await;
    assert_eq!((error.reason(), error.fact("limit")), (Some(Reason::NoSpace), Some("1048576")));
    assert!(error.to_string().contains("--index-memory") && !error.outcome_unknown(), "{error}");
    let status = client.cluster().status(StatusRequest::default()).await.expect("a status");
    assert_eq!(status.nodes[0].alarms, [i32::from(Alarm::IndexFull)]);
    let error =
        client.kv().txn(Txn::new().then(Put::new("new", "v"))).await.expect_err("a new key");
    assert_eq!(error.reason(), Some(Reason::NoSpace));
    let puts = client.kv().put_stream();
    puts.send("new", "v").await.expect("it is queued");
    assert_eq!(puts.finish().await.expect_err("a new key").reason(), Some(Reason::NoSpace));

    client.kv().put(put(&long(0))).await.expect("an existing key can be written");
    let request = AcquireRequest { name: "l".to_owned(), ..Default::default() };
    client.locks().acquire(request).await.expect("locks still work");
    let (key, range_end) = (long(0).into(), long(2_000).into());
    let request = DeleteRangeRequest { key, range_end, ..Default::default() };
    client.kv().delete_range(request).await.expect("deletions still work");
    eventually("new keys", async || refused().await.is_none().then_some(())).await;
}
