//! The workloads over connections: put, get, lock, hand-over, and the load before memory is looked
//! at.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use tokio::{task::JoinSet, time::timeout};
use tonic::{Status, metadata::AsciiMetadataValue};

use crate::{
    cluster::{Cluster, MEMBERS},
    connection::Connection,
    error::Error,
    options::{Options, Workload},
};
use quorate_harness::load::{Drive, Measured, Times};

/// The number of concurrent puts when keys are written before a cell.
const PREPARE_CLIENTS: u64 = 64;

/// How long such a put may take.
const PREPARE_LIMIT: Duration = Duration::from_secs(30);

/// The connections to a cluster and what the clients send.
#[derive(Debug)]
pub(crate) struct Bench {
    connections: Vec<Connection>,
    value: Bytes,
    /// How many keys are written and read.
    pub(crate) keys: u64,
    sessions: Vec<u64>,
    /// Differs from cell to cell, so that a cell does not repeat the keys of the one before.
    cells: usize,
}

impl Bench {
    /// Opens the connections: the first to the leader, the others in turn to all members. So both
    /// systems' leaders get the same part of the load.
    pub(crate) async fn open(
        cluster: &Cluster,
        leader: usize,
        options: &Options,
    ) -> Result<Self, Error> {
        let mut connections = Vec::new();
        for number in 0..usize::from(options.connections) {
            let opened = cluster.connect((leader + number) % MEMBERS).await?;
            connections.push(opened.with_request_ids(options.request_ids));
        }
        let value = vec![b'x'; options.value_size].into();
        Ok(Self { connections, value, keys: options.keys, sessions: Vec::new(), cells: 0 })
    }

    /// Has puts and reads use these values of `authorization` in turn.
    pub(crate) fn set_callers(
        &mut self,
        header: &'static str,
        callers: &Arc<[AsciiMetadataValue]>,
    ) {
        self.connections
            .iter_mut()
            .for_each(|connection| connection.set_callers(header, Arc::clone(callers)));
    }

    /// Writes this many values, over the keys in turn.
    pub(crate) async fn write(&self, count: u64) -> Result<(), Error> {
        let next = Arc::new(AtomicU64::new(0));
        let mut tasks = JoinSet::new();
        for _ in 0..PREPARE_CLIENTS {
            let (connections, value) = (self.connections.clone(), self.value.clone());
            let (next, keys) = (next.clone(), self.keys);
            tasks.spawn(async move {
                loop {
                    let number = next.fetch_add(1, Ordering::Relaxed);
                    if number >= count {
                        return Ok::<_, Error>(());
                    }
                    let at = usize::try_from(number).unwrap_or_default() % connections.len();
                    let put = connections[at].put(key(number % keys), value.clone());
                    timeout(PREPARE_LIMIT, put).await??;
                }
            });
        }
        while let Some(ended) = tasks.join_next().await {
            ended??;
        }
        Ok(())
    }

    /// Runs one cell.
    pub(crate) async fn cell(
        mut self,
        workload: Workload,
        clients: usize,
        times: Times,
    ) -> Result<(Self, Measured), Error> {
        if matches!(workload, Workload::Lock | Workload::Handover) {
            for client in 0..clients {
                self.sessions.push(self.connection(client, 0).open_session().await?);
            }
        }
        self.cells += 1;
        let shared = Arc::new(self);
        let measured = match workload {
            Workload::Put => run(clients, times, shared.clone(), put).await,
            Workload::Get => run(clients, times, shared.clone(), get).await,
            Workload::Lock => run(clients, times, shared.clone(), own_lock).await,
            Workload::Handover => run(clients, times, shared.clone(), one_lock).await,
            other => return Err(format!("{other:?} is no closed loop").into()),
        }?;
        let mut bench = Arc::into_inner(shared).ok_or("a client has not ended")?;
        for session in std::mem::take(&mut bench.sessions) {
            bench.connection(0, 0).close_session(session).await?;
        }
        Ok((bench, measured))
    }

    /// A client goes from connection to connection, so that few clients use all of them too.
    fn connection(&self, client: usize, sequence: u64) -> &Connection {
        let turn = usize::try_from(sequence).unwrap_or_default();
        &self.connections[client.wrapping_add(turn) % self.connections.len()]
    }
}

async fn put(bench: Arc<Bench>, client: usize, sequence: u64) -> Result<(), Status> {
    let key = key(scattered(bench.cells << 10 | client, sequence) % bench.keys);
    bench.connection(client, sequence).put(key, bench.value.clone()).await
}

async fn get(bench: Arc<Bench>, client: usize, sequence: u64) -> Result<(), Status> {
    let key = key(scattered(bench.cells << 10 | client, sequence) % bench.keys);
    match bench.connection(client, sequence).get(key).await? {
        true => Ok(()),
        false => Err(Status::data_loss("a key that was written is not there")),
    }
}

async fn own_lock(bench: Arc<Bench>, client: usize, sequence: u64) -> Result<(), Status> {
    pair(&bench, client, sequence, &format!("rivals/lock/{client:05}")).await
}

async fn one_lock(bench: Arc<Bench>, client: usize, sequence: u64) -> Result<(), Status> {
    pair(&bench, client, sequence, "rivals/one").await
}

async fn pair(bench: &Bench, client: usize, sequence: u64, name: &str) -> Result<(), Status> {
    let connection = bench.connection(client, sequence);
    let held = connection.acquire(name, bench.sessions[client]).await?;
    connection.release(held).await
}

pub(crate) fn key(number: u64) -> Bytes {
    format!("rivals/key/{number:08}").into()
}

/// Runs a closed loop. Failed operations are printed, and fail the cell only if none has succeeded.
pub(crate) async fn run<S, F>(
    clients: usize,
    times: Times,
    shared: Arc<S>,
    operation: fn(Arc<S>, usize, u64) -> F,
) -> Result<Measured, Error>
where
    S: Send + Sync + 'static,
    F: Future<Output = Result<(), Status>> + Send + 'static,
{
    let operation = move |client, sequence| operation(Arc::clone(&shared), client, sequence);
    let measured = Drive::with_warm_up(times).repeat(clients, operation).await?;
    if let Err(reason) = measured.rate_without_failures() {
        eprintln!("      {} errors, such as: {reason}", measured.failures());
        if measured.latencies.is_empty() {
            return Err(format!("no operation succeeded: {reason}").into());
        }
    }
    Ok(measured)
}

/// A number that looks random and is the same in every run: SplitMix64.
pub(crate) const fn scattered(client: usize, sequence: u64) -> u64 {
    let mut z = (client as u64).wrapping_mul(0x9e37_79b9).wrapping_add(sequence);
    z = z.wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}
