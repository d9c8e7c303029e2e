//! Members that cannot start with their files: they repair them, or exit and change nothing.

use std::{fs, os::unix::fs::FileExt as _, path::Path};

use quorate::{
    client::Append,
    pb::event::v1::{DeleteStreamRequest, EraseStreamRequest, ErasureState},
    testing::Cluster,
};
use quorate_storage::Identity;
use quorate_store::files::UNREADABLE_SECTOR;

use crate::{
    LIMIT, PROGRAM,
    disk::{
        damage::read,
        directories::{refused, refused_at},
        erasure::erasure,
    },
    eventually,
    failures::stored_log::metric,
    page,
};

const SECRET: &str = "the address of a customer";

fn identity(cluster: &Cluster, id: u64) -> Identity {
    Identity::read(cluster.data_dir(id)).expect("it is intact").expect("it exists")
}

fn overwrite(file: &Path, bytes: &[u8], offset: u64) {
    let file = fs::File::options().write(true).open(file).expect("it exists");
    file.write_all_at(bytes, offset).expect("it is writable");
}

/// Starts a node, expects an exit with this cause and without a change of any file, and returns its output.
async fn assert_exits_unchanged(cluster: &Cluster, id: u64, cause: &str) -> String {
    let before = read(cluster.data_dir(id));
    let words = refused(cluster, id, cluster.data_dir(id), &["--bootstrap"]).await;
    assert!(words.contains(cause), "{words}");
    assert!(read(cluster.data_dir(id)) == before, "a file has changed: {words}");
    words
}

/// Exchanges two files or directories.
fn swap(first: &Path, second: &Path) {
    let aside = first.with_extension("aside");
    for (from, to) in [(first, &*aside), (second, first), (&*aside, second)] {
        fs::rename(from, to).expect("it can be moved");
    }
}

/// A killed cluster of three that has acknowledged a put.
async fn killed_cluster() -> Cluster {
    let mut cluster = Cluster::processes(PROGRAM, 3).await;
    cluster.client().with_timeout(LIMIT).kv().set("kept", "1").await.expect("written");
    for id in cluster.ids() {
        cluster.kill(id).await;
    }
    cluster
}

async fn assert_all_return(mut cluster: Cluster) {
    for id in cluster.ids() {
        cluster.restart(id).await;
    }
    cluster.wait_until_ready().await;
    for id in cluster.ids() {
        let kv = cluster.client_at(id).with_timeout(LIMIT).kv();
        assert_eq!(kv.list("kept").await.expect("read").len(), 1);
        assert_eq!(identity(&cluster, id).node_id.value(), id);
    }
}

#[tokio::test]
async fn a_disk_that_is_mounted_late_changes_nothing_and_loses_nothing() {
    let cluster = killed_cluster().await;
    let log = cluster.data_dir(1).join("wal");
    let disk = cluster.data_dir(1).join("unmounted");
    fs::create_dir(&disk).expect("it can be made");
    swap(&log, &disk);
    let words = assert_exits_unchanged(&cluster, 1, "missing: the log").await;
    assert!(words.contains("`quorate cluster replace 1`"), "{words}");
    swap(&log, &disk);

    // No other member runs, and a state from its own log would later be hidden by the mount.
    let state = cluster.data_dir(1).join("state");
    swap(&state, &disk);
    let words = refused(&cluster, 1, cluster.data_dir(1), &[]).await;
    assert!(words.contains("missing: the state"), "{words}");
    assert_eq!(fs::read_dir(&state).expect("it exists").count(), 0);
    swap(&state, &disk);
    assert_all_return(cluster).await;
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_disk_that_fails_reads_at_the_start_changes_nothing_and_loses_nothing() {
    let cluster = killed_cluster().await;
    for name in ["wal/0000000000000001.wal", "state/rows"] {
        let file = cluster.data_dir(2).join(name);
        let intact = fs::read(&file).expect("it exists");
        overwrite(&file, &UNREADABLE_SECTOR.repeat(intact.len() / UNREADABLE_SECTOR.len()), 0);
        assert_exits_unchanged(&cluster, 2, "Input/output error").await;
        overwrite(&file, &intact, 0);
    }
    assert_all_return(cluster).await;
}

#[tokio::test]
async fn the_whole_directory_of_another_member_or_of_a_cluster_of_one_is_refused() {
    let mut cluster = Cluster::processes(PROGRAM, 3).await;
    let mut lone = Cluster::processes(PROGRAM, 1).await;
    lone.stop(1).await;
    cluster.stop(1).await;
    let words = refused(&cluster, 1, lone.data_dir(1), &[]).await;
    assert!(words.contains("knows another disk"), "{words}");

    // Node 0 has no `--id`, like the settings in the guide.
    cluster.stop(2).await;
    let words = refused_at(&cluster, 1, 0, cluster.data_dir(2), &[]).await;
    assert!(words.contains("belongs to node 2, not to node 1"), "{words}");
}

#[tokio::test]
async fn the_log_or_state_of_another_member_is_refused_before_any_file_changes() {
    let cluster = killed_cluster().await;
    for part in ["wal", "state", "state/rows"] {
        let [first, second] = [1, 2].map(|id| cluster.data_dir(id).join(part));
        swap(&first, &second);
        assert_exits_unchanged(&cluster, 1, "belongs to another member or cluster").await;
        swap(&first, &second);
    }
    assert_all_return(cluster).await;
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_state_that_is_mounted_late_is_replaced_and_its_return_loses_nothing() {
    let mut cluster = Cluster::processes(PROGRAM, 3).await;
    let events = cluster.client().with_timeout(LIMIT).events();
    events.append(Append::to("customer").event("Moved", SECRET)).await.expect("appended");
    cluster.stop(1).await;
    let state = cluster.data_dir(1).join("state");
    let disk = cluster.data_dir(1).join("unmounted");
    fs::create_dir(&disk).expect("it can be made");
    swap(&state, &disk);
    cluster.restart(1).await;
    cluster.wait_until_ready().await;
    cluster.client().with_timeout(LIMIT).kv().set("kept", "1").await.expect("written");
    // The purge cuts the log, so that it no longer reaches the state that returns.
    erase(&cluster).await;
    eventually("the end of the erasure", async || {
        erasure(&cluster, 1).await.filter(|erasure| erasure.state() == ErasureState::Done)
    })
    .await;
    cluster.kill(1).await;
    swap(&state, &disk);
    cluster.restart(1).await;
    cluster.wait_until_ready().await;
    let kv = cluster.client_at(1).with_timeout(LIMIT).kv();
    assert_eq!(kv.list("kept").await.expect("read").len(), 1);
    assert_eq!(metric(&cluster, 1, "repairs_total{kind=\"state_file\"}"), 1);
}

/// Deletes the stream with the secret, and begins erasure 1.
async fn erase(cluster: &Cluster) {
    let (events, stream) = (cluster.client().with_timeout(LIMIT).events(), || "customer".into());
    let delete = DeleteStreamRequest { stream: stream(), ..Default::default() };
    events.delete_stream(delete).await.expect("deleted");
    let erase = EraseStreamRequest { stream: stream(), ..Default::default() };
    events.erase_stream(erase).await.expect("begun");
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn all_members_start_although_each_has_damage_in_entries_that_its_state_contains() {
    let mut cluster = Cluster::processes(PROGRAM, 3).await;
    for id in cluster.ids() {
        let kv = cluster.client_at(id).with_timeout(LIMIT).kv();
        kv.set(format!("key/{id}"), format!("{SECRET}{}", " ".repeat(4_000))).await.expect("set");
    }
    cluster.stop_all().await;
    for id in cluster.ids() {
        let segment = cluster.data_dir(id).join("wal/0000000000000001.wal");
        let bytes = fs::read(&segment).expect("it exists");
        let at = bytes.windows(SECRET.len()).position(|part| part == SECRET.as_bytes());
        let at = at.expect("it has the first put") as u64;
        match id {
            1 => overwrite(&segment, b"T", at),
            2 => overwrite(&segment, &UNREADABLE_SECTOR, at.next_multiple_of(512)),
            _ => overwrite(&segment, &[0; 4_096], 0),
        }
        cluster.restart(id).await;
    }
    cluster.wait_until_ready().await;
    for id in cluster.ids() {
        let kv = cluster.client_at(id).with_timeout(LIMIT).kv();
        assert_eq!(kv.list("key/").await.expect("read").len(), 3);
        assert_eq!(identity(&cluster, id).node_id.value(), id);
        assert_eq!(metric(&cluster, id, "repairs_total{kind=\"log\"}"), 1);
    }
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_member_that_has_lost_its_state_exits_until_one_other_member_provides_a_copy() {
    // The first member's settings name no other member.
    let mut cluster = Cluster::processes(PROGRAM, 1).await;
    cluster.add().await;
    let events = cluster.client().with_timeout(LIMIT).events();
    events.append(Append::to("customer").event("Moved", SECRET)).await.expect("appended");
    cluster.client().with_timeout(LIMIT).kv().set("kept", "1").await.expect("written");
    // The purge cuts the log.
    erase(&cluster).await;
    eventually("the end of the erasure", async || {
        erasure(&cluster, 1).await.filter(|erasure| erasure.state() == ErasureState::Done)
    })
    .await;
    cluster.kill(1).await;
    overwrite(&cluster.data_dir(1).join("state/rows"), &[7; 1 << 16], 0);
    cluster.kill(2).await;
    let words = refused(&cluster, 1, cluster.data_dir(1), &[]).await;
    assert!(words.contains("no member has provided a state"), "{words}");

    cluster.restart(2).await;
    let is_live = async || page(cluster.admin_address(2), "/livez");
    eventually("the other member to run", is_live).await;

    // A supervisor must not end a copy that takes long.
    cluster.pause(2);
    cluster.restart(1).await;
    let admin = cluster.admin_address(1);
    let (code, _) = eventually("a probe during the copy", async || page(admin, "/livez")).await;
    assert_eq!(code, 200);
    let (code, body) = page(admin, "/readyz").expect("it answers");
    assert!(code == 503 && body.contains("copies the state of another member"), "{body}");
    cluster.resume(2);
    cluster.wait_until_ready().await;
    assert_eq!(
        cluster.client_at(1).with_timeout(LIMIT).kv().list("kept").await.expect("read").len(),
        1
    );
    assert_eq!(identity(&cluster, 1).node_id.value(), 1);
    assert_eq!(metric(&cluster, 1, "repairs_total{kind=\"state_file\"}"), 1);
}
