//! The Rust client leaves nothing held, wherever a future is dropped and whatever its settings are.
//!
//! All TTLs are longer than the tests' time limit, so only a release can end what is held.

use std::{
    future::poll_fn,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::Poll,
    time::Duration,
};

use quorate::{
    client::{Append, Client, LostReason, Put, RegistrationState},
    pb::{
        discovery::v1::ResolveRequest,
        group::v1::{Action, FetchRequest, Group},
        lock::v1 as lock,
        session::v1 as session,
    },
    testing::Cluster,
};
use tokio::time::timeout;
use tonic::Code;

use crate::{LIMIT, eventually, raw_grpc::span};

const TTL: Duration = Duration::from_secs(3_600);

/// Polls a future so often, and drops it at the next wake-up. Returns whether it was dropped unfinished.
async fn drop_after(polls: u32, future: impl IntoFuture) -> bool {
    let (mut future, mut left) = (Box::pin(future.into_future()), polls);
    poll_fn(|context| match left.checked_sub(1) {
        None => Poll::Ready(true),
        Some(rest) => {
            left = rest;
            future.as_mut().poll(context).map(|_| false)
        }
    })
    .await
}

/// Drops a request at each of its await points, and waits each time until `is_free`.
async fn drop_everywhere<F: IntoFuture>(
    what: &str,
    request: impl Fn() -> F,
    is_free: impl AsyncFn() -> bool,
) {
    for polls in 1.. {
        let was_dropped = drop_after(polls, request()).await;
        let what = format!("{what} after {polls} polls");
        eventually(&what, async || is_free().await.then_some(())).await;
        if !was_dropped {
            return assert!(polls > 1, "{what} was never dropped");
        }
    }
}

async fn has_no_lock(client: &Client) -> bool {
    client.locks().list(lock::ListRequest::default()).await.expect("listed").locks.is_empty()
}

async fn sessions_of(client: &Client, owner: &str) -> Vec<u64> {
    let listed = client.sessions().list(session::ListRequest::default()).await.expect("listed");
    listed
        .sessions
        .iter()
        .filter(|session| session.owner == owner)
        .map(|session| session.key_count)
        .collect()
}

#[tokio::test]
async fn a_dropped_request_for_a_lock_or_a_leadership_is_withdrawn() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client();
    let session = client.sessions().start().ttl(TTL).await.expect("opened");
    let lock = || client.locks().lock("jobs").ttl(TTL);
    let is_free = async || has_no_lock(&client).await;
    drop_everywhere("a lock", lock, is_free).await;
    drop_everywhere("a permit", || lock().permits(3).try_acquire(), is_free).await;
    drop_everywhere("a session's lock", || lock().session(session.id()), is_free).await;
    drop_everywhere("a campaign", || client.elections().campaign("e", "").ttl(TTL), is_free).await;

    // No work has begun under it, so its delay does not apply.
    let delayed = || async {
        let request = lock().session(session.id()).lock_delay(Duration::from_secs(60));
        request.await.expect("granted").release().await
    };
    drop_everywhere("a lock with a delay", delayed, is_free).await;
}

#[tokio::test]
async fn a_withdrawal_takes_nothing_from_the_next_request_of_the_session() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client();
    let session = client.sessions().start().ttl(TTL).await.expect("opened");
    let request = lock::AcquireRequest {
        name: "jobs".into(),
        session_id: session.id().value(),
        ..Default::default()
    };
    let locks = client.locks();
    locks
        .describe(lock::DescribeRequest { name: "jobs".into(), ..Default::default() })
        .await
        .expect("connected");
    for _ in 0..20 {
        assert!(drop_after(1, locks.acquire(request.clone())).await);
        let guard = locks.acquire_guard(request.clone()).await.expect("it is free again");
        client.kv().put(Put::new("k", "v").require_lock(guard.proof())).await.expect("it is held");
        guard.release().await.expect("it was still held");
    }
}

#[tokio::test]
async fn a_dropped_request_leaves_no_session_instance_or_lease() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client();
    let open = || client.sessions().start().ttl(TTL).owner("dropped");
    drop_everywhere("a session", open, async || sessions_of(&client, "dropped").await.is_empty())
        .await;

    let is_gone = async || {
        let request = ResolveRequest { service: "web".into(), ..Default::default() };
        client.discovery().resolve(request).await.expect("resolved").instances.is_empty()
    };
    let register = || client.discovery().register("web", "127.0.0.1:1").ttl(TTL);
    drop_everywhere("an instance", register, is_gone).await;
    drop_everywhere("an instance with an id", || register().instance_id("a"), is_gone).await;

    let kv = client.kv();
    let all_have_keys = async || !sessions_of(&client, "ttl of a key").await.contains(&0);
    drop_everywhere("a lease", || kv.put_with_ttl(Put::new("k", "v"), TTL), all_have_keys).await;
}

#[tokio::test]
async fn a_dropped_fetch_is_continued_by_the_next_one_or_hands_its_events_back() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client();
    let groups = client.groups();
    let group = Group { name: "work".into(), ack_timeout: span(3_600, 0), ..Default::default() };
    groups.create(group).await.expect("created");
    let append =
        async || client.events().append(Append::to("s").event("Made", "")).await.expect("appended");

    append().await;
    let consumer = groups.consumer("work", "a");
    let fetch_in_a_loop = async {
        loop {
            if let Ok(fetched) = timeout(Duration::ZERO, consumer.fetch()).await {
                return fetched.expect("fetched");
            }
        }
    };
    let deliveries = timeout(LIMIT, fetch_in_a_loop).await.expect("the event is not held");
    assert_eq!(deliveries[0].attempt, 1);
    consumer.settle(&deliveries, Action::Acknowledge).await.expect("settled");

    append().await;
    let request = FetchRequest { group: "work".into(), consumer: "b".into(), ..Default::default() };
    assert!(drop_after(1, groups.fetch(request)).await);
    let deliveries = timeout(LIMIT, consumer.fetch()).await.expect("it is handed back");
    assert_eq!(deliveries.expect("fetched").len(), 1);
}

#[tokio::test]
async fn a_panic_in_a_background_task_of_the_client_reaches_its_owner() {
    let cluster = Cluster::start(1).await;
    let is_broken = Arc::new(AtomicBool::new(false));
    let breaks = Arc::clone(&is_broken);
    let client =
        cluster.client().with_timeout(Duration::from_secs(2)).with_interceptor(move |request| {
            assert!(!breaks.load(Relaxed), "planted");
            Ok(request)
        });
    let ttl = Duration::from_secs(2);
    let guard = client.locks().lock("jobs").ttl(ttl).await.expect("granted");
    let registration =
        client.discovery().register("web", "127.0.0.1:1").ttl(ttl).await.expect("registered");
    is_broken.store(true, Relaxed);

    let loss = timeout(LIMIT, guard.lost()).await.expect("it is lost");
    assert!(
        !matches!(loss, LostReason::Released) && loss.to_string().contains("planted"),
        "{loss}"
    );
    let has_failed = async || {
        (!matches!(registration.state(), RegistrationState::Registered { .. })).then_some(())
    };
    eventually("the registration to fail", has_failed).await;

    let puts = client.kv().put_stream_of(1);
    let write = async {
        loop {
            if let Err(error) = puts.send("k", "v").await {
                return error;
            }
        }
    };
    let error = timeout(LIMIT, write).await.expect("the writer does not wait indefinitely");
    assert!(error.message().contains("planted"), "{error}");
}

#[tokio::test]
async fn each_setting_of_the_client_has_a_result_for_zero_and_for_its_largest_value() {
    let cluster = Cluster::start(1).await;
    let builder = || Client::builder().endpoints(cluster.endpoints());
    let (zero, max) = (Duration::ZERO, Duration::MAX);
    for builder in [builder().timeout(zero), builder().connect_timeout(zero)] {
        assert_eq!(builder.build().expect_err("no call could work").code(), Code::InvalidArgument);
    }
    let longest =
        builder().timeout(max).reconnect_timeout(max).connect_timeout(max).build().expect("built");
    let no_reconnect = builder().reconnect_timeout(zero).build().expect("built");
    longest
        .groups()
        .create(Group { name: "work".into(), ..Default::default() })
        .await
        .expect("created");
    for client in [&longest, &no_reconnect, &no_reconnect.with_timeout(max)] {
        let guard = client.locks().lock("jobs").wait(max).await.expect("granted");
        guard.release().await.expect("released");
        client.events().append(Append::to("s").event("Made", "")).await.expect("appended");
        let wait = span(i64::MAX, 0);
        let request = FetchRequest { group: "work".into(), consumer: "a".into(), max: 0, wait };
        assert_eq!(client.groups().fetch(request).await.expect("fetched").deliveries.len(), 1);
    }
    longest.with_timeout(zero).kv().get("k").await.expect_err("it has no time");

    let client = &no_reconnect;
    let (lock, register) =
        (|| client.locks().lock("l"), || client.discovery().register("web", "h:1"));
    let mut refusals = vec![lock().lock_delay(max).await.err()];
    for ttl in [zero, max] {
        refusals.push(lock().ttl(ttl).await.err());
        refusals.push(client.sessions().start().ttl(ttl).await.err());
        refusals.push(register().ttl(ttl).await.err());
        refusals.push(register().deregister_critical_after(ttl).await.err());
        refusals.push(client.kv().put_with_ttl(Put::new("k", "v"), ttl).await.err());
    }
    for count in [0, u32::MAX] {
        refusals.push(lock().permits(count).await.err());
        refusals.push(register().weight(count).await.err());
        refusals.push(client.groups().consumer("work", "a").batch_size(count).fetch().await.err());
    }
    for (number, refusal) in refusals.iter().enumerate() {
        assert_eq!(
            refusal.as_ref().map(|status| status.code()),
            Some(Code::InvalidArgument),
            "{number}: {refusal:?}"
        );
    }
}
