//! Tests of persistent queries with real processes: each result is appended exactly once.

use std::{collections::BTreeMap, ops::Range};

use quorate::{
    client::{Append, Client},
    pb::{
        event::v1::DeleteStreamRequest,
        sql::v1::{ListQueriesRequest, QueryState, QueryStatus},
    },
    testing::Cluster,
};
use serde_json::{Value, json};
use tokio::time::{Duration, interval};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};

use crate::{LIMIT, PROGRAM, eventually, failures::failover::same_state, load::events, page};

const SOURCE: &str = "CREATE SOURCE t (n BIGINT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts) \
    FROM STREAM 'in'";

pub(crate) async fn create(cluster: &Cluster, statement: &str) -> Client {
    let client = cluster.client().with_timeout(LIMIT);
    client.sql(SOURCE).await.expect("created");
    client.sql(statement).await.expect("created");
    client
}

/// Appends an event for each number, which is also its time in milliseconds.
pub(crate) async fn append(client: &Client, numbers: Range<u64>) {
    let add = |append: Append, n| append.event("E", json!({"n": n, "ts": n}).to_string());
    client.events().append(numbers.fold(Append::to("in"), add)).await.expect("appended");
}

async fn statuses(client: &Client) -> Vec<QueryStatus> {
    client.sql_queries(ListQueriesRequest::default()).await.unwrap_or_default().queries
}

/// Waits until the only query has appended the results of so many events.
pub(crate) async fn processed(client: &Client, events: u64) -> QueryStatus {
    eventually("the query", async || {
        let query = statuses(client).await.pop()?;
        assert_eq!(query.reason, "");
        let progress = query.progress.as_ref()?;
        (progress.caught_up && progress.events >= events).then_some(query)
    })
    .await
}

/// Waits until the only query is paused, and returns the reason.
async fn paused(client: &Client) -> String {
    let is_paused = |query: &QueryStatus| query.state() == QueryState::Paused;
    eventually("a pause", async || statuses(client).await.pop().filter(is_paused)).await.reason
}

/// The type and the column `n` of each result.
async fn results(client: &Client) -> Vec<(String, u64)> {
    let n = |data: &[u8]| serde_json::from_slice::<Value>(data).ok()?["n"].as_u64();
    let all = events(client, "out").await;
    all.iter().map(|event| (event.r#type.clone(), n(event.data()).expect("a number"))).collect()
}

pub(crate) async fn numbers(client: &Client) -> Vec<u64> {
    results(client).await.into_iter().map(|(_, n)| n).collect()
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_query_survives_ten_kills_of_its_owner_under_load_with_each_result_once() {
    let mut cluster = Cluster::processes(PROGRAM, 3).await;
    let sums = "INSERT INTO STREAM 'out' SELECT SUM(n) AS n FROM t GROUP BY MOD(n, 97)";
    let client = create(&cluster, sums).await;
    let stop = CancellationToken::new();
    let (writer, stopped) = (client.clone(), stop.clone());
    let load = AbortOnDropHandle::new(tokio::spawn(async move {
        let (mut written, mut ticks) = (0, interval(Duration::from_millis(20)));
        while !stopped.is_cancelled() {
            ticks.tick().await;
            append(&writer, written + 1..written + 6).await;
            written += 5;
        }
        written
    }));
    let mut committed = 0;
    for kill in 0..10 {
        // Under load, events can be waiting at every commit, so the query need not be caught up.
        let advanced = |query: &QueryStatus| {
            query.node_id > 0 && query.progress.as_ref().is_some_and(|of| of.events > committed)
        };
        let owner = eventually("a commit", async || statuses(&client).await.pop().filter(advanced))
            .await
            .node_id;
        cluster.kill(owner).await;
        let query = eventually("the status", async || statuses(&client).await.pop()).await;
        committed = query.progress.expect("it has committed").events;
        // Otherwise the node returns before its session has expired.
        if kill % 3 == 0 {
            let moved = |query: &QueryStatus| ![0, owner].contains(&query.node_id);
            eventually("a takeover", async || statuses(&client).await.pop().filter(moved)).await;
        }
        cluster.restart(owner).await;
        cluster.wait_until_ready().await;
    }
    stop.cancel();
    let written = load.await.expect("all appends succeed");
    processed(&client, written).await;

    let (mut sums, mut expected) = (BTreeMap::new(), Vec::new());
    for n in 1..=written {
        let sum = sums.get(&(n % 97)).unwrap_or(&0) + n;
        match sums.insert(n % 97, sum) {
            None => expected.push(("INSERT", sum)),
            Some(old) => expected.extend([("UPDATE_BEFORE", old), ("UPDATE_AFTER", sum)]),
        }
    }
    let results = results(&client).await;
    for (at, ((kind, n), expected)) in results.iter().zip(&expected).enumerate() {
        assert_eq!((kind.as_str(), *n), *expected, "result {at}");
    }
    assert_eq!(results.len(), expected.len());
    same_state(&cluster).await;
}

#[tokio::test]
async fn queries_spread_over_the_nodes_and_a_stopping_node_passes_its_own_on() {
    let mut cluster = Cluster::processes(PROGRAM, 3).await;
    let copy = |to| format!("INSERT INTO STREAM '{to}' SELECT n FROM t");
    let client = create(&cluster, &copy("a")).await;
    client.sql(copy("b")).await.expect("created");
    client.sql(copy("c")).await.expect("created");
    let owns = async |node| statuses(&client).await.iter().any(|query| query.node_id == node);
    let all_own = async || (owns(1).await && owns(2).await && owns(3).await).then_some(());
    eventually("one query on each node", all_own).await;
    cluster.stop(2).await;
    assert!(!owns(2).await);
    cluster.restart(2).await;
    eventually("one query on each node again", all_own).await;
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_window_of_many_entries_and_a_late_event_arrive_once_across_a_kill() {
    const KEYS: u64 = 10_000;
    let mut cluster = Cluster::processes(PROGRAM, 1).await;
    let window = "CREATE QUERY q WITH ('late-stream' = 'late') AS INSERT INTO STREAM 'out' \
        SELECT n FROM TABLE(TUMBLE(TABLE t, DESCRIPTOR(ts), INTERVAL '1' HOUR)) \
        GROUP BY n, window_start, window_end";
    let client = create(&cluster, window).await;
    for first in (0..KEYS).step_by(1_000) {
        append(&client, first..first + 1_000).await;
    }
    append(&client, 3_600_000..3_600_001).await;
    append(&client, 7..8).await;
    let closed = async || statuses(&client).await.pop()?.progress.filter(|of| of.rows > 0);
    eventually("the commit of the window", closed).await;
    cluster.kill(1).await;
    cluster.restart(1).await;
    processed(&client, KEYS + 2).await;
    let mut numbers = numbers(&client).await;
    numbers.sort_unstable();
    assert!(numbers.into_iter().eq(0..KEYS));
    let late = events(&client, "late").await;
    assert_eq!(Vec::from_iter(late.iter().map(|event| event.data())), [br#"{"n":7,"ts":7}"#]);
}

#[tokio::test]
async fn a_query_pauses_with_its_reason_and_continues_after_resume() {
    let cluster = Cluster::builder(1).program(PROGRAM).settings("sql_memory = \"16MiB\"");
    let cluster = cluster.start().await;
    let distinct = "CREATE QUERY q WITH ('max-memory' = '4KiB') AS INSERT INTO STREAM 'out' \
        SELECT DISTINCT n FROM t";
    let client = create(&cluster, distinct).await;
    append(&client, 0..500).await;
    assert!(paused(&client).await.contains("exceeds its limit of 4096 bytes"));
    let metrics = || page(cluster.admin_address(1), "/metrics");
    let alerts = async || metrics()?.1.find("quorate_sql_paused_queries 1");
    eventually("the metric", alerts).await;
    client.sql("RESUME QUERY q WITH ('max-memory' = '1MiB')").await.expect("resumed");
    processed(&client, 500).await;

    client.sql("PAUSE QUERY q").await.expect("paused");
    append(&client, 900..901).await;
    // More than the feed holds, so that the query cannot get the deleted event from there.
    for _ in 0..10 {
        let filler = Append::to("other").event("E", "x".repeat(1_000_000));
        client.events().append(filler).await.expect("appended");
    }
    let delete = DeleteStreamRequest { stream: "in".to_owned(), ..Default::default() };
    client.events().delete_stream(delete).await.expect("deleted");
    append(&client, 400..600).await;
    client.sql("RESUME QUERY q").await.expect("resumed");
    assert!(paused(&client).await.contains("were deleted"));
    client.sql("RESUME QUERY q WITH ('on-trimmed' = 'skip')").await.expect("resumed");
    processed(&client, 700).await;
    assert_eq!(numbers(&client).await, Vec::from_iter(0..600));

    client.sql("DROP QUERY q").await.expect("dropped");
    // One event fills the memory. Many would need many commits, which a busy machine delays.
    let keys =
        String::from_iter(('a'..='t').map(|letter| format!(", REPEAT('{letter}', 900000 + n)")));
    let large = format!("INSERT INTO STREAM 'large' SELECT n FROM t GROUP BY n{keys}");
    client.sql(large).await.expect("created");
    assert!(paused(&client).await.contains("--sql-memory"));
}
