//! An equal disk is enough: a member returns, and another is replaced, on disks that have only the
//! reserve beyond what the leader's compressed events and its log take.

use std::{fs, os::unix::fs::MetadataExt as _, path::Path, process::Command, time::Duration};

use quorate::{
    client::Client,
    pb::event::v1::{AppendRequest, Event},
    testing::Cluster,
};
use tokio::time::interval;

use super::{MIB, RESERVE_MIB, disk_of, namespace};
use crate::{
    CALM, LIMIT, PROGRAM, eventually,
    failures::{catch_up::noise, failover::same_state},
};

/// The events before the member's absence, and during it, in MiB. They compress to half.
const EARLY_MIB: usize = 112;
const MISSED_MIB: usize = 8;

const PUT_INTERVAL: Duration = Duration::from_millis(50);

async fn append(cluster: &Cluster, leader: u64, mib: usize) {
    let events = cluster.client_at(leader).with_timeout(LIMIT).events();
    for _ in 0..mib {
        let event = |data: &[u8]| Event {
            r#type: "T".into(),
            data: Some(data.repeat(2).into()),
            ..Default::default()
        };
        let batch = noise(MIB / 2).chunks(4 << 10).map(event).collect();
        let request = AppendRequest { stream: "logs".into(), events: batch, ..Default::default() };
        events.append(request).await.expect("appended");
    }
}

fn used_mib(file: &Path) -> usize {
    fs::metadata(file).expect("it exists").blocks() as usize * 512 / MIB
}

/// Moves the directory of a stopped member to a disk of its own.
fn move_to_disk(mib: usize, root: &Path, id: u64) {
    let name = format!("node-{id}");
    let old = root.join("old");
    fs::rename(root.join(&name), &old).expect("it is moved");
    let new = disk_of(mib, root, &name);
    let copied = Command::new("cp").arg("-a").arg(old.join(".")).arg(new).status();
    assert!(copied.expect("it runs").success());
    fs::remove_dir_all(old).expect("it is removed");
}

async fn logged(cluster: &Cluster, id: u64, text: &str, times: usize) {
    eventually(text, async || (cluster.log(id).matches(text).count() >= times).then_some(())).await;
}

/// Runs `work` while `client` puts keys, none of which may fail.
async fn under_load<T>(client: Client, work: impl Future<Output = T>) -> T {
    let kv = client.with_timeout(LIMIT).kv();
    let load = async {
        let mut ticks = interval(PUT_INTERVAL);
        loop {
            ticks.tick().await;
            kv.set("load", "1").await.expect("the others serve");
        }
    };
    tokio::select! {
        output = work => output,
        never = load => never,
    }
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_member_returns_and_another_is_replaced_on_disks_without_space_for_two_states() {
    let test = "equal_disk::a_member_returns_and_another_is_replaced_on_disks_without_space_for_two_states";
    let Some(root) = namespace(test) else { return };
    let settings =
        format!("{CALM}retained_log_bytes = {MIB}\nmin_free_disk = {}\n", RESERVE_MIB * MIB);
    let mut cluster =
        Cluster::builder(3).program(PROGRAM).dir(&root).settings(settings).start().await;
    let leader = cluster.wait_for_leader().await;
    let away = leader % 3 + 1;
    append(&cluster, leader, EARLY_MIB).await;
    same_state(&cluster).await;
    cluster.stop(away).await;
    append(&cluster, leader, MISSED_MIB).await;
    // The log has two segments, and a third in reserve.
    let stored_mib = used_mib(&cluster.data_dir(leader).join("state/rows")) + 48;
    let disk_mib = RESERVE_MIB + stored_mib;
    move_to_disk(disk_mib, &root, away);

    // A crash after the deletion of the state, during the copy, loses nothing.
    cluster.restart(away).await;
    logged(&cluster, away, "deleted the state", 1).await;
    let incoming = cluster.data_dir(away).join("state/incoming");
    eventually("the copy to begin", async || incoming.exists().then_some(())).await;
    cluster.restart(away).await;
    cluster.client_at(leader).kv().set("meanwhile", "1").await.expect("the others serve");
    logged(&cluster, away, "copied that of another member", 1).await;
    cluster.wait_until_ready().await;
    same_state(&cluster).await;

    // Without a crash, the same process continues.
    cluster.stop(away).await;
    append(&cluster, leader, MISSED_MIB).await;
    under_load(cluster.client_at(leader), async {
        cluster.restart(away).await;
        logged(&cluster, away, "deleted the state", 2).await;
        logged(&cluster, away, "copied that of another member", 2).await;
        cluster.wait_until_ready().await;
    })
    .await;
    same_state(&cluster).await;
    assert_eq!(cluster.log(away).matches("deleted the state").count(), 2);

    disk_of(disk_mib, &root, "node-4");
    let successor = under_load(cluster.client_at(leader), cluster.replace(away % 3 + 1)).await;
    assert_eq!(successor, 4);
    logged(&cluster, 4, "installed a snapshot", 1).await;
    same_state(&cluster).await;
}
