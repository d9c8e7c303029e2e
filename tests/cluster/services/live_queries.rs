//! A live SELECT survives the loss of its node, without a gap or a repeated row.

use std::process::Stdio;

use quorate::{client::SqlResult, testing::Cluster};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncBufReadExt as _, BufReader},
    process::Command,
    time::timeout,
};

use super::queries::append;
use crate::{LIMIT, PROGRAM, eventually, failures::forwarded_reads::cut, page};

/// The events between two faults.
const STEP: u64 = 200;

/// The events of one append, after which a sum changes.
const BATCH: u64 = 4;

/// The node that runs the query.
async fn busiest(cluster: &Cluster) -> u64 {
    let queries = |id| {
        let metrics = page(cluster.admin_address(id), "/metrics")?.1;
        let name = r#"quorate_sql_queries{kind="interactive"} "#;
        metrics.lines().find_map(|line| line.strip_prefix(name)?.parse::<u64>().ok())
    };
    let counts = || cluster.ids().into_iter().filter_map(|id| Some((queries(id)?, id)));
    eventually("a query", async || counts().max().filter(|(count, _)| *count > 0)).await.1
}

async fn next(result: &mut SqlResult) -> Value {
    let row = timeout(LIMIT, result.next_row()).await.expect("in time").expect("it continues");
    row.expect("it is live").parse().expect("JSON")
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_live_query_continues_if_its_node_is_killed_drained_frozen_or_cut_off() {
    let mut cluster = Cluster::builder(3).program(PROGRAM).lab().start().await;
    let client = cluster.client().with_timeout(LIMIT);
    let append_round = async |round: u64| {
        for first in (round * STEP..(round + 1) * STEP).step_by(BATCH as usize) {
            append(&client, first..first + BATCH).await;
        }
    };
    let sum_below = |n: u64| n * (n - 1) / 2;
    append_round(0).await;
    let mut sums =
        client.sql("SELECT SUM(n) AS n FROM `in` GROUP BY n < 0 EMIT CHANGES").await.unwrap();
    assert_eq!(next(&mut sums).await, json!({"n": sum_below(BATCH)}));
    let mut read = BATCH;
    for (round, fault) in (1..).zip(["kill", "drain", "freeze", "cut", "kill"]) {
        let node = busiest(&cluster).await;
        match fault {
            "kill" => cluster.kill(node).await,
            "drain" => cluster.stop(node).await,
            "freeze" => cluster.pause(node),
            _ => {
                for other in cluster.ids().into_iter().filter(|other| *other != node) {
                    cut(&cluster, node, other).await;
                }
            }
        }
        append_round(round).await;
        for n in (read..(round + 1) * STEP).step_by(BATCH as usize) {
            assert_eq!(next(&mut sums).await["n"], sum_below(n), "{fault}");
            assert_eq!(next(&mut sums).await["n"], sum_below(n + BATCH), "{fault}");
        }
        read = (round + 1) * STEP;
        match fault {
            "kill" | "drain" => cluster.restart(node).await,
            "freeze" => cluster.resume(node),
            _ => cluster.heal_links().await,
        }
        cluster.wait_until_ready().await;
    }
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn the_command_line_prints_each_row_once_across_kills() {
    let mut cluster = Cluster::processes(PROGRAM, 3).await;
    let client = cluster.client().with_timeout(LIMIT);
    append(&client, 0..STEP).await;
    let script = "CREATE TEMPORARY VIEW v AS SELECT n FROM `in`; SELECT n FROM v EMIT CHANGES";
    let mut command = Command::new(PROGRAM);
    command.args(["sql", "--endpoints", &cluster.endpoints().join(","), "-e", script]);
    let mut shell = command.stdout(Stdio::piped()).kill_on_drop(true).spawn().unwrap();
    let mut lines = BufReader::new(shell.stdout.take().unwrap()).lines();
    for round in 0..4 {
        for n in round * STEP..(round + 1) * STEP {
            let line = timeout(LIMIT, lines.next_line()).await.expect("in time").unwrap();
            assert_eq!(line, Some(json!({"n": n}).to_string()));
        }
        let node = busiest(&cluster).await;
        cluster.kill(node).await;
        append(&client, (round + 1) * STEP..(round + 2) * STEP).await;
        cluster.restart(node).await;
        cluster.wait_until_ready().await;
    }
}
