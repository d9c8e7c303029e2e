//! Views whose state exceeds the memory, on three nodes with 2 GiB each: how fast they fill, the
//! nodes' memory, the latency of a lock meanwhile, and a failover. Each result is compared with a recount.

use std::{fs, ops::Range, path::Path, pin::pin, time::Duration};

use quorate::{
    client::{Append, Client, Lookup},
    pb::{
        lock::v1::{AcquireRequest, ReleaseRequest},
        sql::v1::{ListQueriesRequest, QueryStatus},
    },
    testing::Cluster,
};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

const MEMORY: &str = "memory_limit = '2GiB'";
const LOCK_PAUSE: Duration = Duration::from_millis(20);

/// A prime, which scatters consecutive numbers over all keys.
const STRIDE: u64 = 7_919;

pub(crate) async fn count(program: &Path, keys: u64) {
    let mut cluster = Cluster::builder(3).program(program).settings(MEMORY).start().await;
    let client = cluster.client().with_timeout(Duration::from_secs(3_600));
    let events = keys + keys / 10;
    let customer = |n| n * STRIDE % keys;
    let order = |n| format!(r#"{{"customer":{}}}"#, customer(n));
    println!("A count of {events} events by {keys} keys");
    let position =
        observe("appends alone", &cluster, append(&client, "orders", 0..events, order)).await;
    run(&client, "CREATE SOURCE orders (customer BIGINT) FROM STREAM 'orders'").await;
    run(&client, "CREATE MATERIALIZED VIEW v AS SELECT customer, COUNT(*) AS n FROM orders GROUP BY customer").await;
    observe("the view fills", &cluster, current(&client, position)).await;

    let owner = status(&client).await.node_id;
    let began = Instant::now();
    cluster.kill(owner).await;
    current(&client, append(&client, "orders", events..events + 1, order).await).await;
    println!("  current {:.1?} after the kill of its owner", began.elapsed());
    let sum: u64 = (0..=events).map(customer).sum();
    let rows = run(&client, "SELECT COUNT(*) AS `keys`, SUM(customer * n) AS `sum` FROM v").await;
    assert_eq!(rows, [json!({"keys": keys, "sum": sum})]);
    print_size(&client).await;
}

pub(crate) async fn join(program: &Path, orders: u64, customers: u64) {
    let cluster = Cluster::builder(3).program(program).settings(MEMORY).start().await;
    let client = cluster.client().with_timeout(Duration::from_secs(3_600));
    let customer = |n| n * STRIDE % customers;
    println!("A join of {orders} orders to {customers} customers");
    let appends = async {
        append(&client, "customers", 0..customers, |n| {
            format!(r#"{{"customer":{n},"region":{}}}"#, n % 100)
        })
        .await;
        append(&client, "orders", 0..orders, |n| {
            format!(r#"{{"id":{n},"customer":{}}}"#, customer(n))
        })
        .await
    };
    let position = observe("appends alone", &cluster, appends).await;
    for sql in [
        "CREATE SOURCE orders (id BIGINT, customer BIGINT) FROM STREAM 'orders'",
        "CREATE SOURCE customers (customer BIGINT, region BIGINT, PRIMARY KEY (customer)) FROM STREAM 'customers'
         WITH ('format' = 'upsert')",
        "CREATE MATERIALIZED VIEW v (PRIMARY KEY (id)) AS SELECT id, region FROM orders JOIN customers USING (customer)",
    ] {
        run(&client, sql).await;
    }
    observe("the view fills", &cluster, current(&client, position)).await;
    let sum: u64 = (0..orders).map(|id| id * (customer(id) % 100)).sum();
    let rows = run(&client, "SELECT COUNT(*) AS orders, SUM(id * region) AS `sum` FROM v").await;
    assert_eq!(rows, [json!({"orders": orders, "sum": sum})]);
    print_size(&client).await;
}

async fn run(client: &Client, sql: &str) -> Vec<Value> {
    client.sql(sql).await.expect(sql).rows().await.expect(sql)
}

/// Appends an event for each number, 1,000 at a time. Returns the last position.
async fn append(
    client: &Client,
    stream: &str,
    numbers: Range<u64>,
    data: impl Fn(u64) -> String,
) -> u64 {
    let mut position = 0;
    for first in numbers.clone().step_by(1_000) {
        let batch = first..numbers.end.min(first + 1_000);
        let events = batch.fold(Append::to(stream), |append, n| append.event("E", data(n)));
        position = client.events().append(events).await.expect("it fits").last_position;
    }
    position
}

async fn current(client: &Client, position: u64) {
    let lookup = Lookup::view("v").key(0).min_position(position);
    client.sql_get(lookup).await.expect("the view catches up");
}

async fn status(client: &Client) -> QueryStatus {
    client
        .sql_queries(ListQueriesRequest::default())
        .await
        .expect("a quorum answers")
        .queries
        .remove(0)
}

async fn print_size(client: &Client) {
    let QueryStatus { progress, view, .. } = status(client).await;
    let state = progress.unwrap_or_default().state_bytes;
    println!(
        "  equal to the recount; {} MiB of state, {} MiB of rows",
        state >> 20,
        view.unwrap_or_default().bytes >> 20
    );
}

/// Takes a lock again and again during `work`. Prints its latency, and the largest node's memory over time.
async fn observe<T>(phase: &str, cluster: &Cluster, work: impl Future<Output = T>) -> T {
    let locks = cluster.client().locks();
    let mut latencies = Vec::new();
    let mut memory = Vec::new();
    let began = Instant::now();
    let result = {
        let probe = pin!(async {
            loop {
                let began = Instant::now();
                let request =
                    AcquireRequest { name: phase.replace(' ', "-"), ..Default::default() };
                let grant = locks.acquire(request.clone()).await.expect("it is free");
                latencies.push(began.elapsed());
                let release = ReleaseRequest {
                    name: request.name,
                    fencing_token: grant.fencing_token,
                    ..Default::default()
                };
                locks.release(release).await.expect("it is held");
                memory.push((1..=3).map(|node| resident_mib(cluster, node)).max().unwrap_or(0));
                sleep(LOCK_PAUSE).await;
            }
        });
        tokio::select! {
            result = work => result,
            never = probe => never,
        }
    };
    latencies.sort();
    let fifths = memory.chunks(memory.len().div_ceil(5)).filter_map(|part| part.iter().max());
    println!(
        "  {phase}: {:.0?}; a lock takes {:.1?} in the median and {:.1?} at p99; MiB in each fifth {:?}",
        began.elapsed(),
        latencies[latencies.len() / 2],
        latencies[latencies.len() * 99 / 100],
        Vec::from_iter(fifths),
    );
    result
}

fn resident_mib(cluster: &Cluster, node: u64) -> u64 {
    let pid = cluster.pid(node).expect("the node runs");
    let status = fs::read_to_string(format!("/proc/{pid}/status")).expect("this is Linux");
    let kib =
        status.lines().find_map(|line| line.strip_prefix("VmRSS:")?.split_whitespace().next());
    kib.and_then(|kib| kib.parse::<u64>().ok()).expect("it has that line") >> 10
}
