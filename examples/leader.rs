//! Any number of workers, of which one leads at a time.
//!
//! Start a cluster with `cargo run -- up`. Then start two or three workers, each in its
//! own terminal, with `cargo run --example leader`. Stop the leader with Ctrl-C, or kill it with
//! `kill -9`: another worker takes over, immediately or after the TTL. The endpoints come from the
//! first argument or from `QUORATE_ENDPOINTS`, separated by commas.

use std::{env, error::Error, pin::pin, process, time::Duration};

use quorate::client::{self, Client, LockGuard, Put, Reason};
use tokio::{signal, time};

/// The election of the workers.
const ELECTION: &str = "examples/leader";

/// How long the leadership outlives a crashed leader.
const TTL: Duration = Duration::from_secs(5);

/// How often the leader does its work.
const TURN: Duration = Duration::from_secs(1);

/// The endpoints of `quorate up` by default.
const ENDPOINTS: &str = "127.0.0.1:7401,127.0.0.1:7402,127.0.0.1:7403";

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let given = env::args().nth(1).or_else(|| env::var("QUORATE_ENDPOINTS").ok());
    let endpoints = given.unwrap_or_else(|| ENDPOINTS.to_owned());
    let client = Client::builder().endpoints(endpoints.split(',')).build()?;
    let me = format!("worker {}", process::id());
    let mut stop = pin!(signal::ctrl_c());
    let mut turns = time::interval(TURN);
    loop {
        println!("{me} is a candidate");
        let guard = tokio::select! {
            guard = client.elections().campaign(ELECTION, &me).ttl(TTL).win() => guard,
            // Dropping the future withdraws the candidate.
            stop = &mut stop => return Ok(stop?),
        };
        let guard = match guard {
            Ok(guard) => guard,
            Err(error) => {
                eprintln!("{me} cannot campaign: {error}");
                turns.tick().await;
                continue;
            }
        };
        println!("{me} leads with token {}", guard.fencing_token());
        tokio::select! {
            led = guard.while_held(lead(&client, &guard, &me)) => match led {
                Ok(error) => eprintln!("{me} no longer leads: {error}"),
                Err(loss) => eprintln!("{me} no longer leads: {loss}"),
            },
            stop = &mut stop => {
                guard.resign().await?;
                println!("{me} resigned");
                return Ok(stop?);
            }
        }
        // Dropping the guard resigns if this worker still leads.
    }
}

/// Does the leader's work until it fails, and returns the error.
async fn lead(client: &Client, guard: &LockGuard, me: &str) -> client::Error {
    let mut turns = time::interval(TURN);
    loop {
        turns.tick().await;
        // The cluster applies this write only while this guard's token holds the lock. A worker
        // that was paused and lost the lock is refused.
        let write = Put::new("examples/leader", me.to_owned()).require_lock(guard.proof());
        match client.kv().put(write).await {
            Ok(answer) => println!("{me} wrote revision {}", answer.revision),
            Err(error) if error.reason() == Some(Reason::WrongFencingToken) => return error,
            Err(error) => eprintln!("{me} could not write: {error}"),
        }
    }
}
