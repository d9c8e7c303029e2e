//! Streams without a source, and notes on wrong names.

use quorate::{
    client::{Append, Reason},
    pb::event::v1::Event,
};
use serde_json::{Value, json};

use super::{append, one, select};
use crate::cli::Cli;

#[tokio::test]
async fn a_loaded_file_can_be_queried_at_once_and_its_printed_source_kept() {
    let cluster = one("").await;
    let (client, cli) = (cluster.client(), Cli::of(&cluster));
    let csv = "id,Start Time,fare,zip,paid\n1,2026-01-31 08:00:00,4,01067,true\n2,2026-01-31 09:30:00,2.5,10115,\n";
    let loaded =
        cli.run_with(&["events", "append", "trips", "--type", "T", "--format", "csv"], csv).await;
    assert_eq!(loaded.code, 0, "{loaded:?}");
    append(&client, "tip-1", [json!({"id": 2, "tip": 1})]).await;
    let join =
        "SELECT HOUR(`Start Time`) AS h, fare + tip AS due, zip FROM trips JOIN `tip-1` USING (id)";
    let expected = [json!({"h": 9, "due": 3.5, "zip": "10115"})];
    assert_eq!(select(&client, join).await.unwrap(), expected);
    assert!(client.sql(format!("EXPLAIN {join}")).await.unwrap().text().is_some());

    for stored in ["INSERT INTO STREAM 'out'", "CREATE VIEW v AS"] {
        let error = client.sql(format!("{stored} SELECT id FROM trips")).await.unwrap_err();
        assert!(error.message().contains("DESCRIBE STREAM `trips`"), "{error}");
    }
    let source = cli.ok(&["sql", "-e", "DESCRIBE trips"]).await;
    assert!(source.contains("  paid BOOLEAN\n"), "{source}");
    assert_eq!(cli.run_with(&["sql"], &source).await.code, 0);
    assert_eq!(select(&client, join).await.unwrap(), expected);
    client.sql("INSERT INTO out SELECT id FROM trips").await.unwrap();

    let second = cli.ok(&["sql", "-e", "DESCRIBE STREAM trips"]).await;
    assert!(second.starts_with("CREATE SOURCE trips_source ("), "{second}");
    assert_eq!(cli.run_with(&["sql"], &second).await.code, 0);
}

#[tokio::test]
async fn the_times_of_a_load_can_be_queried_and_unnamed_columns_show_their_expression() {
    let cluster = one("").await;
    let (client, cli) = (cluster.client(), Cli::of(&cluster));
    let load = "events append w --type T --format csv --time-column d --time-format %b-%d-%Y";
    let csv = "d,n\nJan-1-2000,1\nJan-1-2000,2\nFeb-1-2000,4\n";
    assert_eq!(cli.run_with(&Vec::from_iter(load.split(' ')), csv).await.code, 0);
    let last =
        "SELECT * FROM w WHERE MONTH(event_time) = 2 AND record_time > NOW() - INTERVAL '1' DAY";
    assert_eq!(select(&client, last).await.unwrap(), [json!({"d": "Feb-1-2000", "n": 4})]);

    let days = "SELECT count(*), SUM(n)  + 1 FROM TUMBLE(TABLE w, DESCRIPTOR(event_time), INTERVAL '1' DAY) \
        GROUP BY window_start, window_end ORDER BY window_start LIMIT 1";
    assert_eq!(select(&client, days).await.unwrap(), [json!({"EXPR$0": 2, "EXPR$1": 4})]);
    let table = cli.run(&["sql", "-o", "table", "-e", days]).await.stdout;
    assert!(table.starts_with("count(*)  SUM(n) + 1\n"), "{table}");
}

#[tokio::test]
async fn what_the_sample_missed_is_reported_with_what_to_do() {
    let cluster = one("").await;
    let client = cluster.client();
    let event = |n| match n {
        5_400 => json!({"n": n, "rare": 1}),
        5_600 => json!({"n": 0.5}),
        10_999 => json!({"n": n, "last": 1}),
        _ => json!({"n": n}),
    };
    for first in (0..11_000).step_by(1_000) {
        append(&client, "t", (first..first + 1_000).map(event)).await;
    }
    let mut result = client.sql("SELECT SUM(n), SUM(`last`) FROM t").await.unwrap();
    let error = result.rows::<Value>().await.unwrap_err();
    assert_eq!((error.reason(), error.fact("position")), (Some(Reason::QueryFailed), Some("5601")));
    assert!(error.message().contains("DESCRIBE STREAM t"), "{error}");
    let [note] = result.notes() else { panic!("{:?}", result.notes()) };
    assert!(note.contains("`rare` of the event at position 5401 has no column"), "{note}");
}

#[tokio::test]
async fn a_misspelt_stream_or_column_is_noted_with_the_nearest_name() {
    let cluster = one("").await;
    let (client, cli) = (cluster.client(), Cli::of(&cluster));
    append(&client, "trips", [json!({"fare": 2})]).await;
    let stream = "note: the stream `trps` does not exist yet; did you mean `trips`?\n";
    let column =
        "note: the column `fair` of `s` was absent in every event (1 read); did you mean `fare`?\n";
    for (script, code, printed) in [
        ("SELECT * FROM trps", 67, "unknown source or view `trps`; did you mean `trips`?"),
        ("SELECT * FROM nothing", 67, "; SHOW STREAMS lists the streams"),
        ("CREATE SOURCE s (fair INT) FROM STREAM 'trps'", 0, stream),
        ("SELECT * FROM s", 0, stream),
        ("CREATE OR REPLACE SOURCE s (fair INT) FROM STREAM 'trips'; SELECT * FROM s", 0, column),
        ("INSERT INTO STREAM 'out' SELECT * FROM s", 0, column),
    ] {
        let ended = cli.run(&["sql", "-e", script]).await;
        assert!(ended.code == code && ended.stderr.contains(printed), "{script}: {ended:?}");
    }
    assert_eq!(cli.run(&["sql", "-e", "SELECT COUNT(*) FROM s"]).await.stderr, "");
}

#[tokio::test]
async fn all_streams_are_listed_however_many_pages_they_fill() {
    let cluster = one("").await;
    let client = cluster.client();
    let names = Vec::from_iter((0..1_100).map(|n| format!("s-{n:04}")));
    for names in names.chunks(100) {
        let event = |name: &String| Event {
            stream: name.clone(),
            r#type: "E".into(),
            ..Default::default()
        };
        client
            .events()
            .append(names.iter().map(event).fold(Append::to(""), Append::push))
            .await
            .unwrap();
    }
    let listed = select(&client, "SHOW STREAMS").await.unwrap();
    assert!(listed.iter().map(|row| row["name"].as_str().unwrap()).eq(&names));
    assert!(listed.iter().all(|row| row["events"] == 1));
}
