//! What a materialized view costs its reader: a lookup against a `kv get`, and the delay from an
//! acknowledged append to the view against a put. Three real processes, and one call at a time.
//! Then what views cost the writers of their stream. With `--large`, views beyond the memory instead.
//!
//! `cargo bench --bench views -- --help`

#![allow(missing_docs)]

mod large;

use std::{path::PathBuf, process::Command, time::Duration};

use clap::Parser;
use quorate::{
    client::{Append, Client, Lookup, Put},
    testing::Cluster,
};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep},
};

/// The pause before each write, so that the cluster is idle.
const PAUSE: Duration = Duration::from_millis(20);
/// How long and by how many writers the views get load.
const LOAD: Duration = Duration::from_secs(10);
const WRITERS: u64 = 16;

const SOURCE: &str = "CREATE SOURCE orders (customer BIGINT, amount BIGINT) FROM STREAM 'orders'";
const TOTALS: &str = "SELECT customer, SUM(amount) AS total FROM orders GROUP BY customer";

#[derive(Debug, Parser)]
struct Options {
    /// The program to measure
    #[arg(long, default_value = env!("CARGO_BIN_EXE_quorate"))]
    program: PathBuf,
    /// Sizes of the view
    #[arg(long, value_delimiter = ',', default_value = "1000,1000000")]
    rows: Vec<u64>,
    /// Calls of each kind
    #[arg(long, default_value_t = 1_000)]
    calls: u64,
    /// Numbers of views on one stream, for which to measure the rate of appends
    #[arg(long, value_delimiter = ',', default_value = "0,1,10,100")]
    views: Vec<u64>,
    /// Only measure a count by this many keys, and a join of half as many orders to a tenth as many customers
    #[arg(long, value_name = "KEYS")]
    large: Option<u64>,
    /// Also measure this PostgreSQL database, with psql and pgbench; it replaces the schema quorate_bench
    #[arg(long, value_name = "URL")]
    postgres: Option<String>,
    /// Passed by cargo
    #[arg(long, hide = true)]
    bench: bool,
}

#[tokio::main]
async fn main() {
    let options = Options::parse();
    if let Some(keys) = options.large {
        large::count(&options.program, keys).await;
        return large::join(&options.program, keys / 2, keys / 10).await;
    }
    println!("{options:?}\nMedians in microseconds.");
    for &rows in &options.rows {
        let cluster = Cluster::builder(3).program(&options.program).start().await;
        let client = cluster.client();
        fill(&client.with_timeout(Duration::from_secs(1_800)), rows).await;
        let [get, lookup, put, append, delay] = measure(&client, rows, options.calls).await;
        println!("{rows} rows: kv get {get:.0}, lookup {lookup:.0}: {:.2} times", lookup / get);
        println!(
            "  put {put:.0}, append {append:.0}, then in the view {delay:.0}: {:.2} puts",
            delay / put
        );
        if let Some(url) = &options.postgres {
            let [lookup, insert] = postgres(url, rows, options.calls);
            println!(
                "  PostgreSQL, means: lookup {lookup:.0}, insert with its trigger {insert:.0}"
            );
        }
    }
    for &views in &options.views {
        let cluster = Cluster::builder(3).program(&options.program).start().await;
        let (rate, delay) = load(&cluster.client(), views).await;
        println!("{views} views: {rate:.0} appends a second; all have the last after {delay:.0?}");
    }
}

fn orders(customers: impl IntoIterator<Item = u64>) -> Append {
    customers.into_iter().fold(Append::to("orders"), |append, customer| {
        append.event("Placed", format!(r#"{{"customer":{customer},"amount":1}}"#))
    })
}

/// Makes a view with one row for each customer, and waits until it has caught up.
async fn fill(client: &Client, rows: u64) {
    let view = format!("CREATE MATERIALIZED VIEW totals AS {TOTALS}");
    for sql in [SOURCE, &view] {
        client.sql(sql).await.expect("it is valid");
    }
    let mut position = 0;
    for first in (0..rows).step_by(1_000) {
        let orders = orders(first..rows.min(first + 1_000));
        position = client.events().append(orders).await.expect("it fits").last_position;
    }
    client.kv().put(Put::new("key", "value")).await.expect("it fits");
    let last = Lookup::view("totals").key(0).min_position(position);
    client.sql_get(last).await.expect("the view catches up");
}

/// The kinds of calls alternate, so that noise hits all of them alike.
async fn measure(client: &Client, rows: u64, calls: u64) -> [f64; 5] {
    let mut times: [Vec<Duration>; 5] = Default::default();
    let mut record = |kind: usize, began: Instant| times[kind].push(began.elapsed());
    for customer in (0..calls).map(|call| call * 7_919 % rows) {
        let lookup = || Lookup::view("totals").key(customer.cast_signed());
        // The first call after a pause is slower.
        client.kv().get("key").await.expect("a quorum answers");
        let began = Instant::now();
        client.kv().get("key").await.expect("a quorum answers");
        record(0, began);
        let began = Instant::now();
        let before = client.sql_get(lookup()).await.expect("a quorum answers");
        record(1, began);
        sleep(PAUSE).await;
        let began = Instant::now();
        client.kv().put(Put::new("key", "value")).await.expect("it fits");
        record(2, began);
        sleep(PAUSE).await;
        let began = Instant::now();
        let appended = client.events().append(orders([customer])).await.expect("it fits");
        record(3, began);
        let began = Instant::now();
        let after = client.sql_get(lookup().min_position(appended.last_position)).await;
        record(4, began);
        assert_ne!(after.expect("the view runs").rows[0].json, before.rows[0].json);
        sleep(PAUSE).await;
    }
    times.map(|mut times| {
        times.sort();
        times[times.len() / 2].as_secs_f64() * 1e6
    })
}

/// Appends single events as fast as possible. Returns their rate, and the time until all views
/// include the last one.
async fn load(client: &Client, views: u64) -> (f64, Duration) {
    client.sql(SOURCE).await.expect("it is valid");
    let names: Vec<_> = (0..views).map(|view| format!("totals_{view}")).collect();
    for name in &names {
        let sql = format!("CREATE MATERIALIZED VIEW {name} AS {TOTALS}");
        client.sql(sql.as_str()).await.expect("it is valid");
    }
    let began = Instant::now();
    let mut writers = JoinSet::new();
    for writer in 0..WRITERS {
        let client = client.clone();
        writers.spawn(async move {
            let (mut count, mut position) = (0, 0);
            while began.elapsed() < LOAD {
                let order = orders([(count * WRITERS + writer) % 1_000]);
                position = client.events().append(order).await.expect("it fits").last_position;
                count += 1;
            }
            position
        });
    }
    let position = writers.join_all().await.into_iter().max().expect("there are writers");
    let elapsed = began.elapsed();
    let client = client.with_timeout(Duration::from_secs(600));
    for name in &names {
        let last = Lookup::view(name.as_str()).key(0).min_position(position);
        client.sql_get(last).await.expect("the view catches up");
    }
    (position as f64 / elapsed.as_secs_f64(), began.elapsed() - elapsed)
}

/// The mean times of a lookup and of an insert, in microseconds.
fn postgres(url: &str, rows: u64, calls: u64) -> [f64; 2] {
    let run = |program: &str, file: &str, flags: &[&str]| {
        let file = format!("{}/benches/views/{file}", env!("CARGO_MANIFEST_DIR"));
        let output = Command::new(program).args(["-f", &file]).args(flags).arg(url).output();
        let output = output.expect("PostgreSQL's programs are installed");
        assert!(output.status.success(), "{output:?}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    };
    let (rows, calls) = (format!("rows={rows}"), calls.to_string());
    run("psql", "schema.sql", &["-v", "ON_ERROR_STOP=1", "-v", &rows]);
    ["lookup.sql", "insert.sql"].map(|file| {
        let report = run("pgbench", file, &["-n", "-M", "prepared", "-t", &calls, "-D", &rows]);
        let mean =
            report.split_once("latency average = ").and_then(|(_, rest)| rest.split(' ').next());
        mean.and_then(|ms| ms.parse::<f64>().ok()).expect("pgbench reports it") * 1e3
    })
}
