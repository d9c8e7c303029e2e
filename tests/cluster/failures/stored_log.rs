//! Tests that a member catches up from the leader's log on disk.

use std::{fs::OpenOptions, os::unix::fs::FileExt as _};

use quorate::{
    pb::{
        cluster::v1::TransferLeadershipRequest,
        kv::v1::{PutRequest, kv_service_client::KvServiceClient},
    },
    testing::Cluster,
};

use crate::{
    CALM, PROGRAM, eventually,
    failures::{catch_up::noise, failover::same_state},
    page,
};

/// More quarters of a MiB than the log has in memory.
const BEYOND_MEMORY: usize = 160;

pub(crate) fn metric(cluster: &Cluster, id: u64, name: &str) -> u64 {
    let (_, text) = page(cluster.admin_address(id), "/metrics").expect("the node runs");
    let start = format!("quorate_{name} ");
    text.lines().find_map(|line| line.strip_prefix(&start)?.parse().ok()).expect("a metric")
}

/// Writes values of 256 KiB.
async fn write(cluster: &Cluster, leader: u64, values: usize) {
    let kv = cluster.client_at(leader).kv();
    for number in 0..values {
        kv.set(format!("bulk/{number}"), noise(256 << 10)).await.expect("written");
    }
}

/// A cluster, its leader, and a killed member that has missed some values.
async fn missing(values: usize, settings: &str) -> (Cluster, u64, u64) {
    let settings = format!("{CALM}{settings}");
    let mut cluster = Cluster::builder(3).program(PROGRAM).settings(settings).start().await;
    let leader = cluster.wait_for_leader().await;
    let away = leader % 3 + 1;
    cluster.kill(away).await;
    write(&cluster, leader, values).await;
    (cluster, leader, away)
}

/// Writes until a node has entries that are only on disk.
async fn spill(cluster: &Cluster, id: u64) {
    eventually("entries to leave memory", async || {
        write(cluster, id, 4).await;
        (metric(cluster, id, "wal_held_bytes") > 4 << 20).then_some(())
    })
    .await;
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_member_catches_up_from_the_disk_of_a_restarted_leader_which_then_frees_it() {
    let (mut cluster, leader, away) = missing(BEYOND_MEMORY, "").await;
    spill(&cluster, leader).await;
    cluster.kill(away % 3 + 1).await;
    cluster.kill(leader).await;
    cluster.restart(leader).await;
    cluster.restart(away).await;
    assert_eq!(cluster.wait_for_leader().await, leader, "only it has the log");
    cluster.restart(away % 3 + 1).await;
    cluster.wait_until_ready().await;
    same_state(&cluster).await;
    assert_eq!(metric(&cluster, away, "snapshot_installed_total"), 0);
    assert!(metric(&cluster, leader, "wal_read_bytes_total") > 3 << 20);
    eventually("the log to be released", async || {
        (1..=3).all(|id| metric(&cluster, id, "wal_held_bytes") == 0).then_some(())
    })
    .await;
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_member_gets_a_snapshot_if_the_log_on_disk_is_damaged() {
    let (mut cluster, leader, away) = missing(BEYOND_MEMORY, "").await;
    spill(&cluster, leader).await;
    let segment = cluster.data_dir(leader).join("wal/0000000000000001.wal");
    let segment = OpenOptions::new().write(true).open(segment).expect("it is held");
    segment.write_all_at(&[8; 1_024], 2_200_000).expect("written");
    // Otherwise this member would take over, and send the entries from its own log.
    let intact = away % 3 + 1;
    cluster.kill(intact).await;
    cluster.restart(away).await;
    cluster.wait_until_ready().await;
    eventually("the snapshot to be counted", async || {
        (metric(&cluster, away, "snapshot_installed_total") == 1).then_some(())
    })
    .await;
    assert!(metric(&cluster, leader, "wal_read_failures_total") >= 1);
    eventually("the log to be cut behind the state", async || {
        (metric(&cluster, leader, "repairs_total{kind=\"log\"}") == 1).then_some(())
    })
    .await;
    assert!(!cluster.data_dir(leader).join("wal/0000000000000001.wal").exists());
    cluster.restart(intact).await;
    cluster.wait_until_ready().await;
    same_state(&cluster).await;
}

/// More is written during the snapshot than the log retains, so that without the log on disk each
/// snapshot would be followed by another one.
#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn one_snapshot_is_enough_under_writes_that_are_faster_than_it() {
    let settings = "retained_log_bytes = 1048576\nsnapshot_rate = 1048576\n";
    let (mut cluster, leader, away) = missing(32, settings).await;
    cluster.restart(away).await;
    eventually("the snapshot to begin", async || {
        (metric(&cluster, leader, "snapshot_sent_chunks_total") > 0).then_some(())
    })
    .await;
    // The snapshot must outlast these writes on a slow machine too.
    cluster.pause(away);
    spill(&cluster, leader).await;
    cluster.resume(away);
    let kv = cluster.client_at(leader).kv();
    eventually("the member to catch up while writes continue", async || {
        kv.set("steady", vec![7; 32 << 10]).await.expect("written");
        (metric(&cluster, leader, "wal_held_bytes") == 0).then_some(())
    })
    .await;
    same_state(&cluster).await;
    assert_eq!(metric(&cluster, away, "snapshot_installed_total"), 1);
    assert!(metric(&cluster, leader, "wal_read_bytes_total") > 3 << 20);
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_snapshot_outlasts_its_leader_while_the_member_sends_writers_away() {
    let settings = "retained_log_bytes = 1048576\nsnapshot_rate = 1048576\n";
    let (mut cluster, leader, away) = missing(48, settings).await;
    let mut writers = tokio::task::JoinSet::new();
    for kv in vec![cluster.client_at(leader).kv(); 11] {
        writers.spawn(async move {
            for _ in 0..100 {
                kv.set("small", "x").await.expect("written");
            }
        });
    }
    writers.join_all().await;
    cluster.restart(away).await;
    let url = format!("http://{}", cluster.endpoint(away));
    let mut kv =
        eventually("it to listen", async || KvServiceClient::connect(url.clone()).await.ok()).await;
    let put = PutRequest { key: "refused".into(), ..Default::default() };
    let refused = kv.put(put).await.expect_err("it could answer only after the snapshot");
    assert!(refused.message().contains("far behind"), "{refused}");
    eventually("the snapshot to begin", async || {
        (metric(&cluster, away, "snapshot_received_chunks_total") > 0).then_some(())
    })
    .await;
    let (code, reasons) = page(cluster.admin_address(away), "/readyz").expect("it runs");
    let is_explained = ["far behind", "not catch up"].iter().any(|text| reasons.contains(text));
    assert!(code == 503 && is_explained, "{reasons}");

    // More than the next leader would keep for itself, before and after it takes over.
    let next = away % 3 + 1;
    write(&cluster, leader, 20).await;
    let transfer = TransferLeadershipRequest { target_id: next };
    cluster.client_at(leader).cluster().transfer_leadership(transfer).await.expect("it leads");
    write(&cluster, next, 20).await;
    cluster.wait_until_ready().await;
    same_state(&cluster).await;
    assert_eq!(metric(&cluster, away, "snapshot_installed_total"), 1);
    assert_eq!(metric(&cluster, next, "snapshot_sent_chunks_total"), 0);
    assert!(cluster.client_at(away).kv().get("refused").await.expect("read").is_none());
}
