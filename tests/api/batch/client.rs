//! Which calls the Rust client batches, and that each keeps its rights, counts and retries.

use futures_util::future::join_all;
use quorate::{
    client::{Client, ClientBuilder, Error, Reason, Revision},
    pb::auth::v1::CreateNamespaceRequest,
    testing::Cluster,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, copy_bidirectional},
    net::{TcpListener, TcpStream},
};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};
use tonic::metadata::MetadataMap;

use super::{batched, completed, nodes, streams};
use crate::{LIMIT, eventually, limits::shares::user};

/// Far more calls than a connection sends as unary RPCs before it batches.
const CALLS: u64 = 48;

/// A client that sends all calls at once, and none twice without a failure.
fn builder(endpoint: String) -> ClientBuilder {
    let builder = Client::builder().endpoints([endpoint]).discover(false).timeout(LIMIT);
    builder.connect_timeout(LIMIT).concurrency_limit(None).hedge(false)
}

async fn burst(client: &Client, prefix: &str, bytes: usize) -> Vec<Result<Revision, Error>> {
    let kv = client.kv();
    join_all((0..CALLS).map(|number| kv.set(format!("{prefix}{number}"), vec![7; bytes]))).await
}

async fn all_succeed(client: &Client, prefix: &str, bytes: usize) {
    for outcome in burst(client, prefix, bytes).await {
        outcome.expect("it is written");
    }
}

/// Reads until the node has accepted a stream, so that further calls join one at once.
async fn warm_up(client: &Client) {
    let kv = client.kv();
    for _ in 0..3 {
        for read in join_all((0..CALLS).map(|_| kv.get("shop/none"))).await {
            read.expect("it is allowed");
        }
    }
}

/// Warms a client up until its calls have joined a stream.
async fn start_batching(client: &Client, cluster: &Cluster) {
    eventually("a batched call", async || {
        warm_up(client).await;
        (batched(cluster).await > 0).then_some(())
    })
    .await;
}

fn entry(key: &'static str, value: &str) -> MetadataMap {
    let mut metadata = MetadataMap::new();
    metadata.insert(key, value.parse().expect("it is ASCII"));
    metadata
}

#[tokio::test]
async fn only_small_plain_calls_are_batched_and_all_layers_count_each() {
    let cluster = nodes(1).start().await;
    let client = builder(cluster.endpoint(1)).build().unwrap();
    all_succeed(&builder(cluster.endpoint(1)).batching(false).build().unwrap(), "a", 1).await;
    all_succeed(&client.with_metadata(entry("tenant", "blue")), "b", 1).await;
    all_succeed(&client.with_interceptor(Ok), "b", 1).await;
    all_succeed(&client, "c", 17 << 10).await;
    assert_eq!(streams(&cluster).await, 0);

    let counts = || {
        let picks: u64 = client.view().endpoints.iter().map(|endpoint| endpoint.picks).sum();
        let breaker = client.circuit_breaker(&cluster.endpoint(1)).expect("it has one");
        [picks, breaker.stats().successes]
    };
    start_batching(&client, &cluster).await;
    let (before, reads) = (counts(), batched(&cluster).await);
    all_succeed(&client, "d", 1).await;
    assert!(batched(&cluster).await > reads, "no put was batched");
    assert_eq!(counts(), before.map(|count| count + CALLS));
    eventually("each put to be counted", async || {
        (completed(&cluster, r#"method="Put",code="OK""#).await == 5 * CALLS).then_some(())
    })
    .await;
}

#[tokio::test]
async fn clones_with_different_tokens_never_use_the_rights_of_each_other() {
    let cluster = nodes(1).auth().start().await;
    let mut tokens = Vec::new();
    for name in ["shop", "bank"] {
        let request = CreateNamespaceRequest { name: name.into(), ..Default::default() };
        cluster.client().auth().create_namespace(request).await.unwrap();
        tokens.push(user(&cluster, &format!("{name}/a"), &[&format!("{name}/writer")]).await);
    }
    let shop = builder(cluster.endpoint(1)).token(tokens[0].clone()).build().unwrap();
    let bank =
        shop.with_metadata(entry("authorization", &format!("Bearer {}", tokens[1].expose())));
    // The first opens the stream, and the calls of the other one must not join it.
    start_batching(&shop, &cluster).await;
    let reads = batched(&cluster).await;
    let (own, foreign) = tokio::join!(burst(&shop, "shop/", 1), burst(&bank, "shop/", 1));
    let (others, stolen) = tokio::join!(burst(&bank, "bank/", 1), burst(&shop, "bank/", 1));
    for outcome in own.into_iter().chain(others) {
        outcome.expect("it has the grant");
    }
    for outcome in foreign.into_iter().chain(stolen) {
        assert_eq!(outcome.unwrap_err().reason(), Some(Reason::PermissionDenied));
    }
    assert!(batched(&cluster).await > reads, "no put was batched");
}

/// Forwards requests until `cut`, and responses only until a batch has passed.
async fn lose_answers(mut outer: TcpStream, mut inner: TcpStream, cut: &CancellationToken) {
    let (mut request, mut response) = (vec![0; 64 << 10], vec![0; 64 << 10]);
    let mut has_batch = false;
    loop {
        tokio::select! {
            Ok(count @ 1..) = outer.read(&mut request) => {
                // HPACK compresses the path of a unary RPC.
                has_batch |= memchr::memmem::find(&request[..count], b"KvService/Put").is_some();
                inner.write_all(&request[..count]).await.expect("the node reads");
            }
            Ok(count @ 1..) = inner.read(&mut response), if !has_batch => {
                outer.write_all(&response[..count]).await.expect("the client reads");
            }
            () = cut.cancelled() => return,
        }
    }
}

/// A proxy whose first connection loses the answers of batches.
async fn proxy(front: TcpListener, node: String, cut: CancellationToken) {
    while let Ok((mut outer, _)) = front.accept().await {
        let mut inner = TcpStream::connect(&node).await.expect("the node listens");
        if cut.is_cancelled() {
            tokio::spawn(async move { copy_bidirectional(&mut outer, &mut inner).await });
        } else {
            lose_answers(outer, inner, &cut).await;
        }
    }
}

#[tokio::test]
async fn a_broken_stream_makes_its_writes_unknown_and_retries_apply_each_once() {
    let cluster = nodes(1).start().await;
    let direct = cluster.client().kv();
    for (prefix, retries) in [("unknown/", false), ("retried/", true)] {
        let front = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let builder = builder(front.local_addr().unwrap().to_string());
        let builder = builder.circuit_breaker(None).retry_budget(None);
        let client = if retries { builder } else { builder.retry(None) }.build().unwrap();
        let cut = CancellationToken::new();
        let proxy = tokio::spawn(proxy(front, cluster.endpoint(1), cut.clone()));
        let _proxy = AbortOnDropHandle::new(proxy);
        warm_up(&client).await;
        let (outcomes, ()) = tokio::join!(burst(&client, prefix, 1), async {
            eventually("all puts to take effect", async || {
                (direct.list(prefix).await.ok()?.len() as u64 == CALLS).then_some(())
            })
            .await;
            cut.cancel();
        });
        let errors = Vec::from_iter(outcomes.into_iter().filter_map(Result::err));
        assert_eq!(errors.is_empty(), retries, "{errors:?}");
        assert!(errors.iter().all(Error::outcome_unknown), "{errors:?}");
        assert!(direct.list(prefix).await.unwrap().iter().all(|kv| kv.version == 1));
    }
    assert!(completed(&cluster, r#"method="Put""#).await > 2 * CALLS, "none was sent again");
}
