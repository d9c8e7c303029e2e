//! The built-in workload of a lab: starts rounds, has them checked, and deletes their data.
//!
//! Each round has new names, so its history is complete and small. The next round starts while the
//! last one still waits for responses, so the load has no gaps. Only names that begin with `qlab-`
//! are written or deleted.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, Mutex},
    time::Duration,
};

use tokio::{
    sync::watch,
    time::{Instant, sleep_until, timeout_at},
};
use tokio_util::task::AbortOnDropHandle;
use tonic::metadata::{MetadataMap, MetadataValue};

use super::{
    feed::lock,
    round::{Clients, Round},
    shared::{INTERVAL, Shared},
    verdicts::{Verdicts, check_round},
};
use quorate_client::{Client, Error};
use quorate_proto::{
    UNSAMPLED_KEY,
    discovery::v1::{DeregisterRequest, ListServicesRequest, ResolveRequest},
    event::v1::{DeleteStreamRequest, ListStreamsRequest},
    kv::v1::DeleteRangeRequest,
};
use quorate_runtime::{Clock, boxed};

/// A rate at which a person can follow the logs, in operations per second.
pub const DEFAULT_RATE: u32 = 20;

/// The highest rate, in operations per second.
pub const MAX_RATE: u32 = 10_000;

/// The beginning of all names.
const PREFIX: &str = "qlab-";

/// The length of a round. At high rates it is shorter, and has about [`MAX_RATE`] operations.
const ROUND_MIN: Duration = Duration::from_secs(1);
const ROUND_MAX: Duration = Duration::from_secs(5);

/// The maximum number of rounds that are not checked yet.
const OPEN_ROUNDS_MAX: usize = 8;

/// How long the data of a round stays for the reader, in seconds.
const KEEP_SECONDS: u64 = 30;

/// The time limit of an operation with its retries, and of a read at a chosen node.
const CALL_LIMIT: Duration = Duration::from_secs(2);
const READ_LIMIT: Duration = Duration::from_millis(500);

/// Runs at the given rate until it is cancelled.
pub(super) async fn run(shared: Arc<Shared>, mut rates: watch::Receiver<u32>) {
    // These operations have their own lanes, and must not crowd out the samples of other clients.
    let mut metadata = MetadataMap::new();
    metadata.insert(UNSAMPLED_KEY, MetadataValue::from_static("1"));
    let any = shared.client.with_metadata(metadata).with_timeout(CALL_LIMIT);
    let verdicts = Arc::new(Mutex::new(Verdicts::new(Arc::clone(&shared.feed))));
    let mut nodes = BTreeMap::new();
    let mut open = VecDeque::<(u64, AbortOnDropHandle<()>)>::new();
    let mut second = 0;
    for number in 1..u64::MAX {
        let rate = *rates.borrow_and_update();
        let began = Instant::now();
        open.retain(|(_, task)| !task.is_finished());
        if rate == 0 {
            let first_open = open.front().map(|(second, _)| name(*second));
            // The next attempt removes what is left.
            let _ = timeout_at(began + ROUND_MIN, deregister(&any, first_open)).await;
            let _ = timeout_at(began + ROUND_MAX, rates.changed()).await;
            continue;
        }
        let addresses = lock(&shared.picture).addresses();
        if open.len() == OPEN_ROUNDS_MAX || addresses.is_empty() {
            sleep_until(began + INTERVAL).await;
            continue;
        }
        nodes.retain(|address, _| addresses.contains(address));
        for address in addresses {
            if let Ok(client) = any.with_timeout(READ_LIMIT).at(&address) {
                nodes.entry(address).or_insert(client);
            }
        }
        // Names from the wall clock differ from those of earlier labs on the same data.
        second = (Clock::start().wall().as_millis() / 1_000).max(second + 1);
        let clients = Clients { any: any.clone(), nodes: nodes.values().cloned().collect() };
        let round = Round::new(number, name(second), rate, clients, Arc::clone(&shared.feed));
        let _ends = round.over.clone().drop_guard();
        open.push_back((
            second,
            AbortOnDropHandle::new(tokio::spawn(boxed(play(round, Arc::clone(&verdicts))))),
        ));
        let end = began + (ROUND_MIN * MAX_RATE / rate).min(ROUND_MAX);
        // The next round deletes what is left.
        let _ = timeout_at(end, deregister(&any, Some(name(open[0].0)))).await;
        let _ = timeout_at(end, sweep(&any, name(open[0].0.saturating_sub(KEEP_SECONDS)))).await;
        sleep_until(began + ROUND_MIN).await;
        let _ = timeout_at(end, rates.changed()).await;
    }
}

/// The beginning of a round's names. Later rounds sort after earlier ones.
fn name(second: u64) -> String {
    format!("{PREFIX}{second:08x}-")
}

async fn play(round: Arc<Round>, verdicts: Arc<Mutex<Verdicts>>) {
    lock(&verdicts).show();
    round.run().await;
    let mut has_waited = false;
    let waits = || {
        if !std::mem::replace(&mut has_waited, true) {
            lock(&verdicts).wait();
        }
    };
    let is_complete = round.read_back(waits).await;
    let history = round.take_history();
    let checked = tokio::task::spawn_blocking(move || {
        check_round(history, |history, op| round.point_at(history, op))
    });
    // If a checker panics, the round is undecided.
    let mut checked = checked.await.unwrap_or_default();
    checked.iter_mut().for_each(|verdict| verdict.is_proven &= is_complete);
    lock(&verdicts).add(checked, has_waited);
}

/// Deregisters the instances of the rounds before `before`, or of all rounds.
pub(super) async fn deregister(client: &Client, before: Option<String>) -> Result<(), Error> {
    let discovery = client.discovery();
    let services = discovery.list_services(ListServicesRequest::default()).await?.services;
    for service in services.into_iter().map(|service| service.name) {
        let is_open = before.as_ref().is_some_and(|before| service >= *before);
        if is_open || !service.starts_with(PREFIX) {
            continue;
        }
        let request = ResolveRequest { service: service.clone(), ..Default::default() };
        for instance in discovery.resolve_all(request).await?.instances {
            let request = DeregisterRequest {
                service: service.clone(),
                instance_id: instance.instance_id,
                ..Default::default()
            };
            discovery.deregister(request).await?;
        }
    }
    Ok(())
}

/// Deletes the keys and streams of the rounds before `before`. Locks expire.
async fn sweep(client: &Client, before: String) -> Result<(), Error> {
    let keys = DeleteRangeRequest {
        key: PREFIX.into(),
        range_end: before.clone().into(),
        ..Default::default()
    };
    client.kv().delete_range(keys).await?;
    let events = client.events();
    let listed = events
        .list_streams(ListStreamsRequest { prefix: PREFIX.into(), ..Default::default() })
        .await?;
    for stream in listed.streams.into_iter().map(|stream| stream.name).filter(|name| *name < before)
    {
        events.delete_stream(DeleteStreamRequest { stream, ..Default::default() }).await?;
    }
    Ok(())
}
