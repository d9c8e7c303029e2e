//! A tenant that occupies all that it can get of large reads and deletions stalls no other.

use std::{
    cell::Cell,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use futures_util::future::join_all;
use prost::Message as _;
use quorate::testing::Cluster;
use tokio::{net::TcpStream, task::JoinSet};

use super::{
    caller::{Caller, parse, path},
    tenants::Tenants,
};
use crate::eventually;

/// What one of two namespaces can get of the 128 turns of large reads.
const TURNS: usize = 68;
/// Their keys exceed what one entry deletes.
const LONG_KEYS: usize = 600;

fn prefix(name: &str) -> String {
    format!("key:'{name}/' range_end:'{name}0'")
}

/// Writes 4.8 MB of keys.
async fn fill(caller: &Caller, name: &str) {
    let long = "k".repeat(8_000);
    for keys in Vec::from_iter(0..LONG_KEYS).chunks(100) {
        let put = |key| format!("success<request_put<key:'{name}/{key}/{long}'>>");
        caller.ok("etcd/Txn", &Vec::from_iter(keys.iter().map(put)).concat()).await;
    }
}

/// Asks for a range 16 times on a new connection, and never opens a window again. Counts the
/// responses that have begun.
async fn stall(address: SocketAddr, caller: Caller, begun: Arc<AtomicUsize>) {
    let tcp = TcpStream::connect(address).await.expect("the node listens");
    let mut builder = h2::client::Builder::new();
    let handshake = builder.initial_connection_window_size(16 << 20).handshake::<_, Bytes>(tcp);
    let (sender, connection) = handshake.await.expect("it speaks HTTP/2");
    let range = parse("etcd/Range", &prefix("shop/read")).encode_to_vec();
    let framed = Bytes::from([&[0, 0, 0, 0, range.len() as u8], &range[..]].concat());
    let read = async |_| {
        let head = http::Request::post(format!("http://node{}", path("etcd/Range")))
            .header("content-type", "application/grpc")
            .header("token", caller.token.as_deref().expect("it has one"));
        let mut sender = sender.clone().ready().await.expect("it is open");
        let sent = sender.send_request(head.body(()).expect("it is well formed"), false);
        let (response, mut body) = sent.expect("it is open");
        body.send_data(framed.clone(), true).expect("it is open");
        let mut response = response.await.expect("it answers").into_body();
        response.data().await.expect("it is not refused").expect("it is open");
        begun.fetch_add(1, Relaxed);
        response
    };
    let _kept = tokio::join!(connection, join_all((0..16).map(read)));
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn stalled_large_reads_and_a_flood_of_large_deletions_stall_no_other_tenant() {
    let Tenants { cluster, mut shop, mut vault, .. } =
        Tenants::start(Cluster::builder(1).etcd()).await;
    let address = cluster.etcd_address(1);
    shop.connect_etcd(address);
    vault.connect_etcd(address);
    fill(&shop, "shop/read").await;
    let (begun, mut stalled) = (Arc::new(AtomicUsize::new(0)), JoinSet::new());
    for _ in 0..8 {
        stalled.spawn(stall(address, shop.clone(), Arc::clone(&begun)));
    }
    eventually("the turns are taken", async || (begun.load(Relaxed) >= TURNS).then_some(())).await;

    let rounds = Cell::new(0);
    let flood = async {
        let range = prefix("shop/flood");
        loop {
            fill(&shop, "shop/flood").await;
            join_all((0..32).map(|_| shop.call("etcd/DeleteRange", &range))).await;
            rounds.set(rounds.get() + 1);
        }
    };
    let victim = async {
        let range = prefix("vault/keys");
        while rounds.get() < 2 {
            fill(&vault, "vault/keys").await;
            // The response is large, but below the limit of this client.
            let read = vault.ok("etcd/Range", &format!("{range} limit:300")).await;
            assert_eq!(read["kvs"].as_array().map(Vec::len), Some(300));
            assert_eq!(vault.ok("etcd/DeleteRange", &range).await["deleted"], LONG_KEYS);
        }
    };
    tokio::select! {
        () = victim => {}
        () = flood => {}
    }
    assert_eq!(begun.load(Relaxed), TURNS, "no stalled read has given up its turn");
}
