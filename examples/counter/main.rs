//! Counters that are spread over five processes, each of which has its share in memory. The
//! processes restart in turn under load, and then one is frozen in the middle of a write.
//!
//! `cargo run --example counter` starts its own cluster and the members. One of them is
//! `counter.py`, if `python3` has the client: `pip install ./clients/python`.
//!
//! `cargo run --example counter -- ID` is one member of the set `counter` in the cluster at
//! `QUORATE_ENDPOINTS`. Type `leave` or `suspend` to end it.

mod fleet;
mod member;

use std::env;

use quorate::{shard::BoxError, testing::Cluster};
use tokio::process::Command;

use crate::fleet::{Fleet, MEMBERS};

const PYTHON_MEMBER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/examples/counter/counter.py");

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let Some(id) = env::args().nth(1) else { return demonstrate().await };
    let endpoints = env::var("QUORATE_ENDPOINTS").unwrap_or_else(|_| "127.0.0.1:7401".to_owned());
    member::run(&endpoints, &id).await
}

async fn demonstrate() -> Result<(), BoxError> {
    let import = Command::new("python3").args(["-c", "import quorate.shard"]).output().await;
    let has_python = import.is_ok_and(|ended| ended.status.success());
    let last = MEMBERS[MEMBERS.len() - 1];
    println!("starting a cluster of three nodes, and the members {}", MEMBERS.join(", "));
    if has_python {
        println!("{last} is written in Python");
    } else {
        println!("all are written in Rust; for one in Python, run `pip install ./clients/python`");
    }
    let cluster = Cluster::start(3).await;
    let program = env::current_exe()?;
    let command = |id: &str| {
        let mut command = Command::new(&program);
        if has_python && id == last {
            command = Command::new("python3");
            command.args([PYTHON_MEMBER, "serve"]);
        }
        command.arg(id).env("QUORATE_ENDPOINTS", cluster.endpoints().join(","));
        command
    };
    let mut fleet = Fleet::start(cluster.client(), command).await?;

    let mut load = fleet.load();
    println!("each member owns 4 of 20 shards; {} increments", load.advance(400).await?);
    for (order, meaning) in [
        ("leave", "hands its shards over, and gets a share again"),
        ("suspend", "keeps its shards, and their calls wait for it"),
    ] {
        println!("\na rolling restart with `{order}`: each member {meaning}");
        for id in MEMBERS {
            let moved = fleet.restart(id, order).await?;
            let total = load.advance(200).await?;
            println!("  {id} has restarted: {moved} shards moved away; {total} increments");
        }
    }
    let total = load.finish().await?;
    println!("no call has failed, and each of the {total} increments is stored once");

    println!("\n{last} freezes just before a write, until its shards have moved");
    let refusal = fleet.freeze(last).await?;
    println!("  it continues, and its write is refused: {}", refusal.message());
    println!("  the new owner's increments are intact, and {last} has joined again");
    Ok(())
}
