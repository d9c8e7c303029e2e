//! Parameters of statements, and the cause in an error on memory.

use quorate::client::Sql;
use quorate::pb::sql::v1::{Parameter, Value as SqlValue, value::Kind};

use super::*;

fn request(sql: &str, values: impl IntoIterator<Item = Kind>) -> ExecuteRequest {
    let parameter =
        |kind| Parameter { name: String::new(), value: Some(SqlValue { kind: Some(kind) }) };
    let parameters = values.into_iter().map(parameter).collect();
    ExecuteRequest { sql: sql.into(), parameters, ..ExecuteRequest::default() }
}

#[tokio::test]
async fn parameters_are_bounded_values_that_a_resume_token_covers() {
    let cluster = one("").await;
    let client = cluster.client();
    select(&client, SOURCE).await.unwrap();
    append(&client, "t", [json!({"n": 1, "text": "a"}), json!({"n": 2, "text": "' OR ''='"})])
        .await;
    let query = Sql::new("SELECT n FROM t WHERE text = ? LIMIT ?").bind("' OR ''='").bind(5);
    let rows: Vec<Value> = client.sql(query).await.unwrap().rows().await.unwrap();
    assert_eq!(rows, [json!({"n": 2})]);

    let mut raw = SqlServiceClient::new(client.balancer());
    let live = "SELECT n FROM t WHERE n > ? EMIT CHANGES";
    let mut responses = raw.execute(request(live, [Kind::IntValue(0)])).await.unwrap().into_inner();
    let resume_token = responses.message().await.unwrap().unwrap().resume_token;
    let resumed = |n| ExecuteRequest {
        resume_token: resume_token.clone(),
        ..request(live, [Kind::IntValue(n)])
    };
    raw.execute(resumed(0)).await.unwrap();
    let text = |bytes| Kind::StringValue("x".repeat(bytes));
    let fine = Kind::IntervalValue(prost_types::Duration { seconds: 0, nanos: 1 });
    for (request, message) in [
        (resumed(1), "its parameters differ"),
        (request("SELECT ?", vec![text(1); 1_001]), "has 1001 values; the limit is 1000"),
        (request("SELECT ?", [text(1 << 16)]), "bytes in one value; the limit is 65536"),
        (request("SELECT ?", vec![text(60_000); 18]), "bytes; the limit is 1048576"),
        (request("SELECT ?", [fine]), "expected whole milliseconds"),
        (request("CREATE VIEW v AS SELECT ?", [text(1)]), "only SELECT and EXPLAIN"),
    ] {
        let status = raw.execute(request).await.unwrap_err();
        assert!(status.message().contains(message), "{status}");
    }
}

#[tokio::test]
async fn an_error_on_memory_names_a_join_without_keys() {
    let cluster = one("sql_memory = \"16MiB\"").await;
    let client = cluster.client();
    select(&client, SOURCE).await.unwrap();
    append(&client, "t", (0..500).map(|n| json!({"n": n}))).await;
    let joined = "SELECT COUNT(*) AS n FROM t a, t b, t c WHERE a.n = c.n AND b.n = c.n";
    assert_eq!(select(&client, joined).await.unwrap(), [json!({"n": 500})]);
    let error = select(&client, "SELECT * FROM t a, t b ORDER BY a.n").await.unwrap_err();
    assert!(error.to_string().contains("the join of `t` with `t` has no keys"), "{error}");
}
