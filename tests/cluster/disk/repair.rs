//! Rows are damaged on several members at once, and the cluster repairs them without an operator.
//!
//! Each value fills a block of its own, so the members' damaged ranges are neighbours but do not overlap.

use quorate::{client::Append, pb::cluster::v1::StatusRequest, testing::Cluster};
use tonic::Code;

use crate::{
    CALM, LIMIT, PROGRAM,
    commands::printed,
    disk::{
        erasure::files_with,
        rot::{copies, flip, make_unreadable, noise},
    },
    eventually,
    failures::failover::same_state,
    load::{Load, events, range},
};

const MEMBERS: [u64; 3] = [1, 2, 3];
/// Replaced values of keys, their current values, and the events of two streams.
const KINDS: [&str; 4] = ["old", "new", "kept", "erased"];
/// The number of values of each kind.
const VALUES: u64 = 9;

/// What a value repeats.
fn mark(kind: &str, number: u64) -> String {
    format!("<{kind:.<12}{number:02}>")
}

fn value(kind: &str, number: u64) -> String {
    mark(kind, number).repeat(320)
}

/// The data of an event. It is incompressible, or several would share a block.
fn data(kind: &str, number: u64) -> Vec<u8> {
    let half = |side| noise(4 * number + 2 * u64::from(kind == "kept") + side, 2_500);
    [half(0), mark(kind, number).into_bytes(), half(1)].concat()
}

fn key(number: u64) -> String {
    format!("key/{number}")
}

/// The marks of the values that only this member has damaged.
fn share(id: u64) -> impl Iterator<Item = String> {
    let numbers = (id - 1..VALUES).step_by(MEMBERS.len());
    numbers.flat_map(|number| KINDS.map(|kind| mark(kind, number)))
}

/// Three members that have all values in their state files, and the revision of each current value.
async fn prepare() -> (Cluster, Vec<u64>) {
    let settings = format!("{CALM}retained_log_bytes = 1048576");
    let cluster = Cluster::builder(3).program(PROGRAM).settings(settings).start().await;
    let client = cluster.client().with_timeout(LIMIT);
    for (kind, number) in KINDS.into_iter().flat_map(|kind| (0..VALUES).map(move |n| (kind, n))) {
        if matches!(kind, "old" | "new") {
            client.kv().set(key(number), value(kind, number)).await.expect("written");
        } else {
            let append = Append::to(kind).event("T", data(kind, number));
            client.events().append(append).await.expect("appended");
        }
    }
    let revisions = range(&client, b"key/").await.values().map(|kv| kv.mod_revision).collect();
    fill_log(&cluster, 2).await;
    let last = mark("erased", VALUES - 1);
    let is_written = async || MEMBERS.iter().all(|&id| !copies(&cluster, id, &last).is_empty());
    eventually("the values in all state files", async || is_written().await.then_some(())).await;
    (cluster, revisions)
}

/// Writes this many times the bytes after which a member persists its state.
async fn fill_log(cluster: &Cluster, times: usize) {
    let kv = cluster.client().with_timeout(LIMIT).kv();
    for number in 0..times {
        kv.set(format!("filler/{number}"), vec![7; 256 << 10]).await.expect("written");
    }
}

async fn command(cluster: &Cluster, arguments: &[&str]) -> String {
    printed(cluster, &[&["--timeout=30s"], arguments].concat()).await
}

async fn compact(cluster: &Cluster, revision: u64) {
    command(cluster, &["kv", "compact", &revision.to_string()]).await;
}

/// Checks that all processes run, that each reads the right values, and that their states are equal.
async fn check_repaired(cluster: &Cluster) {
    for id in cluster.ids() {
        let client = cluster.client_at(id).with_timeout(LIMIT);
        let keys = range(&client, b"key/").await.into_values().map(|kv| kv.value);
        assert!(keys.eq((0..VALUES).map(|number| value("new", number))), "keys of node {id}");
        let kept = events(&client, "kept").await;
        let expected = (0..VALUES).map(|number| data("kept", number));
        assert!(kept.iter().map(|event| event.data()).eq(expected), "events of node {id}");
    }
    same_state(cluster).await;
    eventually("all members to be without an alarm", async || {
        let status = cluster.client().cluster().status(StatusRequest::default()).await.ok()?;
        let is_well = status.nodes.iter().all(|node| node.alarms.is_empty());
        (is_well && status.nodes.len() == MEMBERS.len()).then_some(())
    })
    .await;
}

/// Waits until a member has logged a text.
async fn logged(cluster: &Cluster, id: u64, text: &str) {
    let has_logged = async || cluster.log(id).contains(text).then_some(());
    eventually(&format!("node {id} to log {text:?}"), has_logged).await;
}

const DAMAGED: &str = "fails its checksum";

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn ten_flipped_bits_and_an_unreadable_sector_on_each_member_stop_nothing_and_lose_nothing() {
    let (mut cluster, revisions) = prepare().await;
    let mut load = Load::start(&cluster, 2);
    load.progress(20).await;
    for id in MEMBERS {
        // A running merge could reuse a page between the search and the damage.
        cluster.pause(id);
        let mut marks = Vec::from_iter(share(id).take(11));
        make_unreadable(&cluster, id, &marks.remove(id as usize));
        marks.iter().for_each(|mark| flip(&cluster, id, mark));
        cluster.resume(id);
    }
    load.progress(20).await;

    compact(&cluster, revisions[VALUES as usize - 1]).await;
    command(&cluster, &["events", "delete", "erased", "--all"]).await;
    command(&cluster, &["events", "erase", "erased"]).await;
    let backup = cluster.data_dir(1).with_extension("qrb").display().to_string();
    command(&cluster, &["backup", "save", &backup]).await;
    command(&cluster, &["backup", "verify", &backup]).await;
    load.progress(20).await;

    let written = load.stop().await;
    check_repaired(&cluster).await;
    written.check_own(&cluster.client()).await;
    for id in MEMBERS {
        assert!(cluster.log(id).contains(DAMAGED), "node {id} has met no damage");
        assert_eq!(files_with(cluster.data_dir(id), "<erased."), "", "erased events are left");
    }
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_compaction_stops_neither_of_two_members_with_a_flipped_bit() {
    let (mut cluster, revisions) = prepare().await;
    cluster.stop_all().await;
    for id in [1, 2] {
        flip(&cluster, id, &mark("old", id));
        // The sweep reads the change that replaced a value.
        flip(&cluster, id, &mark("new", id));
    }
    // Without the intact member, each has only the other as a source.
    for id in [1, 2] {
        cluster.restart(id).await;
    }
    cluster.wait_for_leader().await;
    compact(&cluster, revisions[VALUES as usize - 1]).await;
    fill_log(&cluster, 1).await;
    for id in [1, 2] {
        logged(&cluster, id, DAMAGED).await;
    }
    cluster.restart(3).await;
    cluster.wait_until_ready().await;
    check_repaired(&cluster).await;
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn automatic_compaction_stops_no_member_with_an_unreadable_sector() {
    let (cluster, _) = prepare().await;
    MEMBERS.into_iter().for_each(|id| make_unreadable(&cluster, id, &mark("old", id)));
    command(&cluster, &["kv", "retention", "--revisions", "10"]).await;
    let kv = cluster.client().with_timeout(LIMIT).kv();
    for number in 0..20 {
        kv.set("counter", number.to_string()).await.expect("written");
    }
    for id in MEMBERS {
        logged(&cluster, id, "os error 5").await;
    }
    check_repaired(&cluster).await;
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn members_that_restart_while_stopped_at_three_different_indexes_repair_each_other() {
    let (mut cluster, revisions) = prepare().await;
    // Each compaction sweeps one more value. They are only in the logs when the members die.
    for id in MEMBERS {
        compact(&cluster, revisions[id as usize]).await;
    }
    let kv = cluster.client().with_timeout(LIMIT).kv();
    for _ in 0..2 {
        kv.set("after", "the compactions").await.expect("written");
        same_state(&cluster).await;
    }
    for id in MEMBERS {
        cluster.kill(id).await;
        flip(&cluster, id, &mark("new", id));
    }
    // Alone, each applies its log up to its own damage, and persists that state when it stops.
    for id in MEMBERS {
        cluster.restart(id).await;
        logged(&cluster, id, DAMAGED).await;
        cluster.stop(id).await;
    }
    for id in MEMBERS {
        cluster.restart(id).await;
    }
    cluster.wait_until_ready().await;
    fill_log(&cluster, 1).await;
    check_repaired(&cluster).await;
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn members_start_although_their_roster_sessions_and_remembered_requests_are_unreadable() {
    let (mut cluster, _) = prepare().await;
    let client = cluster.client().with_timeout(LIMIT);
    let lock =
        client.locks().lock("l").owner("<owner>").ttl(10 * LIMIT).acquire().await.expect("free");
    same_state(&cluster).await;
    let address = cluster.client_at(1).cluster().status(StatusRequest::default()).await;
    let address = address.expect("a status").nodes[0].peer_address.clone();
    for id in MEMBERS {
        cluster.stop(id).await;
    }
    for id in [1, 2] {
        make_unreadable(&cluster, id, "<owner>");
        make_unreadable(&cluster, id, &address);
    }
    make_unreadable(&cluster, 3, &mark("new", 3));
    for id in MEMBERS {
        cluster.restart(id).await;
    }
    cluster.wait_until_ready().await;
    check_repaired(&cluster).await;
    for id in [1, 2] {
        logged(&cluster, id, "fetched damaged rows").await;
    }
    lock.release().await.expect("its session has survived");
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_member_is_replaced_while_all_are_damaged() {
    let (mut cluster, _) = prepare().await;
    // The log no longer reaches back, so the successor needs a snapshot.
    fill_log(&cluster, 8).await;
    for id in MEMBERS {
        cluster.pause(id);
        share(id).take(4).for_each(|mark| flip(&cluster, id, &mark));
        cluster.resume(id);
    }
    let leader = cluster.wait_for_leader().await;
    let successor = cluster.replace(leader % 3 + 1).await;
    logged(&cluster, successor, "installed a snapshot").await;
    check_repaired(&cluster).await;
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_row_that_is_damaged_on_all_members_is_named_and_never_invented() {
    let (mut cluster, _) = prepare().await;
    // A replay would compute the row again while the log reaches back to it.
    fill_log(&cluster, 8).await;
    same_state(&cluster).await;
    for id in MEMBERS {
        // The store would correct a single bit.
        make_unreadable(&cluster, id, &mark("new", 4));
        flip(&cluster, id, &mark("new", 5 + id));
    }
    for restarts in [true, false] {
        for id in MEMBERS {
            let kv = cluster.client_at(id).with_timeout(LIMIT).kv();
            let error = eventually("the row to be reported as lost", async || {
                let error = kv.get(key(4)).await.expect_err("no member has the value");
                (error.code() == Code::DataLoss).then_some(error)
            });
            let error = error.await;
            assert!(error.message().contains("revision"), "the range is not named: {error}");
            for number in (0..VALUES).filter(|number| *number != 4) {
                let found = kv.get(key(number)).await.expect("it has a copy").expect("it exists");
                assert_eq!(found.value, value("new", number));
            }
            kv.set("after", "the loss").await.expect("other rows are written");
        }
        if restarts {
            for id in MEMBERS {
                cluster.restart(id).await;
            }
            cluster.wait_for_leader().await;
        }
    }
}
