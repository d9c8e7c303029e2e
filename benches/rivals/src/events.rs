//! Event streams: their rates against JetStream and UmaDB, and the disk space of one node's state.
//!
//! The log does not count as disk space, because its size does not grow with the number of events.

use std::{
    fs,
    hash::{BuildHasher as _, RandomState},
    io,
    os::unix::fs::MetadataExt as _,
    path::Path,
    time::Duration,
};

use tokio::time::{Instant, interval};

use crate::{
    cells::{BATCH_EVENTS, Bench},
    cluster::{Cluster, Recipe},
    error::Error,
    options::{Options, System, Workload},
    pb::event::{AppendRequest, Event, TrimStreamRequest, trim_stream_request::Before},
    versus::{in_turns, ratio, start},
};
use quorate_harness::rounds::median;

/// How many events a catch-up read reads.
const READ_EVENTS: usize = 50_000;

/// How many events the disk space is measured with.
const EVENTS: u64 = 1_000_000;
const PAYLOAD_BYTES: u64 = 100;
const STREAM: &str = "disk";
/// Long enough for the node to write everything that it has applied.
const SETTLING: Duration = Duration::from_secs(40);
/// How long the space is watched after the trim.
const RETURNING: Duration = Duration::from_secs(180);
/// The share of the space whose return is timed, in percent.
const AIM_PERCENT: u64 = 80;

/// Prints the rates of three nodes against JetStream and of one against UmaDB, or of both against
/// `baseline`.
pub(crate) async fn rates(
    quorate: &Recipe,
    baseline: Option<&Path>,
    options: &Options,
    dir: &Path,
) -> Result<(), Error> {
    for system in [System::JetStream, System::UmaDb] {
        let members = if system == System::UmaDb { 1 } else { quorate.members };
        let ours = Recipe { members, ..quorate.clone() };
        let theirs = match baseline {
            Some(program) => Recipe { program: program.to_owned(), ..ours.clone() },
            None => Recipe::new(system, options)?,
        };
        let (_ours, own) = start(&ours, options, &dir.join("ours")).await?;
        let (_theirs, other) = start(&theirs, options, &dir.join("theirs")).await?;
        let calls = if options.unary { "unary calls" } else { "its client batches calls" };
        println!(
            "\nServers of each system: {members}. Ratios are medians, with their quartiles.\n"
        );
        println!("| events/s | Quorate, {calls} | {} | ratio |", theirs.version()?);
        println!("|---|--:|--:|--:|");
        compare(vec![own, other], options).await?;
    }
    Ok(())
}

async fn compare(mut benches: Vec<Bench>, options: &Options) -> Result<(), Error> {
    let row = |name: String, ours: &[f64], theirs: &[f64], events: usize| {
        let [own, other] = [ours, theirs].map(|rates| median(rates) * events as f64);
        println!("| {name} | {own:.0} | {other:.0} | {} |", ratio(ours, theirs));
    };
    for (events, writers) in [(1, 1), (1, 16), (1, 64), (BATCH_EVENTS, 16)] {
        let workload = if events == 1 { Workload::Append } else { Workload::Batch };
        let samples = in_turns(&mut benches, workload, writers, options).await?;
        let name = format!("appends of {events}, {writers} at once");
        row(name, &samples[0].rate, &samples[1].rate, events);
    }
    // Short turns may have appended too few events for the read. The first read warms up.
    for bench in &benches {
        for _ in 0..READ_EVENTS / BATCH_EVENTS {
            bench
                .writer(0, 0)
                .append(0, BATCH_EVENTS, vec![b'x'; options.value_size].into())
                .await?;
        }
        bench.writer(0, 0).read_events(READ_EVENTS).await?;
    }
    let mut rates = [Vec::new(), Vec::new()];
    for at in (0..options.turns().0).flat_map(|turn| [turn % 2, 1 - turn % 2]) {
        let began = Instant::now();
        benches[at].writer(0, 0).read_events(READ_EVENTS).await?;
        rates[at].push(began.elapsed().as_secs_f64().recip());
    }
    row(format!("catch-up read of {READ_EVENTS}"), &rates[0], &rates[1], READ_EVENTS);
    Ok(())
}

/// Prints the space of an event, and how much of it a trim returns.
pub(crate) async fn disk(quorate: &Recipe, dir: &Path) -> Result<(), Error> {
    let cluster = Cluster::start(&Recipe { members: 1, ..quorate.clone() }, dir).await?;
    let client = cluster.client(true)?.events();
    let state = dir.join("node-1/state");
    let (empty, random) = (allocated(&state)?, RandomState::new());
    for batch in 0..EVENTS / BATCH_EVENTS as u64 {
        let events =
            (0..BATCH_EVENTS as u64).map(|number| event(&random, (batch, number))).collect();
        client
            .append(AppendRequest { stream: STREAM.into(), events, ..Default::default() })
            .await?;
    }
    tokio::time::sleep(SETTLING).await;
    let full = allocated(&state)?.saturating_sub(empty).max(1);
    println!("\n| disk, 1 node | |\n|---|--:|");
    println!(
        "| an event of {PAYLOAD_BYTES} bytes with a random id, in batches of {BATCH_EVENTS} | {} bytes |",
        full / EVENTS
    );

    let before = Some(Before::BeforeVersion(EVENTS / 10 * 9 + 1));
    client
        .trim_stream(TrimStreamRequest { stream: STREAM.into(), before, ..Default::default() })
        .await?;
    let (began, mut ticks) = (Instant::now(), interval(Duration::from_secs(1)));
    let (mut percent, mut reached) = (0, None);
    while began.elapsed() < RETURNING {
        ticks.tick().await;
        percent = (empty + full).saturating_sub(allocated(&state)?) * 100 / full;
        reached = reached.or((percent >= AIM_PERCENT).then(|| began.elapsed().as_secs()));
    }
    let reached = reached.map(|seconds| format!("; {AIM_PERCENT} % after {seconds} s"));
    println!(
        "| space returned after trimming the oldest 90 % | {percent} % after {} s{} |",
        RETURNING.as_secs(),
        reached.unwrap_or_default()
    );
    Ok(())
}

/// An event whose id and payload cannot be compressed.
fn event(random: &RandomState, number: (u64, u64)) -> Event {
    let word = |index: u64| random.hash_one((number, index));
    let mut id = format!("{:016x}{:016x}", word(u64::MAX), word(u64::MAX - 1));
    [8, 13, 18, 23].into_iter().for_each(|at| id.insert(at, '-'));
    let data = (0..PAYLOAD_BYTES).map(|index| word(index).to_le_bytes()[0]).collect();
    Event { id, r#type: "Visited".to_owned(), data: Some(data), ..Default::default() }
}

/// The bytes that the files of a folder take on disk, without their holes.
fn allocated(folder: &Path) -> io::Result<u64> {
    let mut bytes = 0;
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        bytes += match entry.metadata() {
            Ok(found) if found.is_dir() => allocated(&entry.path())?,
            Ok(found) => found.blocks() * 512,
            // The node has renamed or removed it meanwhile.
            Err(error) if error.kind() == io::ErrorKind::NotFound => 0,
            Err(error) => return Err(error),
        };
    }
    Ok(bytes)
}
