//! Materialized views: lookups, SELECT, live queries, their management, and what other features do to them.

use std::collections::BTreeMap;

use quorate::{
    client::{Append, Client, Error, Lookup, Reason, Sql, SqlResult, ViewRows},
    pb::{
        auth::v1::{
            Access, CreateNamespaceRequest, CreateRoleRequest, Grant, Kind, Quotas,
            UpdateNamespaceRequest, UpdateRoleRequest,
        },
        cluster::v1::{ListProblemsRequest, ProblemCode},
        event::v1::{DeleteStreamRequest, DescribeErasureRequest, EraseStreamRequest},
        sql::v1::{
            ChangeKind, ExecuteRequest, ExecuteResponse, GetRowsRequest, Row,
            execute_response::Part, sql_service_client::SqlServiceClient,
        },
    },
    testing::Cluster,
};
use serde_json::{Value, json};
use tokio::time::{Duration, timeout};

use super::{one, select, wait_for_queries};
use crate::{
    LIMIT, PROGRAM, eventually,
    limits::{
        shares,
        unread::{closed_window, framed, send},
    },
    settled,
};

const SOURCE: &str = "CREATE SOURCE `shop/t` (k STRING, n BIGINT) FROM STREAM 'shop/t'";
const TOTALS: &str = "shop/totals";
const CREATE: &str =
    "CREATE MATERIALIZED VIEW `shop/totals` AS SELECT k, SUM(n) AS n FROM `shop/t` GROUP BY k";
const ALL: &str = "SELECT * FROM `shop/totals`";
const PAUSE: &str = "PAUSE MATERIALIZED VIEW `shop/totals`";
const RESUME: &str = "RESUME MATERIALIZED VIEW `shop/totals`";

async fn run(client: &Client, statements: &[&str]) {
    for sql in statements {
        client.sql(*sql).await.expect(sql);
    }
}

/// A node with the view `shop/totals`.
async fn start(settings: &str) -> (Cluster, Client) {
    let cluster = one(settings).await;
    let client = cluster.client().with_timeout(LIMIT);
    run(&client, &[SOURCE, CREATE]).await;
    (cluster, client)
}

/// The same with permissions, and the namespace `shop`.
async fn start_with_auth() -> (Cluster, Client) {
    let cluster = Cluster::builder(1).program(PROGRAM).auth().start().await;
    let client = cluster.client().with_timeout(LIMIT);
    let shop = CreateNamespaceRequest { name: "shop".into(), ..Default::default() };
    client.auth().create_namespace(shop).await.expect("a namespace");
    run(&client, &[SOURCE, CREATE]).await;
    (cluster, client)
}

fn row(key: impl ToString, n: i64) -> Value {
    json!({"k": key.to_string(), "n": n})
}

/// Appends the rows as events, and returns the position of the last.
async fn add(client: &Client, rows: impl IntoIterator<Item = Value>) -> u64 {
    let event = |append: Append, data: Value| append.event("E", data.to_string());
    let append = rows.into_iter().fold(Append::to("shop/t"), event);
    client.events().append(append).await.expect("appended").last_position
}

fn lookup(key: &str, position: u64) -> Lookup {
    Lookup::view(TOTALS).key(key).min_position(position)
}

async fn total(client: &Client, key: &str, position: u64) -> Option<i64> {
    let found = client.sql_get(lookup(key, position)).await.expect("a lookup");
    assert!(found.position >= position && found.log_time.is_some(), "{found:?}");
    found.one::<Value>().expect("one row")?["n"].as_i64()
}

async fn rows_at(client: &Client, sql: &str, position: u64) -> Vec<Value> {
    let mut result = client.sql(Sql::new(sql).min_position(position)).await.expect(sql);
    timeout(LIMIT, result.rows()).await.expect("it ends").expect(sql)
}

async fn refused(client: &Client, sql: &str) -> Error {
    select(client, sql).await.expect_err(sql)
}

/// Waits until a lookup has a note with this text.
async fn noted(client: &Client, text: &str) -> ViewRows {
    eventually(text, async || {
        let found = client.sql_get(lookup("a", 0)).await.ok()?;
        found.notes.concat().contains(text).then_some(found)
    })
    .await
}

/// The rows of a live query on `shop/totals`.
struct Live {
    result: SqlResult,
    rows: BTreeMap<String, i64>,
}

impl Live {
    async fn start(client: &Client) -> Self {
        let result = client.sql(format!("{ALL} EMIT CHANGES")).await.expect("it starts");
        Self { result, rows: BTreeMap::new() }
    }

    /// Applies changes, each of which must fit.
    fn apply(&mut self, changes: &[Row]) {
        for change in changes {
            let row: Value = serde_json::from_str(&change.json).expect("JSON");
            let (key, n) = (row["k"].to_string(), row["n"].as_i64().expect("a sum"));
            if matches!(change.kind(), ChangeKind::Insert | ChangeKind::UpdateAfter) {
                assert_eq!(self.rows.insert(key, n), None, "{change:?}");
            } else {
                assert_eq!(self.rows.remove(&key), Some(n), "{change:?}");
            }
        }
    }

    /// Applies the next response that has rows, and returns it.
    async fn next_rows(&mut self) -> ExecuteResponse {
        loop {
            let next = timeout(LIMIT, self.result.next_response()).await.expect("in time");
            let response = next.expect("it continues").expect("it is live");
            if let Some(Part::Rows(part)) = &response.part {
                self.apply(&part.rows);
                return response;
            }
        }
    }

    /// Applies the changes until the query has caught up with a position.
    async fn reach(&mut self, position: u64) -> Result<(), Error> {
        loop {
            match timeout(LIMIT, self.result.next()).await.expect("in time")?.expect("it is live") {
                Part::Rows(part) => self.apply(&part.rows),
                Part::Progress(at) if at.caught_up && at.position >= position => return Ok(()),
                _ => {}
            }
        }
    }
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn each_node_reads_its_callers_write_also_after_the_owner_is_killed() {
    let mut cluster = settled().await;
    let client = cluster.client().with_timeout(LIMIT);
    run(&client, &[SOURCE, CREATE]).await;
    for node in 1..=3 {
        let position = add(&client, [row("a", 1), row("b", 2)]).await;
        let (reader, n) = (cluster.client_at(node), node as i64);
        assert_eq!(total(&reader, "a", position).await, Some(n));
        assert_eq!(rows_at(&reader, ALL, position).await, [row("a", n), row("b", 2 * n)]);
        let stale = reader.sql_get(lookup("absent", position).stale()).await.unwrap();
        assert!(stale.rows.is_empty());
    }
    let shown = select(&client, "SHOW MATERIALIZED VIEWS").await.unwrap();
    add(&client, [row("a", 1)]).await;
    cluster.kill(shown[0]["node"].as_u64().unwrap()).await;
    let position = add(&client, [row("a", 1)]).await;
    assert_eq!(total(&client, "a", position).await, Some(5));

    // The view includes the events of other streams without a commit.
    let other = client.events().append(Append::to("other").event("E", "{}")).await.unwrap();
    assert_eq!(total(&client, "a", other.last_position).await, Some(5));

    // A drain ends a wait, and so does the outage that it causes at the last node.
    let killed = shown[0]["node"].as_u64().unwrap();
    let (stopped, last) = (killed % 3 + 1, (killed + 1) % 3 + 1);
    let mut waits = Vec::new();
    for (node, reasons) in [(stopped, &["DRAINING"][..]), (last, &["NO_QUORUM", "NOT_LEADER"][..])]
    {
        let address = format!("http://{}", cluster.endpoint(node));
        let mut stub = SqlServiceClient::connect(address).await.unwrap();
        let (mut waiter, never) = (stub.clone(), GetRowsRequest::from(lookup("a", u64::MAX)));
        let mut wait = Box::pin(async move { waiter.get_rows(never).await });
        // The later call on its connection has its answer only after the node has the first.
        tokio::select! {
            biased;
            ended = &mut wait => panic!("it did not wait: {ended:?}"),
            later = stub.get_rows(GetRowsRequest::from(lookup("a", 0))) => drop(later.unwrap()),
        }
        waits.push((tokio::spawn(wait), reasons));
    }
    cluster.stop(stopped).await;
    for (wait, reasons) in waits {
        let error = Error::from(wait.await.unwrap().unwrap_err());
        assert!(reasons.iter().any(|reason| *reason == error.reason_name()), "{error}");
    }
}

#[tokio::test]
async fn a_key_or_its_prefix_reads_only_its_rows() {
    let (_cluster, client) = start("").await;
    let position = add(&client, (0..300).map(|n| row(format!("k{}", n % 3), n - 150))).await;
    let pairs = "CREATE MATERIALIZED VIEW pairs (PRIMARY KEY (k, n)) AS SELECT n, k FROM `shop/t`";
    run(&client, &[pairs]).await;
    for (condition, count) in [("k = 'k1' AND n = 1", 1), ("k = 'k1'", 100), ("n > -999", 300)] {
        let mut result =
            client.sql(format!("SELECT * FROM pairs WHERE {condition}")).await.unwrap();
        while result.next_row().await.unwrap().is_some() {}
        let progress = result.progress().unwrap();
        assert_eq!((progress.events, progress.rows), (count, count), "{condition}");
        assert!(progress.position == position && progress.log_time.is_some(), "{progress:?}");
    }
    let first = GetRowsRequest { page_size: 30, ..Lookup::view("pairs").key("k1").into() };
    let (mut request, mut found) = (first.clone(), Vec::new());
    for _ in 0..4 {
        let page = client.sql_get(request.clone()).await.unwrap();
        found.extend(page.rows.iter().map(|row| row.parse::<Value>().unwrap()));
        request.page_token = page.next_page_token;
    }
    assert!(request.page_token.is_empty());
    assert_eq!(found, Vec::from_iter((-149..150).step_by(3).map(|n| row("k1", n))));

    let page_token = client.sql_get(first).await.unwrap().next_page_token;
    for (wrong, reason, text) in [
        (Lookup::view("pairs").key("k2").page(page_token), Reason::InvalidArgument, "page_token"),
        (lookup("a", 0).key(1), Reason::InvalidArgument, "wrong key"),
        (Lookup::view("pairs").key("k1").key(true), Reason::InvalidArgument, "wrong key"),
        (Lookup::view("shop/t"), Reason::DefinitionNotFound, "is a source"),
        (Lookup::view("absent"), Reason::DefinitionNotFound, "SHOW MATERIALIZED VIEWS"),
    ] {
        let error = client.sql_get(wrong).await.unwrap_err();
        assert!(error.reason() == Some(reason) && error.message().contains(text), "{error}");
    }
    assert_eq!(total(&client, &"long".repeat(20_000), 0).await, None);
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn no_reader_sees_half_of_an_update_or_misses_a_change() {
    let (_cluster, client) = start("").await;
    // An append changes every row, and its commit needs several entries.
    let round = || (0..1_000).map(|key| row(format!("{key:0400}"), 1));
    let mut position = add(&client, round()).await;
    assert_eq!(total(&client, "a", position).await, None);
    let mut live = Live::start(&client).await;
    assert_eq!(live.result.header().unwrap().key, ["k"]);
    live.reach(0).await.unwrap();
    assert_eq!(live.rows.len(), 1_000, "it has caught up only with all rows");
    for _ in 0..3 {
        position = add(&client, round()).await;
        let mut seen = 0;
        while seen < position {
            let mut result = client.sql("SELECT SUM(n) AS n FROM `shop/totals`").await.unwrap();
            let sum: Value = result.next_row().await.unwrap().unwrap().parse().unwrap();
            assert!(result.next_row().await.unwrap().is_none());
            seen = result.progress().unwrap().position;
            assert_eq!(sum["n"], seen, "each event adds 1");
        }
        live.reach(position).await.unwrap();
    }
    assert_eq!(Vec::from_iter(live.rows.into_values()), [4; 1_000]);
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_live_query_without_state_resumes_during_its_first_copy_and_afterwards() {
    let (_cluster, client) = start("").await;
    let change = async |keys: Vec<u32>| {
        let position = add(&client, keys.iter().map(|key| row(format!("{key:0400}"), 1))).await;
        total(&client, "a", position).await;
        position
    };
    let mut position = change((0..600).collect()).await;
    let sql = format!("{ALL} WHERE n > 0 EMIT CHANGES");
    let mut request = ExecuteRequest { sql, ..Default::default() };
    let result = client.sql_with(request.clone()).await.unwrap();
    let mut live = Live { result, rows: BTreeMap::new() };
    // The copy needs several responses, and so do the changes of all rows after it.
    for _ in 0..2 {
        for _ in 0..3 {
            request.resume_token = live.next_rows().await.resume_token;
            position = change(vec![0, 300, 599]).await;
            live.result = client.sql_with(request.clone()).await.unwrap();
        }
        live.reach(position).await.unwrap();
        let rows = rows_at(&client, ALL, position).await;
        let rows = rows.iter().map(|row| (row["k"].to_string(), row["n"].as_i64().unwrap()));
        assert!(live.rows == rows.collect::<BTreeMap<_, _>>());
        position = change((0..600).collect()).await;
    }

    let sql = "SELECT 'all' AS k, COUNT(*) AS n FROM `shop/totals` EMIT CHANGES".to_owned();
    live = Live { result: client.sql(&sql).await.unwrap(), rows: BTreeMap::new() };
    let resume_token = live.next_rows().await.resume_token;
    let with_state = ExecuteRequest { sql, resume_token, ..Default::default() };
    let error = client.sql_with(with_state).await.unwrap_err();
    assert!(error.message().contains("its state needs earlier rows"), "{error}");

    run(&client, &["DROP MATERIALIZED VIEW `shop/totals`", CREATE]).await;
    total(&client, "a", position).await;
    let error = client.sql_with(request).await.unwrap_err();
    assert!(error.message().contains("was replaced"), "{error}");
}

#[tokio::test]
async fn a_view_is_the_input_of_views_queries_and_joins() {
    let (_cluster, client) = start("").await;
    add(&client, [row("a", 1), row("b", 2)]).await;
    let sum = "CREATE MATERIALIZED VIEW overall AS SELECT SUM(n) AS n FROM `shop/totals`";
    run(&client, &[sum, &format!("INSERT INTO STREAM 'copy' {ALL}")]).await;
    let position = add(&client, [row("a", 4)]).await;
    let overall = client.sql_get(Lookup::view("overall").min_position(position)).await.unwrap();
    assert_eq!(overall.one::<Value>().unwrap(), Some(json!({"n": 7})));
    let join = "SELECT t.k, t.n * 100 + v.n * 10 + o.n AS n FROM `shop/t` t \
        JOIN `shop/totals` v ON t.k = v.k, overall o ORDER BY 2";
    let joined = [row("a", 157), row("b", 227), row("a", 457)];
    assert_eq!(rows_at(&client, join, position).await, joined);
    eventually("the copy", async || {
        let copied = select(&client, "SELECT k, n FROM `copy`").await.ok()?;
        copied.contains(&row("a", 5)).then_some(())
    })
    .await;
    for sql in ["DROP MATERIALIZED VIEW `shop/totals`", &CREATE.replace("SUM", "MAX")] {
        let error = refused(&client, &sql.replace("CREATE", "CREATE OR REPLACE")).await;
        assert_eq!(error.reason(), Some(Reason::DefinitionInUse), "{error}");
    }

    // Events count only as far as the view includes them.
    run(&client, &[PAUSE]).await;
    add(&client, [row("b", 9)]).await;
    assert_eq!(rows_at(&client, join, 0).await, joined);
}

#[tokio::test]
async fn a_view_is_listed_described_paused_and_dropped() {
    let (_cluster, client) = start("").await;
    let position = add(&client, [row("a", 1), row("b", 2)]).await;
    total(&client, "a", position).await;
    let log_time = async || client.sql_get(lookup("a", 0)).await.unwrap().log_time.unwrap();
    let committed = log_time().await;
    eventually("an idle view to have the time of the log", async || {
        client.kv().set("k", "v").await.ok()?;
        (log_time().await > committed).then_some(())
    })
    .await;
    let shown = &select(&client, "SHOW MATERIALIZED VIEWS").await.unwrap()[0];
    let fields = ["name", "state", "rows", "position", "lag_ms"].map(|name| &shown[name]);
    assert_eq!(json!(fields), json!([TOTALS, "running", 2, position, 0]));
    assert!(select(&client, "SHOW QUERIES").await.unwrap().is_empty());
    let text = client.sql("SHOW CREATE MATERIALIZED VIEW `shop/totals`").await.unwrap();
    assert_eq!(text.text(), Some(CREATE));
    let mut described = client.sql("DESCRIBE `shop/totals`").await.unwrap();
    let note = format!("running: 2 rows, {} bytes, position {position}, lag 0 ms", shown["bytes"]);
    assert_eq!(described.notes(), [note]);
    assert_eq!(described.rows::<Value>().await.unwrap()[0]["remark"], "key column 1");

    let mut live = Live::start(&client).await;
    live.reach(position).await.unwrap();
    run(&client, &[PAUSE]).await;
    while !live.result.notes().concat().contains("is paused") {
        timeout(LIMIT, live.result.next()).await.unwrap().unwrap();
    }
    assert!(!live.result.progress().unwrap().caught_up);
    let later = add(&client, [row("a", 1)]).await;
    // A query that starts during the pause reports how far its rows are.
    let mut held = Live::start(&client).await.result;
    while held.progress().is_none_or(|at| (at.position, at.rows) != (position, 2)) {
        timeout(LIMIT, held.next()).await.unwrap().unwrap();
    }
    assert!(!held.progress().unwrap().caught_up && held.notes().concat().contains("is paused"));
    assert_eq!(noted(&client, "is paused").await.position, position);
    assert!(client.sql(ALL).await.unwrap().notes().concat().contains("is paused"));
    eventually("the problem", async || {
        let listed = client.cluster().problems(ListProblemsRequest {}).await.ok()?.problems;
        let paused = listed.iter().find(|problem| problem.code() == ProblemCode::QueryPaused)?;
        paused.summary.starts_with("materialized view \"shop/totals\" is paused").then_some(())
    })
    .await;
    run(&client, &[RESUME]).await;
    assert_eq!(total(&client, "a", later).await, Some(2));
    live.reach(later).await.unwrap();

    run(&client, &["DROP MATERIALIZED VIEW `shop/totals`"]).await;
    assert!(live.reach(u64::MAX).await.unwrap_err().message().contains("dropped"));
    let gone = client.sql_get(lookup("a", 0)).await.unwrap_err();
    assert_eq!(gone.reason(), Some(Reason::DefinitionNotFound));
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_wait_ends_at_the_deadline_with_the_lag_or_when_its_view_catches_up() {
    let (cluster, client) = start("").await;
    total(&client, "a", 0).await;
    run(&client, &[PAUSE]).await;
    let position = add(&client, [row("a", 1)]).await;
    let hasty = client.with_timeout(Duration::from_secs(3));
    let (by_key, by_sql, future) = tokio::join!(
        hasty.sql_get(lookup("a", position)),
        hasty.sql(Sql::new(ALL).min_position(position)),
        hasty.sql_get(lookup("a", position + 99)),
    );
    for error in [by_key.unwrap_err(), by_sql.unwrap_err()] {
        assert_eq!(error.reason(), Some(Reason::ViewBehind), "{error}");
        assert!(error.message().contains("paused") && error.fact("lag_ms").is_some(), "{error}");
        assert_ne!(error.fact("lag_ms"), Some("0"), "the lag grows although the log is idle");
        assert_eq!(error.fact("position"), Some(&*(position - 1).to_string()));
    }
    let future = future.unwrap_err();
    assert!(future.message().contains(&format!("last event has position {position}")), "{future}");

    let address = format!("http://{}", cluster.endpoint(1));
    let stub = SqlServiceClient::connect(address).await.unwrap();
    let wait = |position| {
        let (mut stub, request) = (stub.clone(), GetRowsRequest::from(lookup("a", position)));
        tokio::spawn(async move { stub.get_rows(request).await })
    };
    let waiting = Vec::from_iter((0..20).map(|_| wait(position)));
    run(&client, &[RESUME]).await;
    for call in waiting {
        assert_eq!(call.await.unwrap().unwrap().into_inner().rows, [r#"{"k":"a","n":1}"#]);
    }
}

#[tokio::test]
async fn readers_keep_the_old_view_until_its_replacement_has_caught_up() {
    let (_cluster, client) = start("").await;
    let position = add(&client, [row("a", 2), row("a", 0), row("b", 4)]).await;
    total(&client, "a", position).await;
    let first = GetRowsRequest { page_size: 1, ..Lookup::view(TOTALS).into() };
    let page_token = client.sql_get(first).await.unwrap().next_page_token;
    let mut live = Live::start(&client).await;
    let replace = |sum| CREATE.replace("CREATE", "CREATE OR REPLACE").replace("SUM(n)", sum);

    run(
        &client,
        &[&replace("MAX(k)")
            .replace("GROUP BY k", "GROUP BY k, n")
            .replace(" AS SELECT", " (PRIMARY KEY (k)) AS SELECT")],
    )
    .await;
    eventually("the replacement to fail", async || {
        let shown = select(&client, "SHOW MATERIALIZED VIEWS").await.ok()?;
        shown.iter().any(|view| view["state"] == "replacing, paused").then_some(())
    })
    .await;
    let error = refused(&client, "SELECT more FROM `shop/totals`").await;
    assert!(error.message().contains("has not taken over"), "{error}");
    eventually("the problem of the new version", async || {
        let listed = client.cluster().problems(ListProblemsRequest {}).await.ok()?.problems;
        listed.iter().any(|problem| problem.summary.starts_with("the new version")).then_some(())
    })
    .await;
    let position = add(&client, [row("a", 5)]).await;
    assert_eq!(total(&client, "a", position).await, Some(7));
    live.reach(position).await.unwrap();

    let answer = client.sql(&*replace("COUNT(*)")).await.unwrap().next().await.unwrap();
    let Some(Part::Message(message)) = answer else { panic!("{answer:?}") };
    // A slow machine may end the wait first.
    let is_new = total(&client, "a", position).await == Some(3);
    assert!(message.starts_with("replacing") || (message.starts_with("replaced") && is_new));
    eventually("the new version", async || {
        let found = total(&client, "a", position).await;
        assert!(matches!(found, Some(7 | 3)), "{found:?}");
        found.filter(|n| *n == 3)
    })
    .await;
    assert!(live.reach(u64::MAX).await.unwrap_err().message().contains("replaced"));
    let old = client.sql_get(Lookup::view(TOTALS).page(page_token)).await.unwrap_err();
    assert_eq!(old.reason(), Some(Reason::CatalogChanged), "{old}");
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_view_pauses_at_its_quota_and_resumes_without_a_loss_or_reports_the_gap() {
    let (_cluster, client) = start_with_auth().await;
    let set_quota = async |bytes| {
        let quotas = Some(Quotas { non_event_bytes: Some(bytes), ..Default::default() });
        let update = UpdateNamespaceRequest { name: "shop".into(), quotas, ..Default::default() };
        client.auth().update_namespace(update).await.unwrap();
    };
    let many = |name: &'static str| (0..200).map(move |key| row(format!("{name}{key:0500}"), 1));
    total(&client, "a", add(&client, [row("a", 1)]).await).await;
    set_quota(50_000).await;
    add(&client, many("x")).await;
    let position = add(&client, [row("a", 1)]).await;
    let paused = noted(&client, "quota").await;
    assert_eq!(paused.one::<Value>().unwrap(), Some(row("a", 1)));
    set_quota(1 << 30).await;
    let count = "SELECT COUNT(*) AS c, SUM(n) AS n FROM `shop/totals`";
    assert_eq!(rows_at(&client, count, position).await, [json!({"c": 201, "n": 202})]);

    set_quota(50_000).await;
    add(&client, many("y")).await;
    noted(&client, "quota").await;
    let delete = DeleteStreamRequest { stream: "shop/t".into(), ..Default::default() };
    client.events().delete_stream(delete).await.unwrap();
    // The node's feed still has the deleted events, but they may have been erased.
    set_quota(1 << 30).await;
    noted(&client, "on-trimmed").await;
    let error = refused(&client, &CREATE.replace("CREATE", "CREATE OR REPLACE")).await;
    assert!(error.message().contains("may lack their totals"), "{error}");
}

#[tokio::test]
async fn reading_needs_a_grant_on_the_view_only_and_ends_with_it() {
    let (cluster, admin) = start_with_auth().await;
    let role = CreateRoleRequest { name: "reader".into(), ..Default::default() };
    admin.auth().create_role(role).await.unwrap();
    let ada = shares::client(&cluster, &shares::user(&cluster, "ada", &["reader"]).await);
    let set_read = async |is_allowed| {
        let mut update = UpdateRoleRequest { name: "reader".into(), ..Default::default() };
        let list = if is_allowed { &mut update.add_grants } else { &mut update.remove_grants };
        list.push(Grant::exact(Access::Read, Kind::Sql, TOTALS));
        admin.auth().update_role(update).await.unwrap();
    };
    let position = add(&admin, [row("a", 1)]).await;
    let mut denials =
        vec![ada.sql_get(lookup("a", 0)).await.unwrap_err(), refused(&ada, ALL).await];
    denials.push(refused(&ada, "SHOW MATERIALIZED VIEWS").await);

    set_read(true).await;
    assert_eq!(total(&ada, "a", position).await, Some(1));
    assert_eq!(rows_at(&ada, ALL, position).await, [row("a", 1)]);
    denials.push(refused(&ada, "SELECT * FROM `shop/t`").await);
    let mut live = Live::start(&ada).await;
    live.reach(position).await.unwrap();
    let (waiting, ()) = tokio::join!(ada.sql_get(lookup("a", u64::MAX)), set_read(false));
    denials.extend([waiting.unwrap_err(), live.reach(u64::MAX).await.unwrap_err()]);
    for error in denials {
        assert_eq!(error.reason(), Some(Reason::PermissionDenied), "{error}");
    }
}

#[tokio::test]
async fn an_erasure_lists_the_views_that_may_have_copies() {
    let (_cluster, client) = start("").await;
    let keys = "CREATE MATERIALIZED VIEW `keys` AS SELECT DISTINCT k FROM `shop/totals`";
    run(&client, &[keys]).await;
    total(&client, "a", add(&client, [row("a", 1)]).await).await;
    let erase = EraseStreamRequest { stream: "shop/t".into(), ..Default::default() };
    let erasure_id = client.events().erase_stream(erase).await.unwrap().erasure.unwrap().erasure_id;
    eventually("both views in the list", async || {
        let describe = DescribeErasureRequest { erasure_id, stale: false };
        let listed = client.events().describe_erasure(describe).await.ok()?.erasure?.remainders;
        let has = |name: &str| listed.iter().any(|remainder| remainder.name == name);
        (has(TOTALS) && has("keys")).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_backup_has_the_rows_and_a_lost_position_is_refused() {
    let mut cluster = Cluster::builder(1).settings("restore_lock_wait = \"0s\"\n").start().await;
    let (client, folder) = (cluster.client().with_timeout(LIMIT), tempfile::tempdir().unwrap());
    run(&client, &[SOURCE, CREATE]).await;
    let position = add(&client, [row("a", 1)]).await;
    total(&client, "a", position).await;
    run(&client, &[PAUSE]).await;
    cluster.save_backup(&folder.path().join("backup")).await;
    let lost = add(&client, [row("a", 10)]).await;
    cluster.restore_backup(&folder.path().join("backup")).await;

    let error = client.sql_get(lookup("a", lost)).await.unwrap_err();
    assert_eq!(error.reason(), Some(Reason::WrongIdentity), "{error}");
    assert_eq!(total(&client, "a", position).await, Some(1));
    run(&client, &[RESUME]).await;
    let position = add(&client, [row("a", 2)]).await;
    assert_eq!(total(&client, "a", position).await, Some(3));
}

#[tokio::test]
async fn a_client_that_stops_reading_does_not_hold_the_state() {
    let (cluster, client) = start("view_timeout = \"2s\"\n").await;
    total(&client, "a", add(&client, (0..500).map(|key| row(key, 1))).await).await;
    let sql = "SELECT k, REPEAT('x', 100000 + CAST(n AS INT)) AS x FROM `shop/totals`".to_owned();
    let request = framed(&ExecuteRequest { sql, ..Default::default() });
    let connection = closed_window(&cluster).await;
    let _unread = send(&connection.0, "sql.v1.SqlService/Execute", &request, true).await;
    wait_for_queries(&cluster, 1).await;
    wait_for_queries(&cluster, 0).await;
}
