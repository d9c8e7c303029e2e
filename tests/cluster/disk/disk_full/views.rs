//! Materialized views on a disk that fills up.

use std::fs;

use quorate::{
    client::{Append, Lookup},
    pb::sql::v1::{ListQueriesRequest, QueryState},
};
use rustix::fs::{FallocateFlags, fallocate};
use serde_json::Value;

use super::{MIB, Node, RESERVE_MIB, disk_of, fill, namespace};
use crate::eventually;

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn views_pause_before_appends_are_refused_and_resume_by_themselves() {
    let test = "views::views_pause_before_appends_are_refused_and_resume_by_themselves";
    let Some(root) = namespace(test) else { return };
    let dir = disk_of(320, &root, "1");
    let node = Node::found(&dir).await;
    let client = &node.client;
    client.sql("CREATE SOURCE t (n INT) FROM STREAM 't'").await.expect("created");
    for name in ["dropped", "kept"] {
        let view = format!("CREATE MATERIALIZED VIEW {name} AS SELECT COUNT(*) AS n FROM t");
        client.sql(view).await.expect("created");
    }

    // Events need 64 MiB beyond the reserve, and views 32 MiB more.
    let left = ((RESERVE_MIB + 64 + 16) * MIB) as u64;
    let free = quorate_storage::free_bytes(&dir).expect("it is mounted");
    let ballast = fs::File::create(dir.join("fill")).expect("it opens");
    fallocate(ballast, FallocateFlags::empty(), 0, free - left).expect("it fits");
    let (position, reason) = eventually("both views to pause", async || {
        let appended = client.events().append(Append::to("t").event("E", "{}")).await;
        let position = appended.expect("appends continue").last_position;
        let mut views = client.sql_queries(ListQueriesRequest::default()).await.ok()?.queries;
        let are_paused = views.iter().all(|view| view.state() == QueryState::Paused);
        are_paused.then(|| (position, views.remove(0).reason))
    })
    .await;
    assert!(reason.contains("nearly full") && reason.contains("resumes by itself"), "{reason}");

    fill(&dir);
    node.wait_for_space(false).await;
    client.sql("DROP MATERIALIZED VIEW dropped").await.expect("a drop needs no space");
    fs::remove_file(dir.join("fill")).expect("it exists");
    let current = async || client.sql_get(Lookup::view("kept").min_position(position)).await.ok();
    let row = eventually("the view to catch up", current).await.one::<Value>().expect("it is JSON");
    assert_eq!(row.expect("it has a row")["n"], position);
}
