//! Rolling upgrades and feature levels. Tests with the previous release need its program in
//! `QUORATE_PREVIOUS_PROGRAM`, which `.ci/previous` builds; without it they are skipped.

use std::{
    env, fs,
    process::{Command, Output},
};

use quorate::{
    client::{Range, Watch},
    pb::{
        cluster::v1::{NodeStatus, RemoveMemberRequest, StatusRequest, TransferLeadershipRequest},
        kv::v1::CompactRequest,
        lock::v1::AcquireRequest,
    },
    testing::Cluster,
};
use quorate_machine::{BASE_LEVEL, FEATURE_LEVEL};

use crate::{
    CALM, PROGRAM, catch_up::write_bulk, eventually, failover::same_state, load::Load,
    members::copy, page, queries,
};

/// With so little log, a node that was stopped needs a snapshot.
const SHORT_LOG: [&str; 2] = ["--retained-log-bytes", "1048576"];

pub(crate) fn previous() -> Option<String> {
    let program = env::var("QUORATE_PREVIOUS_PROGRAM").ok();
    if program.is_none() {
        eprintln!("skipped: QUORATE_PREVIOUS_PROGRAM is not set");
    }
    program
}

async fn status(cluster: &Cluster, id: u64) -> NodeStatus {
    let nodes = cluster.client_at(id).cluster();
    let ask = async || nodes.status(StatusRequest { local: true }).await.ok()?.nodes.pop();
    eventually("the status", ask).await
}

async fn raised(cluster: &Cluster) {
    for id in cluster.ids().into_iter().filter(|id| cluster.is_running(*id)) {
        let is_raised = async || status(cluster, id).await.feature_level == FEATURE_LEVEL;
        eventually("the raise", async || is_raised().await.then_some(())).await;
    }
}

async fn lead(cluster: &Cluster, target_id: u64) {
    let nodes = cluster.client().cluster();
    let moved =
        async || nodes.transfer_leadership(TransferLeadershipRequest { target_id }).await.ok();
    eventually("the transfer", moved).await;
}

fn migrate_back(cluster: &Cluster, id: u64) -> Output {
    let mut migrate = Command::new(PROGRAM);
    migrate.args(["migrate", "--back", "--data-dir"]).arg(cluster.data_dir(id));
    migrate.output().expect("it runs")
}

async fn switch(cluster: &mut Cluster, id: u64, program: &str, flags: &[&str]) {
    cluster.stop(id).await;
    if program != PROGRAM {
        let migrated = migrate_back(cluster, id);
        assert!(migrated.status.success(), "{migrated:?}");
    }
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
async fn a_cluster_of_the_previous_release_is_upgraded_under_load() {
    let Some(old) = previous() else { return };
    let settings = "retained_log_bytes = 1048576\n";
    let mut cluster = Cluster::builder(3).program(&old).settings(settings).start().await;
    let level = status(&cluster, 1).await.feature_level.max(BASE_LEVEL);
    let hold = format!("--feature-level-max={level}");
    let sums = "INSERT INTO STREAM 'out' SELECT SUM(n) AS n FROM t GROUP BY MOD(n, 1)";
    let client = queries::create(&cluster, sums).await;
    let count = async |n| {
        queries::append(&client, n..n + 1).await;
        queries::processed(&client, n).await;
    };
    count(1).await;

    // Each version leads, and sends a snapshot to the other.
    let mut load = Load::start(&cluster, 2);
    catch_up(&mut cluster, 1, PROGRAM, 2).await;
    load.progress(20).await;
    catch_up(&mut cluster, 2, &old, 1).await;
    load.progress(20).await;
    count(2).await;

    // One held node keeps the way back open for all.
    switch(&mut cluster, 2, PROGRAM, &[&hold]).await;
    switch(&mut cluster, 3, PROGRAM, &[]).await;
    lead(&cluster, 1).await;
    load.progress(20).await;
    count(3).await;
    for id in cluster.ids() {
        switch(&mut cluster, id, &old, &[]).await;
    }
    count(4).await;

    for id in cluster.ids() {
        switch(&mut cluster, id, PROGRAM, &[]).await;
        load.progress(20).await;
    }
    raised(&cluster).await;
    count(5).await;
    load.stop().await.check(&client).await;
    assert_eq!(queries::numbers(&client).await.last(), Some(&15), "checkpoints were carried over");
    same_state(&cluster).await;
}

#[tokio::test]
async fn the_previous_release_has_the_same_state_before_the_raise_and_is_refused_after_it() {
    let Some(old) = previous() else { return };
    let mut cluster = Cluster::processes(&old, 3).await;
    let level = status(&cluster, 1).await.feature_level.max(BASE_LEVEL);
    let mut load = Load::start(&cluster, 2);
    for id in [1, 2] {
        switch(&mut cluster, id, PROGRAM, &[]).await;
        lead(&cluster, 1).await;
        load.progress(20).await;
    }
    if level == BASE_LEVEL {
        eventually("a scrub without the previous release", async || {
            let report = cluster.client_at(1).cluster().scrub(Default::default()).await.ok()?;
            assert_eq!(report.differences, []);
            (report.equal_node_ids == [1, 2] && report.skipped[0].reason.contains("version"))
                .then_some(())
        })
        .await;
        for leader in [1, 3] {
            lead(&cluster, leader).await;
            let remove = RemoveMemberRequest { node_id: 2, ..Default::default() };
            let error =
                cluster.client_at(2).cluster().remove_member(remove).await.expect_err("too new");
            assert!(error.to_string().contains("upgrade node 3"), "{error}");
        }
    }
    load.stop().await.check(&cluster.client_at(3)).await;
    same_state(&cluster).await;
    if level == FEATURE_LEVEL {
        return;
    }
    cluster.stop(3).await;
    let dir = cluster.data_dir(3).to_owned();
    copy(&dir, &dir.with_extension("before"));
    switch(&mut cluster, 3, PROGRAM, &[]).await;
    raised(&cluster).await;

    let from = cluster.log(3).len();
    cluster.restart_as(3, &old, &[]).await;
    logged(&cluster, 3, from, "version 3").await;
    cluster.kill(3).await;
    // After a kill, the raise may be only in the log.
    assert!(!migrate_back(&cluster, 3).status.success());
    switch(&mut cluster, 3, PROGRAM, &[]).await;
    raised(&cluster).await;
    cluster.stop(3).await;
    let refused = String::from_utf8(migrate_back(&cluster, 3).stderr).expect("it is text");
    assert!(refused.contains(&format!("is at feature level {FEATURE_LEVEL}")), "{refused}");

    // A node that went back just before the raise reached it.
    cluster.kill(3).await;
    fs::remove_dir_all(&dir).expect("it is there");
    fs::rename(dir.with_extension("before"), &dir).expect("it was copied");
    // Only a new leader does not remember what the node has acknowledged since the copy.
    lead(&cluster, 1).await;
    lead(&cluster, 2).await;
    let from = cluster.log(3).len();
    cluster.restart_as(3, &old, &[]).await;
    logged(&cluster, 3, from, "newer version of Quorate").await;
    let ended = async || page(cluster.admin_address(3), "/readyz").is_none().then_some(());
    eventually("the old node to stop", ended).await;
    switch(&mut cluster, 3, PROGRAM, &[]).await;
    same_state(&cluster).await;
}

#[tokio::test]
async fn a_new_cluster_has_the_newest_level_although_a_founder_stops() {
    let mut cluster = Cluster::start(3).await;
    cluster.kill(3).await;
    raised(&cluster).await;
    let (_, metrics) = page(cluster.admin_address(1), "/metrics").expect("it answers");
    assert!(metrics.contains(&format!("\nquorate_feature_level {FEATURE_LEVEL}\n")), "{metrics}");
}

#[tokio::test]
async fn a_held_level_is_released_without_a_restart() {
    let settings = format!("{CALM}feature_level_max = {BASE_LEVEL}\n");
    let cluster = Cluster::builder(3).program(PROGRAM).settings(&settings).start().await;
    cluster.client_at(1).kv().set("a", "1").await.expect("written");
    assert_eq!(status(&cluster, 1).await.feature_level, BASE_LEVEL);
    let file = cluster.data_dir(1).with_file_name("settings.toml");
    fs::write(&file, format!("[node]\n{CALM}")).expect("it is writable");
    let ignored =
        async || (1..=3).all(|id| cluster.log(id).contains("needs a restart")).then_some(());
    eventually("the missing line to be noticed", ignored).await;
    assert_eq!(status(&cluster, 1).await.feature_level, BASE_LEVEL);
    fs::write(file, format!("[node]\n{CALM}feature_level_max = {FEATURE_LEVEL}"))
        .expect("it is writable");
    raised(&cluster).await;
}

#[tokio::test]
async fn watches_and_tokens_continue_when_keys_get_their_own_revisions() {
    let settings = format!("{CALM}feature_level_max = 6\n");
    let cluster = Cluster::builder(1).program(PROGRAM).settings(&settings).start().await;
    let (kv, locks) = (cluster.client().kv(), cluster.client().locks());
    let round = async |name: &'static str| {
        let request = AcquireRequest { name: name.into(), ..Default::default() };
        let token = locks.acquire(request).await.expect("it is free").fencing_token;
        (token, kv.set("key", name).await.expect("written"))
    };
    let (old_token, old) = round("a").await;
    let mut watch = kv.watch(Watch::prefix("key").from(old)).await.expect("it opens");
    let mut next = async || {
        let event = async || watch.next().await.expect("it continues")?.events.pop()?.kv;
        eventually("a change", event).await.mod_revision
    };
    assert_eq!(next().await, old.value());
    let compact = CompactRequest { coordination: true, ..Default::default() };
    kv.compact(compact.clone()).await.expect_err("it needs level 7");

    let file = cluster.data_dir(1).with_file_name("settings.toml");
    fs::write(file, format!("[node]\n{CALM}feature_level_max = {FEATURE_LEVEL}"))
        .expect("it is writable");
    raised(&cluster).await;
    let (token, first) = round("b").await;
    assert!(token > old_token && first > old);
    assert_eq!(next().await, first.value());
    round("c").await;
    assert_eq!(next().await, first.next().value(), "the lock took no revision of keys");
    kv.compact(compact).await.expect("compacted");
    assert_eq!(kv.range(Range::key("key").at(old)).await.expect("it is kept").kvs[0].value, "a");
}
