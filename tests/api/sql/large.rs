//! Views and inputs that are larger than the memory for queries, and what a SELECT reads of them.

use quorate::{
    client::{Append, Client, Lookup, Reason, Sql},
    pb::sql::v1::ListQueriesRequest,
    testing::Cluster,
};
use serde_json::{Value, json};
use tokio::time::timeout;

use super::{append, one, select};
use crate::{LIMIT, PROGRAM, eventually, settle};

const SMALL_MEMORY: &str = "sql_memory = \"16MiB\"";

async fn run(client: &Client, statements: &[&str]) {
    for sql in statements {
        client.sql(*sql).await.expect(sql);
    }
}

/// Appends events to `orders`, and returns the position of the last.
async fn add_orders(client: &Client, orders: impl IntoIterator<Item = Value>) -> u64 {
    let mut position = 0;
    for orders in Vec::from_iter(orders).chunks(500) {
        let add = |append: Append, data: &Value| append.event("E", data.to_string());
        let appended = client.events().append(orders.iter().fold(Append::to("orders"), add)).await;
        position = appended.expect("appended").last_position;
    }
    position
}

/// The rows of a SELECT as arrays of their values, and how many events and rows it has read.
async fn read(client: &Client, sql: &str, position: u64) -> (Value, u64) {
    let mut result = client.sql(Sql::new(sql).min_position(position)).await.expect(sql);
    let rows: Vec<Value> = timeout(LIMIT, result.rows()).await.expect("it ends").expect(sql);
    let columns = &result.header().expect("it has a header").columns;
    let values = |row: &Value| Value::from_iter(columns.iter().map(|of| row[&of.name].clone()));
    (rows.iter().map(values).collect(), result.progress().expect("it has ended").events)
}

#[tokio::test]
async fn a_select_reads_only_the_keys_positions_and_times_that_it_needs() {
    let cluster = one("").await;
    let client = cluster.client().with_timeout(LIMIT);
    run(&client, &[
        "CREATE SOURCE orders (id INT, customer INT, at BIGINT METADATA FROM 'position',
         recorded TIMESTAMP(3) METADATA FROM 'record_time') FROM STREAM 'orders'",
        "CREATE MATERIALIZED VIEW by_id (PRIMARY KEY (id)) AS SELECT id, customer FROM orders",
        "CREATE MATERIALIZED VIEW totals AS SELECT customer, SUM(id) AS total FROM orders GROUP BY customer",
    ])
    .await;
    let position =
        add_orders(&client, (0..1_000).map(|id| json!({"id": id, "customer": id / 2}))).await;
    for (sql, expected) in [
        (
            "SELECT total FROM totals WHERE customer > 7 ORDER BY customer LIMIT 2",
            json!([[33], [37]]),
        ),
        (
            "SELECT total FROM totals WHERE customer < 7 ORDER BY customer DESC LIMIT 2 OFFSET 1",
            json!([[21], [17]]),
        ),
        ("SELECT id FROM by_id ORDER BY id DESC LIMIT 1", json!([[999]])),
        ("SELECT total FROM by_id JOIN totals USING (customer) WHERE id = 7", json!([[13]])),
        (
            "SELECT total FROM totals JOIN by_id USING (customer) WHERE id IN (1, 7) ORDER BY 1",
            json!([[1], [13]]),
        ),
        ("SELECT id FROM orders WHERE at BETWEEN 500 AND 501", json!([[499], [500]])),
        (
            "SELECT id, total FROM orders LEFT JOIN totals USING (customer) WHERE at = 8",
            json!([[7, 13]]),
        ),
        ("SELECT COUNT(*) FROM orders WHERE recorded > NOW() + INTERVAL '1' HOUR", json!([[0]])),
    ] {
        let (rows, inputs) = read(&client, sql, position).await;
        assert_eq!(rows, expected, "{sql}");
        assert!(inputs < 100, "{inputs} rows were read for {sql}");
    }
}

#[tokio::test]
async fn a_join_that_looks_rows_up_equals_one_that_reads_them_all() {
    let cluster = one("").await;
    let client = cluster.client().with_timeout(LIMIT);
    run(&client, &[
        "CREATE SOURCE placed (a INT, b STRING, n BIGINT) FROM STREAM 'orders'",
        // Beside a larger stream, a small view would be read whole.
        "CREATE MATERIALIZED VIEW orders AS SELECT * FROM placed",
        "CREATE MATERIALIZED VIEW stored AS SELECT a, b, SUM(n) AS n FROM placed WHERE n < 30 GROUP BY a, b",
        "CREATE VIEW computed AS SELECT a, b, SUM(n) AS n FROM placed WHERE n < 30 GROUP BY a, b",
    ])
    .await;
    let texts = [None, Some(""), Some("x"), Some("xx")];
    let order =
        |n: usize| json!({"a": (n % 7 != 3).then_some(n % 9 + n / 30), "b": texts[n % 4], "n": n});
    let position = add_orders(&client, (0..60).map(order)).await;
    for sql in [
        "SELECT o.n, v.n FROM orders o JOIN @ v ON o.a = v.a AND o.b = v.b",
        "SELECT o.n, v.n FROM orders o LEFT JOIN @ v ON o.a = v.a AND v.n > o.n",
        "SELECT o.n, v.n FROM @ v RIGHT JOIN orders o ON o.n = v.a",
        "SELECT o.n, v.n FROM orders o FULL JOIN @ v ON o.a = v.a AND o.b = v.b",
        "SELECT o.n, v.n FROM orders o JOIN @ v ON o.a IS NOT DISTINCT FROM v.a AND o.b IS NOT DISTINCT FROM v.b",
        "SELECT o.n, v.n FROM orders o JOIN @ v ON o.n / 2.0 = v.a",
        "SELECT o.n, w.n FROM orders o JOIN @ v ON o.a = v.a JOIN @ w ON v.n = w.a",
        "SELECT n, a FROM orders o WHERE NOT EXISTS (SELECT * FROM @ v WHERE v.a = o.a AND v.b = o.b)",
        "SELECT n, a FROM orders o WHERE b NOT IN (SELECT b FROM @ v WHERE v.a = o.a)",
    ] {
        let of = |view| format!("{} ORDER BY 1, 2", sql.replace('@', view));
        let (expected, _) = read(&client, &of("computed"), position).await;
        assert_ne!(expected, json!([]), "{sql}");
        assert_eq!(read(&client, &of("stored"), position).await.0, expected, "{sql}");
    }
    for (table, looks_up) in [("orders", true), ("placed", false)] {
        let sql = format!("EXPLAIN SELECT o.n FROM {table} o JOIN stored USING (a, b)");
        let mut result = client.sql(sql).await.unwrap();
        result.rows::<Value>().await.unwrap();
        assert_eq!(result.text().unwrap().contains("lookup by the join"), looks_up, "{table}");
    }
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_select_keeps_only_the_small_side_of_a_join_and_only_the_wanted_upserts() {
    let cluster = one(SMALL_MEMORY).await;
    let client = cluster.client().with_timeout(LIMIT);
    run(&client, &[
        "CREATE SOURCE orders (id INT, country INT, note STRING) FROM STREAM 'orders'",
        "CREATE SOURCE latest (id INT, country INT, note STRING, PRIMARY KEY (id)) FROM STREAM 'orders'
         WITH ('format' = 'upsert')",
        "CREATE SOURCE countries (country INT, name STRING, PRIMARY KEY (country)) FROM STREAM 'countries'
         WITH ('format' = 'upsert')",
    ])
    .await;
    let order = |id| json!({"id": id, "country": id % 2, "note": format!("{id:01000}")});
    add_orders(&client, (0..20_000).map(order)).await;
    // The small side comes last in the log.
    append(
        &client,
        "countries",
        ["a", "b", "c"].iter().zip([0, 1, 1]).map(|(name, n)| json!({"country": n, "name": name})),
    )
    .await;
    let columns = "name, COUNT(*), CAST(MAX(note) AS INT)";
    for from in [
        "orders JOIN countries USING (country)",
        "countries c, orders o WHERE c.country = o.country AND id < 0 OR c.country = o.country AND id >= 0",
    ] {
        let sql = format!("SELECT {columns} FROM {from} GROUP BY name ORDER BY name");
        assert_eq!(
            read(&client, &sql, 0).await.0,
            json!([["a", 10_000, 19_998], ["c", 10_000, 19_999]])
        );
    }
    assert_eq!(
        read(&client, "SELECT CAST(note AS INT) FROM latest WHERE id = 7", 0).await.0,
        json!([[7]])
    );
    let error = select(&client, "SELECT COUNT(DISTINCT note) FROM orders").await.unwrap_err();
    assert_eq!(error.reason(), Some(Reason::QueryLimit), "{error}");
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_view_with_more_state_than_memory_is_right_after_its_owner_is_killed() {
    const KEYS: u64 = 30_000;
    let cluster = Cluster::builder(3).program(PROGRAM).settings(SMALL_MEMORY);
    let mut cluster = settle(cluster.start().await).await;
    let client = cluster.client().with_timeout(LIMIT);
    run(
        &client,
        &[
            "CREATE SOURCE orders (customer STRING) FROM STREAM 'orders'",
            "CREATE MATERIALIZED VIEW regulars AS SELECT n, COUNT(*) AS customers
         FROM (SELECT COUNT(*) AS n FROM orders GROUP BY customer) GROUP BY n",
        ],
    )
    .await;
    let status =
        async || client.sql_queries(ListQueriesRequest::default()).await.ok()?.queries.pop();
    for round in 1..=2 {
        let order = |n| json!({"customer": format!("{:0700}", n * 7_919 % KEYS)});
        let position = add_orders(&client, (0..KEYS).map(order)).await;
        let owner = eventually("an owner", async || status().await.filter(|view| view.node_id > 0))
            .await
            .node_id;
        cluster.kill(owner).await;
        let current =
            async || client.sql_get(Lookup::view("regulars").min_position(position)).await.ok();
        let rows = eventually("the view", current).await.all::<Value>().expect("they are JSON");
        assert_eq!(rows, [json!({"n": round, "customers": KEYS})]);
        cluster.restart(owner).await;
        cluster.wait_until_ready().await;
    }
    let progress = eventually("the status", status).await.progress.expect("it has committed");
    assert!(progress.state_bytes > 16 << 20, "{progress:?}");
}
