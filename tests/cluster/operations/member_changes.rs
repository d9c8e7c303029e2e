//! Tests of changes of the members with real processes. `runbook.rs` has the whole story under load.

use std::{fs, path::Path, process::Stdio};

use quorate::{
    pb::{
        cluster::v1::{
            ListMembersRequest, RemoveMemberRequest, ReplaceMemberRequest, SetPriorityRequest,
        },
        command::v1::Reason,
    },
    server::Addresses,
    testing::Cluster,
};
use tokio::{process::Command, time::timeout};

use crate::{
    LIMIT, PROGRAM,
    disk::directories::{node, node_among, wipe},
    eventually, page,
};

/// Runs a command to its end; returns its exit code and all its output.
async fn ended(command: &mut Command) -> (Option<i32>, String) {
    let output = timeout(LIMIT, command.output()).await.expect("it ends").expect("it starts");
    (output.status.code(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into())
}

async fn members(cluster: &Cluster) -> Vec<u64> {
    let admin = cluster.client().with_timeout(LIMIT).cluster();
    let list = admin.members(ListMembersRequest::default()).await.expect("listed");
    list.members.iter().map(|member| member.node_id).collect()
}

/// A node without an id on ports that the system chooses.
fn unnamed(dir: &Path, flags: &[&str]) -> Command {
    let mut node = Command::new(PROGRAM);
    node.args(["node", "--data-dir"]).arg(dir).args(flags).kill_on_drop(true);
    node.args(
        ["--listen", "--peer-listen", "--admin-listen"].map(|flag| format!("{flag}=127.0.0.1:0")),
    );
    node.stderr(fs::File::create(dir.join("log")).expect("it can be written"));
    node
}

async fn ready(dir: &Path) {
    let ready =
        async || page(Addresses::read(dir).ok()?.admin, "/readyz").filter(|answer| answer.0 == 200);
    eventually("the node to be ready", ready).await;
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_member_that_was_away_elects_a_leader_that_joined_meanwhile() {
    let mut cluster = Cluster::builder(3).program(PROGRAM).tls().start().await;
    cluster.kill(3).await;
    for founder in [1, 2] {
        cluster.add().await;
        cluster.remove(founder).await;
    }
    cluster.client().with_timeout(LIMIT).kv().set("a", "1").await.expect("written");
    cluster.kill(5).await;
    cluster.restart(4).await;
    // Its list and its state name only nodes that no longer exist.
    cluster.restart(3).await;
    let kv = cluster.client_at(3).with_timeout(LIMIT).kv();
    kv.set("b", "2").await.expect("nodes 3 and 4 are a majority");
    assert_eq!(kv.get("a").await.expect("read").expect("it is there").value, "1");
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_client_outlives_all_its_endpoints() {
    let mut cluster = Cluster::start(1).await;
    let kv = cluster.client().with_timeout(LIMIT).kv();
    kv.set("a", "1").await.expect("written");
    cluster.add().await;
    cluster.add().await;
    assert_eq!(cluster.replace(2).await, 4);
    cluster.remove(1).await;
    kv.set("a", "2").await.expect("it has found the others");
    assert_eq!(members(&cluster).await, [3, 4]);
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_removal_needs_a_majority_of_the_rest_and_ends_the_node_at_every_start() {
    let mut cluster = Cluster::processes(PROGRAM, 3).await;
    let again = [3, 2].map(|id| node(&cluster, id, id, cluster.data_dir(id), &[]));
    cluster.stop(3).await;
    let request = RemoveMemberRequest { node_id: 2, ..Default::default() };
    let admin = cluster.client().with_timeout(LIMIT).cluster();
    let refused = admin.remove_member(request).await.expect_err("node 1 would be alone");
    assert_eq!(refused.reason(), Some(Reason::MembershipConflict));
    assert!(refused.message().contains("node 3 first"), "{refused}");
    cluster.remove(3).await;
    cluster.remove(2).await;
    // Node 3 missed its removal, and node 2 has it in its state.
    for mut node in again {
        let (code, words) = ended(&mut node).await;
        assert_eq!(code, Some(0), "{words}");
        assert!(words.lines().last().unwrap().contains("was removed from its cluster"), "{words}");
    }
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_wiped_disk_joins_only_as_a_successor() {
    let mut cluster = Cluster::processes(PROGRAM, 3).await;
    cluster.kill(3).await;
    let (dir, peer) = (cluster.data_dir(3), cluster.peer_address(1).to_string());
    wipe(dir);
    let joining = |id| node_among(&cluster, &[], 3, id, dir, &["--join", &peer]);
    for id in [3, 0] {
        let (code, words) = ended(&mut joining(id)).await;
        assert!(code == Some(1) && words.contains("`quorate cluster replace 3`"), "{words}");
    }
    let request = ReplaceMemberRequest { node_id: 3, ..Default::default() };
    cluster.client().with_timeout(LIMIT).cluster().replace_member(request).await.expect("reserved");
    let mut successor = joining(0).stderr(Stdio::null()).spawn().expect("it starts");
    eventually("node 4 to take over", async || {
        (members(&cluster).await == [1, 2, 4]).then_some(())
    })
    .await;
    successor.kill().await.expect("it ran");
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_join_waits_for_the_cluster_and_survives_crashes_and_moves() {
    let mut cluster = Cluster::processes(PROGRAM, 1).await;
    let dir = tempfile::tempdir().expect("a directory");
    let (dir, client_address) = (dir.path(), cluster.endpoint(1));
    let read = |name: &str| fs::read_to_string(dir.join(name)).unwrap_or_default();
    cluster.stop(1).await;
    // No peer reaches this address, so the node cannot catch up.
    let flags = ["--join", &client_address, "--peer-advertise", "127.0.0.1:1"];
    let mut first = unnamed(dir, &flags).spawn().expect("it starts");
    eventually("a report", async || read("log").contains("cannot join yet").then_some(())).await;
    let unanswered = read("identity");
    cluster.restart(1).await;
    let addresses = eventually("the join", async || Addresses::read(dir).ok()).await;
    assert_eq!(page(addresses.admin, "/readyz").expect("it answers").0, 503);
    cluster.client().with_timeout(LIMIT).kv().set("a", "1").await.expect("no quorum needs it");
    first.kill().await.expect("it ran");

    // As after a crash just before the answer was recorded.
    wipe(dir);
    fs::write(dir.join("identity"), unanswered).expect("written");
    for flags in [&flags[..2], &[]] {
        let mut node = unnamed(dir, flags).spawn().expect("it starts");
        ready(dir).await;
        assert_eq!(members(&cluster).await, [1, 2]);
        node.kill().await.expect("it ran");
    }
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_learner_with_the_highest_priority_leads_once_it_is_promoted() {
    let mut cluster = Cluster::processes(PROGRAM, 1).await;
    let node_id = cluster.add_learner().await;
    let request = SetPriorityRequest { node_id, priority: 5, ..Default::default() };
    cluster
        .client_at(node_id)
        .with_timeout(LIMIT)
        .cluster()
        .set_priority(request)
        .await
        .expect("set");
    let run = async |args: &[&str]| {
        ended(
            Command::new(PROGRAM)
                .args(["--endpoints", &cluster.endpoint(1)])
                .args(args)
                .kill_on_drop(true),
        )
        .await
        .1
    };
    let shows = async |row: &str| run(&["status"]).await.contains(row).then_some(());
    eventually("a learner", async || shows("2   learner").await).await;
    assert!(run(&["cluster", "promote", "2"]).await.contains("node 2 is a voter"));
    eventually("node 2 to lead", async || shows("2   leader").await).await;
    assert!(run(&["cluster", "remove", "1"]).await.contains("node 1 is removed"));
}
