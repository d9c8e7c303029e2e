//! After an erasure, no file of any member has the erased bytes. The test searches them as `grep -r` does,
//! and inside their compressed blocks.

use std::{fs, ops::Range, path::Path, process::Command};

use quorate::{
    client::Append,
    pb::event::v1::{DescribeErasureRequest, Erasure, ErasureState, ReadRequest, RecordedEvent},
    testing::Cluster,
};
use quorate_store::compressed_blocks;

use crate::{CALM, LIMIT, PROGRAM, commands::printed, eventually, failures::stored_log::metric};

const NAME: &str = "user-ada@example.org";
const DELETED: &str = "the address of a deleted customer";
const REDACTED: &str = "the number of a credit card";
const KEPT: &str = "an order that is kept";

/// The files in a directory that contain a text, also in a compressed block.
pub(crate) fn files_with(directory: &Path, text: &str) -> String {
    let output =
        Command::new("grep").env("LC_ALL", "C").args(["-rlF", text]).arg(directory).output();
    let found = String::from_utf8(output.expect("grep runs").stdout).expect("the paths are UTF-8");
    found + &files_with_blocks(directory, text)
}

fn files_with_blocks(path: &Path, text: &str) -> String {
    match fs::read_dir(path) {
        // The log is large, and has no such blocks.
        Ok(_) if path.ends_with("wal") => String::new(),
        Ok(all) => all.flatten().map(|entry| files_with_blocks(&entry.path(), text)).collect(),
        Err(_) if blocks_with(path, text).is_empty() => String::new(),
        Err(_) => format!("{}\n", path.display()),
    }
}

/// Where a file has compressed blocks that contain a text, also in its free pages.
pub(crate) fn blocks_with(file: &Path, text: &str) -> Vec<Range<usize>> {
    let bytes = fs::read(file).unwrap_or_default();
    let has_text = |block: &[u8]| memchr::memmem::find(block, text.as_bytes()).is_some();
    compressed_blocks(&bytes).filter(|(_, block)| has_text(block)).map(|(at, _)| at).collect()
}

pub(crate) async fn erasure(cluster: &Cluster, erasure_id: u64) -> Option<Erasure> {
    let request = DescribeErasureRequest { erasure_id, stale: false };
    cluster.client().events().describe_erasure(request).await.ok()?.erasure
}

/// The events of a stream, as one node has them.
pub(crate) async fn events(cluster: &Cluster, id: u64, stream: &str) -> Option<Vec<RecordedEvent>> {
    let request = ReadRequest { stream: stream.into(), ..Default::default() };
    let (mut read, mut events) = (cluster.client_at(id).events().read(request), Vec::new());
    while let Some(response) = read.next().await.ok()? {
        events.extend(response.events);
    }
    Some(events)
}

/// Appends the secrets between 20 MiB of other events, so that the store merges and the log recycles.
async fn fill(cluster: &Cluster) {
    let events = cluster.client().with_timeout(LIMIT).events();
    for _ in 0..80 {
        let filler = Append::to("filler").event("T", vec![b'.'; 256 << 10]);
        for append in [filler, Append::to(NAME).event("Moved", DELETED)] {
            events.append(append).await.expect("appended");
        }
    }
    let paid = Append::to("orders").event("Placed", KEPT).event("Paid", REDACTED);
    events.append(paid.event("Sent", KEPT)).await.expect("appended");
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn an_erasure_waits_for_every_member_and_leaves_nothing_in_their_files() {
    let mut cluster = Cluster::builder(3).program(PROGRAM).settings(CALM).start().await;
    // From here on, the audit log names the stream too.
    printed(&cluster, &["auth", "init"]).await;
    printed(&cluster, &["events", "limits", "filler", "--max-count", "4"]).await;
    fill(&cluster).await;
    // Its successor gets the secrets by a snapshot, and only the others have them in their logs.
    let leader = cluster.wait_for_leader().await;
    let absent = cluster.replace(leader % 3 + 1).await;
    let members = cluster.ids();
    events(&cluster, absent, "orders").await.expect("it has caught up");
    cluster.kill(absent).await;
    let state = cluster.data_dir(absent).join("state");
    assert!(!blocks_with(&state.join("rows"), DELETED).is_empty(), "the events are compressed");
    assert_ne!(files_with(&state, DELETED), "");
    // A transfer that the crash has interrupted.
    fs::write(cluster.data_dir(absent).join("state/incoming"), DELETED).unwrap();

    printed(&cluster, &["events", "delete", NAME, "--all"]).await;
    printed(&cluster, &["events", "redact", "orders", "2"]).await;
    for (id, text) in
        members.iter().flat_map(|id| [NAME, DELETED, REDACTED].map(|text| (*id, text)))
    {
        assert_ne!(files_with(cluster.data_dir(id), text), "", "node {id} lacks {text:?}");
    }
    for stream in [NAME, "orders"] {
        printed(&cluster, &["events", "erase", stream, "--no-wait"]).await;
    }
    for number in [1, 2] {
        let waits = async || {
            erasure(&cluster, number).await.filter(|erasure| erasure.waiting_node_ids == [absent])
        };
        let waiting = eventually("the running members to purge their files", waits).await;
        assert_eq!((waiting.state(), waiting.erases_name), (ErasureState::Purging, number == 1));
    }
    assert_eq!(metric(&cluster, leader, "erasures_running"), 2);
    let shown = printed(&cluster, &["events", "erasure", "1"]).await;
    assert!(shown.contains(&format!("waiting for node {absent}")), "{shown}");

    cluster.restart(absent).await;
    for number in ["1", "2"] {
        let shown = printed(&cluster, &["events", "erasure", number, "--until-done"]).await;
        assert!(shown.contains(" done\n"), "{shown}");
    }
    let hash = erasure(&cluster, 1).await.expect("it is kept").stream_hash;
    let audit = events(&cluster, leader, "$audit").await.expect("it is read");
    let audit = audit.iter().filter(|event| String::from_utf8_lossy(event.data()).contains(&hash));
    let actions = Vec::from_iter(audit.map(|event| event.r#type.as_str()));
    assert_eq!(actions, ["DeleteStream", "EraseStream", "FinishErasure"]);
    for &id in &members {
        cluster.kill(id).await;
        for text in [NAME, DELETED, REDACTED] {
            assert_eq!(files_with(cluster.data_dir(id), text), "", "{text:?} is left");
        }
    }
    for &id in &members {
        cluster.restart(id).await;
    }
    for &id in &members {
        let orders = eventually("a read", async || events(&cluster, id, "orders").await).await;
        let found = Vec::from_iter(orders.iter().map(|event| (event.data(), event.redacted)));
        assert_eq!(found, [(KEPT.as_bytes(), false), (&[][..], true), (KEPT.as_bytes(), false)]);
        assert_eq!(metric(&cluster, id, "erasures_running"), 0);
    }
}
