//! Runs with random faults from a seed, and one seed that is run twice.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::*;
use quorate_client::Error;
use quorate_proto::{
    event::v1::{AppendRequest, Event, ReadRequest, SubscribeRequest},
    lock::v1::{AcquireRequest, ReleaseRequest},
};

/// The default number of seeds.
const SEEDS: u64 = 2;
/// The number of faults in a run.
const FAULTS: u64 = 12;
/// The number of clients that append.
const WRITERS: u64 = 3;

/// The outcome of an append.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum WriteOutcome {
    Appended,
    Unknown,
    Refused,
}

impl WriteOutcome {
    fn of<T>(answer: &Result<T, Error>) -> Self {
        match answer {
            Ok(_) => Self::Appended,
            Err(error) if error.outcome_unknown() => Self::Unknown,
            Err(_) => Self::Refused,
        }
    }
}

#[test]
fn whatever_the_faults_acknowledged_is_there_once_and_refused_is_not() {
    seeds::run_each(SEEDS, |seed| run(seed, FAULTS));
}

#[test]
fn one_seed_run_twice_is_the_same_run() {
    let first = run(77, 4);
    assert_eq!(first, run(77, 4));
    assert_ne!(first, run(78, 4), "the seed chooses nothing");
}

fn run(seed: u64, count: u64) -> Vec<String> {
    simulate(Setup::new(seed, 3), async move |world: World| {
        world.leader(&[]).await;
        let rng = Rng::new(seed).stream("faults");
        let ids: Vec<_> = world.ids().collect();
        let client = |first: usize| {
            let ids = (0..ids.len()).map(|n| ids[(first + n) % ids.len()]);
            world.client_of(ids).with_timeout(Duration::from_secs(2))
        };
        let stop = tokio_util::sync::CancellationToken::new();
        let writers: Vec<_> = (0..WRITERS)
            .map(|n| tokio::spawn(append(n, client(n as usize), stop.clone())))
            .collect();
        let lockers: Vec<_> =
            (0..2).map(|n| tokio::spawn(lock(client(n + 1), stop.clone()))).collect();
        let subscription =
            tokio::spawn(subscribe(client(2).with_timeout(WAIT_TIMEOUT), stop.clone()));
        faults(&world, rng, count).await;
        world.leader(&[]).await;
        stop.cancel();

        let mut outcomes = BTreeMap::new();
        for writer in writers {
            outcomes.extend(soon("a writer", writer).await.expect("no panic"));
        }
        let mut tokens = Vec::new();
        for locker in lockers {
            tokens.extend(soon("a locker", locker).await.expect("no panic"));
        }
        world.converge().await;
        // Everything that the subscription still has to deliver comes before this event.
        let last = client(0).events().append(request("end")).await.expect("all is well");
        let seen = soon("the subscription", subscription).await.expect("no panic");
        let there = read(client(0), last.last_version).await;
        assert_eq!(seen, there, "the subscription got everything once, in order");
        check(&outcomes, &there);
        // There is one holder after the other; a token is never granted twice.
        let distinct: BTreeSet<_> = tokens.iter().collect();
        assert_eq!(distinct.len(), tokens.len(), "a token was given twice");
        let count = |outcome| outcomes.values().filter(|seen| **seen == outcome).count();
        world.note(format!(
            "{} appended, {} unknown, {} refused, {} grants, {} events",
            count(WriteOutcome::Appended),
            count(WriteOutcome::Unknown),
            count(WriteOutcome::Refused),
            tokens.len(),
            there.len()
        ));
        assert!(count(WriteOutcome::Appended) > 20 && tokens.len() > 5, "hardly anything was done");
    })
}

/// Checks that acknowledged events exist once, refused ones do not exist, and there are no others.
fn check(outcomes: &BTreeMap<String, WriteOutcome>, there: &[String]) {
    let mut counts = BTreeMap::<&str, usize>::new();
    for event in there {
        *counts.entry(event).or_default() += 1;
    }
    for (event, outcome) in outcomes {
        let count = counts.remove(event.as_str()).unwrap_or(0);
        let fits = match outcome {
            WriteOutcome::Appended => count == 1,
            WriteOutcome::Unknown => count <= 1,
            WriteOutcome::Refused => count == 0,
        };
        assert!(fits, "{event}: {outcome:?}, and is there {count} times");
    }
    assert_eq!(counts.remove("end"), Some(1));
    assert!(counts.is_empty(), "no client sent {counts:?}");
}

fn request(data: &str) -> AppendRequest {
    let data = Some(Bytes::copy_from_slice(data.as_bytes()));
    let event = Event { r#type: "said".to_owned(), data, ..Default::default() };
    AppendRequest { stream: "s".to_owned(), events: vec![event], ..Default::default() }
}

async fn append(
    writer: u64,
    client: Client,
    stop: tokio_util::sync::CancellationToken,
) -> Vec<(String, WriteOutcome)> {
    let mut outcomes = Vec::new();
    while !stop.is_cancelled() {
        let event = format!("{writer}-{}", outcomes.len());
        let answer = client.events().append(request(&event)).await;
        outcomes.push((event, WriteOutcome::of(&answer)));
        pause(Duration::from_millis(150)).await;
    }
    outcomes
}

/// Acquires a lock repeatedly; returns the tokens.
async fn lock(client: Client, stop: tokio_util::sync::CancellationToken) -> Vec<u64> {
    let span = |seconds| Some(prost_types::Duration { seconds, nanos: 0 });
    let mut tokens: Vec<u64> = Vec::new();
    while !stop.is_cancelled() {
        let name = "jobs".to_owned();
        let acquire = AcquireRequest { name, ttl: span(2), wait: span(4), ..Default::default() };
        let Ok(grant) = client.locks().acquire(acquire).await else { continue };
        assert!(tokens.last().is_none_or(|last| *last < grant.fencing_token), "a token went back");
        tokens.push(grant.fencing_token);
        pause(Duration::from_millis(200)).await;
        let name = grant.name;
        let fencing_token = grant.fencing_token;
        // If the lock is lost in the meantime, it has expired.
        let release = ReleaseRequest { name, fencing_token, ..Default::default() };
        let _ = client.locks().release(release).await;
    }
    tokens
}

async fn subscribe(client: Client, stop: tokio_util::sync::CancellationToken) -> Vec<String> {
    let request = SubscribeRequest { stream: "s".to_owned(), from: 1, ..Default::default() };
    let mut events = client.events().subscribe(request).await.expect("from a version");
    let mut seen = Vec::new();
    loop {
        let update = events.next().await.expect("it resumes").expect("it does not end");
        seen.extend(update.events.iter().map(|event| text(event.data())));
        if stop.is_cancelled() && seen.last().is_some_and(|last| last == "end") {
            return seen;
        }
    }
}

async fn read(client: Client, last: u64) -> Vec<String> {
    let request = ReadRequest { stream: "s".to_owned(), limit: last, ..Default::default() };
    let mut read = client.events().read(request);
    let mut there = Vec::new();
    while let Some(page) = read.next().await.expect("read") {
        there.extend(page.events.iter().map(|event| text(event.data())));
    }
    there
}

fn text(data: &[u8]) -> String {
    String::from_utf8_lossy(data).into_owned()
}

/// Injects one fault after the other, and removes each before the next but one; at the end there
/// are none.
pub(super) async fn faults(world: &World, mut rng: Rng, count: u64) {
    let span = |rng: &mut Rng| rng.between(Duration::from_millis(100), Duration::from_secs(3));
    for _ in 0..count {
        let a = 1 + rng.below(3);
        let b = 1 + (a + rng.below(2)) % 3;
        match rng.below(6) {
            0 => {
                world.crash(a).await;
                pause(span(&mut rng)).await;
                world.restart(a).await;
            }
            1 => {
                world.isolate(a);
                pause(span(&mut rng)).await;
                world.rejoin(a);
            }
            2 => {
                world.cut("client", &name(a));
                pause(span(&mut rng)).await;
                world.mend("client", &name(a));
            }
            3 => {
                world.note(format!("lose from {a} to {b}"));
                turmoil::partition_oneway(name(a), name(b));
                pause(span(&mut rng)).await;
                turmoil::repair_oneway(name(a), name(b));
            }
            4 => {
                world.note(format!("lose answers of {a}"));
                turmoil::partition_oneway(name(a), "client");
                pause(span(&mut rng)).await;
                turmoil::repair_oneway(name(a), "client");
            }
            _ => {
                world.note(format!("hold between {a} and {b}"));
                turmoil::hold(name(a), name(b));
                pause(span(&mut rng)).await;
                turmoil::release(name(a), name(b));
            }
        }
        pause(span(&mut rng)).await;
    }
}
