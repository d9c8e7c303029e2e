//! A node without the service for batches, as behind some proxies, gets unary calls.

use std::collections::BTreeSet;

use tokio::task::JoinSet;

use super::*;

#[tokio::test]
async fn a_node_without_batches_gets_each_call_once_as_a_unary_one() {
    let node = Node::start([]).await;
    let builder = Client::builder().endpoints([node.endpoint()]).discover(false).timeout(LIMIT);
    let builder = builder.connect_timeout(LIMIT).concurrency_limit(None).retry(None).hedge(false);
    let client = builder.build().expect("well formed");
    // The first round meets the refusal of the stream, and the second one comes after it.
    for round in 1..=2 {
        let mut calls = JoinSet::new();
        for _ in 0..40 {
            let client = client.clone();
            calls.spawn(async move { put(&client).await });
        }
        for outcome in calls.join_all().await {
            assert_eq!(outcome.expect("it needs no retry"), 7);
        }
        let ids = node.script().request_ids.clone();
        assert_eq!((ids.len(), BTreeSet::from_iter(&ids).len()), (40 * round, 40 * round));
    }
    assert!(node.script().deadlines.iter().all(|reported| *reported));
    assert_eq!(client.circuit_breaker(&node.endpoint()).expect("it has one").stats().failures, 0);
}
