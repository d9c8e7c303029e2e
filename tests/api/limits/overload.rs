//! A busy node lets patient calls wait. It rejects the others at once, proposes none of them, and
//! continues to work.

use std::time::Duration;

use futures_util::future::join_all;
use quorate::{
    pb::{
        kv::v1::{PutRequest, RangeRequest, WatchRequest},
        lab::v1::NodeFault,
        lock::v1::{AcquireRequest, DescribeRequest},
    },
    testing::Cluster,
};
use tokio::task::JoinSet;
use tonic::{Code, Request, Status};

use crate::{
    PROGRAM, eventually,
    raw_grpc::{Node, first, put, refused, span},
    settle,
    tls::metrics,
};

const SMALL: &str = "calls_max = 4\nstreams_max = 2\n";

async fn small() -> Cluster {
    settle(Cluster::builder(3).program(PROGRAM).settings(SMALL).start().await).await
}

#[tokio::test]
async fn a_full_queue_refuses_what_it_will_not_do() {
    let mut cluster = small().await;
    let leader = cluster.wait_for_leader().await;
    let mut node = Node::of(&cluster, leader).await;
    let before = node.footprint().await;
    let others: Vec<u64> = cluster.ids().into_iter().filter(|id| *id != leader).collect();
    // Without a majority nothing is committed, so calls stay open.
    others.iter().for_each(|id| cluster.pause(*id));
    let mut calls = JoinSet::new();
    for number in 0..12 {
        let mut kv = node.kv.clone();
        calls.spawn(async move {
            let key = format!("key-{number}");
            let answer = kv.put(put(&key, "1")).await;
            (key, answer)
        });
    }
    let (mut over, mut unsettled): (Vec<String>, Vec<(String, Status)>) = Default::default();
    // Four calls run and at most two wait. The others are rejected meanwhile.
    while over.len() < 6 {
        let (key, answer) = calls.join_next().await.expect("twelve calls").expect("no panic");
        let status = answer.expect_err("there is no majority");
        if status.code() == Code::ResourceExhausted {
            refused::<()>("put", Err(status), Code::ResourceExhausted, "OVERLOADED");
            over.push(key);
        } else {
            unsettled.push((key, status));
        }
    }
    others.iter().for_each(|id| cluster.resume(*id));
    cluster.wait_for_leader().await;
    while let Some(ended) = calls.join_next().await {
        let (key, answer) = ended.expect("no panic");
        match answer {
            Ok(_) => {}
            Err(status) => unsettled.push((key, status)),
        }
    }
    assert!(unsettled.len() <= 6, "at most what was admitted is unsettled: {unsettled:?}");
    for key in &over {
        assert_eq!(read(&mut node, key).await, None, "{key} was refused and written");
    }
    eventually("writes to be taken again", async || {
        node.kv.clone().put(put("after", "1")).await.ok()
    })
    .await;
    assert_ne!(node.footprint().await, before, "and a footprint shows a write");
}

/// A request whose deadline is too short to wait for a slot.
fn hurried<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(Duration::from_secs(1));
    request
}

#[tokio::test]
async fn patient_calls_wait_for_a_slot_while_a_hurried_one_is_refused_and_the_status_answers() {
    let builder = Cluster::builder(1).program(PROGRAM).lab().settings("calls_max = 4");
    let cluster = settle(builder.start().await).await;
    let mut node = Node::of(&cluster, 1).await;
    let slow = NodeFault { sync_delay_ms: 400, ..Default::default() };
    let lab = cluster.client().lab();
    lab.add_node_fault(slow, Duration::from_secs(600)).await.expect("it is a laboratory");
    let mut puts = JoinSet::new();
    for number in 0..400 {
        let mut kv = node.kv.clone();
        puts.spawn(async move { kv.put(put(&format!("key-{number}"), "1")).await });
    }
    eventually("the calls to wait", async || {
        let page = metrics(cluster.admin_address(1)).await;
        (!page.contains("quorate_overload_waiting 0")).then_some(())
    })
    .await;
    let answer = node.kv.put(hurried(put("hurried", "1"))).await;
    refused("a hurried put", answer, Code::ResourceExhausted, "OVERLOADED");
    cluster.client().cluster().status(Default::default()).await.expect("it has a reserve");
    assert!(!metrics(cluster.admin_address(1)).await.contains("quorate_overload_waiting 0"));
    lab.clear_node_faults(Default::default()).await.expect("the disk is fast again");
    for answer in puts.join_all().await {
        answer.expect("it has waited");
    }
}

#[tokio::test]
async fn a_burst_of_large_puts_and_gets_waits_for_memory() {
    let builder = Cluster::builder(1).program(PROGRAM).settings("buffer_memory = '64MiB'");
    let cluster = settle(builder.start().await).await;
    let kv = Node::of(&cluster, 1).await.kv;
    // One connection's share is 16 MiB, and so is its window.
    let value = bytes::Bytes::from(vec![7; 200_000]);
    let put = PutRequest { key: "k".into(), value, ..Default::default() };
    for answer in join_all((0..200).map(async |_| kv.clone().put(put.clone()).await)).await {
        answer.expect("the put has waited");
    }
    // These reads keep large requests while they wait for their responses.
    let range_end = vec![b'k'; 100_000].into();
    let get = RangeRequest { key: "k".into(), range_end, ..Default::default() };
    for answer in join_all((0..200).map(async |_| kv.clone().range(get.clone()).await)).await {
        assert_eq!(answer.expect("the get has waited").into_inner().kvs[0].value, put.value);
    }
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn large_puts_that_wait_for_a_slow_disk_keep_their_connections() {
    let builder = Cluster::builder(1).program(PROGRAM).lab().settings("buffer_memory = '64MiB'");
    let cluster = settle(builder.start().await).await;
    let slow = NodeFault { sync_delay_ms: 6_000, ..Default::default() };
    let lab = cluster.client().lab();
    lab.add_node_fault(slow, Duration::from_secs(8)).await.expect("it is a laboratory");
    let value = vec![7; 400_000].into();
    let put = PutRequest { key: "k".into(), value, ..Default::default() };
    let put_one = async |_| Node::of(&cluster, 1).await.kv.put(put.clone()).await;
    for answer in join_all((0..150).map(put_one)).await {
        answer.expect("the put has waited");
    }
}

/// Polling a lock without waiting costs as much as any other change.
#[tokio::test]
async fn tries_for_a_lock_have_no_places_of_their_own() {
    let builder = Cluster::builder(3).program(PROGRAM).settings("calls_max = 4\n");
    let mut cluster = settle(builder.start().await).await;
    let leader = cluster.wait_for_leader().await;
    let node = Node::of(&cluster, leader).await;
    let others: Vec<u64> = cluster.ids().into_iter().filter(|id| *id != leader).collect();
    others.iter().for_each(|id| cluster.pause(*id));
    let mut tries = JoinSet::new();
    for number in 0..12 {
        let (mut lock, name) = (node.lock.clone(), format!("lock-{number}"));
        let request = AcquireRequest { name, wait: span(0, 0), ..Default::default() };
        tries.spawn(async move { lock.acquire(hurried(request)).await });
    }
    let mut over = 0;
    while over < 8 {
        let answer = tries.join_next().await.expect("twelve calls").expect("no panic");
        let status = answer.expect_err("there is no majority");
        over += u32::from(status.code() == Code::ResourceExhausted);
    }
    others.iter().for_each(|id| cluster.resume(*id));
}

/// Reads a key from a node whose queue may be full for a moment.
async fn read(node: &mut Node, key: &str) -> Option<String> {
    let node = node.clone();
    eventually("a read", async || node.clone().get(key, false).await.ok()).await
}

#[tokio::test]
async fn waiters_beyond_the_limit_are_refused_and_get_no_position_in_the_queue() {
    let cluster = small().await;
    let mut node = Node::of(&cluster, 1).await;
    let request = AcquireRequest { name: "busy".to_owned(), ..Default::default() };
    let held = AcquireRequest { wait: span(0, 0), ..request.clone() };
    node.lock.acquire(held).await.expect("granted");
    let mut waiting = JoinSet::new();
    for _ in 0..2 {
        let (mut lock, request) = (node.lock.clone(), request.clone());
        waiting.spawn(async move { lock.acquire(request).await });
    }
    let describe = || DescribeRequest { name: "busy".to_owned(), ..Default::default() };
    let queued = async |node: &Node| {
        let answer = node.lock.clone().describe(describe()).await.ok()?;
        Some(answer.into_inner().lock?.waiter_count)
    };
    eventually("two waiters", async || (queued(&node).await == Some(2)).then_some(())).await;
    let before = node.footprint().await;
    let answer = node.lock.acquire(request).await;
    refused("a third waiter", answer, Code::ResourceExhausted, "OVERLOADED");
    assert_eq!(queued(&node).await, Some(2));
    assert_eq!(node.footprint().await, before);
    let free = AcquireRequest { name: "free".to_owned(), wait: span(0, 0), ..Default::default() };
    node.lock.acquire(free).await.expect("a try takes no permit of those that wait");
    // A cancelled call frees its place.
    waiting.abort_all();
    eventually("the line to be empty", async || (queued(&node).await == Some(0)).then_some(()))
        .await;
    let held = AcquireRequest { name: "busy".to_owned(), wait: span(0, 0), ..Default::default() };
    let answer = node.lock.acquire(held).await;
    refused("a try", answer, Code::FailedPrecondition, "LOCK_HELD");
}

#[tokio::test]
async fn streams_beyond_the_limit_are_refused_until_one_ends() {
    let cluster = small().await;
    let mut node = Node::of(&cluster, 1).await;
    let request = || WatchRequest { key: "a".into(), ..Default::default() };
    let mut open = Vec::new();
    for _ in 0..2 {
        // The stream with which an earlier client watched the nodes may still be open.
        let stream = eventually("room", async || {
            let mut stream = node.kv.clone().watch(request()).await.ok()?.into_inner();
            stream.message().await.ok()?;
            Some(stream)
        });
        open.push(stream.await);
    }
    let before = node.footprint().await;
    let answer = first(node.kv.watch(request()).await).await;
    refused("a third stream", answer, Code::ResourceExhausted, "OVERLOADED");
    assert_eq!(node.footprint().await, before);
    open.pop();
    let node = node.clone();
    eventually("room for a stream", async || {
        first(node.clone().kv.watch(request()).await).await.ok()
    })
    .await;
}
