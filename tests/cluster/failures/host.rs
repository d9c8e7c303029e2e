//! Faults of a node's machine: its clock, its standard error, and its data directory.

use std::{fs, process::Stdio, time::Duration};

use quorate::{
    pb::{
        cluster::v1::{Alarm, NodeStatus, StatusRequest},
        lab::v1::NodeFault,
    },
    testing::Cluster,
};
use tokio::{process::Command, time::timeout};

use crate::{LIMIT, PROGRAM, eventually, page};

/// The exit code and the output of a command of the administrator.
async fn cli(cluster: &Cluster, token: Option<&str>, line: &str) -> (Option<i32>, String) {
    let mut command = Command::new(PROGRAM);
    command.args(line.split(' ')).env("QUORATE_ENDPOINTS", cluster.endpoints().join(","));
    match token {
        Some(token) => command.env("QUORATE_TOKEN", token),
        None if cluster.token_file().exists() => {
            command.env("QUORATE_TOKEN_FILE", cluster.token_file())
        }
        None => &mut command,
    };
    let output = command.env("QUORATE_TIMEOUT", "30s").output().await.expect("it runs");
    (output.status.code(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into())
}

async fn nodes(cluster: &Cluster) -> Vec<NodeStatus> {
    let status = cluster.client().cluster().status(StatusRequest::default()).await;
    status.map(|status| status.nodes).unwrap_or_default()
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn tokens_outlive_one_wrong_clock_and_a_jump_of_all_until_it_is_accepted() {
    let mut cluster = Cluster::builder(3).program(PROGRAM).auth().lab().start().await;
    let (_, created) = cli(&cluster, None, "token create admin --expires 1h").await;
    let token = created.lines().next().expect("it prints the token");
    let jump = async |cluster: &Cluster, id| {
        let fault = NodeFault { clock_offset_ms: 86_400_000, ..NodeFault::default() };
        cluster
            .client_at(id)
            .lab()
            .add_node_fault(fault, Duration::from_secs(300))
            .await
            .expect("added");
    };
    let works_everywhere = async |cluster: &Cluster| {
        for endpoint in cluster.endpoints() {
            for line in ["kv put a b", "kv get a"] {
                let line = format!("{line} --endpoints {endpoint}");
                let (code, words) = cli(cluster, Some(token), &line).await;
                assert_eq!(code, Some(0), "{line}: {words}");
            }
        }
    };
    let leader = cluster.wait_for_leader().await;
    jump(&cluster, leader).await;
    works_everywhere(&cluster).await;

    for id in (1..=3).filter(|id| *id != leader) {
        jump(&cluster, id).await;
    }
    // The restarted node has a correct clock, but the two others are still a majority.
    let is_reported = async |cluster: &Cluster| {
        let (code, words) = cli(cluster, None, "status").await;
        (code == Some(1) && words.contains("clocks jumped") && words.contains("--accept-jump"))
            .then_some(())
    };
    eventually("the alarm", async || is_reported(&cluster).await).await;
    cluster.kill(leader).await;
    cluster.restart(leader).await;
    cluster.wait_until_ready().await;
    eventually("the alarm of the next leader", async || is_reported(&cluster).await).await;
    works_everywhere(&cluster).await;

    let follower = cluster.wait_for_leader().await % 3 + 1;
    let accept =
        format!("cluster repair-time --accept-jump --endpoints {}", cluster.endpoint(follower));
    let (code, words) = cli(&cluster, None, &accept).await;
    assert!(code == Some(0) && words.contains("has followed the jump"), "{words}");
    let (_, words) = cli(&cluster, Some(token), "kv put a c").await;
    assert!(words.contains("expired"), "{words}");
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_node_says_that_it_cannot_store_and_stops_once_its_log_is_gone() {
    let mut cluster = Cluster::processes(PROGRAM, 3).await;
    let id = cluster.wait_for_leader().await;
    let data = cluster.data_dir(id).to_owned();
    let has_alarm = async |wanted: bool| {
        let node =
            nodes(&cluster).await.into_iter().find(|node| node.node_id == id && node.reachable)?;
        let is_raised = node.alarms().any(|alarm| alarm == Alarm::CannotStore);
        (is_raised == wanted && node.leader_id != id).then_some(())
    };
    fs::rename(data.join("identity"), data.join("moved")).expect("it is there");
    eventually("the alarm and another leader", async || has_alarm(true).await).await;
    let (code, words) = cli(&cluster, None, "status").await;
    assert!(
        code == Some(1) && words.contains("cannot store") && words.contains("identity"),
        "{words}"
    );
    fs::rename(data.join("moved"), data.join("identity")).expect("it is there");
    eventually("the end of the alarm", async || has_alarm(false).await).await;

    fs::rename(data.join("wal"), data.join("moved")).expect("it is there");
    let has_stopped = async || cluster.log(id).contains("its writes would be lost").then_some(());
    eventually("the node to stop", has_stopped).await;
    cluster.client().kv().set("a", "1").await.expect("two of three continue");
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_blocked_standard_error_drops_lines_and_stops_nothing() {
    let mut cluster = Cluster::processes(PROGRAM, 1).await;
    cluster.stop(1).await;
    let (client, admin) = (cluster.client(), cluster.admin_address(1));
    let flags = format!(
        "node --listen {} --peer-listen {} --admin-listen {admin} --log-level trace,h2=trace --data-dir",
        cluster.endpoint(1),
        cluster.peer_address(1)
    );
    // The pipe is never read.
    let mut node = Command::new(PROGRAM);
    node.args(flags.split(' ')).arg(cluster.data_dir(1)).stderr(Stdio::piped()).kill_on_drop(true);
    let mut node = node.spawn().expect("it starts");
    eventually("dropped lines", async || {
        for _ in 0..20 {
            client.kv().set("a", "1").await.ok()?;
        }
        let (_, metrics) = page(admin, "/metrics")?;
        let count =
            metrics.lines().find_map(|line| line.strip_prefix("quorate_log_lines_dropped_total "));
        (count? != "0").then_some(())
    })
    .await;
    client.kv().set("a", "2").await.expect("it still serves");

    let pid = rustix::process::Pid::from_raw(node.id().expect("it runs").cast_signed());
    rustix::process::kill_process(pid.expect("it is positive"), rustix::process::Signal::TERM)
        .expect("sent");
    assert!(timeout(LIMIT, node.wait()).await.expect("it stops").expect("it is a child").success());
}
