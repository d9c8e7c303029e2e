//! When a follower learns of commits, with the waiters of both APIs (rules 37 and 38).
//!
//! The test counts the appends that the follower receives: one for each entry, or a second one for its
//! commit. It judges no time.

use quorate::{
    client::{Append, Client, Range, Watch},
    pb::{
        auth::v1::{CreateTokenRequest, RevokeTokenRequest},
        cluster::v1::ObserveRequest,
        discovery::v1::WatchRequest,
        event::v1::{RedactEventRequest, SubscribeRequest},
        lock::v1::AcquireRequest,
    },
    testing::Cluster,
};
use quorate_net::Token;
use quorate_proto::{
    NODE_SERVICE,
    lab::v1::{Direction, LinkFault, MessageKind},
};

use super::client::{Etcd, key, put, watch};
use crate::{CALM, LIMIT, PROGRAM, eventually, proto};

/// The writes of one measurement.
const WRITES: u64 = 10;

async fn appends(node: &Client) -> u64 {
    let seen = node.cluster().observe(ObserveRequest::default()).await.expect("it runs");
    let appends = seen.messages.iter().filter(|count| count.kind() == MessageKind::Append);
    appends.map(|count| count.count).sum()
}

/// Whether most commits of a write with this many entries reach the follower in appends of their own.
async fn is_announced(follower: &Client, entries: u64, write: impl AsyncFn()) -> bool {
    let before = appends(follower).await;
    for _ in 0..WRITES {
        write().await;
    }
    2 * (appends(follower).await - before) > 3 * WRITES * entries
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_follower_learns_of_a_commit_at_once_only_if_something_needs_it() {
    let builder = Cluster::builder(3).program(PROGRAM).etcd().lab().auth();
    let mut cluster = builder.settings(CALM).start().await;
    let leader = cluster.wait_for_leader().await;
    let follower = leader % 3 + 1;
    let (near, far) = (cluster.client_at(leader), cluster.client_at(follower));
    let set = async || {
        near.kv().set("other", "").await.expect("it is written");
    };
    let announces = async |expected: bool, what: &str| {
        eventually(what, async || (is_announced(&far, 1, &set).await == expected).then_some(()))
            .await;
    };
    announces(false, "the follower to defer").await;

    // Every client that discovers the nodes has this watch.
    let mut nodes = far.discovery().watch(WatchRequest { service: NODE_SERVICE.into() });
    let _ = nodes.next().await.expect("it lists the nodes");
    for _ in 0..3 {
        announces(false, "no commits for a watch of the nodes").await;
    }
    drop(nodes);

    let mut changes = far.kv().watch(Watch::prefix("native")).await.expect("it opens");
    near.kv().set("native", "").await.expect("it is written");
    let _ = changes.next().await.expect("it has the change");
    announces(true, "commits for a watch").await;
    drop(changes);
    announces(false, "the end of the watch").await;

    let token = Token::from_file(&cluster.token_file()).expect("it exists");
    let etcd = |id| Etcd::at(&cluster, id).with("token", token.expose());
    let mut watches = etcd(follower).watches().await;
    watches.create(watch("etcd")).await.expect("it is created");
    announces(true, "commits for a watch of etcd").await;
    drop(watches);
    announces(false, "the end of that watch").await;

    let lock =
        AcquireRequest { name: "l".into(), ttl: Some(proto(10 * LIMIT)), ..Default::default() };
    near.locks().acquire(lock.clone()).await.expect("it is free");
    let locks = far.locks();
    tokio::select! {
        ended = locks.acquire(lock) => panic!("the lock is held: {ended:?}"),
        () = announces(true, "commits for a waiter") => {}
    }
    announces(false, "the end of the wait").await;

    let revoke = async || {
        let (user, secret) = ("admin".to_owned(), Some(Token::generate().secret()));
        let ttl = Some(proto(LIMIT));
        let create = CreateTokenRequest { user: user.clone(), secret, ttl, ..Default::default() };
        let created = near.auth().create_token(create).await.expect("it is created").token;
        let token_id = created.expect("it is described").token_id;
        let revoke = RevokeTokenRequest { user, token_id, ..Default::default() };
        near.auth().revoke_token(revoke).await.expect("it is revoked");
    };
    eventually("commits of tokens", async || is_announced(&far, 2, &revoke).await.then_some(()))
        .await;

    for stream in ["a", "b", "c"] {
        near.events().append(Append::to(stream).event("T", "secret")).await.expect("appended");
        announces(false, "the follower to defer again").await;
        let redact = RedactEventRequest { stream: stream.into(), version: 1, ..Default::default() };
        near.events().redact_event(redact).await.expect("it exists");
        let request = SubscribeRequest { stream: stream.into(), ..Default::default() };
        let mut subscription = far.events().subscribe(request).await.expect("it needs no call");
        let event = eventually("the event", async || subscription.next().await.ok()??.events.pop());
        assert!(event.await.redacted, "a new reader got what was redacted before");
    }

    let silence = LinkFault {
        peer_id: follower,
        direction: Direction::ToPeer.into(),
        kinds: vec![MessageKind::Heartbeat.into()],
        drop: 1.0,
        ..LinkFault::default()
    };
    cluster.break_link(leader, silence, 2 * LIMIT).await.expect("it has a lab");
    eventually("a read to bring its commit", async || {
        let written = etcd(leader).put(put("read", "")).await.cast_unsigned();
        etcd(follower).kv().range(key("read")).await.ok()?;
        let local = far.kv().range(Range::key("read").stale()).await.ok()?;
        (local.revision >= written).then_some(())
    })
    .await;
    eventually("a stale read at a revision to fetch its commit", async || {
        let written = near.kv().set("read", "").await.ok()?;
        far.kv().range(Range::key("read").at(written).stale()).await.ok()
    })
    .await;
    let known = far.kv().set("read", "").await.expect("it is written");
    eventually("a stale read at a known revision to need no leader", async || {
        let written = near.kv().set("read", "").await.ok()?;
        let local = far.kv().range(Range::key("read").at(known).stale()).await.ok()?;
        (local.revision < written.value()).then_some(())
    })
    .await;
}
