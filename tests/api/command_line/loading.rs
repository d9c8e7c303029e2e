//! Rows go in with `events append --type`, and come out as CSV and JSON.

use quorate::testing::Cluster;

use crate::{PROGRAM, eventually, shell::Shell};

const LOAD: &str = "quorate events append n --type N --format csv";

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_load_has_each_row_once_after_a_kill_of_the_command_and_of_the_leader() {
    let mut cluster = Cluster::processes(PROGRAM, 3).await;
    let shell = Shell::new(&cluster.endpoints());
    shell.ok("(echo n; seq 3500) > n.csv").await;
    let has_version = async |version: u64| {
        let last = "quorate events read n --backwards --limit 1";
        shell.run(last).await.1.contains(&format!("\"version\":{version},")).then_some(())
    };
    // The input pauses after this line, so that each run has other batches.
    let pausing = |line: u64| {
        shell.start(&format!(
            "(head -{line} n.csv; until test -e go; do sleep 0.05; done; tail -n +{} n.csv) |
              {LOAD} --load-name n.csv",
            line + 1
        ))
    };
    let killed = pausing(1_500);
    eventually("the first rows", async || has_version(1_499).await).await;
    drop(killed);

    let mut job = pausing(2_700);
    eventually("further rows", async || has_version(2_699).await).await;
    let leader = cluster.wait_for_leader().await;
    cluster.kill(leader).await;
    shell.ok("touch go").await;
    eventually("the end of the load", async || (!job.is_running()).then_some(())).await;
    assert!(job.output().starts_with("n: appended 2001 rows, 1499 existed"), "{}", job.output());

    shell.expect(&format!("{LOAD} n.csv --expect 0"), 0, "appended 0 rows, 3500 existed").await;
    // Only one row in the middle of a later batch differs.
    shell.expect(&format!("{LOAD} n.csv --null 1700"), 70, "line 1701: ").await;
    let numbers = r"quorate events read n -o csv | cut -d, -f7 | tr -dc '0-9\n'";
    shell.ok(&format!("{numbers} | cmp - <(echo; seq 3500)")).await;
}

/// Scripts in turn, each with its exit code and a text that it prints.
const STEPS: &[(&str, i32, &str)] = &[
    (
        r#"printf 'id,km,at\n007,1.50,2026-01-31\n"a,b",,2026-02-01\nc,2\nd,3,\n' > t.csv
        quorate events append t t.csv"#,
        1,
        "--type TYPE",
    ),
    ("quorate events append t --type T missing.csv", 2, "missing.csv"),
    ("quorate events append t --type T < t.csv", 2, "--format"),
    ("load t.csv", 1, "error: line 4: expected 3 cells"),
    ("grep -v ^c t.csv > new; mv new t.csv; load t.csv", 0, "appended 1 row, 2 existed already"),
    ("load t.csv --column-type km=string", 70, "--load-name"),
    ("load t.csv --time-format %Y-%m-%d --null NA", 0, "appended 0 rows, 3 existed"),
    ("quorate events append t --type T --key-column id t.csv", 70, "line 2: the row exists with"),
    (r"printf 'a,b\n1,x\n2,y' | tee c.csv | add - --format csv", 1, "line 3: the last row has no"),
    ("add c.csv", 0, "appended 2 rows"),
    ("echo es >> c.csv; add c.csv", 70, "line 3: version 3 has only the beginning"),
    (
        "quorate events limits c --max-age 1d; quorate events limits --prefix c --max-count 1
        quorate events limits c --max-age none",
        2,
        "--keep-all",
    ),
    ("quorate events limits c --max-age none --inherit", 0, "(prefix c)"),
    (
        r#"quorate sql -e "CREATE SOURCE t (id STRING, km DOUBLE) FROM STREAM 't'"
        quorate sql -o csv -e 'SELECT * FROM t'"#,
        0,
        "id,km\n007,1.5\n\"a,b\",\nd,3.0\n",
    ),
    ("quorate sql -o json -e 'SELECT * FROM t'", 0, "{\"id\":\"007\",\"km\":1.5}\n{"),
    (
        "quorate events read t -o json",
        0,
        r#""data":{"id":"007","km":1.50,"at":"2026-01-31"},"key":"007","event_time":"2026-01-31T00:00:00Z"}"#,
    ),
    ("quorate events list -o csv", 0, "stream,version,"),
    ("cp t.csv u.csv; load u.csv -o jsonl", 0, r#""appended":3,"existing":0"#),
    (
        r#"printf '{"id":%s}\n' 1 2 1 4 > a.jsonl
        quorate events append ids --type T --id-column id a.jsonl --expect no-stream"#,
        0,
        "appended 3 rows, 1 existed already\n",
    ),
    (
        "quorate events append ids --type T --id-column id a.jsonl --time-column id --time-format unix",
        70,
        "line 1: the row exists with the event time none",
    ),
    (
        r#"printf '{"id":3}\n{"id":2,"x":1}\n' > b.jsonl
        quorate events append ids --type T --id-column id b.jsonl"#,
        70,
        "line 2: ",
    ),
    (
        r#"echo '{"success":[{"put":{"key":"name","value":{"n":1}}}]}' | quorate kv txn
        quorate kv get name -o jsonl"#,
        0,
        r#"{"key":"name","value":{"n":1},"#,
    ),
    (r"printf 'a\nb' | quorate kv put k -; quorate kv list -o csv", 0, "base64\nk,\"a\nb\",1,"),
    ("quorate kv get k -o proto-json", 0, r#""key":"aw==""#),
    (
        r#"quorate kv put x '{"n": [1.10, 12345678901234567890]}'
        quorate kv list -o jsonl | quorate kv load; quorate kv get x"#,
        0,
        r#"{"n": [1.10, 12345678901234567890]}"#,
    ),
    ("quorate kv list --keys-only -o jsonl | quorate kv load", 2, "line 1: the value is missing"),
];

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn rows_are_loaded_around_errors_and_printed_for_programs() {
    let cluster = Cluster::start(1).await;
    let shell = Shell::new(&cluster.endpoints());
    let load = r#"load() { quorate events append t --type T --time-column at --key-column id "$@"; }
        add() { quorate events append c --type T "$@"; }"#;
    for (script, code, text) in STEPS {
        shell.expect(&format!("{load}\n{script}"), *code, text).await;
    }
}
