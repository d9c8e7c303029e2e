//! The disk space of one node's state: for each event, and after the oldest events were trimmed.
//!
//! The log is not counted, because its size does not grow with the number of events.

use std::{
    fs,
    hash::{BuildHasher as _, RandomState},
    io,
    os::unix::fs::MetadataExt as _,
    path::Path,
    time::Duration,
};

use tokio::time::{Instant, interval};

use crate::{error::Error, systems::Running};
use quorate_proto::event::v1::{
    AppendRequest, Event, TrimStreamRequest, trim_stream_request::Before,
};

const EVENTS: u64 = 1_000_000;
const BATCH_EVENTS: u64 = 100;
const PAYLOAD_BYTES: u64 = 100;
const STREAM: &str = "disk";
/// Long enough for the node to write everything that it has applied.
const SETTLING: Duration = Duration::from_secs(40);
/// How long the space is watched after the trim.
const RETURNING: Duration = Duration::from_secs(180);
/// The share of the space whose return is timed, in percent.
const AIM_PERCENT: u64 = 80;

/// Prints both figures.
pub(crate) async fn measure(running: &Running) -> Result<(), Error> {
    let mut client = running.quorate().ok_or("only Quorate's disk space is measured")?;
    let state = running.folder().join("node-1/state");
    let (empty, random) = (allocated(&state)?, RandomState::new());
    for batch in 0..EVENTS / BATCH_EVENTS {
        let events = (0..BATCH_EVENTS).map(|number| event(&random, (batch, number))).collect();
        client
            .append(AppendRequest { stream: STREAM.into(), events, ..Default::default() })
            .await?;
    }
    #[expect(
        clippy::disallowed_methods,
        reason = "the node does not report when it has written all"
    )]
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
