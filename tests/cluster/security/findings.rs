//! The attacks with which the review of release 0.1 exhausted a node, each with a few connections.

use std::time::Duration;

use prost::Message as _;
use quorate::{
    pb::{
        batch::v1::{Call, ExchangeRequest},
        batching::CALLS_MAX,
    },
    testing::Cluster,
};
use quorate_net::Token;
use tokio::time::interval;

use super::{
    flood::attack,
    http2::{DEFAULT_WINDOW, Http2, prefixed},
    listeners::{ADS, EXCHANGE, REFLECTION, Script, many_messages, unfinished_message},
    target::{HOME, MIB, Target, must},
};
use crate::eventually;

const KEEP_ALIVE: &str = "/quorate.session.v1.SessionService/KeepAlive";

const SMALL_MEMORY: &str = "buffer_memory = \"64MiB\"";

/// Sends 16 MiB of requests on each of 12 connections, and accepts no response. Returns the node's
/// growth, and the most bytes that it has reported as buffered.
async fn send_unread(
    target: &Target,
    paths: &'static [&'static str],
    token: Option<&Token>,
) -> (usize, usize) {
    let data = match paths {
        // A renewal with an unknown field, so that few of them fill the windows.
        [KEEP_ALIVE] => {
            [&b"\0\0\0\0\x7c\x08\x01\x7a\x78"[..], &[0; 0x78]].concat().repeat(MIB / 64)
        }
        _ => many_messages(2 * MIB),
    };
    let script = Script::Streams { paths, streams: 9, window: 0, data };
    let (initial, mut counted, mut sockets) = (target.reset_peak(), 0, Vec::new());
    for _ in 0..12 {
        sockets.push(attack(&target.listener("client").port, HOME, &script, token).await);
        counted = target.metric("quorate_buffered_bytes").max(counted);
    }
    (target.memory("VmHWM").saturating_sub(initial), counted)
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_stranger_with_a_closed_window_takes_little_memory() {
    let target = Target::start(Cluster::builder(1).auth()).await;
    let (growth, _) = send_unread(&target, &[REFLECTION], None).await;
    assert!(growth <= 64 * MIB, "the node has grown by {growth} bytes");
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn requests_that_no_handler_reads_are_counted_and_bounded_also_for_users() {
    let cases: [(bool, &[&str]); 3] =
        [(true, &[KEEP_ALIVE]), (false, &[KEEP_ALIVE]), (false, &[REFLECTION])];
    for (has_permissions, paths) in cases {
        let builder = Cluster::builder(1).settings(SMALL_MEMORY);
        let target = Target::start(if has_permissions { builder.auth() } else { builder }).await;
        let token = if has_permissions { Some(target.user("idle", &[]).await) } else { None };
        let (growth, counted) = send_unread(&target, paths, token.as_ref()).await;
        let case =
            format!("{paths:?}, permissions {has_permissions}: {growth} bytes, {counted} counted");
        println!("{case}");
        // The allocator keeps freed memory for a while.
        assert!(growth <= 160 * MIB && growth <= 3 * counted + 16 * MIB, "{case}");
    }
}

/// Resets one small stream of each connection, so that none seems stalled.
async fn release_a_little(clients: &mut [(Http2, Vec<u32>)]) {
    for (client, small) in clients {
        small.pop().into_iter().for_each(|id| client.reset(id));
        let _closed = client.flush().await;
    }
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn unfinished_messages_of_a_stranger_stall_no_watch() {
    let target = Target::start(Cluster::builder(1).auth().settings(SMALL_MEMORY)).await;
    let mut tenant = must("the watch", target.tenant()).await;
    let mut clients = Vec::new();
    for _ in 0..20 {
        release_a_little(&mut clients).await;
        let mut client = must("a stranger's connection", target.connect(HOME)).await;
        let small = Vec::from_iter((0..60).map(|_| client.open(REFLECTION, None)));
        let _closed = client.upload(&small, &unfinished_message(5 << 10)).await;
        let large = Vec::from_iter((0..64).map(|_| client.open(REFLECTION, None)));
        let _closed = client.upload(&large, &unfinished_message(60 << 10)).await;
        clients.push((client, small));
    }
    let held = target.metric("quorate_buffered_bytes");
    let keep_moving = async {
        let mut ticks = interval(Duration::from_secs(2));
        loop {
            ticks.tick().await;
            release_a_little(&mut clients).await;
        }
    };
    tokio::select! {
        () = must("the tenant's watch", tenant.is_served()) => {}
        () = keep_moving => {}
    }
    assert!(held < 32 * MIB, "strangers have held {held} bytes");
}

#[tokio::test]
async fn idle_streams_of_a_stranger_leave_those_of_tenants() {
    let target = Target::start(Cluster::builder(1).auth().settings("streams_max = 256")).await;
    let script =
        Script::Streams { paths: &[ADS], streams: 100, window: DEFAULT_WINDOW, data: Vec::new() };
    let mut sockets = Vec::new();
    for _ in 0..16 {
        sockets.push(attack(&target.listener("xds").port, HOME, &script, None).await);
    }
    must("the tenant's watch", async { target.tenant().await?.is_served().await }).await;
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn unread_batches_of_a_user_take_bounded_memory_and_stall_no_other_tenant() {
    let target = Target::start(Cluster::builder(1).auth().settings(SMALL_MEMORY)).await;
    let token = target.user("reader", &["shop/reader"]).await;
    target.cluster.client().kv().set("shop/large", vec![7; 200_000]).await.expect("written");
    let (method, request) = ("/quorate.kv.v1.KvService/Range".into(), "\n\nshop/large".into());
    let calls = vec![Call { method, request, ..Call::default() }; CALLS_MAX];
    // The responses to one request have 51 MB.
    let data = prefixed(&ExchangeRequest { calls }.encode_to_vec()).repeat(4);
    let script = Script::Streams { paths: &[EXCHANGE], streams: 9, window: 0, data };
    let (initial, mut sockets) = (target.reset_peak(), Vec::new());
    for _ in 0..3 {
        sockets.push(attack(&target.listener("client").port, HOME, &script, Some(&token)).await);
    }
    // A connection starts 2,048 reads of 16 KiB each, which wait once its responses have filled its share.
    eventually("reads to wait for memory", async || {
        let are_open = target.metric("quorate_connection_state_bytes") >= 32 * MIB;
        (are_open && target.metric("quorate_buffered_bytes") >= 8 * MIB).then_some(())
    })
    .await;
    must("the tenant's watch", async { target.tenant().await?.is_served().await }).await;
    let growth = target.memory("VmHWM").saturating_sub(initial);
    assert!(growth <= 160 * MIB, "the node has grown by {growth} bytes");
}
