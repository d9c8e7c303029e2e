//! Tests of the client's circuit breakers with real nodes: a silent node is avoided and used again
//! later, and an election does not count as a failure.

use std::time::Duration;

use quorate::{
    client::{Client, balance::RoundRobin},
    resilience::breaker::State,
    testing::Cluster,
};
use tokio::task::JoinSet;

use crate::{PROGRAM, eventually};

/// Short, so that a silent node is soon detected: three times, before the missing pong closes the
/// connection.
const HURRIED: Duration = Duration::from_millis(2_200);

/// The number of calls that were sent to a node.
fn picks(client: &Client, address: &str) -> u64 {
    let view = client.view();
    let mut endpoints = view.endpoints.iter();
    endpoints.find(|endpoint| endpoint.address == address).expect("it is known").picks
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_stopped_node_is_asked_no_more_and_again_once_it_continues() {
    let mut cluster = Cluster::processes(PROGRAM, 3).await;
    let leader = cluster.wait_for_leader().await;
    let stopped = cluster.ids().into_iter().find(|id| *id != leader).expect("three nodes");
    let address = cluster.endpoint(stopped);
    let client = Client::builder()
        .endpoints(cluster.endpoints())
        .timeout(HURRIED)
        .policy(RoundRobin::default())
        .discover(false)
        .build()
        .expect("well formed");
    let breaker = client.circuit_breaker(&address).expect("it has one by default");
    eventually("every node to be asked", async || {
        let _ = client.kv().get("key").await;
        cluster.endpoints().iter().all(|address| picks(&client, address) > 0).then_some(())
    })
    .await;

    cluster.pause(stopped);
    eventually("its circuit to open", async || {
        // A call that first went to the silent node may have no time left for another node.
        let _ = client.kv().get("key").await;
        (breaker.state() == State::Open).then_some(())
    })
    .await;
    let mut spared = 0;
    while spared < 20 {
        let opened = breaker.stats().opened;
        let was_open = breaker.state() == State::Open;
        let before = picks(&client, &address);
        // On a busy machine other calls may time out too.
        let answered = client.kv().get("key").await.is_ok();
        // A breaker that was open all the time admitted no call.
        if was_open && breaker.state() == State::Open && breaker.stats().opened == opened {
            assert_eq!(before, picks(&client, &address), "it was asked while its circuit was open");
            spared += usize::from(answered);
        }
    }

    cluster.resume(stopped);
    let asked = picks(&client, &address);
    eventually("it to be asked again", async || {
        let _ = client.kv().get("key").await;
        let closed = breaker.state() == State::Closed;
        (closed && picks(&client, &address) > asked + 1).then_some(())
    })
    .await;
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn an_election_opens_no_circuit() {
    let mut cluster = Cluster::processes(PROGRAM, 3).await;
    let leader = cluster.wait_for_leader().await;
    let client = cluster.client();
    let mut writers = JoinSet::new();
    for writer in 0..64 {
        let client = client.clone();
        writers.spawn(async move {
            let key = format!("writer-{writer}");
            for count in 0..200 {
                client.kv().set(key.clone(), count.to_string()).await.expect("within its limit");
            }
        });
    }
    eventually("the writers to write", async || {
        client.kv().get("writer-0").await.expect("read").map(drop)
    })
    .await;
    cluster.kill(leader).await;
    let new = cluster.wait_for_leader().await;
    client.kv().set("key", "after").await.expect("written");
    writers.join_all().await;
    let breaker = |id| client.circuit_breaker(&cluster.endpoint(id)).expect("it has one");
    for id in cluster.ids().into_iter().filter(|id| *id != leader) {
        let breaker = breaker(id);
        assert_eq!(breaker.stats().opened, 0, "of node {id}: {breaker:?}");
    }
    let asked = breaker(new).stats();
    assert!(asked.successes > 64, "{asked:?}");
}
