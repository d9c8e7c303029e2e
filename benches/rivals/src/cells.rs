//! The workloads over connections: put, get, lock, hand-over and append, and the load before memory
//! is measured. It also decides which member gets each call.

use std::{
    fmt::Display,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use tokio::{task::JoinSet, time::timeout};
use tonic::metadata::AsciiMetadataValue;

use crate::{
    cluster::{Api, Cluster, Recipe},
    connection::{Callers, Connection},
    error::Error,
    options::{Options, System, Workload},
};
use quorate_harness::load::{Drive, Measured, Times};

/// The number of concurrent writes before a cell.
const PREPARE_CLIENTS: u64 = 64;

/// How long such a write may take.
const PREPARE_LIMIT: Duration = Duration::from_secs(30);

/// The number of events in a batch.
pub(crate) const BATCH_EVENTS: usize = 100;

/// The connections to a cluster and what the clients send.
#[derive(Debug)]
pub(crate) struct Bench {
    /// To all members, or Quorate's clients.
    connections: Vec<Connection>,
    /// Those of them that get the changes.
    writers: Vec<Connection>,
    /// The processes of the client, the leader and the followers.
    pub(crate) roles: [Vec<u32>; 3],
    value: Bytes,
    /// How many keys are written and read.
    pub(crate) keys: u64,
    sessions: Vec<u64>,
    /// Differs from cell to cell, so that a cell does not repeat the keys of the one before.
    cells: usize,
}

impl Bench {
    /// Opens the same number of connections to each member, whatever the system.
    pub(crate) async fn open(
        cluster: &Cluster,
        leader: usize,
        options: &Options,
    ) -> Result<Self, Error> {
        let Recipe { system, members, api, .. } = cluster.recipe;
        let (mut connections, mut writers) = (Vec::new(), Vec::new());
        for _ in 0..options.connections {
            let first = connections.len();
            if let (System::Quorate, Api::Client { batching }) = (system, api) {
                connections.push(Connection::Client(Arc::new(cluster.client(batching)?)));
            } else {
                for step in 0..members {
                    connections.push(cluster.connect((leader + step) % members).await?);
                }
            }
            writers.push(connections[first].clone());
        }
        // etcd's clients send changes to all members in turn.
        if matches!(api, Api::Stubs | Api::Etcd) {
            writers.clone_from(&connections);
        }
        Ok(Self {
            connections,
            writers,
            roles: cluster.roles(leader),
            value: vec![b'x'; options.value_size].into(),
            keys: options.keys,
            sessions: Vec::new(),
            cells: 0,
        })
    }

    /// Has the puts and reads of Quorate's stubs use these credentials in turn.
    pub(crate) fn set_callers(&mut self, header: &'static str, values: &Arc<[AsciiMetadataValue]>) {
        for connection in self.connections.iter_mut().chain(&mut self.writers) {
            if let Connection::Stubs(_, callers) = connection {
                *callers = Some(Callers { header, values: Arc::clone(values) });
            }
        }
    }

    /// Writes this many values, over the keys in turn.
    pub(crate) async fn write(&self, count: u64) -> Result<(), Error> {
        let keys = self.keys;
        self.fill(count, move |connection, number, value| async move {
            connection.put(key(number % keys), value).await
        })
        .await
    }

    /// Appends this many single events.
    pub(crate) async fn append(&self, count: u64) -> Result<(), Error> {
        self.fill(count, |connection, _, value| async move { connection.append(0, 1, value).await })
            .await
    }

    /// Calls `write` once with each number below `count`.
    async fn fill<F>(
        &self,
        count: u64,
        write: impl Fn(Connection, u64, Bytes) -> F + Copy + Send + 'static,
    ) -> Result<(), Error>
    where
        F: Future<Output = Result<(), Error>> + Send,
    {
        let next = Arc::new(AtomicU64::new(0));
        let mut tasks = JoinSet::new();
        for _ in 0..PREPARE_CLIENTS {
            let (connections, value) = (self.writers.clone(), self.value.clone());
            let next = next.clone();
            tasks.spawn(async move {
                loop {
                    let number = next.fetch_add(1, Ordering::Relaxed);
                    if number >= count {
                        return Ok::<_, Error>(());
                    }
                    let connection = in_turn(&connections, 0, number).clone();
                    timeout(PREPARE_LIMIT, write(connection, number, value.clone())).await??;
                }
            });
        }
        while let Some(ended) = tasks.join_next().await {
            ended??;
        }
        Ok(())
    }

    /// Opens the sessions that a cell needs, so that this is not measured.
    pub(crate) async fn prepare(
        &mut self,
        workload: Workload,
        clients: usize,
    ) -> Result<(), Error> {
        let has_locks = matches!(workload, Workload::Lock | Workload::Handover);
        while has_locks && self.sessions.len() < clients {
            let session = self.writer(0, 0).open_session().await?;
            self.sessions.push(session);
        }
        Ok(())
    }

    /// Runs one cell, after [`Self::prepare`]. No append may fail.
    pub(crate) async fn cell(
        mut self,
        workload: Workload,
        clients: usize,
        times: Times,
    ) -> Result<(Self, Measured), Error> {
        self.cells += 1;
        let shared = Arc::new(self);
        let measured = match workload {
            Workload::Put => run(clients, times, shared.clone(), put).await,
            Workload::Get => run(clients, times, shared.clone(), get).await,
            Workload::Lock => run(clients, times, shared.clone(), own_lock).await,
            Workload::Handover => run(clients, times, shared.clone(), one_lock).await,
            Workload::Append => run(clients, times, shared.clone(), append::<1>).await,
            Workload::Batch => run(clients, times, shared.clone(), append::<BATCH_EVENTS>).await,
            other => return Err(format!("{other:?} is no closed loop").into()),
        }?;
        if matches!(workload, Workload::Append | Workload::Batch) {
            measured.rate_without_failures()?;
        }
        Ok((Arc::into_inner(shared).ok_or("a client has not ended")?, measured))
    }

    /// The connection for a change.
    pub(crate) fn writer(&self, client: usize, sequence: u64) -> &Connection {
        in_turn(&self.writers, client, sequence)
    }
}

/// A client goes from connection to connection, so that few clients use all of them too.
fn in_turn(connections: &[Connection], client: usize, sequence: u64) -> &Connection {
    let turn = usize::try_from(sequence).unwrap_or_default();
    &connections[client.wrapping_add(turn) % connections.len()]
}

async fn put(bench: Arc<Bench>, client: usize, sequence: u64) -> Result<(), Error> {
    let key = key(scattered(bench.cells << 10 | client, sequence) % bench.keys);
    bench.writer(client, sequence).put(key, bench.value.clone()).await
}

async fn get(bench: Arc<Bench>, client: usize, sequence: u64) -> Result<(), Error> {
    let key = key(scattered(bench.cells << 10 | client, sequence) % bench.keys);
    match in_turn(&bench.connections, client, sequence).get(key).await? {
        true => Ok(()),
        false => Err("a key that was written is not there".into()),
    }
}

async fn own_lock(bench: Arc<Bench>, client: usize, sequence: u64) -> Result<(), Error> {
    let name = format!("rivals/lock/{client:05}");
    bench.writer(client, sequence).acquire_and_release(&name, bench.sessions[client]).await
}

async fn one_lock(bench: Arc<Bench>, client: usize, sequence: u64) -> Result<(), Error> {
    bench.writer(client, sequence).acquire_and_release("rivals/one", bench.sessions[client]).await
}

async fn append<const EVENTS: usize>(
    bench: Arc<Bench>,
    client: usize,
    sequence: u64,
) -> Result<(), Error> {
    bench.writer(client, sequence).append(client, EVENTS, bench.value.clone()).await
}

pub(crate) fn key(number: u64) -> Bytes {
    format!("rivals/key/{number:08}").into()
}

/// Runs a closed loop. Failed operations are printed, and fail the cell only if none has succeeded.
pub(crate) async fn run<S, F, E>(
    clients: usize,
    times: Times,
    shared: Arc<S>,
    operation: fn(Arc<S>, usize, u64) -> F,
) -> Result<Measured, Error>
where
    S: Send + Sync + 'static,
    F: Future<Output = Result<(), E>> + Send + 'static,
    E: Display + 'static,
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
