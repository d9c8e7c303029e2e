//! A node that cannot serve sends its clients away, on every listener.
//!
//! `tests/conformance/outages` has the same faults under other projects' clients, and measures them.

mod clients;

use std::{cell::Cell, io::ErrorKind::ConnectionReset};

use futures_util::future::join_all;
use quorate::{
    client::{Client, Range, Watch},
    pb::{
        discovery::v1::{self as discovery, discovery_service_client::DiscoveryServiceClient},
        lab::v1::{Direction, LinkFault, MessageKind},
        lock::v1::{self as lock, lock_service_client::LockServiceClient},
    },
    server::Addresses,
    testing::{Cluster, ClusterBuilder},
};
use quorate_etcd_proto::etcdserverpb::{PutRequest, RangeRequest, kv_client::KvClient};
use tokio::{io::AsyncReadExt as _, net::TcpStream, time::timeout};

use self::clients::{
    Follower, NAME, NO_TIMEOUT, SHORT_TIMEOUT, connect, listeners, publish, resolve, version_in,
};
use crate::{LIMIT, PROGRAM, eventually, kafka::sticky::Broker};

/// The response code of DNS at which resolvers ask their next server.
const SERVFAIL: u8 = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    /// The node's messages in these directions are lost.
    Cut(&'static [Direction]),
    Freeze,
}

fn with_all_listeners() -> ClusterBuilder {
    let builder = Cluster::builder(3).program(PROGRAM).lab().etcd().kafka().xds().flagd().http();
    // The one exception: a watch of etcd's API without `hasleader` stays this much longer.
    builder.flags(["--dns-listen", "127.0.0.1:0", "--etcd-leaderless-timeout", "1s"])
}

fn addresses(cluster: &Cluster, id: u64) -> Addresses {
    Addresses::read(cluster.data_dir(id)).expect("the node has started")
}

fn others(cluster: &Cluster, id: u64) -> Vec<u64> {
    cluster.ids().into_iter().filter(|other| *other != id).collect()
}

/// Loses the messages of these kinds, or all, between a node and its peers.
async fn cut(cluster: &Cluster, id: u64, direction: Direction, kinds: &[MessageKind]) {
    for peer_id in others(cluster, id) {
        let (direction, kinds) =
            (direction.into(), kinds.iter().map(|kind| *kind as i32).collect());
        let fault = LinkFault { peer_id, direction, kinds, drop: 1.0, ..Default::default() };
        cluster.break_link(id, fault, 10 * LIMIT).await.expect("it has a lab");
    }
}

async fn publish_at(cluster: &Cluster, id: u64, version: u8) {
    let client = cluster.client_at(id);
    eventually("a new version", async || publish(&client, version).await.ok()).await;
}

/// Runs `steps` while a client of each listener runs, which begins at the first of these nodes.
async fn under_clients(nodes: &[Addresses], fault: Fault, steps: impl AsyncFnOnce(&[Follower])) {
    let follower = |(row, (protocol, _)): (usize, _)| Follower {
        protocol,
        addresses: nodes.iter().map(|node| listeners(*node)[row].1).collect(),
        timeout: if fault == Fault::Freeze { SHORT_TIMEOUT } else { NO_TIMEOUT },
        seen: Cell::new(None),
    };
    let followers = Vec::from_iter(listeners(nodes[0]).into_iter().enumerate().map(follower));
    tokio::select! {
        _ = join_all(followers.iter().map(Follower::run)) => unreachable!("clients never give up"),
        () = steps(&followers) => {}
    }
}

/// Waits until each client's last version and the position of its node are as expected.
async fn all_see(followers: &[Follower], what: &str, is_expected: impl Fn(u8, usize) -> bool) {
    for follower in followers {
        let has_seen = || follower.seen.get().filter(|(version, at)| is_expected(*version, *at));
        eventually(&format!("{:?} {what}", follower.protocol), async || has_seen()).await;
    }
}

/// `version` is the current one; the next is published during the fault.
async fn clients_leave_and_return(cluster: &mut Cluster, victim: u64, fault: Fault, version: u8) {
    let healthy = others(cluster, victim);
    let nodes = [victim, healthy[0], healthy[1]].map(|id| addresses(cluster, id));
    let case = format!("after {fault:?} at node {victim}");
    under_clients(&nodes, fault, async |followers| {
        // The Rust client learns the other addresses by itself.
        let client = Client::builder().endpoints([cluster.endpoint(victim)]).build();
        let client = client.expect("it is an address");
        let mut watch = client.kv().watch(Watch::key(NAME)).await.expect("the node serves");
        all_see(followers, "to begin", |seen, _| seen >= version).await;
        eventually("the other addresses", async || (client.endpoints().len() == 3).then_some(()))
            .await;
        match fault {
            Fault::Cut(directions) => {
                for direction in directions {
                    cut(cluster, victim, *direction, &[]).await;
                }
            }
            Fault::Freeze => cluster.pause(victim),
        }
        publish_at(cluster, healthy[0], version + 1).await;
        all_see(followers, &format!("to move {case}"), |seen, at| seen > version && at != 0).await;
        let changed = async {
            while watch.next().await.expect("it resumes").expect("it has no end").events.is_empty()
            {
            }
        };
        timeout(LIMIT, changed).await.expect(&case);
        eventually(&case, async || client.kv().set("written", "").await.ok()).await;
    })
    .await;
    for id in healthy {
        let leaders = async || Broker::at(cluster.kafka_address(id)).await.leaders(NAME).await;
        assert!(!eventually("a broker that leads", leaders).await.contains(&victim), "{case}");
    }
    cluster.resume(victim);
    cluster.heal_links().await;
    cluster.wait_until_ready().await;
    under_clients(&nodes, fault, async |followers| {
        all_see(followers, &format!("to return {case}"), |seen, _| seen > version).await;
    })
    .await;
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn on_every_listener_clients_leave_a_leader_or_follower_that_is_cut_half_cut_or_frozen() {
    let faults = [
        Fault::Cut(&[Direction::ToPeer, Direction::FromPeer]),
        Fault::Cut(&[Direction::ToPeer]),
        Fault::Cut(&[Direction::FromPeer]),
        Fault::Freeze,
    ];
    join_all(faults.map(async |fault| {
        let mut cluster = with_all_listeners().flags(["--dns-no-stale"]).start().await;
        publish_at(&cluster, 1, 1).await;
        for (version, hits_leader) in [(1, true), (2, false)] {
            let broker = async |id| Broker::at(cluster.kafka_address(id)).await.brokers().await;
            for id in cluster.ids() {
                eventually("three brokers", async || broker(id).await.filter(|all| all.len() == 3))
                    .await;
            }
            let leader = cluster.wait_for_leader().await;
            let victim = if hits_leader { leader } else { leader % 3 + 1 };
            Box::pin(clients_leave_and_return(&mut cluster, victim, fault, version)).await;
        }
    }))
    .await;
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_node_whose_state_is_behind_sends_clients_away_and_the_others_stop_naming_it() {
    let mut cluster = with_all_listeners().start().await;
    let leader = cluster.wait_for_leader().await;
    let (behind, third) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    publish_at(&cluster, leader, 1).await;
    let is_named = async || {
        Some(Broker::at(cluster.kafka_address(third)).await.brokers().await?.contains(&behind))
    };
    eventually("its registration", async || is_named().await.filter(|named| *named)).await;
    let nodes = [behind, leader].map(|id| addresses(&cluster, id));
    under_clients(&nodes, Fault::Cut(&[]), async |followers| {
        all_see(followers, "to begin", |seen, _| seen >= 1).await;
        cut(&cluster, behind, Direction::FromPeer, &[MessageKind::Append]).await;
        publish_at(&cluster, leader, 2).await;
        all_see(followers, "to move", |seen, at| seen >= 2 && at != 0).await;
    })
    .await;
    assert_eq!(resolve(nodes[0].dns.unwrap()).await, Err(SERVFAIL));
    eventually("its registration to end", async || is_named().await.filter(|named| !named)).await;
    cluster.heal_links().await;
    eventually("a new registration", async || is_named().await.filter(|named| *named)).await;
}

/// A proxy may send each attempt of a holder to that node.
#[tokio::test]
async fn a_node_whose_state_is_behind_renews_locks_and_instances_through_another() {
    let mut cluster = Cluster::builder(3).lab().start().await;
    let leader = cluster.wait_for_leader().await;
    let (client, behind) = (cluster.client_at(leader), leader % 3 + 1);
    let ttl = LIMIT.saturating_mul(4).try_into().ok();
    let (name, service) = ("report".to_owned(), "web".to_owned());
    let request = lock::AcquireRequest { name: name.clone(), ttl, ..Default::default() };
    let fencing_token = client.locks().acquire(request).await.unwrap().fencing_token;
    let address = "10.0.0.1:80".to_owned();
    let request =
        discovery::RegisterRequest { service: service.clone(), address, ttl, ..Default::default() };
    let instance_id = client.discovery().register_instance(request).await.unwrap().instance_id;
    let nodes = discovery::ResolveRequest { service: "quorate".into(), ..Default::default() };
    eventually("the registrations of all nodes", async || {
        let found = cluster.client_at(behind).discovery().resolve(nodes.clone()).await.ok()?;
        (found.instances.len() == 3).then_some(())
    })
    .await;

    cut(&cluster, behind, Direction::FromPeer, &[MessageKind::Append]).await;
    client.kv().set("key", "value").await.unwrap();
    let channel = connect(addresses(&cluster, behind).client).await.unwrap();
    let mut instances = DiscoveryServiceClient::new(channel.clone());
    let mut locks = LockServiceClient::new(channel);
    let instance = discovery::RenewRequest { service, instance_id, ..Default::default() };
    let renewal = lock::RenewRequest { name: name.clone(), fencing_token };
    instances.renew(instance.clone()).await.unwrap();
    locks.renew(renewal.clone()).await.unwrap();

    // After some seconds the node has an outage, and refuses watches.
    let watch = lock::WatchRequest { name: name.clone(), ..Default::default() };
    eventually("an outage", async || locks.clone().watch(watch.clone()).await.err()).await;
    instances.renew(instance).await.unwrap();
    locks.renew(renewal.clone()).await.unwrap();

    // The node's own state still has the holder.
    let release = lock::ReleaseRequest { name, fencing_token, ..Default::default() };
    client.locks().release(release).await.unwrap();
    assert_eq!(locks.renew(renewal).await.unwrap_err().code(), tonic::Code::FailedPrecondition);
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn an_election_closes_no_connection() {
    // Only after three times the maximum is the lack of a leader an outage.
    let timeouts = "election_timeout_min = '1s'\nelection_timeout_max = '8s'";
    let mut cluster = Cluster::builder(3).kafka().settings(timeouts).start().await;
    let leader = cluster.wait_for_leader().await;
    let survivors = others(&cluster, leader).into_iter();
    let mut brokers = join_all(survivors.map(|id| Broker::at(cluster.kafka_address(id)))).await;
    for is_after in [false, true] {
        for broker in &mut brokers {
            assert!(broker.brokers().await.is_some(), "after the election: {is_after}");
        }
        cluster.kill(leader).await;
        cluster.wait_for_leader().await;
    }
}

/// After an orderly end without a response, franz-go fails its records.
#[tokio::test]
async fn kafka_connections_that_have_had_no_response_are_reset_in_an_outage() {
    let mut cluster = Cluster::builder(2).kafka().start().await;
    let address = cluster.kafka_address(1);
    let first_read = async |socket: std::io::Result<TcpStream>| socket?.read_u8().await;
    let earlier = TcpStream::connect(address).await;
    cluster.kill(2).await;
    let earlier = timeout(LIMIT, first_read(earlier)).await.expect("the node ends it");
    let later = first_read(TcpStream::connect(address).await).await;
    assert_eq!([earlier, later].map(|read| read.unwrap_err().kind()), [ConnectionReset; 2]);
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn without_a_quorum_stale_reads_continue_and_connections_end_without_a_line_in_the_log() {
    let mut cluster = with_all_listeners().start().await;
    let (node, client) = (addresses(&cluster, 1), cluster.client_at(1));
    publish_at(&cluster, 1, 1).await;
    eventually("the record", async || resolve(node.dns?).await.ok()).await;
    // A load balancer can choose another node only for a new connection.
    let reconnects = [node.client, node.etcd.unwrap(), node.http.unwrap()].map(async |address| {
        let socket = TcpStream::connect(address).await.unwrap();
        let (_idle, connection) = h2::client::handshake(socket).await.unwrap();
        timeout(LIMIT, connection).await.expect("the node ends it")
    });
    let kill = async {
        cluster.kill(2).await;
        cluster.kill(3).await;
    };
    tokio::join!(join_all(reconnects), kill);
    let is_refused = async || Broker::at(node.kafka.unwrap()).await.brokers().await.is_none();
    eventually("the outage", async || is_refused().await.then_some(())).await;

    let lines = cluster.log(1).lines().count();
    for _ in 0..200 {
        assert!(is_refused().await);
    }
    assert!(cluster.log(1).lines().count() < lines + 20, "{}", cluster.log(1));
    assert_eq!(resolve(node.dns.unwrap()).await, Ok(1));
    let stale = client.kv().range(Range::key(NAME).stale()).await.unwrap();
    assert_eq!(version_in(&stale.kvs[0].value), Some(1));
    let etcd = async || KvClient::new(connect(node.etcd.unwrap()).await.unwrap());
    let range = RangeRequest { key: NAME.into(), serializable: true, ..Default::default() };
    let stale = etcd().await.range(range).await.unwrap().into_inner();
    assert_eq!(version_in(&stale.kvs[0].value), Some(1));
    // Only at this text does etcd's Go client repeat a write at its next endpoint.
    let put = PutRequest { key: NAME.into(), ..Default::default() };
    let refused = etcd().await.put(put).await.unwrap_err();
    assert_eq!(refused.message(), "there is no connection available");
}
