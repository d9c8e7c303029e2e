//! Tests of members that cannot serve, as operators see them: readiness, `status` and `replace`.

use std::net::SocketAddr;

use quorate::{
    pb::lab::v1::{Direction, LinkFault, MessageKind},
    testing::Cluster,
};
use quorate_harness::http::Request;

use crate::{LIMIT, PROGRAM, cli::Cli, eventually, settle, settled};

pub(crate) async fn readiness(address: SocketAddr) -> String {
    Request::new("GET /readyz").fetch(address).await.expect("the node answers").to_string()
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_member_that_does_not_catch_up_is_not_ready_and_its_watchers_move() {
    let mut cluster = settle(Cluster::builder(3).program(PROGRAM).lab().start().await).await;
    let leader = cluster.wait_for_leader().await;
    let stuck = cluster.ids().into_iter().find(|id| *id != leader).expect("there are three");
    let cli = Cli::of(&cluster);
    cli.ok_at_last(&["kv", "put", "k", "before"]).await;
    let mut watch = Cli::at(cluster.endpoint(stuck)).start(&["kv", "watch", "k", "--from", "1"]);
    while !watch.line().await.expect("it runs").contains("before") {}
    // It hears heartbeats, and gets no entries.
    for peer_id in cluster.ids().into_iter().filter(|id| *id != stuck) {
        let (direction, kinds) = (Direction::FromPeer.into(), vec![MessageKind::Append.into()]);
        let fault = LinkFault { peer_id, direction, kinds, drop: 1.0, ..Default::default() };
        cluster.break_link(stuck, fault, 4 * LIMIT).await.expect("it has a lab");
    }
    Cli::at(cluster.endpoint(leader)).ok_at_last(&["kv", "put", "k", "after"]).await;
    while !watch.line().await.expect("it resumes").contains("after") {}

    let page = readiness(cluster.admin_address(stuck)).await;
    assert!(page.starts_with("HTTP/1.1 503") && page.contains("does not catch up"), "{page}");
    let named = format!("node {stuck} lacks committed entries and does not catch up");
    eventually("status to name the member", async || {
        let status = cli.run(&["status"]).await;
        (status.code == 1 && status.stderr.contains(&named)).then_some(())
    })
    .await;
    cluster.heal_links().await;
    cluster.wait_until_ready().await;
    let is_well = async || (cli.run(&["status"]).await.code == 0).then_some(());
    eventually("status to succeed", is_well).await;
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_voter_that_the_quorum_needs_is_not_replaced_at_its_address() {
    let mut cluster = settled().await;
    cluster.kill(2).await;
    cluster.wait_for_leader().await;
    let cli = Cli::of(&cluster);
    let address = cluster.peer_address(3).to_string();
    for more in [&[][..], &["--peer-address", &address]] {
        let args = [&["--timeout", "20s", "cluster", "replace", "3"], more].concat();
        let refused = cli.fails(&args, 73).await;
        assert!(refused.contains("only 1 of 3 voters") && refused.contains("node 2"), "{refused}");
    }
    let replaced = cli.run(&["--timeout", "20s", "cluster", "replace", "2"]).await;
    assert_eq!(replaced.code, 0, "{replaced:?}");
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_follower_that_only_receives_is_not_ready() {
    let mut cluster = settle(Cluster::builder(3).program(PROGRAM).lab().start().await).await;
    let leader = cluster.wait_for_leader().await;
    let mute = cluster.ids().into_iter().find(|id| *id != leader).expect("there are three");
    for peer_id in cluster.ids().into_iter().filter(|id| *id != mute) {
        let direction = Direction::ToPeer.into();
        let fault = LinkFault { peer_id, direction, drop: 1.0, ..Default::default() };
        cluster.break_link(mute, fault, 4 * LIMIT).await.expect("it has a lab");
    }
    eventually("the follower to be not ready", async || {
        readiness(cluster.admin_address(mute)).await.contains("cannot reach it").then_some(())
    })
    .await;
    cluster.heal_links().await;
    cluster.wait_until_ready().await;
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_leader_whose_entries_are_lost_steps_down_although_its_heartbeats_arrive() {
    let mut cluster = settle(Cluster::builder(3).program(PROGRAM).lab().start().await).await;
    let leader = cluster.wait_for_leader().await;
    for peer_id in cluster.ids().into_iter().filter(|id| *id != leader) {
        let (direction, kinds) = (Direction::ToPeer.into(), vec![MessageKind::Append.into()]);
        let fault = LinkFault { peer_id, direction, kinds, drop: 1.0, ..Default::default() };
        cluster.break_link(leader, fault, 4 * LIMIT).await.expect("it has a lab");
    }
    cluster.client().with_timeout(2 * LIMIT).kv().set("k", "v").await.expect("another node leads");
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn each_node_lists_the_same_problems_also_without_a_quorum() {
    let mut cluster = settled().await;
    let list = async |endpoint: String| {
        let status = Cli::at(endpoint).run(&["status", "-o", "json"]).await;
        serde_json::from_str::<serde_json::Value>(&status.stdout).unwrap_or_default()
    };
    let codes = |list: &serde_json::Value| {
        let problems = list["problems"].as_array().into_iter().flatten();
        let codes =
            problems.filter_map(|found| found["code"].as_str()?.strip_prefix("PROBLEM_CODE_"));
        Vec::from_iter(codes).join(" ")
    };
    cluster.kill(3).await;
    for id in [1, 2] {
        eventually("the forecast", async || {
            (codes(&list(cluster.endpoint(id)).await) == "NODE_DOWN QUORUM_AT_RISK").then_some(())
        })
        .await;
    }
    let before = list(cluster.endpoint(1)).await;
    let mut before = before["problems"].as_array().into_iter().flatten();
    let down = before.find(|found| found["object"] == "3").expect("it is listed");
    cluster.kill(2).await;
    let after = eventually("the outage", async || {
        let list = list(cluster.endpoint(1)).await;
        (codes(&list) == "NO_LEADER NODE_DOWN NODE_DOWN" && list["leaderId"] == 0).then_some(list)
    })
    .await;
    assert!(down["since"].is_string() && after["problems"][2]["since"] == down["since"], "{after}");
    assert_eq!(after["unchecked"][0]["scope"], "PROBLEM_SCOPE_APPLICATION", "{after}");
}
