//! The ready-made channel and server with a registry.

mod greeters;

use std::{cell::Cell, time::Duration};

use futures_util::future::join_all;
use quorate::testing::Cluster;
use quorate_client::Client;
use quorate_examples::greeter::{GreetRequest, greeter_service_client::GreeterServiceClient};
use quorate_health::{Health, Options, Outcome, Thresholds};
use quorate_proto::{
    config::v1::{Format, PublishRequest},
    discovery::v1::{self, Probe, ResolveRequest},
};
use quorate_service::{Channel, Error, Routes, Server, ServerLayer};
use tokio::net::TcpListener;

use crate::eventually;

/// The health of each instance of a service.
async fn registered(client: &Client, service: &str) -> Vec<v1::Health> {
    let request = ResolveRequest { service: service.into(), ..Default::default() };
    let found = client.discovery().resolve_all(request).await.expect("the node answers");
    found.instances.iter().map(v1::Instance::health).collect()
}

async fn becomes(client: &Client, service: &str, expected: &[v1::Health]) {
    let what = format!("{service} to be {expected:?}");
    eventually(&what, async || (registered(client, service).await == expected).then_some(())).await;
}

async fn serve(layer: ServerLayer) -> Server {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("loopback has ports");
    Server::start(listener, layer, Routes::default()).expect("it is bound")
}

#[tokio::test]
async fn no_call_of_a_service_fails_while_it_is_reconfigured_and_its_instances_are_replaced() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client();
    let start = async |service| greeters::start(&client, service).await.expect("it starts");
    let old = [start("greeter").await, start("gateway").await];
    let gateways = GreeterServiceClient::new(Channel::discover(&client, "gateway"));
    let greet = async || {
        let answer = gateways.clone().greet(GreetRequest { name: " Ada ".into() }).await;
        answer.expect("no call fails").into_inner().greeting
    };
    assert_eq!(greet().await, "Hello, Ada");
    let is_done = Cell::new(false);
    let callers = join_all((0..4).map(async |_| {
        let mut ticks = tokio::time::interval(Duration::from_millis(10));
        while !is_done.get() {
            ticks.tick().await;
            greet().await;
        }
    }));
    let deployment = async {
        let new = [start("greeter").await, start("gateway").await];
        for drained in join_all(old.iter().map(Server::drain)).await {
            assert_eq!(drained.expect("it deregisters").ended, 0);
        }
        assert_eq!(registered(&client, "greeter").await, [v1::Health::Passing]);
        let (name, content) = ("greeter".into(), r#"{"greeting": "Hi"}"#.into());
        let document =
            PublishRequest { name, content, format: Format::Json.into(), ..Default::default() };
        client.configs().publish(document).await.expect("it is valid");
        eventually("the new greeting", async || (greet().await == "Hi, Ada").then_some(())).await;
        is_done.set(true);
        new
    };
    let _running = tokio::join!(callers, deployment);
}

#[tokio::test]
async fn a_registration_follows_the_health_and_the_drain_of_its_server() {
    let cluster = Cluster::start(1).await;
    let (client, health) = (cluster.client(), Health::new());
    let thresholds = Thresholds { failures: 1, successes: 1 };
    let options = Options { thresholds, ..Options::default() };
    let mut database = health.reporter("database", options).expect("it is new");
    let server =
        serve(ServerLayer::builder().drain_delay(Duration::MAX).build("greeter", &health).unwrap())
            .await;
    let starts = async {
        assert_eq!(registered(&client, "web").await, [], "it is not ready");
        database.report(Outcome::passing());
    };
    tokio::join!(server.register(&client, "web"), starts).0.expect("it registers");
    assert_eq!(registered(&client, "web").await, [v1::Health::Passing]);
    database.report(Outcome::failing("down"));
    becomes(&client, "web", &[v1::Health::Critical]).await;
    database.report(Outcome::passing());
    becomes(&client, "web", &[v1::Health::Passing]).await;
    tokio::select! {
        _ = server.drain() => panic!("its delay is endless"),
        () = becomes(&client, "web", &[v1::Health::Draining]) => {}
    }
    assert!(matches!(server.register(&client, "other").await, Err(Error::Draining)));
}

#[tokio::test]
async fn a_server_whose_registration_is_lost_is_not_ready() {
    let cluster = Cluster::start(1).await;
    let (client, health) = (cluster.client(), Health::new());
    let server = serve(
        ServerLayer::builder().drain_delay(Duration::ZERO).build("greeter", &health).unwrap(),
    )
    .await;
    let session = client.sessions().start().ttl(Duration::from_secs(3)).await.expect("it opens");
    let request = client.discovery().register("web", server.address().to_string());
    server.layer().register(request.session(session.id())).await.expect("it registers");
    session.close().await.expect("it closes");
    let is_ready = || health.report(quorate_health::Probe::Readiness).ok;
    eventually("readiness to fail", async || (!is_ready()).then_some(())).await;
    server.drain().await.expect("nothing is left to remove");
}

#[tokio::test]
async fn a_registration_with_a_probe_returns_once_the_instance_gets_calls() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client();
    let server = serve(ServerLayer::new("greeter", &Health::new())).await;
    let register = |name, probed| {
        let probe = Probe::grpc(probed).every(Duration::from_millis(100));
        client.discovery().register(name, server.address().to_string()).probe(probe)
    };
    let _web = register("web", "").ready_timeout(Duration::MAX).await.expect("the probe passes");
    assert_eq!(registered(&client, "web").await, [v1::Health::Passing]);

    let late = register("late", "unknown").ready_timeout(Duration::from_millis(200)).await;
    assert!(late.expect_err("the probe fails").message().contains("still critical"));
    becomes(&client, "late", &[]).await;
    let _early =
        register("early", "unknown").ready_timeout(Duration::ZERO).await.expect("it does not wait");
    assert_eq!(registered(&client, "early").await, [v1::Health::Critical]);
}
