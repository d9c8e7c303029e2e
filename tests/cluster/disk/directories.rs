//! An unusable data directory: the node reports the reason and what to do, and exits.

use std::{fs, path::Path, process::Stdio};

use quorate::testing::Cluster;
use tokio::{process::Command, time::timeout};

use crate::{LIMIT, PROGRAM, eventually};

#[tokio::test]
async fn an_emptied_directory_is_refused() {
    let mut cluster = Cluster::processes(PROGRAM, 3).await;
    cluster.client().kv().set("a", "1").await.expect("written");
    cluster.kill(2).await;
    wipe(cluster.data_dir(2));
    let words = refused(&cluster, 2, cluster.data_dir(2), &[]).await;
    assert!(words.contains("is empty"), "{words}");
    assert!(words.contains("`quorate cluster replace 2`"), "{words}");
}

#[tokio::test]
async fn an_emptied_directory_is_refused_also_with_bootstrap() {
    let mut cluster = Cluster::processes(PROGRAM, 3).await;
    cluster.client().kv().set("a", "1").await.expect("written");
    cluster.kill(2).await;
    wipe(cluster.data_dir(2));
    let words = refused(&cluster, 2, cluster.data_dir(2), &["--bootstrap"]).await;
    assert!(words.contains("disk"), "{words}");
    assert!(words.contains("`quorate cluster replace 2`"), "{words}");
    // The other nodes never accepted it as a member.
    cluster.client().kv().set("a", "2").await.expect("two of three continue");
}

#[tokio::test]
async fn a_partly_emptied_directory_is_refused() {
    let mut cluster = Cluster::processes(PROGRAM, 3).await;
    cluster.kill(1).await;
    cluster.kill(2).await;
    fs::remove_file(cluster.data_dir(1).join("identity")).expect("it was there");
    let words = refused(&cluster, 1, cluster.data_dir(1), &["--bootstrap"]).await;
    assert!(words.contains("no identity file") && words.contains("cluster replace"), "{words}");

    fs::remove_dir_all(cluster.data_dir(2).join("wal")).expect("it was there");
    let words = refused(&cluster, 2, cluster.data_dir(2), &[]).await;
    assert!(words.contains("missing: the log") && words.contains("cluster replace"), "{words}");
}

#[tokio::test]
async fn a_second_process_on_one_directory_is_refused() {
    let mut cluster = Cluster::processes(PROGRAM, 3).await;
    // Node 1's addresses are free, and the node sends nothing before it has locked its directory.
    cluster.kill(1).await;
    let words = refused_at(&cluster, 1, 2, cluster.data_dir(2), &[]).await;
    cluster.restart(1).await;
    assert!(words.contains("in use by another process"), "{words}");
    assert!(words.contains("stop that one"), "{words}");
    cluster.wait_until_ready().await;
    cluster.client_at(2).kv().set("a", "1").await.expect("the first one continues");
}

#[tokio::test]
async fn another_nodes_directory_is_refused() {
    let mut cluster = Cluster::processes(PROGRAM, 3).await;
    cluster.kill(1).await;
    cluster.kill(2).await;
    let words = refused(&cluster, 2, cluster.data_dir(1), &[]).await;
    assert!(words.contains("belongs to node 1, not to node 2"), "{words}");
    assert!(words.contains("--id 1"), "{words}");
}

#[tokio::test]
async fn another_clusters_directory_is_refused() {
    let mut cluster = Cluster::processes(PROGRAM, 3).await;
    let mut other = Cluster::processes(PROGRAM, 3).await;
    other.client().kv().set("a", "1").await.expect("written");
    cluster.kill(2).await;
    other.kill(2).await;
    let words = refused(&cluster, 2, other.data_dir(2), &[]).await;
    assert!(words.contains("one of the two has a foreign data directory"), "{words}");
    assert!(words.contains("--data-dir"), "{words}");
    cluster.client().kv().set("a", "2").await.expect("two of three continue");
}

#[tokio::test]
async fn a_bit_that_rots_in_the_last_write_of_an_idle_node_is_noticed_after_a_kill() {
    let mut cluster = Cluster::processes(PROGRAM, 3).await;
    cluster.client().kv().set("a", "the last write").await.expect("written");
    let segment = cluster.data_dir(2).join("wal/0000000000000001.wal");
    let proven = async || {
        let bytes = fs::read(&segment).ok()?;
        let at = bytes.windows(14).take(1 << 20).position(|part| part == b"the last write")?;
        (last_batch(&bytes)? > at).then_some(at)
    };
    let at = eventually("the idle log to prove its last batch", proven).await;
    cluster.kill(2).await;

    let mut bytes = fs::read(&segment).expect("it is there");
    bytes[at] ^= 0x10;
    fs::write(&segment, bytes).expect("it is writable");
    // The state must not have the entry.
    fs::remove_file(cluster.data_dir(2).join("state/rows")).expect("it was there");
    let words = refused(&cluster, 2, cluster.data_dir(2), &[]).await;
    assert!(words.contains("corrupt"), "{words}");
}

/// The position of the last batch in a segment that was never recycled (the layout is in
/// `crates/server/storage/src/wal/format.rs`).
fn last_batch(bytes: &[u8]) -> Option<usize> {
    let number = |at: usize| u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"));
    let mut sectors = (512..bytes.len()).step_by(512);
    sectors.rfind(|&at| (number(at), number(at + 8), number(at + 16) as usize) == (40, 1, at))
}

/// Starts a node of the cluster with a directory; returns its error when it exits.
pub(crate) async fn refused(cluster: &Cluster, id: u64, data_dir: &Path, flags: &[&str]) -> String {
    refused_at(cluster, id, id, data_dir, flags).await
}

/// The same with the addresses of another node.
pub(crate) async fn refused_at(
    cluster: &Cluster,
    address: u64,
    id: u64,
    data_dir: &Path,
    flags: &[&str],
) -> String {
    let node = node(cluster, address, id, data_dir, flags).output();
    let output = timeout(LIMIT, node).await.expect("it gives up").expect("it was started");
    let words = format!(
        "{}{}",
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    );
    assert!(!output.status.success(), "it ended well: {words}");
    assert!(output.status.code().is_some(), "it was killed: {words}");
    words
}

/// The command that starts a node of the cluster with a directory and the addresses of `address`.
pub(crate) fn node(
    cluster: &Cluster,
    address: u64,
    id: u64,
    data_dir: &Path,
    flags: &[&str],
) -> Command {
    node_among(cluster, &cluster.ids(), address, id, data_dir, flags)
}

/// The same with these members on the command line; the flag is omitted if there are none.
pub(crate) fn node_among(
    cluster: &Cluster,
    members: &[u64],
    address: u64,
    id: u64,
    data_dir: &Path,
    flags: &[&str],
) -> Command {
    let members: Vec<_> =
        members.iter().map(|id| format!("{id}={}", cluster.peer_address(*id))).collect();
    let mut node = Command::new(PROGRAM);
    node.args(["node", "--id", &id.to_string()])
        .arg("--data-dir")
        .arg(data_dir)
        .args(["--listen", &cluster.endpoint(address)])
        .args(["--peer-listen", &cluster.peer_address(address).to_string()])
        .args(["--admin-listen", &cluster.admin_address(address).to_string()])
        .args(flags)
        .stdin(Stdio::null())
        .kill_on_drop(true);
    if !members.is_empty() {
        node.args(["--initial-cluster", &members.join(",")]);
    }
    node
}

pub(crate) fn wipe(data_dir: &Path) {
    fs::remove_dir_all(data_dir).expect("it was there");
    fs::create_dir(data_dir).expect("it can be made");
}
