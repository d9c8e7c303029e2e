//! Compares two-phase commit with Narayana and with no coordinator, and sagas with DBOS; see README.md.

mod loads;

use std::{future::pending, path::PathBuf};

use clap::Parser;
use quorate_harness::{
    Cluster,
    rounds::{ends, median, ratios},
};
use quorate_saga::{Definition, Outcome, Queue, Runner, Sagas, Step};
use quorate_transaction::{Coordinator, MySql, Postgres};
use shop::servers::Server;
use sqlx::{Executor as _, pool::PoolOptions};
use tokio::process::Command;

use crate::loads::{Load, Result, Run, System};

/// The ids that are reserved for one measurement.
const IDS_PER_RUN: i64 = 100_000_000;
/// Long enough for Java's compiler.
const WARM_UP_SECONDS: u64 = 10;

#[derive(Parser)]
struct Args {
    /// The program `quorate`, built with --release
    #[arg(long)]
    quorate: PathBuf,
    /// The classes of narayana/ and their dependencies
    #[arg(long)]
    classpath: String,
    /// An interpreter that has dbos
    #[arg(long)]
    python: PathBuf,
    /// How often each figure is measured
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,
    /// The duration of one measurement
    #[arg(long, default_value_t = 3)]
    seconds: u64,
}

#[tokio::main]
async fn main() -> Result {
    let args = Args::parse();
    let folder = tempfile::tempdir()?;
    let cluster = Cluster::processes(&args.quorate, 3).await;
    let client = cluster.client();
    let (postgres, mysql) = tokio::try_join!(Server::postgres(), Server::mysql())?;

    let (orders_url, stock_url) =
        (postgres.create_database("bench").await?, mysql.create_database("bench").await?);
    let (orders, stock) = (pool().connect(&orders_url).await?, pool().connect(&stock_url).await?);
    let table = "CREATE TABLE items (id BIGINT PRIMARY KEY)";
    let uncoordinated = Load::Uncoordinated(orders.clone(), stock.clone());
    tokio::try_join!(orders.execute(table), stock.execute(table))?;
    let orders = Postgres::init(&client, "orders", orders).await?;
    let stock = MySql::init(&client, "stock", stock).await?;
    let mut java = Command::new("java");
    java.current_dir(&folder).args(["-cp", &args.classpath, "Load"]);
    java.arg(orders_url.replace("postgres://postgres@", "jdbc:postgresql://") + "?user=postgres");
    java.arg(stock_url.replace("mysql://root@", "jdbc:mariadb://") + "?user=root");
    let systems = vec![
        ("Quorate", System::own(Load::TwoPhase(Coordinator::new(&client), orders, stock))),
        ("no coordinator", System::own(uncoordinated)),
        ("Narayana", System::rival(&mut java)?),
    ];
    compare(&args, "transactions/s", systems).await?;

    let queue = Queue::new("sagas")?;
    let runner = Runner::new(&client, queue.clone());
    tokio::spawn(runner.local("steps", |_| async { Outcome::Succeeded }).run(pending()));
    let step = |name| Step::new(name, "local://steps/do").compensation("local://steps/undo");
    let saga = Load::Saga(Sagas::new(&client, queue), Definition::new(["a", "b", "c"].map(step)));
    let mut python = Command::new(&args.python);
    python.args(["-c", include_str!("dbos_load.py")]);
    python.arg(postgres.create_database("dbos").await?.replace("postgres://", "postgresql://"));
    let systems = vec![("Quorate", System::own(saga)), ("DBOS", System::rival(&mut python)?)];
    compare(&args, "sagas/s", systems).await
}

fn pool<DB: sqlx::Database>() -> PoolOptions<DB> {
    PoolOptions::new().max_connections(32).test_before_acquire(false)
}

/// Prints a table: the median rates, and the ratios of the first system to each other one within a round.
async fn compare(args: &Args, unit: &str, mut systems: Vec<(&str, System)>) -> Result {
    let mut first_id = 0;
    let mut next = |clients, seconds| {
        first_id += IDS_PER_RUN;
        Run { clients, seconds, first_id }
    };
    for (_, system) in &mut systems {
        system.rate(next(16, WARM_UP_SECONDS)).await?;
    }
    let rivals: String =
        systems[1..].iter().map(|(name, _)| format!(" {name} | ratio |")).collect();
    println!("\n| {unit} | {} |{rivals}", systems[0].0);
    println!("|---|{}", "--:|".repeat(systems.len() * 2 - 1));
    for clients in [1, 16] {
        let mut rates = vec![Vec::new(); systems.len()];
        for round in 0..usize::from(args.rounds) {
            for turn in 0..systems.len() {
                let at = (round + turn) % systems.len();
                rates[at].push(systems[at].1.rate(next(clients, args.seconds)).await?);
            }
        }
        print!("| {clients} at once | {:.0} |", median(&rates[0]));
        for theirs in &rates[1..] {
            let ratios = ratios(&rates[0], theirs);
            let (ratio, (least, most)) = (median(&ratios), ends(&ratios));
            print!(" {:.0} | {ratio:.2} ({least:.2} to {most:.2}) |", median(theirs));
        }
        println!();
    }
    Ok(())
}
