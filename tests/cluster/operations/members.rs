//! Tests of membership: it is in the log, so the command line founds a cluster but never changes
//! it.

use std::{fs, path::Path, process::Stdio, time::Duration};

use quorate::{pb::cluster::v1::TransferLeadershipRequest, testing::Cluster};
use tokio::time::timeout;

use crate::{
    LIMIT, PROGRAM,
    disk::directories::{node_among, wipe},
    eventually, page,
};

/// Starts a node with this list of members; returns its exit code and its error.
async fn refusal(cluster: &Cluster, id: u64, listed: &[u64], flags: &[&str]) -> (i32, String) {
    let node = node_among(cluster, listed, id, id, cluster.data_dir(id), flags).output();
    let output = timeout(LIMIT, node).await.expect("it gives up").expect("it was started");
    let words = String::from_utf8_lossy(&output.stderr).into_owned();
    (output.status.code().expect("it ended by itself"), words)
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_member_of_three_is_no_majority_on_a_list_of_one() {
    let mut cluster = Cluster::processes(PROGRAM, 3).await;
    cluster.client().kv().set("a", "1").await.expect("written");
    cluster.stop_all().await;
    let start = |id, listed: &[u64], flags: &[&str]| {
        let mut node = node_among(&cluster, listed, id, id, cluster.data_dir(id), flags);
        node.stderr(Stdio::null()).spawn().expect("it starts")
    };
    let _one = start(1, &[1], &["--bootstrap"]);
    eventually("node 1 to run", async || page(cluster.admin_address(1), "/readyz")).await;
    let alone = cluster.client_at(1).with_timeout(Duration::from_secs(2));
    alone.kv().set("b", "2").await.expect_err("one of three is no majority");

    let _two = start(2, &[], &[]);
    cluster.wait_for_leader().await;
    let kept = cluster.client().kv().get("a").await.expect("read").expect("it is there");
    assert_eq!(&kept.value[..], b"1");
}

#[tokio::test]
async fn a_cluster_of_one_needs_no_list_to_start_again() {
    let mut cluster = Cluster::processes(PROGRAM, 1).await;
    cluster.client().kv().set("a", "1").await.expect("written");
    cluster.kill(1).await;
    let mut alone = node_among(&cluster, &[], 1, 1, cluster.data_dir(1), &[]);
    let _alone = alone.spawn().expect("it starts");
    let client = cluster.client();
    let read = async || client.kv().get("a").await.ok().flatten();
    let kept = eventually("the node to serve", read).await;
    assert_eq!(&kept.value[..], b"1");
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_founder_with_another_list_is_refused_by_the_others() {
    let mut cluster = Cluster::processes(PROGRAM, 3).await;
    cluster.stop_all().await;
    (1..=3).for_each(|id| wipe(cluster.data_dir(id)));
    let start = |id, listed: &[u64], dir: &Path| {
        let mut node = node_among(&cluster, listed, id, id, dir, &["--bootstrap"]);
        node.stderr(Stdio::null()).spawn().expect("it starts")
    };
    let _others = [1, 2].map(|id| start(id, &[1, 2], cluster.data_dir(id)));
    let (_, words) = refusal(&cluster, 3, &[1, 2, 3], &["--bootstrap"]).await;
    assert!(words.contains("was founded with --initial-cluster of nodes 1, 2, 3"), "{words}");
    assert!(words.contains("with nodes 1, 2:"), "{words}");
    let client = quorate::client::Client::builder().endpoints(cluster.endpoints()).timeout(LIMIT);
    client.build().unwrap().kv().set("a", "2").await.expect("the others continue");
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_node_whose_committed_log_is_not_the_leaders_stops() {
    let mut cluster = Cluster::processes(PROGRAM, 3).await;
    cluster.client().kv().set("a", "1").await.expect("written");
    cluster.stop(3).await;
    let older = cluster.data_dir(3).with_extension("older");
    copy(cluster.data_dir(3), &older);
    cluster.restart(3).await;
    cluster.wait_until_ready().await;
    // Node 2 takes part in the term in which node 1 writes alone with node 3, so the others elect
    // their leader in a later one.
    let transfer = TransferLeadershipRequest { target_id: 1 };
    let nodes = cluster.client().cluster();
    let moved = async || nodes.transfer_leadership(transfer).await.ok();
    eventually("node 1 to lead", moved).await;
    cluster.client_at(2).kv().set("a", "1").await.expect("node 2 follows");
    cluster.kill(2).await;
    let client = cluster.client_at(1);
    let write = async || client.kv().set("a", "2").await.ok();
    eventually("two of three to acknowledge a write, known to node 1", write).await;

    // Now only node 1 knows of it, because node 3 lost its directory.
    cluster.pause(1);
    cluster.kill(3).await;
    wipe(cluster.data_dir(3));
    copy(&older, cluster.data_dir(3));
    cluster.restart(2).await;
    cluster.restart(3).await;
    let others = async || cluster.client_at(2).kv().set("b", "1").await.ok();
    eventually("the others to have a leader", others).await;

    cluster.resume(1);
    let ended = async || page(cluster.admin_address(1), "/readyz").is_none().then_some(());
    eventually("node 1 to stop", ended).await;
    let log = cluster.log(1);
    assert!(log.contains("is committed on this node with term"), "{log}");
    assert!(log.contains("keep its data directory") && !log.contains("cluster replace"), "{log}");
}

pub(crate) fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("it can be made");
    for entry in fs::read_dir(from).expect("it is there") {
        let entry = entry.expect("it is readable");
        let to = to.join(entry.file_name());
        if entry.path().is_dir() {
            copy(&entry.path(), &to);
        } else {
            fs::copy(entry.path(), to).expect("it can be copied");
        }
    }
}
