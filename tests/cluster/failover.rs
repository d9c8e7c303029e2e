//! The test that docs/laboratory/by-hand.md shows.

use quorate_harness::Cluster;

#[tokio::test]
async fn an_acknowledged_write_survives_its_leader() {
    let mut cluster = Cluster::start(3).await;
    let client = cluster.client();
    client.kv().set("greeting", "hello").await.unwrap();

    let leader = cluster.wait_for_leader().await;
    cluster.kill(leader).await;

    assert_ne!(cluster.wait_for_leader().await, leader);
    assert_eq!(client.kv().get("greeting").await.unwrap().unwrap().value, "hello");
}
