//! Tests of interactive SQL: the service, the client, and scripts of `quorate sql`.

mod catalog;
mod first_look;
mod large;
mod omissions;
mod parameters;
mod permissions;
mod programs;
mod resume;
mod tables;
mod time;
mod views;

use quorate::{
    client::{Append, Client, Error, Reason, SqlResult},
    pb::{
        event::v1::{DeleteStreamRequest, Event},
        sql::v1::{ExecuteRequest, execute_response::Part, sql_service_client::SqlServiceClient},
    },
    testing::Cluster,
};
use serde_json::{Value, json};
use tokio::time::{Duration, timeout};
use tonic::Code;

use crate::{
    LIMIT, PROGRAM,
    cli::Cli,
    eventually,
    limits::unread::{closed_window, framed, send},
    settle, settled,
    tls::metrics,
};

const SOURCE: &str = "CREATE SOURCE t (n INT, text STRING) FROM STREAM 't'";

pub(crate) async fn one(settings: &str) -> Cluster {
    settle(Cluster::builder(1).program(PROGRAM).settings(settings).start().await).await
}

pub(crate) async fn append(client: &Client, stream: &str, data: impl IntoIterator<Item = Value>) {
    let add = |append: Append, data: Value| append.event("E", data.to_string());
    client.events().append(data.into_iter().fold(Append::to(stream), add)).await.expect("appended");
}

/// Appends events of 10 kB to `t`, 50 at a time.
async fn fill(client: &Client, numbers: std::ops::Range<usize>) {
    for first in numbers.step_by(10) {
        let event = |n| json!({"n": n, "text": format!("{n:010000}")});
        append(client, "t", (first..first + 10).map(event)).await;
    }
}

async fn select(client: &Client, sql: &str) -> Result<Vec<Value>, Error> {
    timeout(LIMIT, client.sql(sql).await?.rows()).await.expect("it ends")
}

async fn next(result: &mut SqlResult) -> Result<Value, Error> {
    timeout(LIMIT, result.next_row()).await.expect("in time")?.expect("a row").parse()
}

async fn caught_up(result: &mut SqlResult) {
    while !result.progress().is_some_and(|progress| progress.caught_up) {
        let part = timeout(LIMIT, result.next()).await.expect("in time").expect("it runs");
        assert!(matches!(part, Some(Part::Header(_) | Part::Progress(_))), "{part:?}");
    }
}

async fn metric(cluster: &Cluster, name: &str) -> usize {
    let page = metrics(cluster.admin_address(1)).await;
    let mut rows = page.lines().filter(|row| row.starts_with(name) && !row.contains("persistent"));
    rows.next().and_then(|row| row.rsplit(' ').next()?.parse().ok()).expect("it is exported")
}

pub(crate) async fn wait_for_queries(cluster: &Cluster, count: usize) {
    let reached = async || (metric(cluster, "quorate_sql_queries{").await == count).then_some(());
    eventually("the number of queries", reached).await;
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_select_sees_every_acknowledged_event_and_needs_a_quorum() {
    let mut cluster = settled().await;
    let leader = cluster.wait_for_leader().await;
    let follower = leader % 3 + 1;
    let (client, cli) = (cluster.client_at(leader), Cli::at(cluster.endpoint(follower)));
    cluster.pause(follower);
    client.sql(SOURCE).await.unwrap();
    fill(&client, 0..200).await;
    cluster.resume(follower);
    assert_eq!(cli.ok(&["sql", "-e", "SELECT COUNT(*) AS n FROM t"]).await, "{\"n\":200}\n");
    cluster.kill(leader).await;
    cluster.kill(follower % 3 + 1).await;
    let alone = cli.run(&["sql", "--timeout", "1s", "-e", "SELECT n FROM t"]).await;
    assert!(matches!(alone.code, 68 | 78) && alone.stdout.is_empty(), "{alone:?}");
}

#[tokio::test]
async fn sources_deliver_their_events_in_log_order_from_history_and_live() {
    let cluster = one("").await;
    let client = cluster.client();
    let sources =
        [("a", "'a' WITH ('types' = 'E')"), ("few", "PREFIX 'f-'"), ("many", "PREFIX 'm-'")];
    for (name, from) in sources {
        client.sql(format!("CREATE SOURCE {name} (n INT) FROM STREAM {from}")).await.unwrap();
    }
    let write = async |numbers: std::ops::Range<u32>| {
        let event = |n: u32| Event {
            stream: match n % 5 {
                0 | 3 => "a".to_owned(),
                1 => format!("f-{}", n % 3),
                2 => format!("m-{n}"),
                _ => "a-other".to_owned(),
            },
            r#type: if n % 5 == 3 { "Other" } else { "E" }.to_owned(),
            data: Some(json!({"n": n, "text": "x".repeat(1_500)}).to_string().into()),
            ..Default::default()
        };
        client
            .events()
            .append(numbers.map(event).fold(Append::to(""), Append::push))
            .await
            .unwrap();
    };
    write(0..250).await;
    write(250..500).await;
    for (other, rest, end) in [("few", 1, 500), ("many", 2, 750)] {
        let sql = format!("SELECT n FROM a UNION ALL SELECT n FROM {other} EMIT CHANGES");
        let mut result = client.sql(sql).await.unwrap();
        for n in (0..end + 250).filter(|n| [0, rest].contains(&(n % 5))) {
            if n == end {
                caught_up(&mut result).await;
                write(end..end + 250).await;
            }
            assert_eq!(next(&mut result).await.unwrap()["n"], n);
        }
    }
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_client_that_never_reads_stops_its_query_at_a_constant_number_of_bytes() {
    let cluster = one("").await;
    let client = cluster.client();
    client.sql(SOURCE).await.unwrap();
    let (requests, connection) = closed_window(&cluster).await;
    let request =
        ExecuteRequest { sql: "SELECT * FROM t EMIT CHANGES".into(), ..Default::default() };
    let _unread = send(&requests, "sql.v1.SqlService/Execute", &framed(&request), true).await;
    wait_for_queries(&cluster, 1).await;
    let mut others = 0;
    for end in [300, 600] {
        fill(&client, end - 300..end).await;
        // Queries take turns, so the first had the time to read as much as this one.
        assert_eq!(select(&client, "SELECT * FROM t").await.unwrap().len(), end);
        others += end;
        wait_for_queries(&cluster, 1).await;
        let read = (metric(&cluster, "quorate_sql_events_total").await - others) * 10_000;
        let held = metric(&cluster, "quorate_sql_memory_bytes").await
            + metric(&cluster, "quorate_buffered_bytes").await;
        assert!(read > 0 && read + held < 512 << 10, "{read} bytes were read, {held} are held");
    }
    connection.abort();
    wait_for_queries(&cluster, 0).await;
    assert_eq!(metric(&cluster, "quorate_sql_memory_bytes").await, 0);
}

#[tokio::test]
async fn a_query_fails_if_events_are_removed_before_it_reads_them() {
    let cluster = one("").await;
    let client = cluster.client();
    client.sql(SOURCE).await.unwrap();
    fill(&client, 0..600).await;
    let mut result = client.sql("SELECT * FROM t").await.unwrap();
    next(&mut result).await.unwrap();
    let delete = DeleteStreamRequest { stream: "t".into(), ..Default::default() };
    client.events().delete_stream(delete).await.unwrap();
    let rest = result.rows::<Value>().await.map(|rows| rows.len());
    assert_eq!(rest.unwrap_err().reason(), Some(Reason::Trimmed));
    assert!(select(&client, "SELECT n FROM t").await.unwrap().is_empty());
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_select_fails_exactly_if_removed_events_belong_to_its_result() {
    let cluster = one("").await;
    let client = cluster.client();
    client.sql(SOURCE).await.unwrap();
    append(&client, "early", [json!({})]).await;
    fill(&client, 0..600).await;
    append(&client, "unread", [json!({})]).await;
    for (name, expected) in [("early", Ok(601)), ("unread", Err(Some(Reason::Trimmed)))] {
        client
            .sql(format!("CREATE SOURCE {name} (text STRING) FROM STREAM '{name}'"))
            .await
            .unwrap();
        let both = format!("SELECT text FROM t UNION ALL SELECT text FROM {name}");
        let mut result = client.sql(both).await.unwrap();
        next(&mut result).await.unwrap();
        append(&client, name, [json!({})]).await;
        let delete = DeleteStreamRequest { stream: name.into(), ..Default::default() };
        client.events().delete_stream(delete).await.unwrap();
        let rows = result.rows::<Value>().await.map(|rest| 1 + rest.len());
        assert_eq!(rows.map_err(|error| error.reason()), expected);
    }
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_live_query_ends_if_no_node_has_a_leader() {
    let mut cluster = settled().await;
    let builder = Client::builder().endpoints([cluster.endpoint(1)]);
    let client = builder.reconnect_timeout(Duration::from_secs(1)).build().unwrap();
    client.sql(SOURCE).await.unwrap();
    let mut result = client.sql("SELECT n FROM t EMIT CHANGES").await.unwrap();
    caught_up(&mut result).await;
    cluster.kill(2).await;
    cluster.kill(3).await;
    let ended = timeout(LIMIT, result.next_row()).await.expect("in time").unwrap_err();
    assert_eq!(ended.code(), Code::Unavailable, "{ended}");
}

#[tokio::test]
async fn a_query_beyond_a_limit_fails_alone() {
    let cluster = one("sql_queries_max = 2\nsql_memory = \"16MiB\"\n").await;
    let client = cluster.client();
    client.sql(SOURCE).await.unwrap();
    let mut other = client.sql("SELECT n FROM t WHERE n < 0 EMIT CHANGES").await.unwrap();
    fill(&client, 0..200).await;
    let large = "SELECT COUNT(DISTINCT REPEAT(text, 8)) FROM t";
    let error = select(&client, large).await.unwrap_err();
    assert_eq!((error.reason(), error.fact("limit")), (Some(Reason::QueryLimit), Some("8388608")));
    assert!(error.to_string().contains("materialized view"), "{error}");
    let error = select(&client, "SELECT 1 / (n - 7) FROM t").await.unwrap_err();
    assert_eq!((error.reason(), error.fact("position")), (Some(Reason::QueryFailed), Some("8")));
    assert_eq!(select(&client, "SELECT * FROM t LIMIT 3").await.unwrap().len(), 3);

    let _second = client.sql("SELECT n FROM t EMIT CHANGES").await.unwrap();
    let mut stub = SqlServiceClient::new(client.balancer());
    let third = stub.execute(ExecuteRequest { sql: "SELECT 1".into(), ..Default::default() }).await;
    assert!(third.unwrap_err().message().contains("--sql-queries-max"));
    client.sql("DROP QUERY IF EXISTS q").await.expect("open queries do not block it");
    append(&client, "t", [json!({"n": -1})]).await;
    assert_eq!(next(&mut other).await.unwrap()["n"], -1);
}

#[tokio::test]
async fn heavy_events_delay_no_other_statement_and_their_work_ends_with_the_client() {
    // With this memory, the limit of steps is hours away.
    let cluster = one("sql_memory = \"4096GiB\"\n").await;
    let client = cluster.client();
    let source = "CREATE SOURCE e (ts TIMESTAMP(3), WATERMARK FOR ts AS ts) FROM STREAM 'e'";
    client.sql(source).await.unwrap();
    append(&client, "e", [json!({"ts": 0})]).await;
    let hop = |table: String| {
        let windows = "DESCRIPTOR(ts), INTERVAL '1' SECOND, INTERVAL '2' HOUR";
        format!("(SELECT window_time AS ts FROM HOP(TABLE {table}, {windows}))")
    };
    let heavy = format!("SELECT 1 FROM {} WHERE YEAR(ts) < 0", hop(hop(hop("e".into()))));
    client.sql(format!("INSERT INTO STREAM 'never' {heavy}")).await.unwrap();
    // More than a node has threads.
    let mut running = Vec::new();
    for _ in 0..5 {
        running.push(timeout(LIMIT, client.sql(heavy.clone())).await.expect("in time").unwrap());
    }
    for _ in 0..3 {
        assert_eq!(
            select(&client, "SELECT COUNT(*) AS n FROM e").await.unwrap(),
            [json!({"n": 1})]
        );
    }
    wait_for_queries(&cluster, 5).await;
    drop(running);
    // A job counts until it has ended.
    wait_for_queries(&cluster, 0).await;
}

#[tokio::test]
async fn a_decimal_keeps_38_digits_from_the_event_to_the_command_line() {
    let cluster = one("").await;
    let (client, cli) = (cluster.client(), Cli::at(cluster.endpoint(1)));
    let large = "99999999999999999999.999999999999999997";
    let events = [large, "\"0.000000000000000001\"", "1e-18"].map(|x| format!(r#"{{"x":{x}}}"#));
    let add = |append: Append, data: String| append.event("E", data);
    client.events().append(events.into_iter().fold(Append::to("d"), add)).await.unwrap();
    client.sql("CREATE SOURCE d (x DECIMAL(38, 18)) FROM STREAM 'd'").await.unwrap();
    for format in [&[][..], &["-o", "table"], &["-o", "json"], &["-o", "csv"]] {
        let printed =
            cli.run(&[&["sql", "-e", "SELECT SUM(x) FROM d"], format].concat()).await.stdout;
        assert!(printed.contains("99999999999999999999.999999999999999999"), "{printed}");
    }
}

#[tokio::test]
async fn a_final_result_ends_with_an_error_and_repeats_no_row_if_its_node_stops() {
    let mut cluster = one("").await;
    let client = cluster.client().with_timeout(LIMIT);
    client.sql(SOURCE).await.unwrap();
    fill(&client, 0..600).await;
    let mut result = client.sql("SELECT text, text AS again FROM t").await.unwrap();
    next(&mut result).await.unwrap();
    cluster.kill(1).await;
    cluster.restart(1).await;
    let error = result.rows::<Value>().await.map(|rows| rows.len()).unwrap_err();
    assert_eq!(error.code(), Code::Unavailable, "{error}");
}

#[tokio::test]
async fn windows_of_processing_time_close_in_an_idle_cluster() {
    let cluster = one("").await;
    let client = cluster.client();
    client.sql("CREATE SOURCE t (n INT, arrived AS PROCTIME()) FROM STREAM 't'").await.unwrap();
    let sql =
        "SELECT SUM(n) AS n FROM TABLE(TUMBLE(TABLE t, DESCRIPTOR(arrived), INTERVAL '1' SECOND))
        GROUP BY window_start, window_end EMIT CHANGES";
    let mut result = client.sql(sql).await.unwrap();
    append(&client, "t", [json!({"n": 1}), json!({"n": 2})]).await;
    assert_eq!(next(&mut result).await.unwrap()["n"], 3);
}

#[tokio::test]
async fn statements_change_and_show_the_catalog_and_retries_are_safe() {
    let cluster = one("").await;
    let client = cluster.client();
    let twice = async |sql: &str| {
        let request_id = uuid::Uuid::now_v7().to_string();
        let request = ExecuteRequest { sql: sql.into(), request_id, ..Default::default() };
        let first = client.sql_with(request.clone()).await.unwrap();
        assert_eq!(client.sql_with(request).await.unwrap().text(), first.text());
    };
    let cell = async |sql, column| select(&client, sql).await.unwrap()[0][column].clone();
    twice(SOURCE).await;
    assert_eq!(client.sql(SOURCE).await.unwrap_err().code(), Code::AlreadyExists);
    twice("CREATE VIEW v AS SELECT text FROM t").await;
    twice("INSERT INTO STREAM 'q' SELECT * FROM v").await;
    twice("PAUSE QUERY q").await;
    assert_eq!(cell("SHOW QUERIES", "state").await, "paused");
    twice("RESUME QUERY q").await;
    assert_eq!(cell("SHOW SOURCES", "name").await, "t");
    assert_eq!(cell("SHOW VIEWS", "name").await, "v");
    assert_eq!(cell("DESCRIBE t", "type").await, "INT");
    assert_eq!(cell("DESCRIBE q", "type").await, "STRING");
    assert_eq!(client.sql("SHOW CREATE SOURCE t").await.unwrap().text(), Some(SOURCE));
    twice("DROP QUERY q").await;
    assert_eq!(client.sql("DESCRIBE q").await.unwrap_err().code(), Code::NotFound);
    let wrong = client.sql("SELECT n,\n  txt FROM t").await.unwrap_err();
    assert_eq!((wrong.fact("line"), wrong.fact("column")), (Some("2"), Some("3")));
}

#[tokio::test]
async fn a_script_prints_json_lines_reports_dropped_events_and_points_to_its_error() {
    let cluster = one("").await;
    let cli = Cli::of(&cluster);
    let times = [json!(5_000), json!(1_000), json!("noon")];
    append(&cluster.client(), "t", times.map(|ts| json!({"ts": ts}))).await;
    let script = "CREATE SOURCE t (ts TIMESTAMP(3), WATERMARK FOR ts AS ts) FROM STREAM 't'
        WITH ('on-error' = 'skip'); -- a comment;
        SELECT COUNT(*) AS n FROM TABLE(TUMBLE(TABLE t, DESCRIPTOR(ts), INTERVAL '1' SECOND))
        GROUP BY window_start, window_end";
    let ended = cli.run_with(&["sql", "--show-late"], script).await;
    assert_eq!((ended.code, ended.stdout.as_str()), (0, "{\"n\":1}\n"), "{ended:?}");
    for text in [r#""data":{"ts":1000}"#, "1 late, 1 skipped)", "last skipped: position 3"] {
        assert!(ended.stderr.contains(text), "{ended:?}");
    }

    let file = tempfile::NamedTempFile::new().unwrap();
    let (name, line) = (file.path().to_str().unwrap(), "SHOW SOURCES; SELECT '漢', tz FROM t;");
    std::fs::write(name, format!("\n{line}\nDROP SOURCE t;")).unwrap();
    let ended = cli.run(&["sql", name, "-o", "table"]).await;
    assert_eq!((ended.code, ended.stdout.as_str()), (67, "name\nt\n"));
    assert!(ended.stderr.contains(&format!("error: {name}:2:27: unknown")), "{ended:?}");
    assert!(ended.stderr.ends_with(&format!("  {line}\n  {:27}^\n", "")), "{ended:?}");
    cli.fails(&["sql", &format!("{name}.absent")], 2).await;

    let mut running = cli.start(&["sql", "-e", "SELECT COUNT(*) AS n FROM t EMIT CHANGES"]);
    while running.line().await.unwrap() != r#"{"op":"+U","row":{"n":2}}"# {}
    running.signal(rustix::process::Signal::INT);
    assert_eq!(running.end().await.0, 130);
}
