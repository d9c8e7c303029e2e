//! Faults of processes, and simulations: they end, and leave no process behind.

use std::{fs, process::Stdio};

use rustix::process::{Pid, Signal, kill_process, test_kill_process};
use serde_json::{Value, json};
use tokio::{process::Command, time::timeout};

use super::http::Page;
use crate::{
    LIMIT, PROGRAM, eventually,
    operations::up::{Up, are_gone, free_base_port},
};

/// A fault of this many milliseconds outlasts a test.
const LONG: u64 = 600_000;

async fn lab(more: &[&str]) -> (Page, Up) {
    let up =
        Up::start_with(tempfile::tempdir().expect("a folder"), &[&["--lab"], more].concat()).await;
    (Page(up.base_port), up)
}

async fn inject(page: Page, kind: &str, node: u64, for_ms: u64) -> Value {
    let fault = json!({"kind": kind, "node": node, "for_ms": for_ms});
    page.call("POST /api/faults", fault, 200).await["id"].take()
}

async fn is_ready(page: Page, node: u16) {
    let admin = ([127, 0, 0, 1], page.0 + 20 + node).into();
    eventually("readiness", async || {
        crate::page(admin, "/readyz").filter(|answer| answer.0 == 200)
    })
    .await;
}

/// A plan without faults and clients.
fn plan(nodes: usize, until_ms: u64, heartbeat_ms: u64) -> String {
    let settings = json!({
        "quorate_plan": 1, "seed": 1, "nodes": nodes, "readers": 0, "faults_until_ms": until_ms,
        "heartbeat_ms": heartbeat_ms, "election_ms": [300, 600], "retained_log_bytes": 10,
        "segment_bytes": 32768, "retained_revisions": 50, "latency_us": [200, 800],
        "sync_us": [20, 80], "apply_us": [20, 80],
        "drift_ppm": vec![0; nodes], "skew_ms": vec![0; nodes],
    });
    settings.to_string()
}

/// The children of a process, and whether each is stopped.
#[cfg(target_os = "linux")]
fn children(parent: Pid) -> Vec<(Pid, bool)> {
    let child = |entry: fs::DirEntry| {
        let pid = Pid::from_raw(entry.file_name().to_str()?.parse().ok()?)?;
        let status = fs::read_to_string(entry.path().join("status")).ok()?;
        let is_child = status.contains(&format!("PPid:\t{}\n", parent.as_raw_nonzero()));
        is_child.then(|| (pid, status.contains("State:\tT")))
    };
    fs::read_dir("/proc").expect("Linux").flatten().filter_map(child).collect()
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn faults_end_by_themselves_even_if_all_nodes_are_killed_and_use_tls() {
    let (page, mut up) = lab(&["--tls"]).await;
    let before = up.nodes();
    page.call("POST /api/faults", json!({"kind": "kill", "node": 1}), 400).await;
    let first = inject(page, "kill", 1, LONG).await;
    inject(page, "pause", 2, LONG).await;
    inject(page, "kill", 2, LONG).await;
    inject(page, "kill", 3, 500).await;
    assert!(before.iter().all(|node| test_kill_process(*node).is_err()));
    up.talk("node 3 was started again").await;
    page.call(&format!("DELETE /api/faults/{first}"), Value::Null, 200).await;
    is_ready(page, 3).await;
    page.event(|event| event["role"] == "down" && event["id"] == 2).await;
    page.call("DELETE /api/faults", Value::Null, 200).await;
    is_ready(page, 2).await;
    inject(page, "pause", 2, 300).await;
    is_ready(page, 2).await;

    inject(page, "pause", 2, LONG).await;
    let nodes = up.nodes();
    kill_process(up.pid, Signal::INT).unwrap();
    while let Some(line) = timeout(LIMIT, up.err.next_line()).await.unwrap().unwrap() {
        assert!(!line.contains("killing"), "a paused node stops in order: {line}");
    }
    are_gone(&nodes).await;
}

#[tokio::test]
async fn the_page_follows_new_members_and_does_not_kill_what_a_user_started() {
    let (page, mut up) = lab(&["--nodes=1"]).await;
    let dir = up.dir.path().to_owned();
    let cluster = async |args: &[&str]| {
        let mut command = Command::new(PROGRAM);
        command.args(["--timeout=30s", "cluster"]).args(args).current_dir(&dir).kill_on_drop(true);
        let output = timeout(LIMIT, command.output()).await.unwrap().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    let start = format!("exec {}", cluster(&["add", &format!("127.0.0.1:{}", page.0 + 12)]).await);
    let mut shell = Command::new("sh");
    shell.args(["-c", &start]).current_dir(&dir).stderr(Stdio::null()).kill_on_drop(true);
    let _second = shell.spawn().unwrap();
    cluster(&["members", "--until-stable"]).await;
    page.event(|event| event["role"] == "follower" && event["id"] == 2).await;
    let kill = json!({"kind": "kill", "node": 2, "for_ms": LONG});
    assert!(page.call("POST /api/faults", kill, 503).await.to_string().contains("by hand"));
    cluster(&["remove", "1"]).await;
    up.talk("node 1 was removed").await;
    page.event(|event| event["role"] == "leader" && event["id"] == 2).await;
    page.call("POST /api/rpc/quorate.lock.v1.LockService/List", json!({}), 200).await;
    up.end(Signal::INT).await;
}

#[cfg(target_os = "linux")]
#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn simulations_are_bounded_and_kill_9_leaves_neither_them_nor_a_paused_node() {
    let (page, up) = lab(&["--nodes=1"]).await;
    inject(page, "pause", 1, LONG).await;
    assert_eq!(children(up.pid), [(up.nodes()[0], true)]);
    // An hour of heartbeats at every millisecond.
    let endless = json!({"plan": plan(9, 3_600_000, 1)}).to_string();
    let mut requests = Vec::new();
    for _ in 0..4 {
        requests.push(page.send("POST /api/sim/run", super::http::OWN, &endless).await);
    }
    let jobs = async |count: usize| {
        eventually("jobs", async || Some(children(up.pid)).filter(|pids| pids.len() == count + 1))
            .await
    };
    jobs(4).await;
    page.call("POST /api/sim/plan", json!({"seed": 1}), 429).await;
    requests.truncate(1);
    let left: Vec<Pid> = jobs(1).await.into_iter().map(|(pid, _)| pid).collect();
    let _dir = up.end(Signal::KILL).await;
    are_gone(&left).await;
}

#[tokio::test]
async fn the_simulator_draws_runs_and_shrinks_plans_that_keep_their_bug() {
    let (page, up) = lab(&["--nodes=1"]).await;
    let drawn = page.call("POST /api/sim/plan", json!({"seed": u64::MAX.to_string()}), 200).await;
    assert!(drawn.to_string().contains(&u64::MAX.to_string()));
    page.call("POST /api/sim/plan", json!({"seed": -1}), 400).await;
    page.call("POST /api/sim/run", json!({"plan": "nonsense"}), 400).await;
    page.call("POST /api/sim/run", json!({"plan": drawn["plan"], "bug": "x"}), 400).await;
    page.call("POST /api/experiments/../../Cargo.toml", json!({"variant": "bug"}), 404).await;

    let all = page.call("GET /api/experiments", Value::Null, 200).await;
    assert!(
        all.as_array().unwrap().iter().any(|experiment| experiment["name"] == "isolated-leader")
    );
    for (variant, held) in [("bug", false), ("fixed", true)] {
        let route = "POST /api/experiments/isolated-leader";
        assert_eq!(page.call(route, json!({"variant": variant}), 200).await["held"], held);
    }
    let faults = r#"
{"at_ms":1000,"fault":"crash","node":0,"for_ms":100}
{"at_ms":1500,"fault":"pause","node":1,"for_ms":100}"#;
    let failing = json!({"plan": plan(3, 2000, 50) + faults, "bug": "vote-not-persisted"});
    let small = page.call("POST /api/sim/shrink", failing, 200).await;
    assert!(!small.to_string().contains("pause"), "{small}");
    let fixed = json!({"plan": small["plan"], "bug": "none"});
    assert_eq!(page.call("POST /api/sim/run", small, 200).await["held"], false);
    assert_eq!(page.call("POST /api/sim/run", fixed.clone(), 200).await["held"], true);
    page.call("POST /api/sim/shrink", fixed, 400).await;
    up.end(Signal::INT).await;
}

#[tokio::test]
async fn lab_opens_a_browser_on_a_temporary_cluster_under_load() {
    let (dir, page) = (tempfile::tempdir().unwrap(), Page(free_base_port()));
    // The "browser" creates a file whose path is the URL.
    fs::create_dir(dir.path().join("http:")).unwrap();
    let mut lab = Command::new(PROGRAM)
        .args(["lab", "--nodes=1", &format!("--base-port={}", page.0)])
        .env("BROWSER", "touch")
        .env("TMPDIR", dir.path())
        .current_dir(&dir)
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let opened = dir.path().join(format!("http://127.0.0.1:{}", page.0));
    eventually("the browser", async || opened.exists().then_some(())).await;
    page.event(|event| event["outcome"] == "ok").await;
    page.call("POST /api/load", json!({"rate": 7}), 200).await;
    page.call("POST /api/load", json!({"rate": u32::MAX}), 400).await;
    assert_eq!(page.call("GET /api/load", Value::Null, 200).await["rate"], 7);
    kill_process(Pid::from_raw(lab.id().unwrap().cast_signed()).unwrap(), Signal::INT).unwrap();
    assert!(timeout(LIMIT, lab.wait()).await.unwrap().unwrap().success());
    assert_eq!(fs::read_dir(&dir).unwrap().count(), 1, "the data is removed");
}

#[tokio::test]
async fn the_workload_deregisters_its_instances_and_raises_no_problem() {
    let (page, up) = lab(&["--nodes=1"]).await;
    let services = async |page: Page| {
        let route = "POST /api/rpc/quorate.discovery.v1.DiscoveryService/ListServices";
        let listed = page.call(route, json!({}), 200).await;
        let all = listed["services"].as_array().into_iter().flatten();
        let names = all.filter_map(|service| service["name"].as_str());
        Vec::from_iter(names.filter(|name| *name != "quorate").map(str::to_owned))
    };
    page.call("POST /api/load", json!({"rate": 40}), 200).await;
    let first = eventually("a service", async || services(page).await.pop()).await;
    eventually("the next round's service alone", async || {
        let names = services(page).await;
        (!names.is_empty() && !names.contains(&first)).then_some(())
    })
    .await;
    page.call("POST /api/load", json!({"rate": 0}), 200).await;
    eventually("no service", async || services(page).await.is_empty().then_some(())).await;

    let mut status = Command::new(PROGRAM);
    let status = status.args(["status", "--strict"]).current_dir(&up.dir).output().await.unwrap();
    assert!(status.status.success(), "{status:?}");
}

#[cfg(target_os = "linux")]
#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn the_command_line_kills_pauses_and_isolates_like_the_buttons() {
    let (_, mut up) = lab(&["--auth"]).await;
    let dir = up.dir.path().to_owned();
    let lab = async |line: &str| {
        let mut command = Command::new(PROGRAM);
        command.args(["--timeout=30s", "lab"]).args(line.split(' ')).current_dir(&dir);
        let output = timeout(LIMIT, command.kill_on_drop(true).output()).await.unwrap().unwrap();
        (output.status.code(), String::from_utf8(output.stdout).unwrap())
    };
    let nodes = up.nodes();
    assert_eq!(lab("kill --node 9 --for 1s").await.0, Some(2));

    assert_eq!(lab("isolate --node 3 --for 10m").await.0, Some(0));
    assert!(lab("links").await.1.contains("drop 1"));
    assert_eq!(lab("heal").await.0, Some(0));

    assert_eq!(lab("kill --node 1 --for 1s").await.0, Some(0));
    assert!(test_kill_process(nodes[0]).is_err());
    up.talk("node 1 was started again").await;

    assert_eq!(lab("pause --node 2 --for 10m").await.0, Some(0));
    eventually("a pause", async || children(up.pid).contains(&(nodes[1], true)).then_some(()))
        .await;
    up.end(Signal::INT).await;
}
