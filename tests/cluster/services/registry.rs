//! A balancer over registered instances: it follows them as they start, drain and stop, and keeps
//! the last known ones while the registry is unavailable.

use std::{collections::BTreeSet, future::poll_fn, task::Poll, time::Duration};

use quorate::{
    client::{
        Registry,
        balance::{Balancer, RoundRobin, ServedBy, Static, Weighted, backoff},
    },
    pb::discovery::v1::Health,
    testing::Cluster,
};
use tokio::net::{TcpListener, TcpSocket};
use tokio_stream::wrappers::TcpListenerStream;
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::{Request, transport::Server};
use tonic_health::pb::{HealthCheckRequest, health_client::HealthClient};

use crate::{LIMIT, eventually};

const SERVICE: &str = "echo";

/// Longer than any of these tests.
const TTL: Duration = Duration::from_secs(600);

/// The number of consecutive calls that show which instances are used.
const CALLS: usize = 12;

/// A server that answers health checks until the guard is dropped. Returns its address.
async fn serve() -> (String, DropGuard) {
    serve_on(TcpListener::bind("127.0.0.1:0").await.expect("loopback has ports"))
}

fn serve_on(listener: TcpListener) -> (String, DropGuard) {
    let address = listener.local_addr().expect("it is bound").to_string();
    let stop = CancellationToken::new();
    let stopped = stop.clone().cancelled_owned();
    let (_, health) = tonic_health::server::health_reporter();
    tokio::spawn(
        Server::builder()
            .add_service(health)
            .serve_with_incoming_shutdown(TcpListenerStream::new(listener), stopped),
    );
    (address, stop.drop_guard())
}

/// The instances that served some consecutive calls, or the error of a failed call.
async fn served(balance: &Balancer) -> Result<BTreeSet<String>, tonic::Status> {
    let mut client = HealthClient::new(balance.clone());
    let mut by = BTreeSet::new();
    for _ in 0..CALLS {
        let mut request = Request::new(HealthCheckRequest::default());
        request.set_timeout(LIMIT);
        let answer = client.check(request).await?;
        let served = answer.extensions().get::<ServedBy>().expect("a balancer adds it");
        by.insert(served.id.to_string());
    }
    Ok(by)
}

async fn until_served_by(balance: &Balancer, ids: &[&str]) {
    let expected: BTreeSet<String> = ids.iter().map(|id| (*id).to_owned()).collect();
    let what = format!("calls to be answered by {ids:?}");
    eventually(&what, async || served(balance).await.is_ok_and(|by| by == expected).then_some(()))
        .await;
}

#[tokio::test]
async fn a_balancer_follows_the_registry_and_keeps_the_last_list() {
    let mut cluster = Cluster::start(1).await;
    let discovery = cluster.client().discovery();
    let registry = Registry::new(cluster.client(), SERVICE);
    let balance = Balancer::builder().policy(RoundRobin::new()).resolve(registry);
    let mut instances = Vec::new();
    for id in ["a", "b"] {
        let (address, guard) = serve().await;
        let instance = discovery.register(SERVICE, address).instance_id(id).ttl(TTL);
        instances.push((instance.await.expect("it is registered"), guard));
    }
    until_served_by(&balance, &["a", "b"]).await;

    instances[0].0.drain().await.expect("it is registered");
    until_served_by(&balance, &["b"]).await;
    instances[0].0.resume().await.expect("it is registered");
    until_served_by(&balance, &["a", "b"]).await;

    cluster.kill(1).await;
    let by = served(&balance).await.expect("the instances are still there");
    assert_eq!(by.len(), 2, "what it told last stays in force");

    cluster.restart(1).await;
    cluster.wait_until_ready().await;
    let (address, _guard) = serve().await;
    let third = discovery.register(SERVICE, address).instance_id("c").ttl(TTL);
    let _third = third.await.expect("it is registered");
    until_served_by(&balance, &["a", "b", "c"]).await;
    let (second, _guard) = instances.pop().expect("there are two");
    second.deregister().await.expect("it is registered");
    until_served_by(&balance, &["a", "c"]).await;
}

#[tokio::test]
async fn a_balancer_uses_the_health_of_instances() {
    let cluster = Cluster::start(1).await;
    let discovery = cluster.client().discovery();
    let registry = Registry::new(cluster.client(), SERVICE);
    let balance = Balancer::builder().policy(RoundRobin::new()).resolve(registry);
    let start = async |id| {
        let (address, guard) = serve().await;
        let instance = discovery.register(SERVICE, address).instance_id(id).ttl(TTL);
        (instance.await.expect("it is registered"), guard)
    };
    let [(a, _a), (b, _b), (c, _c)] = [start("a").await, start("b").await, start("c").await];
    until_served_by(&balance, &["a", "b", "c"]).await;
    a.set_health(Health::Warning, "slow").await.expect("it is registered");
    until_served_by(&balance, &["b", "c"]).await;
    // One passing instance must not get the calls of three.
    b.set_health(Health::Warning, "slow").await.expect("it is registered");
    until_served_by(&balance, &["a", "b", "c"]).await;
    c.set_health(Health::Critical, "no database").await.expect("it is registered");
    until_served_by(&balance, &["a", "b"]).await;
    a.maintenance().await.expect("it is registered");
    until_served_by(&balance, &["b"]).await;
    // Draining does not make a critical instance a last resort.
    c.drain().await.expect("it is registered");
    b.maintenance().await.expect("it is registered");
    eventually("calls to fail", async || served(&balance).await.err()).await;
}

#[tokio::test]
async fn zones_and_weights_come_from_the_registry() {
    let cluster = Cluster::start(1).await;
    let discovery = cluster.client().discovery();
    let (address, _guard) = serve().await;
    let heavy = discovery.register(SERVICE, &address).zone("west").weight(7).ttl(TTL);
    let _heavy = heavy.await.expect("it is registered");
    let registry = Registry::new(cluster.client(), SERVICE);
    let balance = Balancer::builder().policy(Weighted::new()).resolve(registry);
    let view = eventually("the instance to be known", async || {
        balance.view().endpoints.into_iter().find(|endpoint| endpoint.address == address)
    });
    let view = view.await;
    assert_eq!((view.zone.as_str(), view.weight), ("west", 7));
}

/// A back-off that outlasts any of these tests.
fn endless() -> backoff::Config {
    backoff::Config { base: TTL, max: TTL, ..Default::default() }
}

#[tokio::test]
async fn an_instance_that_registers_again_is_called_without_its_old_back_off() {
    let cluster = Cluster::start(1).await;
    // The port refuses connections until the socket listens.
    let socket = TcpSocket::new_v4().expect("there are sockets");
    socket.bind(std::net::SocketAddr::from(([127, 0, 0, 1], 0))).expect("loopback has ports");
    let address = socket.local_addr().expect("it is bound").to_string();
    let discovery = cluster.client().discovery();
    let register = || discovery.register(SERVICE, address.clone()).instance_id("a").ttl(TTL);
    let _before = register().await.expect("it is registered");
    let registry = Registry::new(cluster.client(), SERVICE);
    let balance = Balancer::builder().backoff(endless()).expect("it is valid").resolve(registry);
    eventually("the connection to fail", async || {
        balance.view().endpoints.first().and_then(|endpoint| endpoint.error.clone())
    })
    .await;
    let _server = serve_on(socket.listen(16).expect("it is bound"));
    let _again = register().await.expect("it is registered");
    until_served_by(&balance, &["a"]).await;
}

#[tokio::test]
async fn bursts_of_cancelled_calls_do_not_keep_a_tonic_server_from_being_called() {
    let (address, _server) = serve().await;
    let endpoints = Static::parse([&address]).expect("it is an address");
    let balance = Balancer::builder().backoff(endless()).expect("it is valid").resolve(endpoints);
    for _ in 0..5 {
        until_served_by(&balance, &[&address]).await;
        // The calls and their resets arrive together, before the server has accepted any.
        let calls = (0..90).map(|_| {
            let mut client = HealthClient::new(balance.clone());
            Box::pin(async move { client.check(HealthCheckRequest::default()).await })
        });
        let mut calls: Vec<_> = calls.collect();
        for call in &mut calls {
            let _ = poll_fn(|context| Poll::Ready(call.as_mut().poll(context))).await;
        }
        tokio::task::yield_now().await;
    }
    until_served_by(&balance, &[&address]).await;
    let endpoint = &balance.view().endpoints[0];
    assert_eq!((endpoint.failures, endpoint.ejections), (0, 0));
}
