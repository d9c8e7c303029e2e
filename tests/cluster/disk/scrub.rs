//! Tests that the scrub finds damaged files and a store that was altered, and nothing else, and that
//! the member repairs itself.

use std::{fs, os::unix::fs::PermissionsExt as _, process::Command};

use quorate::{
    pb::{
        cluster::v1::{ScrubRequest, ScrubResponse},
        kv::v1::CompactRequest,
    },
    testing::Cluster,
};
use quorate_storage::{Bootstrap, DataDir};
use quorate_store::{Batch, Row};
use quorate_types::NodeId;

use crate::{
    CALM, PROGRAM,
    commands::printed,
    disk::rot::{flip, make_unreadable},
    eventually,
    failures::{failover::same_state, stored_log::metric},
    load::{Load, request},
};

/// The first bytes of the rows of changes and of events.
const CHANGES: u8 = 0x14;
pub(crate) const EVENTS: u8 = 0x40;

/// Replaces a text in a row of a node's store, with valid checksums.
pub(crate) async fn alter(cluster: &mut Cluster, id: u64, table: u8, texts: (&str, &str)) {
    cluster.stop(id).await;
    alter_stopped(cluster, id, table, texts);
    cluster.restart(id).await;
    cluster.wait_until_ready().await;
}

fn alter_stopped(cluster: &Cluster, id: u64, table: u8, (old, new): (&str, &str)) {
    let data = DataDir::open(cluster.data_dir(id), NodeId::new(id), Bootstrap::No).expect("opens");
    let store = data.open_state().expect("opens");
    let replace = |(key, value): Row| {
        let at = value.windows(old.len()).position(|part| part == old.as_bytes())?;
        Some((key, Some([&value[..at], new.as_bytes(), &value[at + old.len()..]].concat().into())))
    };
    let row = store.scan(&[table], Some(&[table + 1])).flatten().find_map(replace);
    store.commit(Batch { rows: vec![row.expect("the text is there")] }).expect("written");
    store.persist().expect("synced");
}

/// A scrub by a node in which all members take part.
async fn scrub(cluster: &Cluster, id: u64) -> ScrubResponse {
    eventually("all members to be compared", async || {
        let report = cluster.client_at(id).cluster().scrub(ScrubRequest {}).await.ok()?;
        report.skipped.is_empty().then_some(report)
    })
    .await
}

/// The files with the saved rows of a node.
fn saved(cluster: &Cluster, id: u64) -> Vec<std::path::PathBuf> {
    quorate_storage::saved_rows::files(cluster.data_dir(id)).expect("they are listed")
}

/// Waits until a node has saved its rows and replaced its state, and returns the file's text.
async fn repaired(cluster: &Cluster, id: u64) -> String {
    eventually("the repair", async || {
        let alarms =
            ["scrub_saved_files", "scrub_state_differs"].map(|name| metric(cluster, id, name));
        (alarms == [1, 0]).then_some(())
    })
    .await;
    fs::read_to_string(&saved(cluster, id)[0]).expect("it is text")
}

/// The exit code and all output of a command.
fn run(cluster: &Cluster, args: &[&str]) -> (Option<i32>, String) {
    let output = Command::new(PROGRAM)
        .args(["--endpoints", &cluster.endpoint(1)])
        .args(args)
        .output()
        .expect("runs");
    (
        output.status.code(),
        String::from_utf8([output.stdout, output.stderr].concat()).expect("text"),
    )
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn an_outvoted_member_saves_the_rows_that_differ_repairs_itself_and_keeps_an_alarm() {
    let mut cluster =
        Cluster::builder(3).program(PROGRAM).settings("scrub_interval = \"1s\"").start().await;
    let kv = cluster.client().kv();
    kv.set("a block of its own", vec![7; 600_000]).await.expect("written");
    kv.set("balance", "credit").await.expect("written");
    let revision = kv.get("balance").await.expect("read").expect("exists").mod_revision;
    same_state(&cluster).await;
    alter(&mut cluster, 2, CHANGES, ("credit", "debits")).await;
    let load = Load::start(&cluster, 2);
    let text = repaired(&cluster, 2).await;
    load.stop().await;
    same_state(&cluster).await;
    let expected = format!("the state of node 2 differs at revision {revision} in key");
    assert!(cluster.log(2).contains(&expected));
    let lines = Vec::from_iter(text.lines().skip_while(|line| !line.starts_with("row ")));
    let [row, own, majority] = lines[..] else { panic!("one row differs: {text}") };
    assert!(row.contains(&format!("key \"balance\", revision {revision}")), "{text}");
    assert!(own.contains("debits") && majority.contains("credit"), "{text}");
    assert_eq!([1, 3].map(|id| saved(&cluster, id).len()), [0, 0]);
    let file = saved(&cluster, 2).remove(0);
    assert_eq!(fs::metadata(&file).expect("it exists").permissions().mode() & 0o777, 0o600);

    // The alarm outlasts an erasure, which removes the rows, and a restart.
    let ids = ["00000000-0000-4000-8000-000000000000".to_owned()];
    cluster.client().events().append(request("secret", &ids)).await.expect("appended");
    printed(&cluster, &["events", "delete", "secret", "--all"]).await;
    printed(&cluster, &["events", "erase", "secret"]).await;
    assert!(!fs::read_to_string(&file).expect("it stays").contains("credit"));
    cluster.stop(2).await;
    cluster.restart(2).await;
    let status = |wanted: i32, text: &str| {
        let (code, output) = run(&cluster, &["status"]);
        (code == Some(wanted) && output.contains(text)).then_some(())
    };
    eventually("the alarm", async || status(1, "node 2 was outvoted, and has saved the rows"))
        .await;
    fs::remove_file(file).expect("it is removed");
    eventually("the end of the alarm", async || status(0, "")).await;
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn an_altered_event_is_blamed_on_its_node_only_by_a_majority() {
    let mut cluster = Cluster::processes(PROGRAM, 3).await;
    for (number, stream) in ["first", "orders"].into_iter().enumerate() {
        let ids = [format!("00000000-0000-4000-8000-00000000000{number}")];
        cluster.client().events().append(request(stream, &ids)).await.expect("appended");
    }
    same_state(&cluster).await;
    alter(&mut cluster, 1, EVENTS, ("orders", "ordure")).await;
    cluster.stop(3).await;
    cluster.wait_for_leader().await;
    let (code, text) = run(&cluster, &["cluster", "scrub"]);
    assert!(code == Some(1) && text.contains("no majority") && !text.contains("replace"), "{text}");
    assert_eq!(metric(&cluster, 2, "scrub_state_differs"), 1);
    let file = cluster.data_dir(1).with_extension("qrb").display().to_string();
    let (code, text) = run(&cluster, &["--timeout=1s", "backup", "save", &file]);
    assert!(code != Some(0) && text.contains("use another node"), "{text}");
    assert_eq!([1, 2].map(|id| saved(&cluster, id).len()), [0, 0]);

    // Each of two altered nodes is a witness against the other, but they have no majority to follow.
    alter_stopped(&cluster, 3, EVENTS, ("first", "worst"));
    cluster.restart(3).await;
    let report = scrub(&cluster, 2).await;
    let found = Vec::from_iter(
        report.differences.iter().map(|one| (one.node_id, one.position, one.outvoted)),
    );
    assert_eq!(found, [(3, 1, true), (1, 2, true)]);
    let objects = async || cluster.log(3).contains("no majority of all voters").then_some(());
    eventually("node 3 to keep its state", objects).await;
    assert_eq!([1, 2, 3].map(|id| saved(&cluster, id).len()), [0, 0, 0]);

    alter(&mut cluster, 3, EVENTS, ("worst", "first")).await;
    scrub(&cluster, 1).await;
    assert!(repaired(&cluster, 1).await.contains("ordure"));
    assert_eq!(scrub(&cluster, 3).await.equal_node_ids, [1, 2, 3]);
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn writes_compaction_and_a_member_that_needs_a_snapshot_raise_no_alarm() {
    let settings = format!("{CALM}retained_log_bytes = 1048576\nsnapshot_rate = 1048576\n");
    let mut cluster = Cluster::builder(3).program(PROGRAM).settings(settings).start().await;
    let leader = cluster.wait_for_leader().await;
    let (away, client) = (leader % 3 + 1, cluster.client_at(leader));
    cluster.kill(away).await;
    for number in 0..24 {
        client
            .kv()
            .set(format!("bulk/{}", number % 12), crate::failures::catch_up::noise(256 << 10))
            .await
            .expect("written");
    }
    let mut load = Load::start(&cluster, 4);
    let report = client.cluster().scrub(ScrubRequest {}).await.expect("a quorum");
    assert_eq!((report.equal_node_ids.len(), report.skipped[0].node_id), (2, away));
    cluster.restart(away).await;
    for _ in 0..3 {
        load.progress(20).await;
        let (one, other) = tokio::join!(scrub(&cluster, leader), scrub(&cluster, away % 3 + 1));
        assert_eq!([one.equal_node_ids, other.equal_node_ids], [[1, 2, 3]; 2]);
        let compact = CompactRequest { revision: one.revision, ..Default::default() };
        client.kv().compact(compact).await.expect("compacted");
    }
    load.stop().await;
    assert!(metric(&cluster, away, "snapshot_installed_total") > 0);
    assert!((1..=3).all(|id| !cluster.log(id).contains("found a difference")));
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_flipped_bit_that_the_start_does_not_read_is_never_served_and_the_scrub_reports_it() {
    let mut cluster = Cluster::processes(PROGRAM, 1).await;
    // Larger than a segment that is read as a whole.
    let value = format!("the value that rots{}", " ".repeat(100_000));
    cluster.client().kv().set("rotten", value).await.expect("written");
    cluster.client().kv().set("sound", "1").await.expect("written");
    let (code, output) = run(&cluster, &["cluster", "scrub"]);
    assert!(code == Some(0) && output.contains("node 1 has an intact state"), "{output}");
    cluster.stop(1).await;
    make_unreadable(&cluster, 1, "that rots");
    cluster.restart(1).await;
    cluster.wait_until_ready().await;
    let (code, output) = run(&cluster, &["cluster", "scrub"]);
    assert!(code == Some(1) && output.contains("node 1 could not repair the values"), "{output}");
    let (code, output) = run(&cluster, &["kv", "get", "rotten"]);
    assert!(code == Some(79) && output.contains("no member has an intact copy"), "{output}");
    assert_eq!(run(&cluster, &["kv", "get", "sound"]).0, Some(0));
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_scrub_repairs_the_state_and_the_log_of_other_members_before_a_reader_meets_their_damage()
{
    let mut cluster = Cluster::builder(3).program(PROGRAM).settings(CALM).start().await;
    let kv = cluster.client().kv();
    kv.set("hidden", format!("the value that rots{}", " ".repeat(100_000))).await.expect("written");
    same_state(&cluster).await;
    cluster.stop(2).await;
    cluster.restart(2).await;
    cluster.wait_until_ready().await;
    kv.set("later", "the entry that rots").await.expect("written");
    same_state(&cluster).await;
    flip(&cluster, 2, "value that rots");
    let log = cluster.data_dir(3).join("wal/0000000000000001.wal");
    let at = fs::read(&log).expect("it exists").windows(10).position(|part| part == b"entry that");
    let file = fs::File::options().write(true).open(log).expect("it is writable");
    std::os::unix::fs::FileExt::write_all_at(&file, b"?", at.expect("it is there") as u64)
        .expect("written");
    let (code, output) = run(&cluster, &["cluster", "scrub"]);
    for line in [
        "node 2 has repaired the values",
        "node 3 has repaired entries of the log",
        "nodes 1, 2, 3 have",
    ] {
        assert!(code == Some(0) && output.contains(line), "{output}");
    }
    assert!(!run(&cluster, &["cluster", "scrub"]).1.contains("repaired"));
}
