//! CREATE OR REPLACE, statement sets, and temporary views.

use quorate::{
    client::{Client, Reason},
    pb::sql::v1::ExecuteRequest,
};
use serde_json::{Value, json};

use super::{SOURCE, append, one, select};
use crate::{cli::Cli, eventually};

async fn done(client: &Client, sql: &str) -> String {
    client.sql(sql).await.expect(sql).text().expect("a message").to_owned()
}

async fn refused(client: &Client, sql: &str) -> Option<Reason> {
    client.sql(sql).await.expect_err(sql).reason()
}

/// Waits until a stream has these values of `n`, in any order.
async fn results(client: &Client, stream: &str, expected: &[i64]) {
    let sql = format!("SELECT n FROM `{stream}` ORDER BY n");
    let expected = Vec::from_iter(expected.iter().map(|n| json!({"n": n})));
    eventually(stream, async || select(client, &sql).await.ok().filter(|rows| *rows == expected))
        .await;
}

#[tokio::test]
async fn a_replacement_updates_its_views_but_breaks_none_and_changes_no_persistent_query() {
    let cluster = one("").await;
    let client = cluster.client();
    append(&client, "t", [json!({"n": 1, "m": 2})]).await;
    let source = |columns| format!("CREATE OR REPLACE SOURCE t ({columns}) FROM STREAM 't'");
    assert_eq!(done(&client, &source("n INT")).await, "created source t");
    done(&client, "CREATE VIEW v AS SELECT * FROM t").await;
    done(&client, "CREATE VIEW w AS SELECT n FROM v").await;
    let request_id = uuid::Uuid::now_v7().to_string();
    let request = ExecuteRequest { sql: source("n INT, m INT"), request_id, ..Default::default() };
    for _ in 0..2 {
        assert_eq!(
            client.sql_with(request.clone()).await.unwrap().text(),
            Some("replaced source t")
        );
    }
    assert_eq!(select(&client, "SELECT * FROM v").await.unwrap(), [json!({"n": 1, "m": 2})]);
    let listed = client.sql_definitions(Default::default()).await.unwrap().definitions;
    assert!(listed.iter().map(|definition| definition.columns.len()).eq([2, 2, 1]));

    assert_eq!(refused(&client, &source("m INT")).await, Some(Reason::DefinitionInUse));
    let view = |name, from| format!("CREATE OR REPLACE VIEW {name} AS SELECT 1 AS n {from}");
    assert_eq!(refused(&client, &view("v", "FROM w")).await, Some(Reason::InvalidSql));
    assert_eq!(refused(&client, &view("t", "")).await, Some(Reason::DefinitionExists));
    done(&client, "INSERT INTO STREAM 'out' SELECT n FROM w").await;
    assert_eq!(refused(&client, &source("n BIGINT")).await, Some(Reason::DefinitionInUse));
    assert_eq!(done(&client, &source("n INT, m INT")).await, "source t is unchanged");
    done(&client, "DROP QUERY out").await;
    // The views above `v` no longer read the source.
    done(&client, &view("v", "")).await;
    done(&client, "DROP SOURCE t").await;
}

#[tokio::test]
async fn a_statement_set_starts_all_its_queries_or_none() {
    let cluster = one("").await;
    let client = cluster.client();
    done(&client, SOURCE).await;
    done(&client, "CREATE SOURCE back (n INT) FROM STREAM 'a'").await;
    append(&client, "t", [json!({"n": 1})]).await;
    let set = |second| {
        format!("EXECUTE STATEMENT SET BEGIN INSERT INTO a SELECT n FROM t; {second}; END")
    };
    for (second, reason) in [
        ("INSERT INTO b SELECT absent FROM t", Reason::InvalidSql),
        ("CREATE QUERY t AS INSERT INTO b SELECT n FROM t", Reason::DefinitionExists),
        ("CREATE QUERY q AS INSERT INTO STREAM 't' SELECT n FROM back", Reason::InvalidArgument),
    ] {
        assert_eq!(refused(&client, &set(second)).await, Some(reason), "{second}");
        assert_eq!(select(&client, "SHOW QUERIES").await.unwrap(), [Value::Null; 0]);
    }
    let created = done(&client, &set("INSERT INTO a (n) SELECT n * 10 FROM t")).await;
    assert_eq!(created, "created queries a, a_2");
    let read = async |count| {
        let has_all = async || {
            select(&client, "SELECT n FROM back ORDER BY n")
                .await
                .ok()
                .filter(|rows| rows.len() >= count)
        };
        eventually("the results", has_all).await
    };
    read(2).await;
    done(&client, "DROP QUERY a").await;
    append(&client, "t", [json!({"n": 2})]).await;
    assert_eq!(read(3).await, [1, 10, 20].map(|n| json!({"n": n})));
}

#[tokio::test]
async fn a_temporary_view_ends_with_its_script_but_a_persistent_query_keeps_a_copy() {
    let mut cluster = one("").await;
    let (client, cli) = (cluster.client(), Cli::of(&cluster));
    append(&client, "t", [json!({"n": 1})]).await;
    done(&client, SOURCE).await;
    done(&client, "CREATE VIEW v AS SELECT n FROM t").await;
    let script = "CREATE TEMPORARY VIEW v AS SELECT n * 2 AS n FROM t;
        CREATE TEMPORARY VIEW IF NOT EXISTS v AS SELECT 0 AS n;
        CREATE TEMPORARY VIEW w AS SELECT * FROM v; SELECT * FROM w;
        CREATE OR REPLACE TEMPORARY VIEW v AS SELECT n * 3 AS n FROM t;
        BEGIN STATEMENT SET; CREATE QUERY q AS INSERT INTO out SELECT * FROM w; END;
        DROP TEMPORARY VIEW v; SELECT * FROM w;";
    assert_eq!(cli.run(&["sql", "-e", script]).await.stdout, "{\"n\":2}\n{\"n\":1}\n");
    assert_eq!(select(&client, "SHOW VIEWS").await.unwrap(), [json!({"name": "v"})]);
    assert!(done(&client, "SHOW CREATE QUERY q").await.contains("n * 3"));
    cluster.kill(1).await;
    cluster.restart(1).await;
    cluster.wait_until_ready().await;
    append(&client, "t", [json!({"n": 2})]).await;
    results(&client, "out", &[3, 6]).await;

    let temporary = "CREATE TEMPORARY SOURCE t (n INT) FROM STREAM 'out'";
    assert_eq!(refused(&client, temporary).await, Some(Reason::InvalidSql));
    let mut script = client.sql_script();
    script.sql(temporary).await.unwrap();
    for (sql, why) in [
        ("SELECT * FROM v", "which a temporary definition hides"),
        ("INSERT INTO other SELECT * FROM v", "which a temporary definition hides"),
        ("CREATE VIEW x AS SELECT * FROM t", "cannot read the temporary"),
        ("DROP SOURCE t", "use DROP TEMPORARY"),
        (temporary, "exists"),
    ] {
        let error = script.sql(sql).await.expect_err(sql);
        assert!(error.message().contains(why), "{sql}: {error}");
    }
    let flink = "CREATE TEMPORARY VIEW x AS SELECT n FROM `out`; SELECT * FROM x";
    let printed = cli
        .ok(&["sql", "--to-flink", "--kafka-property", "bootstrap.servers=k:1", "-e", flink])
        .await;
    assert!(printed.contains("'topic' = 'out'"), "{printed}");
}
