//! The Rust member and router in one process, with counters that are written only at a release.
//!
//! So a count survives a move only if the old owner flushes after its last call, and the next one
//! loads after that.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use axum::{
    extract::{Request, State},
    response::{IntoResponse as _, Response},
};
use http::uri::PathAndQuery;
use quorate::{
    client::{Client, Put, Reason},
    pb::{
        Codec,
        discovery::v1::DeregisterRequest,
        session::v1::CloseSessionRequest,
        shard::v1::{DefineRequest, DeleteRequest, PinRequest},
    },
    shard::{BoxError, Error, Grant, Handler, HashKey, Member, Router, ShardSet, shard_of},
    testing::Cluster,
};
use tokio::{net::TcpListener, sync::oneshot, task::JoinHandle, time::timeout};
use tonic::{
    Code, Status,
    service::Routes,
    transport::{Server, server::TcpIncoming},
};

use crate::{LIMIT, cli::Cli, eventually};

const SET: &str = "counters";
const SHARDS: u32 = 6;

/// One counter for each shard.
struct Counters {
    client: Client,
    counts: Mutex<BTreeMap<u32, u64>>,
    refusals: AtomicU64,
    discards: AtomicU64,
    is_broken: AtomicBool,
}

impl Counters {
    fn counts(&self) -> MutexGuard<'_, BTreeMap<u32, u64>> {
        self.counts.lock().expect("no thread panics")
    }
}

impl Handler for Counters {
    async fn acquire(&self, grant: &Grant) -> Result<(), BoxError> {
        let stored = self.client.kv().get(format!("count/{}", grant.shard())).await?;
        let count: u64 = match stored {
            Some(stored) => String::from_utf8_lossy(&stored.value).parse()?,
            None => 0,
        };
        self.counts().insert(grant.shard(), count);
        Ok(())
    }

    async fn release(&self, grant: &Grant) -> Result<(), BoxError> {
        if self.is_broken.load(Relaxed) {
            return Err("the disk is full".into());
        }
        let count = self.counts()[&grant.shard()];
        let put = Put::new(format!("count/{}", grant.shard()), count.to_string());
        self.client.kv().put(put.require_lock(grant.proof())).await?;
        self.counts().remove(&grant.shard());
        Ok(())
    }

    async fn discard(&self, shard: u32) {
        if self.counts().remove(&shard).is_some() {
            self.discards.fetch_add(1, Relaxed);
        }
    }
}

async fn serve(
    State((member, counters)): State<(Member, Arc<Counters>)>,
    request: Request,
) -> Response {
    let method = tower::service_fn(move |request: tonic::Request<String>| {
        let (member, counters) = (member.clone(), Arc::clone(&counters));
        async move {
            let entered = member.enter(request.into_inner()).await;
            counters.refusals.fetch_add(u64::from(entered.is_err()), Relaxed);
            let guard = entered?;
            tokio::task::yield_now().await;
            let mut counts = counters.counts();
            let count = counts.get_mut(&guard.shard()).expect("it was acquired");
            *count += 1;
            Ok::<_, Status>(tonic::Response::new(*count))
        }
    });
    let mut grpc = tonic::server::Grpc::new(Codec::<u64, String>::default());
    grpc.unary(method, request).await.into_response()
}

/// A member with its gRPC server.
struct Instance {
    member: Member,
    counters: Arc<Counters>,
    stop: oneshot::Sender<()>,
    server: JoinHandle<Result<(), tonic::transport::Error>>,
}

impl Instance {
    async fn start(client: &Client, id: &str) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
        let address = listener.local_addr().expect("it is bound").to_string();
        let counters = Arc::new(Counters {
            client: client.clone(),
            counts: Mutex::default(),
            refusals: AtomicU64::new(0),
            discards: AtomicU64::new(0),
            is_broken: AtomicBool::new(false),
        });
        let builder = Member::builder(client, SET, address).define("counter", SHARDS);
        let joined = builder.instance_id(id).ttl(LIMIT).join(Arc::clone(&counters)).await;
        let member = joined.expect("it joins");
        let state = (member.clone(), Arc::clone(&counters));
        let routes: axum::Router = axum::Router::new().fallback(serve).with_state(state);
        let incoming = TcpIncoming::from(listener).with_nodelay(Some(true));
        let (stop, stopped) = oneshot::channel::<()>();
        let server = Server::builder().add_routes(Routes::from(routes));
        let server = server.serve_with_incoming_shutdown(incoming, async {
            let _ = stopped.await;
        });
        Self { member, counters, stop, server: tokio::spawn(server) }
    }

    /// Waits until it has this many shards.
    async fn owns(&self, count: usize) -> Vec<u32> {
        let shards = async || Some(self.member.shards()).filter(|shards| shards.len() == count);
        eventually(&format!("{count} shards at {}", self.member.instance_id()), shards).await
    }

    async fn shut_down(self) {
        drop(self.stop);
        let ended = timeout(LIMIT, self.server).await.expect("its calls end");
        ended.expect("it does not panic").expect("it has served");
    }
}

/// Creates the set, or changes these of its settings.
async fn define(client: &Client, hand_over_timeout: Duration) {
    let set = ShardSet {
        name: SET.to_owned(),
        service: "counter".to_owned(),
        shard_count: SHARDS,
        hand_over_timeout: hand_over_timeout.try_into().ok(),
        restart_grace: (LIMIT * 10).try_into().ok(),
        ..ShardSet::default()
    };
    let request = DefineRequest { set: Some(set), ..Default::default() };
    client.shards().define(request).await.expect("it is valid");
}

fn key_of(shard: u32) -> String {
    let mut keys = (0_u32..).map(|number| format!("key-{number}"));
    keys.find(|key| shard_of(key, SHARDS) == shard).expect("each shard has keys")
}

async fn call(router: Router, request: tonic::Request<String>) -> Result<u64, Status> {
    let mut grpc = tonic::client::Grpc::new(router);
    grpc.ready().await?;
    let path = PathAndQuery::from_static("/test.Counter/Add");
    Ok(grpc.unary(request, path, Codec::<String, u64>::default()).await?.into_inner())
}

/// Increments the counter of a shard, and returns its value.
async fn add(router: Router, shard: u32, limit: Duration) -> Result<u64, Status> {
    let mut request = tonic::Request::new(key_of(shard));
    request.extensions_mut().insert(HashKey::of(key_of(shard)));
    request.set_timeout(limit);
    call(router, request).await
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn members_restart_in_turn_under_load_without_a_failed_call_or_a_lost_increment() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client();
    let mut fleet = Vec::new();
    for id in ["a", "b", "c"] {
        fleet.push(Instance::start(&client, id).await);
    }
    let router = Router::connect(&client, SET).await.unwrap();
    let is_done = Arc::new(AtomicBool::new(false));
    let callers = Vec::from_iter((0..SHARDS).map(|shard| {
        let (router, is_done) = (router.clone(), Arc::clone(&is_done));
        tokio::spawn(async move {
            for expected in 1_u64.. {
                let is_last = is_done.load(Relaxed);
                assert_eq!(add(router.clone(), shard, LIMIT).await.unwrap(), expected);
                if is_last {
                    break;
                }
            }
        })
    }));
    // The last one is suspended, so that its calls wait for it.
    for id in ["a", "b", "c"] {
        let old = fleet.remove(0);
        old.owns(2).await;
        let ended = if id == "c" { old.member.suspend().await } else { old.member.leave().await };
        ended.unwrap();
        assert_eq!(old.counters.discards.load(Relaxed), 0);
        old.shut_down().await;
        let new = Instance::start(&client, id).await;
        new.owns(2).await;
        fleet.push(new);
    }
    is_done.store(true, Relaxed);
    for caller in callers {
        caller.await.unwrap();
    }
}

#[tokio::test]
async fn the_router_waits_for_an_owner_follows_a_refusal_and_outlasts_the_cluster() {
    let mut cluster = Cluster::start(1).await;
    let client = cluster.client();
    let unknown = Router::connect(&client, SET).await.unwrap_err();
    assert_eq!(unknown.reason(), Some(Reason::ShardSetNotFound));
    define(&client, LIMIT).await;
    let router = Router::connect(&client, SET).await.unwrap();
    let keyless = call(router.clone(), tonic::Request::new(String::new())).await.unwrap_err();
    assert_eq!(keyless.code(), Code::InvalidArgument);
    let late = add(router.clone(), 0, Duration::from_millis(20)).await.unwrap_err();
    assert_eq!(late.code(), Code::DeadlineExceeded);
    assert!(late.message().ends_with("it has no owner"), "{late}");
    let waiting = tokio::spawn(add(router.clone(), 0, LIMIT));
    let a = Instance::start(&client, "a").await;
    assert_eq!(waiting.await.unwrap().unwrap(), 1);

    cluster.kill(1).await;
    assert_eq!(add(router.clone(), 0, LIMIT).await.unwrap(), 2);
    cluster.restart(1).await;
    cluster.wait_until_ready().await;

    // A running call keeps the shard at its owner, which refuses new calls.
    let pin = |id: &str| PinRequest {
        name: SET.to_owned(),
        instance_id: id.to_owned(),
        ..Default::default()
    };
    eventually("the node", async || client.shards().pin(pin("a")).await.ok()).await;
    let guard = a.member.enter(key_of(0)).await.unwrap();
    let b = Instance::start(&client, "b").await;
    client.shards().pin(pin("b")).await.unwrap();
    eventually("the release", async || a.member.enter(key_of(0)).await.err()).await;
    let refused = tokio::spawn(add(router.clone(), 0, LIMIT));
    eventually("refusals", async || (a.counters.refusals.load(Relaxed) > 1).then_some(())).await;
    assert!(!b.member.shards().contains(&0));
    drop(guard);
    assert_eq!(refused.await.unwrap().unwrap(), 3);
    assert_eq!(b.counters.counts()[&0], 3);

    let cli = Cli::at(cluster.endpoint(1));
    let located = cli.ok(&["shards", "locate", SET, &key_of(0), "-o", "jsonl"]).await;
    assert!(located.contains(r#""owner":"b""#), "{located}");
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_member_joins_again_after_a_loss_but_not_in_place_of_its_successor() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client();
    define(&client, LIMIT).await;
    let a = Instance::start(&client, "a").await;
    a.owns(6).await;
    let session = || a.member.assignment().member("a").map_or(0, |member| member.session_id);

    // The instance is registered again with the same session.
    let request = DeregisterRequest {
        service: "counter".to_owned(),
        instance_id: "a".to_owned(),
        ..Default::default()
    };
    for _ in 0..2 {
        let deregister = async || client.discovery().deregister(request.clone()).await.ok();
        eventually("the instance", deregister).await;
    }

    let (old, proof) = (session(), a.member.enter(key_of(0)).await.unwrap().proof());
    let close = CloseSessionRequest { session_id: old, ..Default::default() };
    client.sessions().close(close).await.unwrap();
    eventually("a new session", async || (session() > old).then_some(())).await;
    a.owns(6).await;
    assert_eq!(a.counters.discards.load(Relaxed), 6);
    let token = a.member.enter(key_of(0)).await.unwrap().fencing_token();
    assert!(token.value() > proof.fencing_token);
    let fenced = client.kv().put(Put::new("count/0", "9").require_lock(proof)).await;
    assert_eq!(fenced.unwrap_err().reason(), Some(Reason::WrongFencingToken));

    let router = Router::connect(&client, SET).await.unwrap();
    assert_eq!(add(router.clone(), 0, LIMIT).await.unwrap(), 1);
    let successor = Instance::start(&client, "a").await;
    let ended = timeout(LIMIT, a.member.ended()).await.unwrap();
    let reason = if let Err(Error::Cluster(error)) = &ended { error.reason() } else { None };
    assert_eq!(reason, Some(Reason::InstanceReplaced), "{ended:?}");
    assert_eq!(add(router, 0, LIMIT).await.unwrap(), 2, "the first process has flushed");

    successor.owns(6).await;
    define(&client, Duration::from_secs(1)).await;
    eventually("the new limit", async || {
        (successor.member.assignment().set()?.hand_over_timeout?.seconds == 1).then_some(())
    })
    .await;
    successor.counters.is_broken.store(true, Relaxed);
    let left = successor.member.leave().await;
    assert!(matches!(left, Err(Error::NotFlushed(6))), "{left:?}");
}

/// Its `acquire` panics while the flag is set.
struct Panicking(AtomicBool);

impl Handler for Panicking {
    async fn acquire(&self, _: &Grant) -> Result<(), BoxError> {
        assert!(!self.0.load(Relaxed), "planted");
        Ok(())
    }

    async fn release(&self, _: &Grant) -> Result<(), BoxError> {
        Ok(())
    }

    async fn discard(&self, _: u32) {}
}

#[tokio::test]
async fn a_member_whose_loads_panic_is_shown_with_its_error_and_its_shard_returns() {
    let cluster = Cluster::start(1).await;
    let (client, cli) = (cluster.client(), Cli::at(cluster.endpoint(1)));
    let load_backoff = Duration::from_secs(3_600).try_into().ok();
    let set = ShardSet {
        service: "counter".into(),
        shard_count: SHARDS,
        load_backoff,
        ..Default::default()
    };
    let join = async |panics: bool| {
        let builder = Member::builder(&client, SET, "127.0.0.1:1").define_with(set.clone());
        let handler = Arc::new(Panicking(AtomicBool::new(panics)));
        builder.instance_id("b").ttl(LIMIT).join(handler).await.expect("it joins")
    };
    let bad = join(true).await;
    let router = Router::connect(&client, SET).await.unwrap();
    eventually("the error at the router", async || {
        let late = add(router.clone(), 0, Duration::from_millis(20)).await.unwrap_err();
        late.message().ends_with("cannot load it: panicked: planted").then_some(())
    })
    .await;
    let waiting = tokio::spawn(add(router.clone(), 0, LIMIT));
    let a = Instance::start(&client, "a").await;
    assert_eq!(waiting.await.unwrap().unwrap(), 1);
    a.owns(6).await;
    eventually("the exclusion", async || bad.assignment().member("b")?.excluded_until).await;
    let described = cli.ok(&["shards", "describe", SET]).await;
    assert!(described.contains("excluded") && described.contains("planted"), "{described}");
    let listed = async || cli.ok(&["shards", "list"]).await.contains("planted").then_some(());
    eventually("the list", listed).await;

    bad.leave().await.expect("it has nothing to flush");
    let _mended = join(false).await;
    a.owns(3).await;
}

#[tokio::test]
async fn a_member_and_a_router_report_why_they_do_not_work() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client();
    let handler = Arc::new(Panicking(AtomicBool::new(true)));
    let builder = Member::builder(&client, SET, "127.0.0.1:1").define("counter", 1);
    let member = builder.join(Arc::clone(&handler)).await.expect("it joins");
    let router = Router::connect(&client, SET).await.expect("the set exists");

    let error = eventually("the panic", async || member.error()).await;
    assert_eq!(error.to_string(), "`acquire` of shard 0 failed: panicked: planted");
    handler.0.store(false, Relaxed);
    eventually("the recovery", async || member.error().is_none().then_some(())).await;
    assert!(router.error().is_none());

    member.leave().await.expect("it leaves");
    let request = DeleteRequest { name: SET.into(), ..Default::default() };
    client.shards().delete(request).await.expect("deleted");
    eventually("the router's error", async || router.error()).await;
}
