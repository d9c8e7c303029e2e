//! Consistent hashing with one owner for each key: if a member leaves, only its keys move.
//!
//! A key hashes to one of 12 shards, and the cluster assigns the shards to the members. Each member
//! has the counters of its shards in memory, and stores each change under the shard's lock.

use std::{collections::HashMap, sync::Arc, time::Duration};

use quorate_client::{Client, Put};
use quorate_examples::counter::{
    Count, Counter,
    counter_service_client::CounterServiceClient,
    counter_service_server::{CounterService, CounterServiceServer},
};
use quorate_harness::Cluster;
use quorate_shard::{BoxError, Grant, Handler, HashKey, Member, Router, shard_of};
use tokio::{sync::Mutex, time::sleep};
use tonic::{
    Request, Response, Status,
    transport::{Server, server::TcpIncoming},
};

const SHARDS: u32 = 12;

struct Counters {
    client: Client,
    shards: [Mutex<HashMap<String, u64>>; SHARDS as usize],
}

impl Handler for Counters {
    async fn acquire(&self, grant: &Grant) -> Result<(), BoxError> {
        let mut values = HashMap::new();
        for stored in self.client.kv().list(format!("counters/{}/", grant.shard())).await? {
            let key = String::from_utf8(stored.key.into())?;
            values.insert(key, str::from_utf8(&stored.value)?.parse()?);
        }
        *self.shards[grant.shard() as usize].lock().await = values;
        Ok(())
    }

    async fn release(&self, grant: &Grant) -> Result<(), BoxError> {
        self.discard(grant.shard()).await;
        Ok(())
    }

    async fn discard(&self, shard: u32) {
        self.shards[shard as usize].lock().await.clear();
    }
}

struct Service {
    counters: Arc<Counters>,
    member: Member,
}

#[tonic::async_trait]
impl CounterService for Service {
    async fn increment(&self, request: Request<Counter>) -> Result<Response<Count>, Status> {
        let name = request.into_inner().name;
        let guard = self.member.enter(&name).await?;
        let key = format!("counters/{}/{name}", guard.shard());
        let mut values = self.counters.shards[guard.shard() as usize].lock().await;
        let value = values.entry(key.clone()).or_default();
        // A write that fails may still take effect, so a failed increment counts too.
        *value += 1;
        // The cluster refuses this write if the shard has another owner by now.
        let put = Put::new(key, value.to_string()).require_lock(guard.proof());
        self.counters.client.kv().put(put).await?;
        Ok(Response::new(Count { value: *value }))
    }
}

async fn start(client: &Client, id: &str) -> Result<Member, BoxError> {
    let incoming = TcpIncoming::bind("127.0.0.1:0".parse()?)?.with_nodelay(Some(true));
    let counters = Arc::new(Counters { client: client.clone(), shards: Default::default() });
    let builder = Member::builder(client, "counters", incoming.local_addr()?.to_string());
    let member = builder.define("counters", SHARDS).instance_id(id).join(counters.clone()).await?;
    let service = CounterServiceServer::new(Service { counters, member: member.clone() });
    tokio::spawn(Server::builder().serve_with_incoming(service, incoming));
    Ok(member)
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let mut cluster = Cluster::start(1).await;
    let client = cluster.client();
    let mut members = Vec::new();
    for id in ["anna", "bert", "cleo", "dora"] {
        members.push(start(&client, id).await?);
    }
    let keys = Vec::from_iter((0..100).map(|number| format!("user-{number}")));
    let mut counters = CounterServiceClient::new(Router::connect(&client, "counters").await?);
    let mut increment_all = async |expected| {
        for key in &keys {
            let mut request = Request::new(Counter { name: key.clone() });
            request.extensions_mut().insert(HashKey::of(key));
            assert_eq!(counters.increment(request).await?.get_ref().value, expected);
        }
        println!("  each of {} counters goes to {expected}", keys.len());
        Ok::<_, Status>(())
    };

    let before = owners(&members).await;
    increment_all(1).await?;
    members.pop().expect("dora is the last").leave().await?;
    println!("dora leaves");
    let after = owners(&members).await;
    increment_all(2).await?;

    let shards = keys.iter().map(|key| shard_of(key, SHARDS));
    let moved = Vec::from_iter(shards.filter(|shard| before[shard] != after[shard]));
    assert!(moved.iter().all(|shard| before[shard] == "dora"));
    let naive = keys.iter().filter(|key| shard_of(key, SHARDS) % 4 != shard_of(key, SHARDS) % 3);
    println!("only her {} keys moved; `hash % members` would move {}", moved.len(), naive.count());

    for member in members {
        member.leave().await?;
    }
    cluster.stop_all().await;
    Ok(())
}

/// Waits until the members have equal shares, and returns the owner of each shard.
async fn owners(members: &[Member]) -> HashMap<u32, String> {
    let share = SHARDS as usize / members.len();
    while members.iter().any(|member| member.shards().len() != share) {
        sleep(Duration::from_millis(20)).await;
    }
    println!("{} members own {share} shards each", members.len());
    let mut owners = HashMap::new();
    for member in members {
        owners
            .extend(member.shards().into_iter().map(|shard| (shard, member.instance_id().into())));
    }
    owners
}
