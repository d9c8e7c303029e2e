//! A view shows whole writes, and nothing is left out silently.

use quorate::{
    client::{Append, Client, Lookup, Sql},
    pb::{
        event::v1::DeleteStreamRequest,
        sql::v1::{Progress, execute_response::Part},
    },
};
use serde_json::{Value, json};

use super::{next, one, select};
use crate::{LIMIT, eventually};

const SOURCE: &str =
    "CREATE SOURCE t (k INT, n INT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts) FROM STREAM 't'";
const SUMS: &str =
    "CREATE OR REPLACE MATERIALIZED VIEW sums AS SELECT k, SUM(n) AS n FROM t GROUP BY k";

async fn run(client: &Client, statements: &[&str]) {
    for sql in statements {
        client.sql(*sql).await.expect(sql);
    }
}

/// One append. Returns its last position.
async fn add(client: &Client, rows: impl IntoIterator<Item = Value>) -> u64 {
    let append =
        rows.into_iter().fold(Append::to("t"), |append, data| append.event("E", data.to_string()));
    client.events().append(append).await.expect("appended").last_position
}

/// The notes and the last progress of a SELECT.
async fn answer(client: &Client, sql: &str, position: u64) -> (String, Progress) {
    let mut result = client.sql(Sql::new(sql).min_position(position)).await.expect(sql);
    let (mut notes, mut last) = (String::new(), Progress::default());
    while let Some(response) = result.next_response().await.expect(sql) {
        notes.extend(response.notes);
        if let Some(Part::Progress(progress)) = response.part {
            last = progress;
        }
    }
    (notes, last)
}

#[tokio::test]
async fn live_queries_of_a_stream_and_of_a_view_see_only_whole_appends() {
    let cluster = one("").await;
    let client = cluster.client().with_timeout(LIMIT);
    run(&client, &[SOURCE, SUMS]).await;
    let transfer =
        || (0..1_000).map(|k| json!({"k": k, "n": if k < 500 { -1 } else { 1 }, "ts": 0}));
    answer(&client, "SELECT * FROM sums", add(&client, transfer()).await).await;
    let mut alarms = Vec::new();
    for input in ["t", "sums"] {
        let sql = format!("SELECT SUM(n) AS n FROM {input} HAVING SUM(n) <> 0 EMIT CHANGES");
        alarms.push(client.sql(sql).await.unwrap());
    }
    for _ in 0..3 {
        add(&client, transfer()).await;
    }
    add(&client, [json!({"k": 0, "n": 7, "ts": 0})]).await;
    for alarm in &mut alarms {
        assert_eq!(next(alarm).await.unwrap(), json!({"n": 7}));
    }
}

#[tokio::test]
async fn each_answer_says_what_a_view_lacks_also_through_another_view() {
    let cluster = one("").await;
    let client = cluster.client().with_timeout(LIMIT);
    let windows = "CREATE MATERIALIZED VIEW w WITH ('on-error' = 'skip') AS SELECT window_end, 6 / SUM(n) AS n \
        FROM TUMBLE(TABLE t, DESCRIPTOR(ts), INTERVAL '1' SECOND) GROUP BY window_start, window_end";
    run(&client, &[SOURCE, windows, "CREATE MATERIALIZED VIEW total AS SELECT SUM(n) AS n FROM w"])
        .await;
    assert_eq!(answer(&client, "SELECT * FROM total", 0).await.0, "");
    let rows = [(0., 0), (9.5, 1), (1., 5_000), (1., 2)].map(|(n, ts)| json!({"n": n, "ts": ts}));
    let position = add(&client, rows).await;
    for view in ["w", "total"] {
        let (selected, progress) =
            answer(&client, &format!("SELECT * FROM {view}"), position).await;
        assert_eq!((progress.late, progress.skipped), (1, 1));
        let (described, _) = answer(&client, &format!("DESCRIBE {view}"), 0).await;
        let found = client.sql_get(Lookup::view(view)).await.unwrap().notes.concat();
        for notes in [selected, described, found] {
            for part in [
                "1 failed expression",
                "1 skipped event; latest positions: 2",
                "1 late event",
                "open windows",
            ] {
                assert!(notes.contains(part), "{notes}");
            }
        }
    }
    for shown in select(&client, "SHOW MATERIALIZED VIEWS").await.unwrap() {
        assert_eq!(
            json!([shown["late"], shown["skipped"], shown["failed"], shown["open_windows"]]),
            json!([1, 1, 1, true])
        );
    }

    run(&client, &["PAUSE MATERIALIZED VIEW total"]).await;
    answer(&client, "SELECT * FROM w", add(&client, [json!({"ts": 9_000})]).await).await;
    let (notes, _) = answer(&client, "SELECT * FROM w, total", 0).await;
    assert!(notes.contains(r#""total" is at position 4, but "w" at 5"#), "{notes}");
}

#[tokio::test]
async fn a_replacement_loses_totals_only_if_its_statement_accepts_that() {
    let cluster = one("").await;
    let client = cluster.client().with_timeout(LIMIT);
    run(&client, &[SOURCE, SUMS]).await;
    answer(&client, "SELECT * FROM sums", add(&client, [json!({"n": 5, "ts": 0})]).await).await;
    client
        .events()
        .delete_stream(DeleteStreamRequest { stream: "t".into(), ..Default::default() })
        .await
        .unwrap();
    run(&client, &[SUMS]).await;
    let total = "CREATE OR REPLACE MATERIALIZED VIEW total AS SELECT SUM(n) AS n FROM";
    run(&client, &[&format!("{total} sums"), &format!("{total} sums WHERE n > 0")]).await;
    select(&client, &format!("{total} t")).await.unwrap_err();
    run(&client, &["DROP MATERIALIZED VIEW total"]).await;
    let wider = SUMS.replace(" FROM", ", COUNT(*) AS c FROM");
    let error = select(&client, &wider).await.unwrap_err();
    assert!(error.message().contains("('on-trimmed' = 'skip')"), "{error}");
    assert_eq!(select(&client, "SELECT n FROM sums").await.unwrap(), [json!({"n": 5})]);
    run(&client, &[&wider.replace("sums AS", "sums WITH ('on-trimmed' = 'skip') AS")]).await;
    eventually("the new version", async || select(&client, "SELECT c FROM sums").await.ok()).await;
}

#[tokio::test]
async fn the_log_does_not_quote_the_event_that_pauses_a_view() {
    let cluster = one("").await;
    let client = cluster.client().with_timeout(LIMIT);
    run(&client, &[SOURCE, SUMS]).await;
    add(&client, [json!({"n": "secret-4111", "ts": 0})]).await;
    let log = eventually("the pause", async || {
        Some(cluster.log(1)).filter(|log| log.contains("query paused"))
    })
    .await;
    assert!(!log.contains("secret-4111"), "{log}");
}

#[tokio::test]
async fn a_view_without_a_key_keeps_equal_rows() {
    let cluster = one("").await;
    let client = cluster.client().with_timeout(LIMIT);
    let views = [
        "CREATE MATERIALIZED VIEW added AS SELECT n FROM t",
        "CREATE MATERIALIZED VIEW ones AS SELECT n FROM sums WHERE n = 1",
    ];
    run(&client, &[SOURCE, SUMS, views[0], views[1]]).await;
    for (keys, added, ones) in [(0..3, 3, 3), (1..2, 4, 2)] {
        let position = add(&client, keys.map(|k| json!({"k": k, "n": 1, "ts": 0}))).await;
        for (view, count) in [("added", added), ("ones", ones)] {
            assert_eq!(
                client.sql_get(Lookup::view(view).min_position(position)).await.unwrap().rows.len(),
                count
            );
            assert_eq!(
                select(&client, &format!("SELECT * FROM {view}")).await.unwrap(),
                vec![json!({"n": 1}); count]
            );
        }
    }
    let error = client.sql_get(Lookup::view("ones").key(1)).await.unwrap_err();
    assert!(error.message().contains("has no key"), "{error}");
}
