//! Queries and the time: filters that slide, SINCE, and the progress of a query that fails.

use quorate::{
    client::{Client, Reason},
    pb::sql::v1::{ChangeKind, ExecuteRequest, execute_response::Part},
};
use serde_json::{Value, json};
use tokio::time::timeout;

use super::{append, caught_up, next, one, select};
use crate::{LIMIT, eventually};

const SOURCE: &str = "CREATE SOURCE t (n INT, at AS PROCTIME()) FROM STREAM 't'";

/// The next changes, and the request that resumes after them.
async fn changes(
    client: &Client,
    mut request: ExecuteRequest,
    count: usize,
) -> (Vec<(ChangeKind, String)>, ExecuteRequest) {
    let mut result = client.sql_with(request.clone()).await.expect("it starts");
    let mut changes = Vec::new();
    loop {
        let response = timeout(LIMIT, result.next_response()).await.expect("in time");
        let response = response.expect("it runs").expect("it is live");
        request.resume_token = response.resume_token;
        if let Some(Part::Rows(part)) = response.part {
            changes.extend(part.rows.into_iter().map(|row| (row.kind(), row.json)));
        }
        if changes.len() >= count {
            return (changes, request);
        }
    }
}

fn request(sql: &str) -> ExecuteRequest {
    ExecuteRequest { sql: sql.into(), ..Default::default() }
}

async fn shows(client: &Client, sql: &str, expected: &[Value]) {
    let has = async || (select(client, sql).await.ok()? == expected).then_some(());
    eventually("the expected rows", has).await;
}

#[tokio::test]
async fn rows_leave_a_live_query_a_view_and_a_stream_while_the_log_is_idle() {
    let cluster = one("").await;
    let client = cluster.client();
    let recent = "SELECT n FROM t WHERE at > NOW() - INTERVAL '2' SECOND";
    client.sql(SOURCE).await.unwrap();
    let view = format!("CREATE MATERIALIZED VIEW v AS SELECT COUNT(*) AS c FROM ({recent})");
    client.sql(view).await.unwrap();
    client.sql(format!("INSERT INTO STREAM 'out' {recent}")).await.unwrap();
    let (_, start) = changes(&client, request(&format!("{recent} EMIT CHANGES")), 0).await;
    append(&client, "t", [json!({"n": 1})]).await;

    let row = |kind| (kind, r#"{"n":1}"#.to_owned());
    let (mut seen, rest) = changes(&client, start.clone(), 1).await;
    seen.extend(changes(&client, rest, 2 - seen.len()).await.0);
    assert_eq!(seen, [row(ChangeKind::Insert), row(ChangeKind::Delete)]);
    // A replay has the time of the first start, at which the row was not too old.
    assert_eq!(changes(&client, start, 2).await.0, seen);
    caught_up(&mut client.sql(format!("{recent} EMIT CHANGES")).await.unwrap()).await;
    shows(&client, "SELECT c FROM v", &[json!({"c": 0})]).await;
    shows(&client, "SELECT COUNT(*) AS c FROM `out`", &[json!({"c": 2})]).await;
}

#[tokio::test]
async fn a_query_starts_now_or_at_a_time_and_keeps_its_start_when_it_resumes() {
    let cluster = one("").await;
    let client = cluster.client();
    client.sql(SOURCE).await.unwrap();
    append(&client, "t", [json!({"n": 1})]).await;
    let passed = "SELECT n FROM t WHERE at < NOW()";
    shows(&client, passed, &[json!({"n": 1})]).await;
    let mut starts = Vec::new();
    for query in ["SELECT n FROM t", "SELECT DISTINCT n FROM t"] {
        let sql = format!("{query} EMIT CHANGES SINCE NOW()");
        starts.push(changes(&client, request(&sql), 0).await.1);
    }
    let view = "CREATE MATERIALIZED VIEW v AS SELECT SUM(n) AS n FROM t SINCE NOW()";
    client.sql(view).await.unwrap();
    client.sql("INSERT INTO STREAM 'out' SELECT n FROM t SINCE NOW()").await.unwrap();
    append(&client, "t", [json!({"n": 2})]).await;
    for start in starts {
        assert_eq!(changes(&client, start, 1).await.0, [(ChangeKind::Insert, r#"{"n":2}"#.into())]);
    }
    shows(&client, "SELECT n FROM v", &[json!({"n": 2})]).await;
    shows(&client, "SELECT n FROM `out`", &[json!({"n": 2})]).await;

    let second = select(&client, "SELECT CAST(at AS STRING) AS at FROM t WHERE n = 2").await;
    let second = format!("TIMESTAMP '{}'", second.unwrap()[0]["at"].as_str().unwrap());
    let since = |time: &str| format!("SELECT n FROM t EMIT CHANGES SINCE {time}");
    for (time, first) in [(second.as_str(), 2), ("NOW() - INTERVAL '1' HOUR", 1)] {
        let mut result = client.sql(since(time)).await.unwrap();
        assert_eq!(next(&mut result).await.unwrap(), json!({"n": first}));
    }
    let future = select(&client, &since("NOW() + INTERVAL '1' HOUR")).await.unwrap_err();
    assert_eq!(future.reason(), Some(Reason::FutureRevision));
    let of_view = select(&client, "SELECT n FROM v EMIT CHANGES SINCE NOW()").await.unwrap_err();
    assert!(of_view.message().contains("materialized view `v`"), "{of_view}");
}

#[tokio::test]
async fn a_query_that_fails_does_not_report_that_it_has_caught_up() {
    let cluster = one("").await;
    let client = cluster.client();
    client.sql(SOURCE).await.unwrap();
    append(&client, "t", [1, 0, 1, 1].map(|n| json!({"n": n}))).await;
    for mode in ["", "EMIT CHANGES"] {
        let mut result = client.sql(format!("SELECT SUM(1 / n) FROM t {mode}")).await.unwrap();
        while let Ok(part) = timeout(LIMIT, result.next()).await.unwrap() {
            assert!(part.is_some(), "it fails");
        }
        assert!(result.progress().is_some_and(|progress| !progress.caught_up), "{mode}");
    }
}
