//! Tests that the scrub finds a store that was altered, and nothing else.

use std::process::Command;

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
    CALM, PROGRAM, eventually,
    failures::{failover::same_state, stored_log::metric},
    load::{Load, request},
};

/// The first bytes of the rows of changes and of events.
const CHANGES: u8 = 0x14;
const EVENTS: u8 = 0x40;

/// Replaces a text in a row of a node's store, with valid checksums.
async fn alter(cluster: &mut Cluster, id: u64, table: u8, (old, new): (&str, &str)) {
    cluster.stop(id).await;
    {
        let data =
            DataDir::open(cluster.data_dir(id), NodeId::new(id), Bootstrap::No).expect("opens");
        let store = data.open_state().expect("opens");
        let replace = |(key, value): Row| {
            let at = value.windows(old.len()).position(|part| part == old.as_bytes())?;
            Some((
                key,
                Some([&value[..at], new.as_bytes(), &value[at + old.len()..]].concat().into()),
            ))
        };
        let row = store.scan(&[table], Some(&[table + 1])).flatten().find_map(replace);
        store.commit(Batch { rows: vec![row.expect("the text is there")] }).expect("written");
        store.persist().expect("synced");
    }
    cluster.restart(id).await;
    cluster.wait_until_ready().await;
}

/// A scrub by a node in which all members take part.
async fn scrub(cluster: &Cluster, id: u64) -> ScrubResponse {
    eventually("all members to be compared", async || {
        let report = cluster.client_at(id).cluster().scrub(ScrubRequest {}).await.ok()?;
        report.skipped.is_empty().then_some(report)
    })
    .await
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
async fn the_background_scrub_names_the_altered_node_with_revision_and_key() {
    let mut cluster =
        Cluster::builder(3).program(PROGRAM).settings("scrub_interval = \"1s\"").start().await;
    let kv = cluster.client().kv();
    kv.set("a block of its own", vec![7; 600_000]).await.expect("written");
    kv.set("balance", "credit").await.expect("written");
    let revision = kv.get("balance").await.expect("read").expect("exists").mod_revision;
    same_state(&cluster).await;
    alter(&mut cluster, 2, CHANGES, ("credit", "debits")).await;
    let load = Load::start(&cluster, 2);
    let expected = format!(
        "the state of node 2 differs at revision {revision} in key \"balance\": stop it and run `quorate cluster replace 2`"
    );
    eventually("the alarm of node 2 alone", async || {
        let alarms = [1, 2, 3].map(|id| metric(&cluster, id, "scrub_state_differs"));
        (alarms == [0, 1, 0] && cluster.log(2).contains("quorate cluster replace 2")).then_some(())
    })
    .await;
    load.stop().await;
    for (args, shown) in
        [(&["status"][..], ", state differs"), (&["cluster", "scrub"], "nodes 1, 3 have")]
    {
        let (code, text) = run(&cluster, args);
        assert!(code == Some(1) && text.contains(&expected) && text.contains(shown), "{text}");
    }
}

#[tokio::test]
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

    cluster.restart(3).await;
    let report = scrub(&cluster, 1).await;
    let found: Vec<_> =
        report.differences.iter().map(|one| (one.node_id, one.position, one.outvoted)).collect();
    assert_eq!((found, report.equal_node_ids), (vec![(1, 2, true)], vec![2, 3]));
    assert_eq!([1, 2, 3].map(|id| metric(&cluster, id, "scrub_state_differs")), [1, 0, 0]);
    let file = cluster.data_dir(1).with_extension("qrb").display().to_string();
    let (code, text) = run(&cluster, &["--timeout=1s", "cluster", "snapshot", "save", &file]);
    assert!(code != Some(0) && text.contains("use another node"), "{text}");

    // Each of two damaged nodes is a witness against the other.
    alter(&mut cluster, 2, EVENTS, ("first", "worst")).await;
    let report = scrub(&cluster, 3).await;
    let found: Vec<_> = report.differences.iter().map(|one| (one.node_id, one.outvoted)).collect();
    assert_eq!(found, [(2, true), (1, true)]);
}

#[tokio::test]
async fn writes_compaction_and_a_member_that_needs_a_snapshot_raise_no_alarm() {
    let settings = format!("{CALM}retained_log_bytes = 1048576\nsnapshot_rate = 1048576\n");
    let mut cluster = Cluster::builder(3).program(PROGRAM).settings(settings).start().await;
    let leader = cluster.wait_for_leader().await;
    let (away, client) = (leader % 3 + 1, cluster.client_at(leader));
    cluster.kill(away).await;
    for number in 0..24 {
        client
            .kv()
            .set(format!("bulk/{}", number % 12), vec![7; 256 << 10])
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
async fn a_flipped_bit_that_the_start_does_not_read_is_never_served_and_the_scrub_reports_it() {
    let mut cluster = Cluster::processes(PROGRAM, 1).await;
    // Larger than a segment that is read as a whole.
    let value = format!("the value that rots{}", " ".repeat(100_000));
    cluster.client().kv().set("rotten", value).await.expect("written");
    cluster.client().kv().set("sound", "1").await.expect("written");
    let (code, output) = run(&cluster, &["cluster", "scrub"]);
    assert!(code == Some(0) && output.contains("node 1 has an intact state"), "{output}");
    cluster.stop(1).await;
    let file = cluster.data_dir(1).join("state/rows");
    let mut bytes = std::fs::read(&file).expect("it is there");
    let at = bytes.windows(9).position(|part| part == b"that rots").expect("it is in the file");
    bytes[at] ^= 1;
    std::fs::write(file, bytes).expect("it is writable");
    cluster.restart(1).await;
    cluster.wait_until_ready().await;
    let (code, output) = run(&cluster, &["kv", "get", "rotten"]);
    assert!(code != Some(0) && output.contains("fails its checksum"), "{output}");
    assert_eq!(run(&cluster, &["kv", "get", "sound"]).0, Some(0));
    let (code, output) = run(&cluster, &["cluster", "scrub"]);
    assert!(code != Some(0) && output.contains("quorate cluster replace 1"), "{output}");
}
