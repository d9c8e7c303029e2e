//! Tests of a node that is cut off from its peers: it ends every call that stays open, clients
//! continue elsewhere, and it reports no grant that ended meanwhile.

use futures_util::{StreamExt as _, stream};
use prost_reflect::{DescriptorPool, DynamicMessage, MethodDescriptor};
use serde_json::{Value, json};
use tonic::{Request, Status, transport::Channel};
use tonic_prost::ProstCodec;

use super::*;
use quorate_client::{Append, Reason, Watch};
use quorate_proto::{
    DESCRIPTORS,
    group::v1::Group,
    lock::v1::{AcquireRequest, DescribeRequest, ReleaseRequest},
    shard::v1 as shard,
    status::reason,
};
use quorate_runtime::tcp;

/// How long after the cut everything must have ended: an election timeout, and the node's wait for
/// a leader.
const ENDED_WITHIN: Duration = Duration::from_secs(4);

/// The RPCs of clients that stream or wait.
fn open_ended() -> Vec<MethodDescriptor> {
    let pool = DescriptorPool::decode(DESCRIPTORS).expect("a build encoded them");
    let services = pool.services().filter(|service| service.package_name() != "quorate.raft.v1");
    let methods = services.flat_map(|service| service.methods().collect::<Vec<_>>());
    let waits = |method: &MethodDescriptor| method.input().get_field_by_name("wait").is_some();
    methods.filter(|method| method.is_server_streaming() || waits(method)).collect()
}

/// Requests that keep an RPC open, and the reason with which it must end.
fn cases(method: &MethodDescriptor) -> (Vec<Value>, Reason) {
    let name = method.full_name().trim_start_matches("quorate.");
    let requests = match name {
        "lock.v1.LockService.Acquire" | "election.v1.ElectionService.Campaign" => {
            return (vec![json!({"name": "held"})], Reason::OutcomeUnknown);
        }
        "kv.v1.KvService.Watch" => {
            vec![json!({"key": "aw=="}), json!({"key": "aw==", "startRevision": 1})]
        }
        "kv.v1.KvService.PutStream" => vec![json!({"puts": [{"key": "aw=="}]})],
        "batch.v1.BatchService.Exchange" => {
            let read = json!({"method": "/quorate.kv.v1.KvService/Range", "request": "CgFr"});
            vec![json!({"calls": [read]})]
        }
        "config.v1.ConfigService.Watch"
        | "lock.v1.LockService.Watch"
        | "shard.v1.ShardService.Watch"
        | "election.v1.ElectionService.Observe" => vec![json!({"name": "held"})],
        "discovery.v1.DiscoveryService.Watch" => vec![json!({"service": "web"})],
        "event.v1.EventService.Subscribe" => vec![json!({}), json!({"fromEnd": true})],
        "group.v1.GroupService.Fetch" => {
            vec![json!({"group": "g", "consumer": "c", "wait": "50s"})]
        }
        "session.v1.SessionService.KeepAlive" => vec![json!({"sessionId": 999})],
        "sql.v1.SqlService.Execute" => vec![json!({"sql": "SELECT n FROM t EMIT CHANGES"})],
        "cluster.v1.ClusterService.FollowLog" => vec![json!({"afterIndex": 1})],
        // These end by themselves, with what the state had when they began.
        "event.v1.EventService.Read" | "cluster.v1.ClusterService.SaveSnapshot" => Vec::new(),
        _ => panic!("{name} streams or waits, and needs a case here"),
    };
    (requests, Reason::NoQuorum)
}

async fn channel(id: u64) -> Channel {
    let endpoint = tonic::transport::Endpoint::from_shared(format!("http://{}", endpoint(id)));
    tcp::connect(&endpoint.expect("an address")).await.expect("it is up")
}

/// Makes a plain gRPC call and reads all its responses. Returns their number and the status.
async fn call(channel: Channel, method: MethodDescriptor, request: Value) -> (usize, Status) {
    let request = DynamicMessage::deserialize(method.input(), request).expect("it fits");
    let rest = stream::pending().take(usize::from(method.is_client_streaming()));
    let requests = Request::new(stream::iter([request]).chain(rest));
    let path = format!("/{}/{}", method.parent_service().full_name(), method.name());
    let mut grpc = tonic::client::Grpc::new(channel);
    grpc.ready().await.expect("it is connected");
    let codec = ProstCodec::<DynamicMessage, ()>::default();
    let mut responses = match grpc.streaming(requests, path.parse().expect("a path"), codec).await {
        Ok(responses) => responses.into_inner(),
        Err(status) => return (0, status),
    };
    let mut count = 0;
    loop {
        match responses.message().await {
            Ok(Some(())) => count += 1,
            Ok(None) => return (count, Status::ok("")),
            Err(status) => return (count, status),
        }
    }
}

fn lock(name: &str, owner: &str, seconds: i64) -> AcquireRequest {
    let ttl = Some(prost_types::Duration { seconds, nanos: 0 });
    AcquireRequest { name: name.to_owned(), owner: owner.to_owned(), ttl, ..Default::default() }
}

async fn release(client: &Client, fencing_token: u64) {
    let request = ReleaseRequest { name: "held".to_owned(), fencing_token, ..Default::default() };
    client.locks().release(request).await.expect("it is held");
}

/// A follower or the leader, and a client of the other nodes.
async fn choose(world: &World, leads: bool) -> (u64, Client) {
    let leader = world.leader(&[]).await;
    let at = world.ids().find(|id| (*id == leader) == leads).expect("there are three");
    (at, world.client_of(world.ids().filter(|id| *id != at)))
}

#[test]
fn a_node_without_a_leader_ends_and_refuses_every_rpc_that_stays_open() {
    for leads in [false, true] {
        simulate(Setup::new(41, 3), async move |world: World| {
            let (at, client) = choose(&world, leads).await;
            client.locks().acquire(lock("held", "first", 600)).await.expect("free");
            client.elections().campaign("held", "").await.map(core::mem::forget).expect("free");
            client.groups().create(Group { name: "g".into(), ..Group::default() }).await.unwrap();
            client.sql("CREATE SOURCE t (n INT) FROM STREAM 't'").await.expect("it is new");
            let name = "held".into();
            let service = "web".into();
            let set = Some(shard::ShardSet { name, service, shard_count: 1, ..Default::default() });
            let define = shard::DefineRequest { set, ..Default::default() };
            client.shards().define(define).await.expect("it is new");
            let channel = channel(at).await;
            let mut open = Vec::new();
            for method in open_ended() {
                let (requests, expected) = cases(&method);
                for request in requests {
                    let task = tokio::spawn(call(channel.clone(), method.clone(), request.clone()));
                    open.push((method.clone(), request, expected, task));
                }
            }
            pause(Duration::from_secs(5)).await;
            for (method, _, _, task) in &mut open {
                assert!(!task.is_finished(), "{}: {:?}", method.full_name(), task.await);
            }
            world.isolate(at);
            pause(ENDED_WITHIN).await;
            for (method, request, expected, task) in open {
                let name = format!("{} {request}", method.full_name());
                assert!(task.is_finished(), "{name} is still open");
                let (_, status) = task.await.expect("no panic");
                assert_eq!(reason(&status), Some(expected), "{name}: {status}");
                let began = now();
                let (count, status) = soon(&name, call(channel.clone(), method, request)).await;
                assert_eq!((count, reason(&status)), (0, Some(Reason::NoQuorum)), "{name}");
                assert!(
                    now() - began < Duration::from_millis(500),
                    "{name} was not refused at once"
                );
            }
        });
    }
}

#[test]
fn the_client_continues_elsewhere_and_a_waiter_keeps_its_position() {
    for leads in [false, true] {
        simulate(Setup::new(42, 3), async move |world: World| {
            let (at, others) = choose(&world, leads).await;
            let first = others.locks().acquire(lock("held", "first", 600)).await.expect("free");
            others.groups().create(Group { name: "g".into(), ..Group::default() }).await.unwrap();
            // Everything begins at one node, because the client reaches no other.
            let rest = || world.ids().filter(|id| *id != at);
            rest().for_each(|id| world.cut("client", &name(id)));
            let client = world.client_of([at].into_iter().chain(rest()));
            let mut watch = client.kv().watch(Watch::key("k")).await.expect("it has a leader");
            let watch = tokio::spawn(async move {
                while watch.next().await.expect("it resumes").expect("no end").events.is_empty() {}
                watch.breaks()
            });
            let consumer = client.groups().consumer("g", "c");
            let fetch = tokio::spawn(async move { consumer.fetch().await });
            let locks = client.locks();
            let waiter = tokio::spawn(async move { locks.acquire(lock("held", "w", 600)).await });
            pause(Duration::from_secs(1)).await;
            let locks = client.locks();
            let wait = Duration::from_secs(25);
            let limited = tokio::spawn(async move { locks.lock("held").wait(wait).await });
            pause(Duration::from_secs(1)).await;
            rest().for_each(|id| world.mend("client", &name(id)));
            pause(Duration::from_secs(10)).await;
            let locks = world.client_of(rest()).locks();
            let later = tokio::spawn(async move { locks.acquire(lock("held", "later", 9)).await });
            pause(Duration::from_secs(1)).await;

            world.isolate(at);
            // Longer than a position lasts without renewals, and than one fetch waits.
            pause(Duration::from_secs(30)).await;
            let others = world.client_of(rest());
            others.kv().set("k", "1").await.expect("there is a majority");
            others.events().append(Append::to("s").event("T", "{}")).await.expect("so it is");
            release(&others, first.fencing_token).await;
            assert!(soon("the change", watch).await.unwrap() > 0, "it began elsewhere");
            assert_eq!(soon("the event", fetch).await.unwrap().expect("it resumes").len(), 1);
            soon("the grant", waiter).await.unwrap().expect("it resumes");
            assert!(!later.is_finished(), "it came later");
            let refused = limited.await.unwrap().expect_err("the lock was held");
            assert_eq!(refused.reason(), Some(Reason::LockHeld), "a retry waits only for the rest");
        });
    }
}

#[test]
fn a_grant_that_ended_before_its_node_applied_it_is_not_reported() {
    for (ttl, broken, has_ended) in [("1s", false, true), ("60s", true, true), ("2s", false, false)]
    {
        simulate(Setup::new(43, 3), async move |world: World| {
            let (at, others) = choose(&world, false).await;
            let first = others.locks().acquire(lock("held", "first", 600)).await.expect("free");
            let acquire = open_ended().into_iter().find(|method| method.name() == "Acquire");
            let request = json!({"name": "held", "ttl": ttl});
            let waiter = tokio::spawn(call(channel(at).await, acquire.expect("it waits"), request));
            pause(Duration::from_millis(500)).await;
            // Too short for an outage.
            let rest = || world.ids().filter(|id| *id != at);
            rest().for_each(|id| turmoil::hold(name(at), name(id)));
            release(&others, first.fencing_token).await;
            if broken {
                let name = "held".to_owned();
                let reason = "a test".to_owned();
                let request =
                    quorate_proto::lock::v1::BreakRequest { name, reason, ..Default::default() };
                others.locks().break_lock(request).await.expect("it is held");
            }
            pause(Duration::from_millis(1_500)).await;
            rest().for_each(|id| turmoil::release(name(at), name(id)));
            let (grants, status) = soon("the response", waiter).await.expect("no panic");
            let expected = if has_ended { (0, Some(Reason::GrantEnded)) } else { (1, None) };
            assert_eq!((grants, reason(&status)), expected, "{ttl}: {status}");
            // A grant that is reported has its TTL from then on.
            pause(Duration::from_millis(1_500)).await;
            let describe = DescribeRequest { name: "held".to_owned(), ..Default::default() };
            let lock = others.locks().describe(describe).await.expect("read").lock;
            assert_eq!(lock.and_then(|lock| lock.holder).is_none(), has_ended, "{ttl}");
        });
    }
}
