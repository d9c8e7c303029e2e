//! Tables that change: the keyed results of a query, and sources that read changes.

use quorate::{
    client::Append,
    pb::event::v1::{Event, RedactEventRequest, SetStreamLimitsRequest, StreamLimits},
};
use serde_json::json;

use super::{append, one, select};
use crate::{cli::Cli, eventually};

#[tokio::test]
async fn the_results_of_a_query_are_a_table_that_compaction_shrinks_and_a_source_reads() {
    let cluster = one("").await;
    let client = cluster.client();
    let lag = Some(prost_types::Duration { seconds: 1, nanos: 0 });
    let limits = StreamLimits { compact: Some(true), compaction_lag: lag, ..Default::default() };
    let stream = "totals".to_owned();
    let request = SetStreamLimitsRequest { stream, limits: Some(limits), ..Default::default() };
    client.events().set_stream_limits(request).await.unwrap();
    for sql in [
        "CREATE SOURCE orders (who STRING, n INT) FROM STREAM 'orders'",
        "CREATE QUERY q AS INSERT INTO STREAM 'totals' \
         SELECT who, SUM(n) AS n FROM orders GROUP BY who HAVING SUM(n) > 0",
        "CREATE SOURCE plain (n INT) FROM STREAM 'totals'",
        "CREATE SOURCE totals (n INT) FROM STREAM 'totals' WITH ('format' = 'changes')",
    ] {
        client.sql(sql).await.expect(sql);
    }
    let orders = [("ada", 10), ("bob", 1), ("eve", 4), ("ada", 5), ("eve", -4)];
    for (who, n) in orders {
        append(&client, "orders", [json!({"who": who, "n": n})]).await;
    }
    let expected = [json!({"n": 1}), json!({"n": 15}), json!({"n": null})];
    eventually("compaction", async || {
        // The log time must advance.
        append(&client, "clock", [json!({})]).await;
        (select(&client, "SELECT n FROM plain").await.ok()? == expected).then_some(())
    })
    .await;
    let sum = select(&client, "SELECT SUM(n) AS n, COUNT(*) AS c FROM totals").await.unwrap();
    assert_eq!(sum, [json!({"n": 16, "c": 2})]);
    let plain = Cli::of(&cluster).run(&["sql", "-e", "SELECT SUM(n) FROM plain"]).await;
    assert!(plain.stderr.contains("add WITH ('format' = 'changes')"), "{plain:?}");
}

#[tokio::test]
async fn an_event_without_data_deletes_its_row_but_a_redacted_one_does_not() {
    let cluster = one("").await;
    let client = cluster.client();
    let source =
        "CREATE SOURCE t (k STRING PRIMARY KEY, n INT) FROM STREAM 't' WITH ('format' = 'upsert')";
    client.sql(source).await.unwrap();
    let row = Some(r#"{"n":1}"#);
    let events = [("a", row), ("b", row), ("c", row), ("b", None)].map(|(key, data)| Event {
        r#type: "E".to_owned(),
        key: Some(key.into()),
        data: data.map(Into::into),
        ..Default::default()
    });
    client.events().append(events.into_iter().fold(Append::to("t"), Append::push)).await.unwrap();
    let first = RedactEventRequest { stream: "t".to_owned(), version: 1, ..Default::default() };
    client.events().redact_event(first).await.unwrap();
    let rows = select(&client, "SELECT * FROM t ORDER BY k").await.unwrap();
    assert_eq!(rows, [json!({"k": "a", "n": null}), json!({"k": "c", "n": 1})]);
}
