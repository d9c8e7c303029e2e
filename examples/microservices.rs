//! Discovery, four ways to balance calls, and a circuit breaker with a fallback.
//!
//! Three tonic servers register as `greeter`. The balancer is a tower service that follows the
//! registry, so it fits under tower layers and under any client that tonic has generated.

use std::{collections::BTreeMap, error::Error, time::Duration};

use futures_util::{StreamExt as _, stream};
use quorate_balance::{Balancer, LeastRequests, Policy, Random, RoundRobin, Weighted};
use quorate_client::{Client, Registry};
use quorate_examples::greeter::{
    GreetRequest, GreetResponse,
    greeter_service_client::GreeterServiceClient,
    greeter_service_server::{GreeterService, GreeterServiceServer},
};
use quorate_harness::Cluster;
use quorate_service::{Channel, resilience::breaker::State};
use tokio::{sync::watch, time::sleep};
use tonic::{
    Request, Response, Status,
    transport::{Server, server::TcpIncoming},
};

type Result<T, E = Box<dyn Error>> = std::result::Result<T, E>;

struct Greeter {
    name: &'static str,
    delay: Duration,
    outage: watch::Receiver<bool>,
}

#[tonic::async_trait]
impl GreeterService for Greeter {
    async fn greet(&self, _: Request<GreetRequest>) -> Result<Response<GreetResponse>, Status> {
        if *self.outage.borrow() {
            return Err(Status::unavailable("the database is down"));
        }
        sleep(self.delay).await;
        Ok(Response::new(GreetResponse { greeting: self.name.into() }))
    }
}

#[tokio::main]
async fn main() -> Result<()> {
    let mut cluster = Cluster::start(1).await;
    let client = cluster.client();
    let outage = watch::Sender::new(false);
    let mut registrations = Vec::new();
    for (name, weight, millis) in [("large", 4, 5), ("slow", 1, 200), ("small", 1, 5)] {
        let incoming = TcpIncoming::bind("127.0.0.1:0".parse()?)?.with_nodelay(Some(true));
        let address = incoming.local_addr()?.to_string();
        let delay = Duration::from_millis(millis);
        let greeter =
            GreeterServiceServer::new(Greeter { name, delay, outage: outage.subscribe() });
        tokio::spawn(Server::builder().serve_with_incoming(greeter, incoming));
        // The registration renews itself. If this process dies, it expires.
        registrations.push(client.discovery().register("greeter", address).weight(weight).await?);
    }

    println!("120 calls to three instances; \"large\" has four times the weight");
    let counts = spread(&client, "round robin", RoundRobin::default()).await?;
    assert_eq!(counts["slow"], 40);
    let counts = spread(&client, "least connections", LeastRequests).await?;
    assert!(counts["slow"] < 40);
    let counts = spread(&client, "random", Random).await?;
    assert_eq!(counts.len(), 3);
    let counts = spread(&client, "weighted", Weighted::default()).await?;
    assert!(counts["large"].abs_diff(80) <= 3);
    survive(&client, &outage).await;

    for registration in registrations {
        registration.deregister().await?;
    }
    cluster.stop_all().await;
    Ok(())
}

/// Counts the calls that each instance gets under a policy.
async fn spread(client: &Client, name: &str, policy: impl Policy) -> Result<BTreeMap<String, u32>> {
    let instances = Registry::new(client.clone(), "greeter");
    let balancer = Balancer::builder().policy(policy).resolve(instances);
    let greeter = GreeterServiceClient::new(balancer.clone());
    // Only for a fair count: calls would begin with the first connection.
    while balancer.view().endpoints.iter().filter(|found| found.state == "READY").count() < 3 {
        sleep(Duration::from_millis(10)).await;
    }
    let greet = async |_| greeter.clone().greet(GreetRequest::default()).await;
    let mut responses = stream::iter(0..120).map(greet).buffer_unordered(12);
    let mut counts = BTreeMap::new();
    while let Some(response) = responses.next().await {
        *counts.entry(response?.into_inner().greeting).or_default() += 1;
    }
    println!("  {name:<18} {counts:?}");
    Ok(counts)
}

/// The breaker spares a failing service, and the fallback spares its callers.
async fn survive(client: &Client, outage: &watch::Sender<bool>) {
    let channel = Channel::discover(client, "greeter");
    let breaker = channel.circuit_breaker().clone();
    let mut greeter = GreeterServiceClient::new(channel);
    let mut greet = async || {
        let response = greeter.greet(GreetRequest::default()).await;
        response.map_or("cached".to_owned(), |response| response.into_inner().greeting)
    };

    println!("all instances begin to fail");
    outage.send_replace(true);
    for _ in 0..20 {
        assert_eq!(greet().await, "cached");
    }
    println!("  the breaker is {}", breaker.state().name());
    let sent = breaker.stats().failures;
    println!("  20 calls got the fallback, and only {sent} of them reached an instance");
    assert!(sent < 20);

    println!("the instances recover");
    outage.send_replace(false);
    while greet().await == "cached" || breaker.state() != State::Closed {
        sleep(Duration::from_millis(100)).await;
    }
    println!("  the breaker is closed");
}
