//! Tests that a follower that is behind the retained log gets a snapshot while others write.

use std::{fs, io::Read as _, process::Stdio};

use quorate::{
    client::Client,
    pb::{
        cluster::v1::{ScrubRequest, StatusRequest, TransferLeadershipRequest},
        lock::v1::{AcquireRequest, DescribeRequest, ReleaseRequest},
    },
    testing::Cluster,
};
use tokio::{process::Command, time::timeout};

use crate::{
    LIMIT, PROGRAM, eventually,
    failures::failover::same_state,
    load::{Load, events, range},
    page,
    services::{events::Subscriber, watches::Watcher},
};

/// The minimum log size that a node accepts.
const SETTINGS: &str = "retained_log_bytes = 1048576\n";

/// The number of values written while the follower is down: several times the retained log.
const VALUES: usize = 24;

/// The number of values written each time after the follower was killed: more than the retained
/// log.
const VALUES_AGAIN: usize = 8;

/// The number of values written while the follower is paused and still connected: more than the
/// retained log plus the 8 MiB that a leader sends ahead.
const VALUES_PAUSED: usize = 64;

/// The size of one value, in bytes.
const VALUE_BYTES: usize = 256 << 10;

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_follower_behind_the_log_installs_a_snapshot_while_writes_continue() {
    let mut cluster = Cluster::builder(3).program(PROGRAM).settings(SETTINGS).start().await;
    let away = a_follower(&mut cluster).await;
    cluster.kill(away).await;
    write_bulk(&cluster.client(), VALUES).await;

    let mut load = Load::start(&cluster, 4);
    load.progress(20).await;
    cluster.restart(away).await;
    load.progress(20).await;
    cluster.wait_until_ready().await;
    snapshot_installed(&cluster, away).await;
    load.progress(20).await;
    let written = load.stop().await;
    written.check(&cluster.client_at(away)).await;
    assert_eq!(range(&cluster.client_at(away), b"bulk/").await.len(), VALUES);
    same_state(&cluster).await;

    // The installed snapshot survives a crash, and the node continues from there.
    cluster.kill(away).await;
    cluster.client().kv().set("after", "1").await.expect("written");
    cluster.restart(away).await;
    cluster.wait_until_ready().await;
    assert!(cluster.client_at(away).kv().get("after").await.expect("read").is_some());
    same_state(&cluster).await;
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_follower_killed_again_and_again_while_it_catches_up_gets_there() {
    let mut cluster = Cluster::builder(3).program(PROGRAM).settings(SETTINGS).start().await;
    let away = a_follower(&mut cluster).await;
    cluster.kill(away).await;
    write_bulk(&cluster.client(), VALUES).await;
    let leader = cluster.wait_for_leader().await;
    let streams = |log: &str| log.matches("snapshot stream opened").count();
    for round in 1..=3 {
        let before = streams(&cluster.log(leader));
        cluster.restart(away).await;
        // The node is killed as soon as the snapshot is in flight, at any point.
        eventually("a snapshot's stream", async || {
            (streams(&cluster.log(leader)) > before).then_some(())
        })
        .await;
        cluster.kill(away).await;
        // More than the retained log: even with this whole snapshot, the node would need another
        // one.
        for number in 0..VALUES_AGAIN {
            let key = format!("bulk/again-{round}-{number}");
            cluster.client().kv().set(key, vec![7; VALUE_BYTES]).await.expect("written");
        }
    }
    cluster.restart(away).await;
    cluster.wait_until_ready().await;
    snapshot_installed(&cluster, away).await;
    assert_eq!(range(&cluster.client_at(away), b"bulk/").await.len(), VALUES + 3 * VALUES_AGAIN);
    same_state(&cluster).await;
}

/// The state of a running follower is replaced while clients read and wait there: they must lose
/// nothing.
#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_paused_follower_that_installs_a_snapshot_keeps_its_readers_and_waiters() {
    let mut cluster = Cluster::builder(3).program(PROGRAM).settings(SETTINGS).start().await;
    let away = a_follower(&mut cluster).await;
    let elsewhere: Vec<_> = cluster.ids().into_iter().filter(|id| *id != away).collect();
    let there = vec![cluster.endpoint(away)];
    let subscribers =
        [Subscriber::raw_at(there.clone(), "load-0"), Subscriber::raw_at(there.clone(), "")];
    let watcher = Watcher::start(cluster.client_at(away), b"load/");
    let client = cluster.client_at(elsewhere[0]);
    let hold = AcquireRequest { name: "lock".into(), ..Default::default() };
    let grant = client.locks().acquire(hold.clone()).await.expect("it is free");
    let waiter = {
        let client = cluster.client_at(away);
        tokio::spawn(async move { client.locks().acquire(hold).await })
    };
    let describe = DescribeRequest { name: "lock".into(), ..Default::default() };
    eventually("the waiter to be queued", async || {
        let lock = client.locks().describe(describe.clone()).await.expect("read").lock?;
        (lock.waiter_count == 1).then_some(())
    })
    .await;

    let mut load = Load::start(&cluster, 4);
    load.progress(50).await;
    cluster.pause(away);
    write_bulk(&client, VALUES_PAUSED).await;
    load.progress(50).await;
    cluster.resume(away);
    snapshot_installed(&cluster, away).await;
    cluster.wait_until_ready().await;
    load.progress(50).await;
    let written = load.stop().await;
    written.check(&cluster.client_at(away)).await;
    for subscriber in subscribers {
        let expected = events(&client, subscriber.stream()).await;
        assert_eq!(subscriber.first(expected.len()).await, expected);
    }
    let expected = range(&client, b"load/").await;
    watcher.check(expected.into_values().collect()).await;

    let release = ReleaseRequest {
        name: "lock".into(),
        fencing_token: grant.fencing_token,
        ..Default::default()
    };
    client.locks().release(release).await.expect("it is held");
    let next = timeout(LIMIT, waiter).await.expect("it is granted").expect("no panic");
    assert!(next.expect("granted").fencing_token > grant.fencing_token);
    same_state(&cluster).await;
}

/// The stream of a slow snapshot breaks while its receiver is paused, and another one starts.
#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_snapshot_starts_again_after_its_receiver_was_paused() {
    let settings = format!("{SETTINGS}snapshot_rate = 1048576\n");
    let mut cluster = Cluster::builder(3).program(PROGRAM).settings(settings).start().await;
    let away = a_follower(&mut cluster).await;
    let leader = cluster.wait_for_leader().await;
    cluster.kill(away).await;
    write_bulk(&cluster.client(), VALUES).await;
    let mut load = Load::start(&cluster, 2);
    cluster.restart(away).await;
    eventually("some chunks to be kept", async || {
        (count(&cluster, away, "snapshot_received_chunks") >= Some(4)).then_some(())
    })
    .await;
    cluster.pause(away);
    eventually("the stream to break", async || {
        cluster.log(leader).contains("snapshot transfer failed").then_some(())
    })
    .await;
    cluster.resume(away);
    cluster.wait_until_ready().await;
    snapshot_installed(&cluster, away).await;
    // A node that has caught up can also lead, without a restart.
    let request = TransferLeadershipRequest { target_id: away };
    let nodes = cluster.client().cluster();
    let moved = async || nodes.transfer_leadership(request).await.ok();
    assert_eq!(eventually("leadership to be handed over", moved).await.leader_id, away);
    load.progress(20).await;
    let written = load.stop().await;
    written.check(&cluster.client_at(away)).await;
    assert_eq!(range(&cluster.client_at(away), b"bulk/").await.len(), VALUES);
    same_state(&cluster).await;
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_new_leader_completes_the_snapshot_that_its_quorum_waits_for() {
    let (mut cluster, away) =
        with_a_follower_behind(&format!("{SETTINGS}snapshot_rate = 1048576\n")).await;
    let leader = cluster.wait_for_leader().await;
    cluster.restart(away).await;
    eventually("some chunks to be kept", async || {
        (count(&cluster, away, "snapshot_received_chunks") >= Some(8)).then_some(())
    })
    .await;
    let readiness = |cluster: &Cluster, id: u64| -> Option<serde_json::Value> {
        serde_json::from_str(&page(cluster.admin_address(id), "/readyz")?.1).ok()
    };
    let commit = |cluster: &Cluster, id: u64| readiness(cluster, id)?["commit_index"].as_u64();
    let before = commit(&cluster, leader).expect("it runs");
    cluster.kill(leader).await;
    let serves = |id: &u64| {
        readiness(&cluster, *id).is_some_and(|page| page["ready"] == true && page["leads"] == true)
    };
    let next = eventually("a ready leader", async || (1..=3).find(serves)).await;
    assert!(commit(&cluster, next) > Some(before), "it is ready before its first commit");
    let client = cluster.client();
    eventually("a write", async || client.kv().set("after", "1").await.ok()).await;
    cluster.restart(leader).await;
    same_state(&cluster).await;
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_member_that_no_peer_can_dial_catches_up_serves_and_is_named_in_the_status() {
    let mut cluster = Cluster::builder(3).program(PROGRAM).tls().settings(SETTINGS).start().await;
    let away = a_follower(&mut cluster).await;
    cluster.kill(away).await;
    write_bulk(&cluster.client(), VALUES).await;
    let closed = format!("{}:1", cluster.peer_address(away).ip());
    cluster.restart_as(away, PROGRAM, &["--peer-advertise", &closed]).await;
    snapshot_installed(&cluster, away).await;
    let nodes = cluster.client().cluster();
    let request = TransferLeadershipRequest { target_id: away };
    eventually("it to lead", async || nodes.transfer_leadership(request).await.ok()).await;
    let other = cluster.ids().into_iter().find(|id| *id != away).expect("three nodes");
    let client = cluster.client_at(other);
    client.kv().set("forwarded", "1").await.expect("written");
    assert!(client.kv().get("forwarded").await.expect("read").is_some());
    eventually("a scrub of all members", async || {
        let scrub = client.cluster().scrub(ScrubRequest::default()).await.ok()?;
        (scrub.skipped.is_empty() && scrub.differences.is_empty()).then_some(())
    })
    .await;
    eventually("the reason in the status and the log", async || {
        let status = client.cluster().status(StatusRequest::default()).await.ok()?;
        let mut links = status.nodes.iter().flat_map(|node| &node.failing_links);
        let is_named = links.any(|link| link.connected && link.reason.contains(&closed));
        (is_named && cluster.log(other).contains("cannot resolve or dial a peer")).then_some(())
    })
    .await;
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_follower_without_space_for_a_snapshot_waits_and_stops_no_write() {
    let (cluster, away) = with_a_follower_behind(SETTINGS).await;
    catch_up_with_a_short_disk(&cluster, away).await;
    let log = fs::read_to_string(cluster.data_dir(away).with_extension("log")).expect("it reads");
    assert!(!log.contains("giving up"), "its own state's space would not be enough");
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_follower_without_space_for_the_log_waits_and_stops_no_write() {
    let (cluster, away) = with_a_follower_behind("").await;
    catch_up_with_a_short_disk(&cluster, away).await;
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_learner_without_space_stops_no_write_even_if_it_lacks_nothing() {
    let mut cluster = Cluster::processes(PROGRAM, 1).await;
    let learner = cluster.add_learner().await;
    cluster.stop(learner).await;
    catch_up_with_a_short_disk(&cluster, learner).await;
}

async fn with_a_follower_behind(settings: &str) -> (Cluster, u64) {
    let mut cluster = Cluster::builder(3).program(PROGRAM).settings(settings).start().await;
    let away = a_follower(&mut cluster).await;
    same_state(&cluster).await;
    cluster.stop(away).await;
    write_bulk(&cluster.client(), VALUES).await;
    (cluster, away)
}

/// Starts a stopped node with a reserve that no disk has, and lowers that when it waits.
async fn catch_up_with_a_short_disk(cluster: &Cluster, away: u64) {
    const RESERVE: u64 = 1 << 60;
    // Started by hand, because it alone gets these settings.
    let dir = cluster.data_dir(away);
    let (config, log) = (dir.with_extension("toml"), dir.with_extension("log"));
    fs::write(&config, format!("[node]\nmin_free_disk = {RESERVE}")).expect("written");
    let mut node = Command::new(PROGRAM)
        .args(["node", "--id", &away.to_string(), "--listen", &cluster.endpoint(away)])
        .arg(format!("--peer-listen={}", cluster.peer_address(away)))
        .arg(format!("--admin-listen={}", cluster.admin_address(away)))
        .arg(format!("--data-dir={}", dir.display()))
        .arg(format!("--config={}", config.display()))
        .stdout(Stdio::null())
        .stderr(fs::File::create(&log).expect("created"))
        .kill_on_drop(true)
        .spawn()
        .expect("it starts");
    let there = cluster.client_at(away).cluster();
    let status = async || there.status(StatusRequest { local: true }).await.ok()?.nodes.pop();
    // Only connected nodes report a shortage.
    eventually("a leader", async || status().await.filter(|node| node.leader_id != 0)).await;
    eventually("the need to be reported", async || {
        let needs = status().await?.catch_up_needs_bytes;
        let logged = fs::read_to_string(&log).ok()?.contains(&format!("needed={needs}"));
        (logged && needs >= RESERVE / 4).then_some(())
    })
    .await;

    // The writes span the node's next reports, and their client tries that node first.
    let mut endpoints = cluster.endpoints();
    endpoints.rotate_left(away as usize - 1);
    let client = Client::builder().endpoints(endpoints).build().expect("well formed");
    let mut writes = 0;
    eventually("100 writes", async || {
        client.kv().set("key", "value").await.expect("no write is refused");
        writes += 1;
        (writes == 100).then_some(())
    })
    .await;
    assert!(status().await.expect("it runs").revision < VALUES as u64, "it spares its disk");
    assert_eq!(count(cluster, away, "snapshot_received_bytes"), Some(0));
    assert_eq!(page(cluster.admin_address(away), "/readyz").expect("a page").0, 503);

    fs::write(&config, "[node]\nmin_free_disk = 1").expect("written");
    same_state(cluster).await;
    assert_eq!(status().await.expect("it runs").catch_up_needs_bytes, 0);
    node.kill().await.expect("it runs");
}

/// A counter of a node.
fn count(cluster: &Cluster, id: u64, name: &str) -> Option<u64> {
    let (_, text) = page(cluster.admin_address(id), "/metrics")?;
    let start = format!("quorate_{name}_total ");
    text.lines().find_map(|line| line.strip_prefix(&start)?.parse().ok())
}

async fn a_follower(cluster: &mut Cluster) -> u64 {
    let leader = cluster.wait_for_leader().await;
    cluster.ids().into_iter().find(|id| *id != leader).expect("three nodes")
}

/// Bytes that do not compress, so that a snapshot of them is large.
pub(crate) fn noise(len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    let random = fs::File::open("/dev/urandom");
    random.and_then(|mut file| file.read_exact(&mut bytes)).expect("it reads");
    bytes
}

pub(crate) async fn write_bulk(client: &Client, values: usize) {
    for number in 0..values {
        client.kv().set(format!("bulk/{number:03}"), noise(VALUE_BYTES)).await.expect("written");
    }
}

async fn snapshot_installed(cluster: &Cluster, id: u64) {
    eventually("the snapshot to be installed", async || {
        cluster.log(id).contains("installed a snapshot").then_some(())
    })
    .await;
}
