//! Rolling upgrades and feature levels.
//!
//! The program of the tests plays the next release with the level for tests.

use std::{fs, process::Command};

use quorate::{
    pb::cluster::v1::{NodeStatus, StatusRequest, TransferLeadershipRequest},
    testing::Cluster,
};
use quorate_state_machine::{FEATURE_LEVEL, TEST_LEVEL};
use tempfile::TempDir;

use crate::{
    CALM, PROGRAM, eventually,
    failures::{catch_up::write_bulk, failover::same_state},
    load::Load,
    operations::{members::copy, tour},
    page,
    services::queries,
};

/// With so little log, a node that was stopped needs a snapshot.
const SHORT_LOG: [&str; 2] = ["--retained-log-bytes", "1048576"];

/// A program that supports the level for tests, in a directory that must be kept.
fn next_release() -> (TempDir, String) {
    program_with("QUORATE_TEST_LEVEL=1")
}

/// The program with a variable of its environment set, in a directory that must be kept.
pub(crate) fn program_with(assignment: &str) -> (TempDir, String) {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("quorate").display().to_string();
    let script = format!("#!/bin/sh\n{assignment} exec '{PROGRAM}' \"$@\"\n");
    // A file that this process has open for writing at another test's fork cannot be executed.
    let write = r#"printf %s "$1" >"$0" && chmod +x "$0""#;
    let written = Command::new("sh").args(["-c", write, &path, &script]).status();
    assert!(written.expect("there is a shell").success());
    (dir, path)
}

async fn status(cluster: &Cluster, id: u64) -> NodeStatus {
    let nodes = cluster.client_at(id).cluster();
    let ask = async || nodes.status(StatusRequest { local: true }).await.ok()?.nodes.pop();
    eventually("the status", ask).await
}

async fn raised(cluster: &Cluster, level: u32) {
    for id in cluster.ids().into_iter().filter(|id| cluster.is_running(*id)) {
        let is_raised = async || status(cluster, id).await.feature_level == level;
        eventually("the raise", async || is_raised().await.then_some(())).await;
    }
}

async fn lead(cluster: &Cluster, target_id: u64) {
    let nodes = cluster.client().cluster();
    let moved =
        async || nodes.transfer_leadership(TransferLeadershipRequest { target_id }).await.ok();
    eventually("the transfer", moved).await;
}

async fn switch(cluster: &mut Cluster, id: u64, program: &str, flags: &[&str]) {
    cluster.stop(id).await;
    cluster.restart_as(id, program, &[&SHORT_LOG, flags].concat()).await;
    cluster.wait_until_ready().await;
}

/// Restarts a node after the leader has dropped the entries that it needs.
async fn catch_up(cluster: &mut Cluster, id: u64, program: &str, leader: u64) {
    lead(cluster, leader).await;
    cluster.kill(id).await;
    let last = status(cluster, leader).await.last_index;
    eventually("the log to be cut", async || {
        write_bulk(&cluster.client_at(leader), 4).await;
        (status(cluster, leader).await.first_index > last + 1).then_some(())
    })
    .await;
    let from = cluster.log(id).len();
    switch(cluster, id, program, &[]).await;
    logged(cluster, id, from, "installed a snapshot").await;
}

async fn logged(cluster: &Cluster, id: u64, from: usize, text: &str) {
    eventually(text, async || cluster.log(id)[from..].contains(text).then_some(())).await;
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_cluster_is_upgraded_to_the_next_release_under_load() {
    let (_dir, next) = next_release();
    let old = PROGRAM;
    let new = next.as_str();
    let settings = format!("{CALM}retained_log_bytes = 1048576\n");
    let mut cluster = Cluster::builder(3).program(old).settings(settings).start().await;
    let level = status(&cluster, 1).await.supported_feature_level;
    let hold = format!("--feature-level-max={level}");
    let sums = "INSERT INTO STREAM 'out' SELECT SUM(n) AS n FROM t GROUP BY MOD(n, 1)";
    let client = queries::create(&cluster, sums).await;
    let folder = tempfile::tempdir().expect("a directory");
    // Every area works with the old command line, and all members have the same state and level.
    let round = async |cluster: &Cluster, n, level| {
        queries::append(&client, n..n + 1).await;
        queries::processed(&client, n).await;
        // The level for tests changes none of these commands, so one round is enough for it.
        if n == 3 {
            tour::run(cluster, old, folder.path(), &format!("round{n}")).await;
        }
        for id in cluster.ids() {
            assert_eq!(status(cluster, id).await.feature_level, level, "node {id}, round {n}");
        }
    };
    let mut load = Load::start(&cluster, 2);
    round(&cluster, 1, level).await;

    // Each version leads, and sends a snapshot to the other.
    catch_up(&mut cluster, 1, new, 2).await;
    load.progress(20).await;
    catch_up(&mut cluster, 2, old, 1).await;
    load.progress(20).await;
    round(&cluster, 2, level).await;

    // One held node keeps the way back open for all.
    switch(&mut cluster, 2, new, &[&hold]).await;
    switch(&mut cluster, 3, new, &[]).await;
    lead(&cluster, 1).await;
    load.progress(20).await;
    round(&cluster, 3, level).await;

    // One node goes back, and leads. Then the others follow it.
    switch(&mut cluster, 3, old, &[]).await;
    lead(&cluster, 3).await;
    round(&cluster, 4, level).await;
    for id in [1, 2] {
        switch(&mut cluster, id, old, &[]).await;
    }

    for id in cluster.ids() {
        switch(&mut cluster, id, new, &[]).await;
        load.progress(20).await;
    }
    raised(&cluster, TEST_LEVEL).await;
    round(&cluster, 5, TEST_LEVEL).await;
    load.stop().await.check_own(&client).await;
    assert_eq!(queries::numbers(&client).await.last(), Some(&15), "the state was carried over");
    same_state(&cluster).await;
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn an_old_program_has_the_same_state_before_the_raise_and_stops_after_it() {
    let (_dir, new) = next_release();
    let mut cluster = Cluster::processes(PROGRAM, 3).await;
    let mut load = Load::start(&cluster, 2);
    for id in [1, 2] {
        switch(&mut cluster, id, &new, &[]).await;
        lead(&cluster, 1).await;
        load.progress(20).await;
    }
    load.stop().await.check(&cluster.client_at(3)).await;
    same_state(&cluster).await;
    assert_eq!(status(&cluster, 1).await.feature_level, FEATURE_LEVEL, "node 3 holds it back");
    cluster.stop(3).await;
    let dir = cluster.data_dir(3).to_owned();
    copy(&dir, &dir.with_extension("before"));
    switch(&mut cluster, 3, &new, &[]).await;
    raised(&cluster, TEST_LEVEL).await;
    cluster.stop(3).await;
    stops_as_too_old(&mut cluster).await;

    // A node that went back just before the raise reached it.
    fs::remove_dir_all(&dir).expect("it is there");
    fs::rename(dir.with_extension("before"), &dir).expect("it was copied");
    // Only a new leader does not remember what the node has acknowledged since the copy.
    lead(&cluster, 1).await;
    lead(&cluster, 2).await;
    stops_as_too_old(&mut cluster).await;
    switch(&mut cluster, 3, &new, &[]).await;
    same_state(&cluster).await;
}

/// Starts node 3 with the old program, and waits until it has stopped itself.
async fn stops_as_too_old(cluster: &mut Cluster) {
    let from = cluster.log(3).len();
    cluster.restart_as(3, PROGRAM, &[]).await;
    logged(cluster, 3, from, "newer version of Quorate").await;
    let ended = async || page(cluster.admin_address(3), "/readyz").is_none().then_some(());
    eventually("the old node to stop", ended).await;
    cluster.kill(3).await;
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_new_cluster_has_the_newest_level_although_a_founder_stops() {
    let (_dir, new) = next_release();
    let mut cluster = Cluster::processes(&new, 3).await;
    cluster.kill(3).await;
    raised(&cluster, TEST_LEVEL).await;
    let (_, metrics) = page(cluster.admin_address(1), "/metrics").expect("it answers");
    assert!(metrics.contains(&format!("\nquorate_feature_level {TEST_LEVEL}\n")), "{metrics}");
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_held_level_is_released_without_a_restart() {
    let settings = format!("{CALM}feature_level_max = {FEATURE_LEVEL}\n");
    let (_dir, new) = next_release();
    let cluster = Cluster::builder(3).program(&new).settings(&settings).start().await;
    cluster.client_at(1).kv().set("a", "1").await.expect("written");
    assert_eq!(status(&cluster, 1).await.feature_level, FEATURE_LEVEL);
    let file = cluster.data_dir(1).with_file_name("settings.toml");
    fs::write(&file, format!("[node]\n{CALM}")).expect("it is writable");
    let ignored =
        async || (1..=3).all(|id| cluster.log(id).contains("needs a restart")).then_some(());
    eventually("the missing line to be noticed", ignored).await;
    assert_eq!(status(&cluster, 1).await.feature_level, FEATURE_LEVEL);
    fs::write(file, format!("[node]\n{CALM}feature_level_max = {TEST_LEVEL}"))
        .expect("it is writable");
    raised(&cluster, TEST_LEVEL).await;
}
