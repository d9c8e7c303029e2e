//! SQL from programs: parameters and lookups in the Rust client, on the command line and over HTTP.

use std::time::{Duration, SystemTime};

use quorate::{
    client::{Append, Client, Lookup, Reason, Sql, SqlValue},
    pb::auth::v1::{Access, CreateRoleRequest, CreateTokenRequest, CreateUserRequest, Grant, Kind},
    testing::Cluster,
};
use quorate_harness::http::{Request, Response};
use quorate_net::Token;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::append;
use crate::{cli::Cli, settle};

const HOSTILE: &str = "x' OR '1'='1";

/// Creates the view `totals`, and returns the position of its last event.
async fn totals(client: &Client) -> u64 {
    for sql in [
        "CREATE SOURCE orders (who STRING, n INT) FROM STREAM 'orders'",
        "CREATE MATERIALIZED VIEW totals AS SELECT who, n, COUNT(*) AS c FROM orders GROUP BY who, n",
    ] {
        client.sql(sql).await.expect("it is valid");
    }
    let add = |append: Append, (who, n)| append.event("E", json!({"who": who, "n": n}).to_string());
    let orders = [("ada", 1), ("ada", 1), ("ada", 2), (HOSTILE, 1), ("a,\"b\"", 3)];
    let orders = orders.into_iter().fold(Append::to("orders"), add);
    client.events().append(orders).await.expect("appended").last_position
}

async fn ask(cluster: &Cluster, route: &str, headers: &str, body: &str) -> Response {
    let request = Request { headers, body, ..Request::new(route) };
    request.fetch(cluster.http_address(1)).await.expect("the node answers")
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn the_client_binds_values_reads_by_key_and_waits_for_its_timeout() {
    let cluster = settle(Cluster::builder(1).start().await).await;
    let client = cluster.client();
    let position = totals(&client).await;
    let rows = async |sql: Sql| client.sql(sql).await.unwrap().rows::<Value>().await.unwrap();
    let by_name = Sql::new("SELECT c FROM totals WHERE who = :who").bind_named("who", HOSTILE);
    assert_eq!(rows(by_name.min_position(position)).await, [json!({"c": 1})]);
    let typed =
        Sql::new("SELECT CAST(? AS STRING) AS a, ? IS NULL AS b, YEAR(? + ?) AS c, ? > 1 AS d");
    let typed = typed.bind(u64::MAX).bind(None::<i32>).bind(SystemTime::UNIX_EPOCH);
    let typed = typed.bind(Duration::from_secs(400 * 86_400)).bind(SqlValue::decimal("1.01"));
    assert_eq!(
        rows(typed).await,
        [json!({"a": u64::MAX.to_string(), "b": true, "c": 1971, "d": true})]
    );

    let ada = Lookup::view("totals").key("ada");
    let found = client.sql_get(ada.clone().key(1).min_position(position)).await.unwrap();
    assert_eq!(found.one().unwrap(), Some(json!({"who": "ada", "n": 1, "c": 2})));
    assert!(found.position >= position && found.log_time.is_some() && found.notes.is_empty());
    assert_eq!(client.sql_get(ada.clone().key(9)).await.unwrap().one::<Value>().unwrap(), None);
    let found = client.sql_get(ada.clone()).await.unwrap();
    assert!(found.all::<Value>().unwrap().len() == 2 && found.one::<Value>().is_err());

    append(&client, "orders", (0..1_000).map(|n| json!({"who": "bob", "n": n}))).await;
    let all = Lookup::view("totals").min_position(position + 1_000);
    let first = client.sql_get(all.clone()).await.unwrap();
    assert!(first.all::<Value>().is_err(), "a page must not pass for all rows");
    assert_eq!(client.sql_get(all.page(first.next_page_token)).await.unwrap().rows.len(), 4);

    // The timeout is longer than a node's own wait for a SELECT without a deadline, which is 2 s.
    let (slow, began) = (client.with_timeout(Duration::from_secs(3)), Instant::now());
    let (selected, got) = tokio::join!(
        slow.sql(Sql::new("SELECT * FROM totals").min_position(u64::MAX)),
        slow.sql_get(ada.min_position(u64::MAX))
    );
    for error in [selected.unwrap_err(), got.unwrap_err()] {
        assert_eq!(error.reason(), Some(Reason::ViewBehind), "{error}");
    }
    assert!(began.elapsed() >= Duration::from_millis(2_900));

    // The timeout is shorter than a node's own wait for a SELECT without a deadline.
    let (brief, began) = (client.with_timeout(Duration::from_millis(1_900)), Instant::now());
    let behind = Sql::new("SELECT * FROM totals").min_position(u64::MAX);
    let error = brief.sql(behind).await.unwrap_err();
    assert_eq!(error.reason(), Some(Reason::ViewBehind), "{error}");
    assert!(began.elapsed() >= Duration::from_millis(1_900));
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn the_command_line_binds_values_to_the_last_statement_and_shows_the_position() {
    let cluster = settle(Cluster::builder(1).start().await).await;
    let (cli, position) = (Cli::of(&cluster), totals(&cluster.client()).await.to_string());
    let script =
        "CREATE TEMPORARY VIEW v AS SELECT * FROM totals; SELECT c FROM v WHERE who = ? AND n > ?";
    let hostile = format!("={HOSTILE}");
    let values = ["--param", &hostile, "--param", "-1", "--min-position", &position];
    let ended = cli.run(&[&["sql", "-e", script][..], &values].concat()).await;
    assert_eq!(ended.stdout, "{\"c\":1}\n", "{}", ended.stderr);
    assert!(
        ended.stderr.contains(&format!("(at position {position}, log time 20")),
        "{}",
        ended.stderr
    );
    let named = "SELECT c FROM totals WHERE who = :who AND n = :n";
    assert_eq!(
        cli.ok(&["sql", "-e", named, "--param", "n=1", "--param", "who=ada"]).await.trim(),
        "{\"c\":2}"
    );
    assert!(cli.fails(&["sql", "-e", named, "--param", HOSTILE], 2).await.contains("write =x'"));
    let behind = ["sql", "-e", "SELECT * FROM totals", "--min-position", "99", "--timeout", "4s"];
    assert!(cli.fails(&behind, 73).await.contains("totals"));
    let flink = ["sql", "--to-flink", "--kafka-property", "bootstrap.servers=a:1", "-e"];
    let ended = cli.run(&[&flink[..], &["SELECT c FROM totals EMIT CHANGES"]].concat()).await;
    assert!(ended.stderr.contains("materialized view"), "{}", ended.stderr);
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn http_answers_a_whole_result_or_an_error_and_changes_nothing() {
    // The smallest budget, so that the last query soon exceeds it.
    let cluster = Cluster::builder(1).http().flags(["--buffer-memory", "64MiB"]);
    let cluster = settle(cluster.start().await).await;
    let client = cluster.client();
    let position = totals(&client).await;
    let route = format!(
        "GET /sql?sql=SELECT+c+FROM+totals+WHERE+who+%3D+%3F&param=ada&min_position={position}"
    );
    let mut answer: Value =
        serde_json::from_str(&ask(&cluster, &route, "", "").await.body).unwrap();
    assert!(answer["log_time"].take().is_string(), "{answer}");
    let columns = json!([{"name": "c", "type": "BIGINT"}]);
    let expected = json!({"columns": columns, "rows": [{"c": 2}, {"c": 1}], "position": position,
        "log_time": null, "late": 0, "skipped": 0, "notes": []});
    assert_eq!(answer, expected);

    let (csv, json) = ("Accept: text/csv\r\n", "Content-Type: application/json\r\n");
    let answer =
        ask(&cluster, "POST /sql?param.n=3", csv, "SELECT who, n FROM totals WHERE n = :n").await;
    assert_eq!(answer.body, "who,n\n\"a,\"\"b\"\"\",3\n");
    assert!(answer.head.contains(&format!("quorate-position: {position}\r\n")), "{answer}");
    let exact = r#"{"sql": "SELECT ? AS a, ? AS b, ? AS c", "params": [0.12345678901234567890, true, "é"], "format": "csv"}"#;
    assert_eq!(
        ask(&cluster, "POST /sql", json, exact).await.body,
        "a,b,c\n0.12345678901234567890,true,é\n"
    );

    for (route, headers, body, status, text) in [
        ("POST /sql", "", "EXPLAIN SELECT 1", 200, r#""rows":[{"text":"#),
        ("POST /sql", "", "SELECT * FROM totals WHERE n < 0", 200, r#""rows":[],"#),
        ("GET /sql?sql=DROP+MATERIALIZED+VIEW+totals", "", "", 400, "only a query that ends"),
        ("POST /sql", "", "PAUSE MATERIALIZED VIEW totals", 400, "only a query that ends"),
        (
            "POST /sql",
            "",
            "INSERT INTO STREAM 'x' SELECT * FROM orders",
            400,
            "only a query that ends",
        ),
        ("POST /sql", "", "SELECT * FROM totals EMIT CHANGES", 400, "only a query that ends"),
        ("POST /sql", csv, "SELECT 1 / (n - 3) FROM orders", 400, "QUERY_FAILED"),
        ("POST /sql?min_position=99&timeout=1", "", "SELECT * FROM totals", 400, "VIEW_BEHIND"),
        ("POST /sql?minposition=99", "", "SELECT 1", 400, "unknown option"),
        ("POST /sql?timeout=NaN", "", "SELECT 1", 400, "seconds"),
        ("POST /sql?sql=SELECT+2", "", "SELECT 1", 400, "two queries"),
        ("POST /sql", json, r#"{"sql": "SELECT ?", "params": [[1]]}"#, 400, "is no string"),
        ("GET /sql", "", "", 400, "no query"),
        ("PUT /sql", "", "SELECT 1", 405, "GET, POST"),
        ("GET /sql?sql=SELECT+1", "Origin: https://evil.example\r\n", "", 403, "web pages"),
    ] {
        let answer = ask(&cluster, route, headers, body).await;
        assert!(answer.status == status && answer.body.contains(text), "{route} {body}: {answer}");
    }
    client.sql("PAUSE MATERIALIZED VIEW totals").await.unwrap();
    let answer = ask(&cluster, "POST /sql", csv, "SELECT * FROM totals").await;
    let notes = answer.head.lines().find(|line| line.starts_with("quorate-notes: "));
    assert!(notes.is_some_and(|line| line.contains("paused")), "{answer}");

    append(&client, "orders", (0..1_000).map(|n| json!({"who": "bob", "n": n}))).await;
    let answer = ask(&cluster, "POST /sql", "", "SELECT REPEAT(who, 70000) FROM orders").await;
    assert!(
        answer.status == 413 && answer.body.contains("add a LIMIT"),
        "{:.300}",
        answer.to_string()
    );
}

#[tokio::test]
async fn http_needs_the_grants_that_grpc_needs() {
    let cluster = Cluster::builder(1).http().auth().start().await;
    let (admin, token) = (cluster.client(), Token::generate());
    totals(&admin).await;
    let (access, kind) = (Access::Read.into(), Kind::Sql.into());
    let grants = vec![Grant { access, kind, name: "totals".into(), prefix: false }];
    admin
        .auth()
        .create_role(CreateRoleRequest { name: "r".into(), grants, ..Default::default() })
        .await
        .unwrap();
    let user =
        CreateUserRequest { name: "ada".into(), roles: vec!["r".into()], ..Default::default() };
    admin.auth().create_user(user).await.unwrap();
    let new = CreateTokenRequest {
        user: "ada".into(),
        secret: Some(token.secret()),
        ..Default::default()
    };
    admin.auth().create_token(new).await.unwrap();
    let bearer = format!("Authorization: Bearer {}\r\n", token.expose());
    for (name, headers, status) in
        [("totals", "", 401), ("totals", &bearer, 200), ("orders", &bearer, 403)]
    {
        let answer =
            ask(&cluster, &format!("GET /sql?sql=SELECT+*+FROM+{name}"), headers, "").await;
        assert_eq!(answer.status, status, "{answer}");
    }
}
