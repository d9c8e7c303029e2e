//! All nodes stop at once and start again; existing clients continue by themselves.

use quorate::{client::Client, testing::Cluster};

use crate::{CALM, PROGRAM, eventually};

/// A zone that shows a test that the client has read the registrations.
const ZONE: &str = "zone = \"z\"\n";

async fn knows_registrations(client: &Client, nodes: usize) {
    let known = async || {
        let endpoints = client.view().endpoints;
        (endpoints.iter().filter(|node| node.zone == "z").count() == nodes).then_some(())
    };
    eventually("the client to know the registered nodes", known).await;
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_client_comes_back_after_all_its_nodes_were_stopped_and_started() {
    for nodes in [1, 3] {
        let settings = format!("{ZONE}{CALM}");
        let builder = Cluster::builder(nodes).program(PROGRAM).settings(settings);
        let mut cluster = builder.start().await;
        let client = cluster.client();
        client.kv().set("a", "1").await.expect("it serves");
        for _ in 0..2 {
            knows_registrations(&client, nodes.into()).await;
            cluster.stop_all().await;
            for id in cluster.ids() {
                cluster.restart(id).await;
            }
            cluster.wait_until_ready().await;
            eventually("the client to come back", async || client.kv().get("a").await.ok()).await;
        }
    }
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_client_finds_nodes_that_come_back_at_another_address() {
    let settings = format!("{ZONE}{CALM}");
    let mut cluster = Cluster::builder(3).program(PROGRAM).settings(settings).start().await;
    let client = cluster.client();
    client.kv().set("a", "1").await.expect("it serves");
    knows_registrations(&client, 3).await;
    cluster.stop_all().await;
    // Two of three nodes get new addresses; the client still knows one valid address.
    cluster.restart(1).await;
    for id in [2, 3] {
        cluster.restart_elsewhere(id).await;
    }
    cluster.wait_until_ready().await;
    eventually("the client to know the new addresses", async || {
        let _ = client.kv().get("a").await;
        let known = client.endpoints();
        cluster.endpoints().iter().all(|node| known.contains(node)).then_some(())
    })
    .await;
    client.kv().get("a").await.expect("it serves");
}
