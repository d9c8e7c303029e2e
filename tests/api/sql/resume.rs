//! Resume tokens: a query continues exactly after any response, or fails.

use quorate::{
    client::{Client, Error, Reason},
    pb::{
        event::v1::{DeleteStreamRequest, RedactEventRequest},
        sql::v1::{ExecuteRequest, execute_response::Part},
    },
};
use serde_json::json;
use tokio::time::timeout;

use super::{append, one};
use crate::LIMIT;

const SOURCE: &str =
    "CREATE SOURCE t (n INT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts) FROM STREAM 't'";
const WINDOWS: &str = "SELECT SUM(n) AS n FROM TUMBLE(TABLE t, DESCRIPTOR(ts), INTERVAL '1' SECOND) \
    GROUP BY window_start, window_end";

/// What a query delivers until it has caught up.
#[derive(Debug, Default)]
struct Run {
    /// Rows and late events.
    items: Vec<String>,
    /// For each response: the request that resumes after it, and the number of items until then.
    stops: Vec<(ExecuteRequest, usize)>,
    events: u64,
}

impl Run {
    async fn of(client: &Client, mut request: ExecuteRequest) -> Result<Self, Error> {
        let (mut result, mut run) = (client.sql_with(request.clone()).await?, Self::default());
        while !result.progress().is_some_and(|progress| progress.caught_up) {
            let response = timeout(LIMIT, result.next_response()).await.expect("in time")?;
            let response = response.expect("it is live");
            match response.part.expect("a part") {
                Part::Header(header) => request.inferred = header.inferred,
                Part::Rows(part) => {
                    run.items.extend(part.rows.iter().map(|row| format!("{row:?}")))
                }
                Part::Late(part) => {
                    run.items.extend(part.events.iter().map(|event| event.position.to_string()))
                }
                Part::Progress(progress) => run.events = progress.events,
                other => panic!("{other:?}"),
            }
            request.resume_token = response.resume_token;
            run.stops.push((request.clone(), run.items.len()));
        }
        Ok(run)
    }

    /// The request that resumes at the end.
    async fn start(client: &Client, select: &str) -> ExecuteRequest {
        Self::of(client, live(select)).await.expect(select).stops.pop().expect("a response").0
    }
}

fn live(select: &str) -> ExecuteRequest {
    ExecuteRequest {
        sql: format!("{select} EMIT CHANGES"),
        include_late: true,
        ..Default::default()
    }
}

/// Why a query cannot resume. The last progress before an error may have caught up.
async fn failure(client: &Client, request: ExecuteRequest) -> Option<Reason> {
    let next = async { client.sql_with(request).await?.next_row().await };
    let error = timeout(LIMIT, next).await.expect("in time").expect_err("no row");
    assert!(error.message().contains("cannot continue"), "{error}");
    error.reason()
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_query_continues_after_any_of_its_responses_with_exactly_the_rest() {
    let cluster = one("").await;
    let client = cluster.client();
    client.sql(SOURCE).await.unwrap();
    let event = |n: u32| json!({"n": n, "ts": if n.is_multiple_of(7) { 0 } else { n * 300 }, "text": "x".repeat(2_000)});
    for first in (0..200).step_by(20) {
        append(&client, "t", (first..first + 20).map(event)).await;
    }
    let wide = "SELECT n, REPEAT('x', 3000) FROM t";
    for select in [wide, WINDOWS, "SELECT SUM(n) FROM t GROUP BY MOD(n, 3)"] {
        let whole = Run::of(&client, live(select)).await.unwrap();
        assert!(whole.stops.len() > 4, "{select}");
        for (request, delivered) in whole.stops {
            let mut rest = Run::of(&client, request).await.expect(select);
            let mut expected = whole.items[delivered..].to_vec();
            // Rows and late events keep their own orders, but may interleave differently.
            for items in [&mut rest.items, &mut expected] {
                items.sort_by_key(|item| item.starts_with("Row"));
            }
            assert!(rest.items == expected && rest.events == 200, "{select}, after {delivered}");
        }
    }
}

#[tokio::test]
async fn a_query_fails_instead_of_continuing_with_a_gap_or_other_rows() {
    let cluster = one("").await;
    let client = cluster.client();
    let delete = async || {
        let request = DeleteStreamRequest { stream: "t".into(), ..Default::default() };
        client.events().delete_stream(request).await.unwrap();
    };
    let add = async |n: u32| append(&client, "t", [json!({"n": n, "ts": 0})]).await;
    add(1).await;
    let inferred = Run::start(&client, "SELECT * FROM t").await;
    client.sql(SOURCE).await.unwrap();
    add(2).await;
    let rest = Run::of(&client, inferred).await.unwrap().items;
    assert!(matches!(&rest[..], [row] if row.contains(r#"2,\"ts\":0}"#)), "{rest:?}");

    client.sql("CREATE SOURCE lax (n INT) FROM STREAM 't'").await.unwrap();
    let first = Run::start(&client, "SELECT DISTINCT n FROM lax").await;
    let redact = RedactEventRequest { stream: "t".into(), version: 1, ..Default::default() };
    client.events().redact_event(redact).await.unwrap();
    assert_eq!(failure(&client, first).await, Some(Reason::QueryFailed));

    delete().await;
    add(3).await;
    let (stateless, open) =
        (Run::start(&client, "SELECT n FROM t").await, Run::start(&client, WINDOWS).await);
    delete().await;
    add(4).await;
    // It has delivered no row, but its window would lack an event.
    assert_eq!(failure(&client, open).await, Some(Reason::QueryFailed));
    assert_eq!(Run::of(&client, stateless.clone()).await.unwrap().items.len(), 1);
    delete().await;
    assert_eq!(failure(&client, stateless.clone()).await, Some(Reason::Trimmed));
    client.sql("CREATE OR REPLACE SOURCE t (n BIGINT) FROM STREAM 't'").await.unwrap();
    assert_eq!(failure(&client, stateless).await, Some(Reason::QueryFailed));
}
