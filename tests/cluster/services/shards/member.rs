//! A member: a gRPC server that has the counters of its shards in memory.
//!
//! It reads the cluster only when it gets a shard. Each increment is stored under the shard's lock
//! before it is acknowledged, so a former owner cannot overwrite a newer value.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use nix::sys::signal::{Signal, raise};
use quorate::{
    client::{Client, Error, Put, Reason},
    shard::{BoxError, Grant, Handler, Member, NotOwner, ShardGuard},
};
use quorate_examples::counter::{
    Count, Counter,
    counter_service_server::{CounterService, CounterServiceServer},
};
use tokio::{
    io::{AsyncBufReadExt as _, BufReader, stdin},
    net::TcpListener,
};
use tokio_util::sync::CancellationToken;
use tonic::{
    Request, Response, Status,
    transport::{Server, server::TcpIncoming},
};

/// With this metadata, the member stops itself at the worst moment: after it has checked that it owns
/// the counter, and before it writes.
pub(crate) const FREEZE: &str = "freeze";

/// The name of the shard set, and of its service.
pub(crate) const SET: &str = "counter";

/// A member that does not renew its session for this long loses its shards.
const TTL: Duration = Duration::from_secs(4);

/// How long a write is retried. An outage of this length also ends the session, so a write with an
/// unknown outcome is followed by a new load of the shard.
const WRITE_LIMIT: Duration = Duration::from_secs(60);

/// The key that stores a counter.
pub(crate) fn key(shard: u32, name: &str) -> String {
    format!("{SET}/{shard}/{name}")
}

/// The values of a shard by their keys. The mutex orders its increments.
type Values = Arc<tokio::sync::Mutex<HashMap<String, u64>>>;

struct Counters {
    client: Client,
    shards: Mutex<HashMap<u32, Values>>,
}

impl Handler for Counters {
    async fn acquire(&self, grant: &Grant) -> Result<(), BoxError> {
        let mut values = HashMap::new();
        for stored in self.client.kv().list(key(grant.shard(), "")).await? {
            let value: u64 = str::from_utf8(&stored.value)?.parse()?;
            values.insert(str::from_utf8(&stored.key)?.to_owned(), value);
        }
        let values = Arc::new(tokio::sync::Mutex::new(values));
        self.shards.lock().expect("no holder panics").insert(grant.shard(), values);
        Ok(())
    }

    /// Everything is stored already, so there is nothing to flush.
    async fn release(&self, grant: &Grant) -> Result<(), BoxError> {
        self.discard(grant.shard()).await;
        Ok(())
    }

    async fn discard(&self, shard: u32) {
        self.shards.lock().expect("no holder panics").remove(&shard);
    }
}

impl Counters {
    async fn increment(self: Arc<Self>, guard: ShardGuard, name: String) -> Result<Count, Error> {
        let values = Arc::clone(&self.shards.lock().expect("no holder panics")[&guard.shard()]);
        let mut values = values.lock().await;
        let key = key(guard.shard(), &name);
        let value = values.get(&key).map_or(1, |value| value + 1);
        let put = Put::new(key.clone(), value.to_string()).require_lock(guard.proof());
        self.client.with_timeout(WRITE_LIMIT).kv().put(put).await?;
        values.insert(key, value);
        Ok(Count { value })
    }
}

struct Service {
    counters: Arc<Counters>,
    member: Member,
}

#[tonic::async_trait]
impl CounterService for Service {
    async fn increment(&self, request: Request<Counter>) -> Result<Response<Count>, Status> {
        let name = request.get_ref().name.clone();
        let guard = self.member.enter(&name).await?;
        if request.metadata().contains_key(FREEZE) {
            raise(Signal::SIGSTOP).expect("the signal exists");
            return Ok(Response::new(Arc::clone(&self.counters).increment(guard, name).await?));
        }
        let not_owner = NotOwner { shard: guard.shard(), token: guard.fencing_token() };
        // In a task, so that a caller that gives up cannot leave the memory behind the stored value.
        let work = tokio::spawn(Arc::clone(&self.counters).increment(guard, name));
        match work.await.expect("it does not panic") {
            // The write had no effect, so the router may repeat the call at the new owner.
            Err(error) if error.reason() == Some(Reason::WrongFencingToken) => {
                Err(not_owner.into())
            }
            count => Ok(Response::new(count?)),
        }
    }
}

/// Serves until a line arrives on standard input. After `leave` it hands its shards to the other
/// members; otherwise they wait for its restart.
pub(crate) async fn run(endpoints: &str, id: &str) -> Result<(), BoxError> {
    let client = Client::builder().endpoints(endpoints.split(',')).build()?;
    let listener = TcpListener::bind(("127.0.0.1", 0)).await?;
    let counters = Arc::new(Counters { client: client.clone(), shards: Mutex::default() });
    let joining = Member::builder(&client, SET, listener.local_addr()?.to_string());
    let member = joining.instance_id(id).ttl(TTL).join(Arc::clone(&counters)).await?;

    let service = CounterServiceServer::new(Service { counters, member: member.clone() });
    let incoming = TcpIncoming::from(listener).with_nodelay(Some(true));
    let stop = CancellationToken::new();
    let server = Server::builder().add_service(service);
    let server =
        tokio::spawn(server.serve_with_incoming_shutdown(incoming, stop.clone().cancelled_owned()));

    let order = BufReader::new(stdin()).lines().next_line().await?;
    match order.as_deref() {
        Some("leave") => member.leave().await?,
        _ => member.suspend().await?,
    }
    // The server stops last and gracefully, so that each call gets a response.
    stop.cancel();
    Ok(server.await??)
}
