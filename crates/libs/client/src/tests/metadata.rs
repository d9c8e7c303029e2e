//! Metadata and interceptors reach every attempt and every stream.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use tonic::metadata::MetadataMap;

use super::*;

fn tenant(name: &str) -> MetadataMap {
    let mut metadata = MetadataMap::new();
    metadata.insert("tenant", name.parse().expect("ASCII"));
    metadata
}

fn seen(node: &Node) -> Vec<[String; 2]> {
    std::mem::take(&mut node.script().metadata)
}

#[tokio::test]
async fn each_attempt_and_each_stream_carries_the_metadata_of_its_client_and_call() {
    let busy = || Turn::Refuse(unavailable("NO_QUORUM", None));
    let node = Node::start([busy(), busy()]).await;
    let count = Arc::new(AtomicU32::new(0));
    let counted = Arc::clone(&count);
    let client = Client::builder()
        .endpoints([node.endpoint()])
        .discover(false)
        .metadata(tenant("all"))
        .interceptor(move |mut request: Request<()>| {
            let number = counted.fetch_add(1, Relaxed).to_string();
            request.metadata_mut().insert("authorization", number.parse().expect("digits"));
            Ok(request)
        })
        .build()
        .expect("well formed");
    put(&client).await.expect("the third attempt is accepted");
    let all = |number: &str| ["all".to_owned(), number.to_owned()];
    assert_eq!(seen(&node), [all("0"), all("1"), all("2")]);

    // The interceptors of the whole client come last.
    let blue = client.with_interceptor(|mut request: Request<()>| {
        request.metadata_mut().insert("authorization", "blue".parse().expect("ASCII"));
        Ok(request)
    });
    put(&blue).await.expect("it is accepted");
    assert_eq!(seen(&node), [all("3")]);

    node.script().turns.extend([Turn::Revisions(vec![3]), Turn::Revisions(vec![4])]);
    let mut changes = watch(&client).await;
    for _ in 0..2 {
        timeout(LIMIT, changes.next()).await.expect("it resumes").expect("it resumes");
        node.break_connections();
    }
    let streams = seen(&node);
    assert!(streams.len() >= 2, "{streams:?}");
    assert!(streams.iter().all(|[tenant, number]| tenant == "all" && !number.is_empty()));
}

#[tokio::test]
async fn metadata_of_a_call_does_not_change_other_calls() {
    let node = Node::start([]).await;
    let client = client(&[node.endpoint()], LIMIT);
    put(&client.with_metadata(tenant("blue"))).await.expect("it is accepted");
    put(&client).await.expect("it is accepted");
    let tenants: Vec<_> = seen(&node).into_iter().map(|[tenant, _]| tenant).collect();
    assert_eq!(tenants, ["blue", ""]);
}

#[tokio::test]
async fn what_an_interceptor_rejects_is_not_sent() {
    let node = Node::start([]).await;
    let client = client(&[node.endpoint()], LIMIT);
    let refuses = |_: Request<()>| Err::<Request<()>, _>(Status::unauthenticated("no token"));
    let error = put(&client.with_interceptor(refuses)).await.expect_err("it has no token");
    assert_eq!((error.code(), error.message()), (Code::Unauthenticated, "no token"));
    assert!(!error.outcome_unknown() && seen(&node).is_empty());
}

#[tokio::test]
async fn a_watch_delivers_what_is_written_before_it_is_polled() {
    let cluster = quorate::testing::Cluster::start(1).await;
    let client = Client::builder().endpoints(cluster.endpoints()).build().expect("well formed");
    client.kv().set("k", "before").await.expect("a majority is there");
    let mut watch = client.kv().watch(Watch::prefix("k")).await.expect("a node responds");
    let revision = client.kv().set("k", "after").await.expect("a majority is there");
    client.kv().set("k", "later").await.expect("a majority is there");
    let mut changes = Vec::new();
    while changes.len() < 2 {
        let next = timeout(LIMIT, watch.next()).await.expect("nothing is missed");
        let events = next.expect("a node responds").expect("a watch has no end").events;
        changes.extend(events.into_iter().filter_map(|event| event.kv));
    }
    assert_eq!(changes[0].value, "after", "and nothing from before");
    assert_eq!(Revision::new(changes[0].mod_revision), revision);
}
