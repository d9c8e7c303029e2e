//! Five member processes, and callers that check each value that they get.

use std::{
    collections::BTreeMap,
    process::Stdio,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use quorate::{
    client::Client,
    pb::shard::v1::{DefineRequest, DescribeRequest, DescribeResponse, shard::State},
    shard::{BoxError, HashKey, Router, ShardSet, shard_of},
};
use tokio::{
    io::AsyncWriteExt as _,
    process::{Child, Command},
    task::JoinSet,
    time::{Instant, MissedTickBehavior, interval, timeout},
};
use tokio_util::sync::CancellationToken;
use tonic::{Request, Status};

use super::member::{FREEZE, SET, key};
use quorate_examples::counter::{Counter, counter_service_client::CounterServiceClient};

pub(crate) const MEMBERS: [&str; 5] = ["anna", "bert", "cleo", "dora", "emil"];

const SHARDS: u32 = 20;

/// Each caller increments counters of its own in turn, one in each `PACE`.
const CALLERS: usize = 8;
const COUNTERS_PER_CALLER: usize = 16;
const PACE: Duration = Duration::from_millis(20);

/// The time limit of each call and each wait.
const LIMIT: Duration = Duration::from_secs(60);

type Stub = CounterServiceClient<Router>;

/// The router finds the owner by the key in the request's extensions.
fn request(name: &str) -> Request<Counter> {
    let mut request = Request::new(Counter { name: name.to_owned() });
    request.extensions_mut().insert(HashKey::of(name));
    request.set_timeout(LIMIT);
    request
}

async fn define(client: &Client, restart_grace: Duration) -> Result<(), BoxError> {
    let set = ShardSet {
        name: SET.to_owned(),
        service: SET.to_owned(),
        shard_count: SHARDS,
        restart_grace: Some(restart_grace.try_into()?),
        ..Default::default()
    };
    client.shards().define(DefineRequest { set: Some(set), ..Default::default() }).await?;
    Ok(())
}

/// The member processes. Dropping it kills them.
pub(crate) struct Fleet {
    client: Client,
    stub: Stub,
    processes: BTreeMap<&'static str, (Command, Child)>,
}

impl Fleet {
    /// Defines the set, runs `command` for each member, and waits until all have their share.
    pub(crate) async fn start(
        client: Client,
        command: impl Fn(&str) -> Command,
    ) -> Result<Self, BoxError> {
        define(&client, LIMIT).await?;
        let mut processes = BTreeMap::new();
        for id in MEMBERS {
            let mut command = command(id);
            let child = command.stdin(Stdio::piped()).kill_on_drop(true).spawn()?;
            processes.insert(id, (command, child));
        }
        let stub = CounterServiceClient::new(Router::connect(&client, SET).await?);
        let fleet = Self { client, stub, processes };
        fleet.balanced(&MEMBERS).await?;
        Ok(fleet)
    }

    /// Waits until nothing moves and these members have equal shares. Returns each shard's owner.
    async fn balanced(&self, members: &[&str]) -> Result<Vec<String>, BoxError> {
        let (give_up, mut ticks) = (Instant::now() + LIMIT, interval(PACE));
        loop {
            ticks.tick().await;
            let request = DescribeRequest { name: SET.to_owned(), ..Default::default() };
            let DescribeResponse { shards, .. } = self.client.shards().describe(request).await?;
            let share = |id: &str| {
                shards
                    .iter()
                    .filter(|shard| shard.state() == State::Owned && shard.owner == id)
                    .count()
            };
            if members.iter().all(|id| share(id) * members.len() == shards.len()) {
                return Ok(shards.into_iter().map(|shard| shard.owner).collect());
            }
            if Instant::now() > give_up {
                return Err(format!("{members:?} have no equal shares: {shards:?}").into());
            }
        }
    }

    /// Ends a member with the order `leave` or `suspend`, and starts it again. Returns how many
    /// shards the other members have taken over in between.
    pub(crate) async fn restart(&mut self, id: &str, order: &str) -> Result<usize, BoxError> {
        let before = self.balanced(&MEMBERS).await?;
        let (command, child) = self.processes.get_mut(id).expect("it is a member");
        let mut input = child.stdin.take().expect("it is piped");
        input.write_all(format!("{order}\n").as_bytes()).await?;
        let status = timeout(LIMIT, child.wait()).await??;
        if !status.success() {
            return Err(format!("{id} has failed: {status}").into());
        }
        let request = DescribeRequest { name: SET.to_owned(), ..Default::default() };
        let between = self.client.shards().describe(request).await?.shards;
        *child = command.spawn()?;
        self.balanced(&MEMBERS).await?;
        let pairs = before.iter().zip(&between);
        Ok(pairs.filter(|(old, new)| !new.owner.is_empty() && **old != new.owner).count())
    }

    /// Freezes a member in the middle of an increment, until another member has the counter and has
    /// incremented it twice. Returns the error of the frozen call, once the member has joined again.
    pub(crate) async fn freeze(&self, id: &str) -> Result<Status, BoxError> {
        define(&self.client, Duration::ZERO).await?;
        let owners = self.balanced(&MEMBERS).await?;
        let mut names = (0_u32..).map(|n| format!("frozen-{n}"));
        let name = names.find(|name| owners[shard_of(name, SHARDS) as usize] == id);
        let name = name.expect("the names have no end");
        let mut stub = self.stub.clone();
        let mut frozen = request(&name);
        frozen.metadata_mut().insert(FREEZE, 1.into());
        let frozen = tokio::spawn(async move { stub.increment(frozen).await });

        let others: Vec<_> = MEMBERS.into_iter().filter(|other| *other != id).collect();
        self.balanced(&others).await?;
        // A new router, because the other one may not have seen the move yet.
        let mut stub = CounterServiceClient::new(Router::connect(&self.client, SET).await?);
        stub.increment(request(&name)).await?;
        stub.increment(request(&name)).await?;

        let pid = self.processes[id].1.id().expect("it runs");
        kill(Pid::from_raw(pid.cast_signed()), Signal::SIGCONT)?;
        let refusal = frozen.await?.err().ok_or("the frozen member's write was accepted")?;
        self.balanced(&MEMBERS).await?;
        check_stored(&self.client, &name, 2).await?;
        Ok(refusal)
    }

    /// Starts the callers.
    pub(crate) fn load(&self) -> Load {
        let (done, stop) = (Arc::new(AtomicU64::new(0)), CancellationToken::new());
        let call = |caller| call(self.stub.clone(), caller, Arc::clone(&done), stop.clone());
        let callers = (0..CALLERS).map(call).collect();
        Load { client: self.client.clone(), callers, done, stop }
    }
}

/// Names of counters, and how often each was incremented.
type Counts = Vec<(String, u64)>;

/// Increments counters until `stop`, the first failed call or the first wrong value.
async fn call(
    mut stub: Stub,
    caller: usize,
    done: Arc<AtomicU64>,
    stop: CancellationToken,
) -> Result<Counts, BoxError> {
    let mut counts: Counts =
        (0..COUNTERS_PER_CALLER).map(|n| (format!("{caller}-{n}"), 0)).collect();
    let mut ticks = interval(PACE);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    while !stop.is_cancelled() {
        for (name, count) in &mut counts {
            ticks.tick().await;
            let value = stub.increment(request(name)).await?.into_inner().value;
            *count += 1;
            if value != *count {
                return Err(format!("{name} is {value} after {count} increments").into());
            }
            done.fetch_add(1, Relaxed);
        }
    }
    Ok(counts)
}

async fn check_stored(client: &Client, name: &str, count: u64) -> Result<(), BoxError> {
    let stored = client.kv().get(key(shard_of(name, SHARDS), name)).await?;
    let stored = stored.map(|stored| stored.value).unwrap_or_default();
    if stored != count.to_string() {
        return Err(format!("{name} is stored as {stored:?} after {count} increments").into());
    }
    Ok(())
}

/// Running callers. Its methods fail if a call has failed, or an increment was lost or doubled.
pub(crate) struct Load {
    client: Client,
    callers: JoinSet<Result<Counts, BoxError>>,
    done: Arc<AtomicU64>,
    stop: CancellationToken,
}

impl Load {
    /// Waits for so many more increments, and returns their total.
    pub(crate) async fn advance(&mut self, increments: u64) -> Result<u64, BoxError> {
        let (goal, mut ticks) = (self.done.load(Relaxed) + increments, interval(PACE));
        while self.done.load(Relaxed) < goal {
            ticks.tick().await;
            if let Some(ended) = self.callers.try_join_next() {
                ended??;
            }
        }
        Ok(self.done.load(Relaxed))
    }

    /// Stops the callers, compares their counts with the stored values, and returns their total.
    pub(crate) async fn finish(mut self) -> Result<u64, BoxError> {
        self.stop.cancel();
        while let Some(counts) = self.callers.join_next().await {
            for (name, count) in counts?? {
                check_stored(&self.client, &name, count).await?;
            }
        }
        Ok(self.done.load(Relaxed))
    }
}
