//! One file of one node is damaged while a second node is behind (Ganesan et al., FAST 2017).
//!
//! The node repairs itself, or stops and names the remedy if its log or identity is damaged. No write is lost
//! and no intact node exits.
//! A sample of the matrix runs; `QUORATE_DAMAGE_MATRIX` selects more: `all`,
//! or a part of the names of files. It runs on directories with keys, and on directories that an erasure
//! has purged, with blocks of events, a compacted stream, a topic and a committed offset.

use std::{
    collections::BTreeMap,
    env, fs,
    path::{Path, PathBuf},
};

use quorate::{
    client::Append,
    pb::{
        cluster::v1::TransferLeadershipRequest,
        event::v1::{ErasureState, Event},
    },
    testing::Cluster,
};
use quorate_storage::{Disks, Identity};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

use crate::{
    LIMIT, PROGRAM,
    commands::printed,
    disk::erasure::{erasure, events},
    eventually,
    failures::stored_log::metric,
    page,
};

/// The nodes. The follower has joined, so that it has every kind of file.
const LEADER: u64 = 1;
const BEHIND: u64 = 2;
const FOLLOWER: u64 = 3;

const FULL_SEGMENT: &str = "wal/0000000000000001.wal";
const NEWEST_SEGMENT: &str = "wal/0000000000000002.wal";
const KEYS: usize = 60;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Damage {
    Deleted,
    /// Cut after this percentage of its data.
    Truncated(usize),
    /// The block of 4 KiB at this percentage of its data is zeroed.
    Zeroed(usize),
    Flipped(usize),
    OlderCopy,
}
use Damage::{Deleted, Flipped, OlderCopy, Truncated, Zeroed};

const DAMAGES: [Damage; 13] = [
    Deleted,
    Truncated(0),
    Truncated(10),
    Truncated(50),
    Truncated(99),
    Zeroed(0),
    Zeroed(50),
    Zeroed(100),
    Flipped(0),
    Flipped(30),
    Flipped(70),
    Flipped(100),
    OlderCopy,
];

const SAMPLE: [(u64, &str, Damage); 11] = [
    (FOLLOWER, NEWEST_SEGMENT, Deleted),
    (FOLLOWER, NEWEST_SEGMENT, Truncated(50)),
    (FOLLOWER, NEWEST_SEGMENT, OlderCopy),
    (LEADER, NEWEST_SEGMENT, OlderCopy),
    (LEADER, NEWEST_SEGMENT, Zeroed(100)),
    (LEADER, "state/rows", OlderCopy),
    (LEADER, "identity", OlderCopy),
    (LEADER, "disks", Deleted),
    (FOLLOWER, "joined", Flipped(70)),
    (LEADER, FULL_SEGMENT, Truncated(50)),
    (FOLLOWER, "state/rows", Truncated(0)),
];

/// After a purge, the newest segment is the only one.
const PURGED_SAMPLE: [(u64, &str, Damage); 3] = [
    (LEADER, "state/rows", OlderCopy),
    (FOLLOWER, "state/rows", Flipped(70)),
    (LEADER, NEWEST_SEGMENT, OlderCopy),
];

/// Requests of Kafka's protocol, without length: `Metadata` creates the topic `t`, `OffsetCommit` stores
/// an offset of the group `g` with a note, and `OffsetFetch` returns it.
const CREATE_TOPIC: &[u8] = b"\0\x03\0\x04\0\0\0\x01\0\0\0\0\0\x01\0\x01t\x01";
const COMMIT_OFFSET: &[u8] = b"\0\x08\0\x07\0\0\0\x01\0\0\0\x01g\xff\xff\xff\xff\0\0\xff\xff\
    \0\0\0\x01\0\x01t\0\0\0\x01\0\0\0\0\0\0\0\0\0\0\0\x07\xff\xff\xff\xff\0\x04note";
const FETCH_OFFSET: &[u8] = b"\0\x09\0\x05\0\0\0\x01\0\0\0\x01g\0\0\0\x01\0\x01t\0\0\0\x01\0\0\0\0";

/// The contents of the files of a data directory, by their path in it.
pub(crate) type Files = BTreeMap<String, Vec<u8>>;

pub(crate) fn read(dir: &Path) -> Files {
    let entries = ["", "wal", "state"].map(|part| fs::read_dir(dir.join(part)).expect("listed"));
    let paths = entries.into_iter().flatten().map(|entry| entry.expect("listed").path());
    let name = |path: &PathBuf| path.strip_prefix(dir).expect("inside").display().to_string();
    let paths = paths.filter(|path| !path.ends_with("node.log"));
    paths.filter_map(|path| Some((name(&path), fs::read(&path).ok()?))).collect()
}

fn write(dir: &Path, files: &Files) {
    for name in read(dir).keys() {
        fs::remove_file(dir.join(name)).expect("removed");
    }
    for (name, bytes) in files {
        fs::write(dir.join(name), bytes).expect("written");
    }
}

fn spoil(file: &Path, damage: Damage, older: &[u8]) {
    let mut bytes = fs::read(file).expect("it exists");
    let last = bytes.iter().rposition(|&byte| byte != 0).unwrap_or(0);
    match damage {
        Deleted => return fs::remove_file(file).expect("removed"),
        Truncated(percent) => bytes.truncate(last * percent / 100),
        Zeroed(percent) => {
            bytes.chunks_mut(4_096).nth(last * percent / 100 / 4_096).expect("inside").fill(0);
        }
        Flipped(percent) => bytes[last * percent / 100] ^= 0x80 >> (percent % 8),
        OlderCopy => bytes = older.to_vec(),
    }
    fs::write(file, bytes).expect("written");
}

async fn transfer(cluster: &Cluster, target_id: u64) {
    let admin = cluster.client().cluster();
    let moved =
        async || admin.transfer_leadership(TransferLeadershipRequest { target_id }).await.ok();
    eventually("the leadership to move", moved).await;
}

/// Whether the answer to a request of Kafka's protocol has the note of the offset.
async fn kafka(cluster: &Cluster, id: u64, request: &[u8]) -> Option<bool> {
    let mut socket = TcpStream::connect(cluster.kafka_address(id)).await.ok()?;
    socket.write_all(&[&(request.len() as u32).to_be_bytes()[..], request].concat()).await.ok()?;
    let mut answer = vec![0; socket.read_u32().await.ok()? as usize];
    socket.read_exact(&mut answer).await.ok()?;
    Some(answer.windows(4).any(|part| part == b"note"))
}

/// Writes every kind of row of events and topics, and deletes the stream `erased`.
async fn write_events(cluster: &Cluster) {
    printed(cluster, &["events", "limits", "prices", "--compact", "--compaction-lag", "1ms"]).await;
    for stream in ["blocks", "prices", "erased"] {
        let event = |number: u32| Event {
            r#type: "T".into(),
            key: Some(vec![(number % 10) as u8].into()),
            data: Some(vec![7; 100].into()),
            ..Event::default()
        };
        let append = (0..500).map(event).fold(Append::to(stream), Append::push);
        cluster.client().events().append(append).await.expect("appended");
    }
    printed(cluster, &["events", "delete", "erased", "--all"]).await;
    eventually("the compaction and the offset", async || {
        kafka(cluster, LEADER, CREATE_TOPIC).await?;
        kafka(cluster, LEADER, COMMIT_OFFSET).await?;
        has_events(cluster, LEADER).await
    })
    .await;
}

/// `Some` if a node has what [`write_events`] has left.
async fn has_events(cluster: &Cluster, id: u64) -> Option<()> {
    let blocks = events(cluster, id, "blocks").await?;
    let prices = events(cluster, id, "prices").await?;
    let mut has_offset = false;
    // Only the coordinator needs to answer.
    for id in cluster.ids() {
        has_offset |= kafka(cluster, id, FETCH_OFFSET).await == Some(true);
    }
    let is_compacted = prices.iter().map(|event| event.version).eq(491..=500);
    (blocks.len() == 500 && is_compacted && has_offset).then_some(())
}

/// A killed cluster, the files of each node, and an older copy of each file. With `purges`, an erasure
/// waits for the node that is behind.
async fn prepare(purges: bool) -> (Cluster, BTreeMap<u64, Files>, BTreeMap<u64, Files>) {
    let mut cluster = Cluster::builder(2).program(PROGRAM).kafka().start().await;
    assert_eq!(cluster.add().await, FOLLOWER);
    transfer(&cluster, LEADER).await;
    let kv = cluster.client_at(LEADER).with_timeout(LIMIT).kv();
    let mut older = BTreeMap::<u64, Files>::new();
    let mut copy = |cluster: &Cluster| {
        for id in cluster.ids() {
            let mut files = read(cluster.data_dir(id));
            files.extend(older.remove(&id).unwrap_or_default());
            older.insert(id, files);
        }
    };
    if purges {
        write_events(&cluster).await;
        cluster.kill(BEHIND).await;
        copy(&cluster);
        printed(&cluster, &["events", "erase", "erased", "--no-wait"]).await;
        let waits = async || {
            erasure(&cluster, 1).await.filter(|erasure| erasure.waiting_node_ids == [BEHIND])
        };
        eventually("the others to purge their files", waits).await;
    } else {
        for number in 0..66 {
            if number == 60 {
                cluster.kill(BEHIND).await;
                copy(&cluster);
            }
            kv.set(format!("bulk/{number}"), vec![7; 256 << 10]).await.expect("written");
        }
    }
    copy(&cluster);
    for number in 0..KEYS {
        kv.set(format!("key/{number}"), "acknowledged").await.expect("written");
    }
    for id in [FOLLOWER, LEADER] {
        cluster.kill(id).await;
    }
    for (&id, files) in &mut older {
        let identity = Identity::read(cluster.data_dir(id)).expect("intact").expect("it exists");
        let first = Identity { cluster_id: None, log_begun: false, ..identity };
        files.insert("identity".into(), first.encode().into());
        files.insert("disks".into(), Disks::new().encode().into());
    }
    let intact = cluster.ids().into_iter().map(|id| (id, read(cluster.data_dir(id)))).collect();
    (cluster, intact, older)
}

/// Starts all nodes, and returns the outcome for the damaged one.
async fn classify_recovery(cluster: &mut Cluster, damaged: u64, case: &str) -> &'static str {
    let mut logged = cluster.log(damaged).len();
    // The only node with all entries comes last.
    for id in [damaged, BEHIND, LEADER + FOLLOWER - damaged] {
        cluster.restart(id).await;
    }
    // A node that has lost its state exits if no other one runs yet. A supervisor would restart it.
    let exits_without_state = async || {
        let startup = page(cluster.admin_address(damaged), "/startupz");
        let is_serving = startup.is_some_and(|(code, _)| code == 200);
        let log = cluster.log(damaged);
        let has_ended = log[logged..].lines().any(|line| line.starts_with("error: "));
        (is_serving || has_ended).then(|| log[logged..].contains("no member has provided a state"))
    };
    if eventually("the damaged node to start or exit", exits_without_state).await {
        let other = cluster.admin_address(LEADER + FOLLOWER - damaged);
        let is_ready = async || page(other, "/readyz").filter(|page| page.0 == 200);
        eventually("the node with all entries to be ready", is_ready).await;
        cluster.kill(damaged).await;
        logged = cluster.log(damaged).len();
        cluster.restart(damaged).await;
    }
    let cluster = &*cluster;
    let stopped = || {
        let log = cluster.log(damaged);
        let error = log[logged..].lines().find(|line| line.starts_with("error: "))?;
        assert!(error.contains("quorate cluster replace"), "{case}: no remedy in {error}");
        Some("stops")
    };
    let has_all = async |id| {
        let kv = cluster.client_at(id).kv();
        kv.set("after", case.to_owned()).await.ok()?;
        let keys = kv.list("key/").await.ok()?;
        assert_eq!(keys.len(), KEYS, "{case}: node {id} has lost writes");
        page(cluster.admin_address(id), "/readyz").filter(|page| page.0 == 200)
    };
    for id in cluster.ids().into_iter().filter(|&id| id != damaged) {
        eventually(&format!("intact node {id} to serve after {case}"), async || has_all(id).await)
            .await;
    }
    eventually(&format!("the damaged node to serve or stop after {case}"), async || {
        if let Some(verdict) = stopped() {
            return Some(verdict);
        }
        has_all(damaged).await?;
        let scrub = cluster.client_at(BEHIND).cluster().scrub(Default::default()).await.ok()?;
        assert_eq!(scrub.differences, [], "{case}");
        (scrub.equal_node_ids.len() == 3).then_some("is repaired")
    })
    .await
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn one_damaged_file_loses_no_write_and_stops_no_intact_node() {
    run_matrix(false).await;
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn one_damaged_file_after_a_purge_loses_no_event_or_offset_and_the_erasure_ends() {
    run_matrix(true).await;
}

async fn run_matrix(purges: bool) {
    let (mut cluster, intact, older) = prepare(purges).await;
    let mut cases = if purges { PURGED_SAMPLE.to_vec() } else { SAMPLE.to_vec() };
    if let Ok(wanted) = env::var("QUORATE_DAMAGE_MATRIX") {
        let files = [LEADER, FOLLOWER].map(|id| intact[&id].keys().map(move |name| (id, &**name)));
        let files = files.into_iter().flatten().filter(|&(id, name)| {
            (wanted == "all" || name.contains(&wanted)) && !intact[&id][name].is_empty()
        });
        cases = files.flat_map(|(id, name)| DAMAGES.map(|damage| (id, name, damage))).collect();
    }
    assert!([FULL_SEGMENT, NEWEST_SEGMENT].iter().all(|name| older[&LEADER].contains_key(*name)));
    for (id, name, damage) in cases {
        for (&id, files) in &intact {
            cluster.kill(id).await;
            write(cluster.data_dir(id), files);
        }
        spoil(&cluster.data_dir(id).join(name), damage, &older[&id][name]);
        let case = format!("{name} of node {id}: {damage:?}");
        let outcome = classify_recovery(&mut cluster, id, &case).await;
        println!("{case}: it {outcome}");
        let may_stop = name == "identity" || name.ends_with(".wal");
        assert!(outcome == "is repaired" || may_stop, "{case}: it {outcome}");
        // An erasure waits for a member that has stopped, until an operator replaces it.
        if purges && outcome == "is repaired" {
            eventually(
                &format!("the events and the end of the erasure after {case}"),
                async || {
                    has_events(&cluster, BEHIND).await?;
                    erasure(&cluster, 1)
                        .await
                        .filter(|erasure| erasure.state() == ErasureState::Done)
                },
            )
            .await;
        }
    }
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_leader_that_cannot_read_its_state_for_a_snapshot_repairs_it_and_blocks_no_replacement() {
    let settings = "retained_log_bytes = 1048576";
    let mut cluster = Cluster::builder(3).program(PROGRAM).settings(settings).start().await;
    let kv = cluster.client().with_timeout(LIMIT).kv();
    kv.set("rotten", format!("the value that rots{}", " ".repeat(100_000))).await.expect("written");
    for number in 0..16 {
        kv.set(format!("bulk/{number}"), vec![7; 256 << 10]).await.expect("written");
    }
    cluster.client_at(2).kv().get("bulk/0").await.expect("it has applied all");
    cluster.stop(2).await;
    let file = cluster.data_dir(2).join("state/rows");
    let mut bytes = fs::read(&file).expect("it is there");
    let found = bytes.windows(9).enumerate().filter(|(_, part)| part == b"that rots");
    for at in Vec::from_iter(found.map(|(at, _)| at)) {
        bytes[at] ^= 1;
    }
    fs::write(file, bytes).expect("it is writable");
    cluster.restart(2).await;
    cluster.wait_until_ready().await;
    transfer(&cluster, 2).await;

    // The successor needs a snapshot, and becomes a voter without an operator.
    cluster.replace(1).await;
    let is_counted = async || (metric(&cluster, 2, "repairs_recent") == 1).then_some(());
    eventually("the repair to be counted", is_counted).await;
    assert_eq!(metric(&cluster, 2, "scrub_state_differs"), 0, "no alert fires");
    assert!(
        cluster.log(2).contains("repaired the state")
            && !cluster.log(2).contains("cluster replace")
    );
    cluster.restart(2).await;
    cluster.wait_until_ready().await;
    let is_counted = async || (metric(&cluster, 2, "repairs_recent") == 1).then_some(());
    eventually("the count to survive a restart", is_counted).await;
}
