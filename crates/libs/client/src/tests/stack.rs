//! Tests of a client's layers with misbehaving nodes: what a breaker and a limit reject, what
//! bypasses them, and the effect of each switch.

use tokio::{
    task::{JoinSet, yield_now},
    time::timeout,
};
use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt as _};

use super::{LIMIT, Node, Turn, put, unavailable, watch};
use crate::{Client, ClientBuilder, Error};
use quorate_balance::RoundRobin;
use quorate_resilience::{Breaker, backoff, breaker, limiter, retry};
use quorate_types::Duration;

/// Longer than any of these tests.
const LONG: Duration = Duration::from_secs(600);

fn builder(nodes: &[&Node], limit: Duration) -> ClientBuilder {
    let endpoints = nodes.iter().map(|node| node.endpoint());
    Client::builder()
        .endpoints(endpoints)
        .timeout(limit)
        .connect_timeout(LIMIT)
        .discover(false)
        .policy(RoundRobin::default())
}

/// The client, and the breaker of one of its nodes.
fn built(builder: ClientBuilder, node: &Node) -> (Client, Breaker) {
    let client = builder.build().expect("well formed");
    let breaker = client.circuit_breaker(&node.endpoint()).expect("it has one");
    (client, breaker)
}

/// Like the default, but an open breaker stays open.
fn permanently_open() -> breaker::Config {
    breaker::Config {
        consecutive_failures: Some(3),
        failure_rate: None,
        open: backoff::Config { base: LONG, factor: 1.0, jitter: 0.0, max: LONG },
        ..breaker::Config::default()
    }
}

fn thrice() -> retry::Config {
    retry::Config { attempts_max: 3, ..retry::Config::default() }
}

fn is_open(breaker: &Breaker) -> bool {
    breaker.state() == breaker::State::Open
}

fn asked(node: &Node) -> usize {
    node.script().request_ids.len()
}

/// Sends this many puts concurrently, and returns their results.
async fn put_at_once(client: &Client, count: usize) -> Vec<Result<u64, Error>> {
    let mut calls = JoinSet::new();
    for _ in 0..count {
        let client = client.clone();
        calls.spawn(async move { put(&client).await });
    }
    calls.join_all().await
}

/// Waits for a condition that depends on calls in flight.
async fn until(met: impl Fn() -> bool) {
    let waiting = async {
        while !met() {
            yield_now().await;
        }
    };
    timeout(LIMIT, waiting).await.expect("it comes about");
}

/// Calls until a condition is met.
async fn put_until(client: &Client, met: impl Fn() -> bool, may_fail: Option<Code>) {
    for _ in 0..100 {
        if met() {
            return;
        }
        if let Err(error) = put(client).await {
            assert_eq!(Some(error.code()), may_fail, "{error}");
        }
    }
    panic!("a hundred calls did not bring it about");
}

/// Sends a call until it succeeds; on a busy machine its deadline may expire.
async fn answered(client: &Client) {
    for _ in 0..10 {
        let Err(error) = put(client).await else { return };
        assert_eq!(error.code(), Code::DeadlineExceeded, "{error}");
    }
    panic!("the deadline met ten attempts in a row");
}

fn broken() -> Turn {
    Turn::Refuse(Status::internal("a bug"))
}

fn always(turn: Turn) -> impl Iterator<Item = Turn> {
    std::iter::repeat_n(turn, 1_000)
}

#[tokio::test]
async fn a_node_that_is_broken_is_asked_no_more() {
    let (bad, good) = (Node::start(always(broken())).await, Node::start([]).await);
    let builder = builder(&[&bad, &good], LIMIT).circuit_breaker(Some(permanently_open()));
    let (client, breaker) = built(builder, &bad);
    put_until(&client, || is_open(&breaker), Some(Code::Internal)).await;
    assert_eq!(asked(&bad), 3);
    for _ in 0..20 {
        put(&client).await.expect("the other one answers");
    }
    assert_eq!(asked(&bad), 3, "while its circuit is open nothing is sent to it");
    assert_eq!(breaker.stats().refused, 0, "and it is not even chosen");
    assert!(!is_open(&client.circuit_breaker(&good.endpoint()).expect("it has one")));
}

#[tokio::test]
async fn a_node_that_is_silent_is_asked_no_more() {
    let (silent, good) = (Node::start(always(Turn::Hang)).await, Node::start([]).await);
    let one = limiter::Config::new(1);
    let builder = builder(&[&silent, &good], Duration::from_secs(2))
        .circuit_breaker(Some(permanently_open()))
        .concurrency_limit(Some(one));
    let (client, breaker) = built(builder, &silent);
    // The other node responds, within the same limit.
    put_until(&client, || is_open(&breaker), None).await;
    let before = asked(&silent);
    for _ in 0..20 {
        put(&client).await.expect("the other one answers");
    }
    assert!(before >= 3, "{before}");
    assert_eq!(asked(&silent), before);
}

#[tokio::test]
async fn a_refused_call_waits_for_the_node_and_is_sent_once() {
    let node = Node::start([broken(), broken(), broken()]).await;
    let (client, breaker) = built(builder(&[&node], LIMIT), &node);
    for _ in 0..3 {
        put(&client).await.expect_err("it is broken");
    }
    put(&client).await.expect("the probe is answered");
    assert_eq!(asked(&node), 4);
    let stats = breaker.stats();
    assert!(stats.opened == 1 && stats.refused > 0, "{stats:?}");
    assert_eq!(client.retry_stats().sent, 0, "what was refused here was not sent");
    assert!(!is_open(&breaker));
}

#[tokio::test]
async fn refused_everywhere_a_call_is_still_sent_before_its_time_is_over() {
    let node = Node::start([]).await;
    let (client, breaker) = built(builder(&[&node], LIMIT), &node);
    put(&client).await.expect("now there is a connection");
    let client = client.with_timeout(Duration::from_secs(1));
    breaker.force_open();
    answered(&client).await;
    assert!(breaker.stats().refused > 0);
    node.script().turns.push_back(Turn::Hang);
    let error = put(&client).await.expect_err("it hangs");
    assert_eq!((error.code(), error.outcome_unknown()), (Code::DeadlineExceeded, true));
    assert!(error.message().contains("circuit breaker"), "{error}");
}

#[tokio::test]
async fn long_pauses_leave_time_for_the_attempt_that_no_breaker_stops() {
    let node = Node::start([]).await;
    let pauses = retry::Config { base: LONG / 60, max: LONG / 60, ..retry::Config::default() };
    let builder = builder(&[&node], Duration::from_secs(2)).retry(Some(pauses));
    let (client, breaker) = built(builder, &node);
    breaker.force_open();
    for _ in 0..3 {
        answered(&client).await;
    }
    assert!(breaker.stats().refused > 0);
}

#[tokio::test]
async fn what_lives_and_says_why_not_opens_no_circuit() {
    let node = Node::start(always(Turn::Refuse(unavailable("NO_QUORUM", None)))).await;
    let (client, breaker) = built(builder(&[&node], LIMIT).retry(Some(thrice())), &node);
    for response in put_at_once(&client, 16).await {
        assert_eq!(response.expect_err("there is no leader").reason_name(), "NO_QUORUM");
    }
    let stats = breaker.stats();
    assert_eq!((stats.successes, stats.failures), (48, 0), "{stats:?}");
}

#[tokio::test]
async fn connections_that_are_cut_with_many_calls_open_no_circuit() {
    let turns = std::iter::repeat_n(Turn::Hang, 15).chain([Turn::Break]);
    let node = Node::start(turns).await;
    let (client, breaker) = built(builder(&[&node], LIMIT), &node);
    for response in put_at_once(&client, 16).await {
        response.expect("it is sent again");
    }
    let stats = breaker.stats();
    assert!(stats.failures >= 16 && stats.opened == 0, "{stats:?}");
}

#[tokio::test]
async fn without_a_breaker_a_broken_node_is_asked_each_time() {
    let node = Node::start(always(broken())).await;
    let client = builder(&[&node], LIMIT).circuit_breaker(None).build().expect("well formed");
    for _ in 0..10 {
        put(&client).await.expect_err("it is broken");
    }
    assert_eq!(asked(&node), 10);
    assert!(client.circuit_breaker(&node.endpoint()).is_none());
}

fn limited(node: &Node, places: usize, queue_max: usize) -> Client {
    let config = limiter::Config { limit: places, queue_max, queue_timeout: LONG };
    builder(&[node], LIMIT).concurrency_limit(Some(config)).build().expect("well formed")
}

#[tokio::test]
async fn what_finds_no_place_is_refused_for_certain_and_streams_need_none() {
    let node = Node::start([Turn::Hang]).await;
    let client = limited(&node, 1, 0);
    let stats = || client.concurrency_limit().expect("it has one").stats();
    let hangs = {
        let client = client.clone();
        tokio::spawn(async move { put(&client).await })
    };
    until(|| asked(&node) == 1).await;
    let error = put(&client).await.expect_err("there is no place");
    assert_eq!((error.code(), error.reason_name()), (Code::ResourceExhausted, "LIMIT_REACHED"));
    assert!(!error.outcome_unknown() && error.message().contains("this client"), "{error}");
    assert_eq!((stats().refused, asked(&node)), (1, 1));
    node.script().turns.push_back(Turn::Revisions(vec![3]));
    let mut watch = watch(&client).await;
    let first = watch.next().await.expect("it is open").expect("it continues");
    assert_eq!((first.revision, stats().in_flight), (3, 1));
    hangs.abort();
    assert!(hangs.await.expect_err("it was aborted").is_cancelled());
    assert_eq!(stats().in_flight, 0, "who gives up leaves its place");
    put(&client).await.expect("now there is one");
}

#[tokio::test]
async fn a_call_waits_for_its_place_within_its_own_limit() {
    let node = Node::start([]).await;
    let client = limited(&node, 2, 100);
    for response in put_at_once(&client, 50).await {
        response.expect("its turn came");
    }
    node.script().turns.extend([Turn::Hang, Turn::Hang]);
    let hurried = client.with_timeout(Duration::from_millis(300));
    let (first, second, third) = tokio::join!(put(&client), put(&client), async {
        until(|| asked(&node) == 52).await;
        let refused = put(&hurried).await;
        node.break_connections();
        refused
    });
    let error = third.expect_err("no place became free in time");
    assert_eq!((error.reason_name(), error.outcome_unknown()), ("LIMIT_REACHED", false), "{error}");
    first.and(second).expect("they are sent again");
    let stats = client.concurrency_limit().expect("it has one").stats();
    assert_eq!((stats.refused, stats.in_flight, stats.queued), (1, 0, 0), "{stats:?}");
}

#[tokio::test]
async fn without_a_limit_all_are_sent() {
    let node = Node::start(always(Turn::Hang)).await;
    let client = builder(&[&node], LIMIT).concurrency_limit(None).build().expect("well formed");
    assert!(client.concurrency_limit().is_none());
    let mut calls = JoinSet::new();
    for _ in 0..100 {
        let client = client.clone();
        calls.spawn(async move { put(&client).await });
    }
    until(|| asked(&node) == 100).await;
}

#[tokio::test]
async fn without_retries_the_first_failure_is_reported() {
    let leader = Node::start([]).await;
    let turns = [
        Turn::Refuse(unavailable("NOT_LEADER", Some(&leader))),
        Turn::Break,
        Turn::Refuse(unavailable("NO_QUORUM", None)),
    ];
    let node = Node::start(turns).await;
    let client = builder(&[&node], LIMIT).retry(None).build().expect("well formed");
    let reported = put(&client).await.expect_err("it is reported");
    assert_eq!(
        (reported.reason_name(), reported.outcome_unknown()),
        ("NOT_LEADER", false),
        "{reported}"
    );
    assert_eq!(reported.fact("leader_address"), Some(&*leader.endpoint()));
    assert_eq!((asked(&node), asked(&leader)), (1, 0));

    let client = builder(&[&node], LIMIT).retry(None).build().expect("well formed");
    let cut = put(&client).await.expect_err("it is reported");
    assert!(cut.outcome_unknown(), "{cut}");
    assert_eq!(asked(&node), 2);
    assert_eq!(client.retry_stats().sent, 0);
}

#[tokio::test]
async fn attempts_are_as_many_as_asked_for() {
    let turns = || always(Turn::Refuse(unavailable("NO_QUORUM", None)));
    let node = Node::start(turns()).await;
    let client = builder(&[&node], LIMIT).retry(Some(thrice())).build().expect("well formed");
    let error = put(&client).await.expect_err("there is no leader");
    assert_eq!((error.reason_name(), asked(&node)), ("NO_QUORUM", 3), "{error}");

    let node = Node::start([Turn::Break].into_iter().chain(turns())).await;
    let client = builder(&[&node], LIMIT).retry(Some(thrice())).build().expect("well formed");
    let error = put(&client).await.expect_err("there is no leader");
    assert!(error.outcome_unknown(), "the first may have been carried out: {error}");
    assert_eq!(error.reason_name(), "OUTCOME_UNKNOWN");
    // Attempts without a connection count too.
    assert!((1..=3).contains(&asked(&node)), "{} were sent", asked(&node));
}

#[tokio::test]
async fn without_hedges_one_node_has_all_of_a_call() {
    let (silent, good) = (Node::start(always(Turn::Hang)).await, Node::start([]).await);
    let builder = builder(&[&silent, &good], Duration::from_millis(600)).hedge(false);
    let client = builder.build().expect("well formed");
    put_until(&client, || asked(&silent) > 0, Some(Code::DeadlineExceeded)).await;
    let id = silent.script().request_ids[0].clone();
    assert!(!good.script().request_ids.contains(&id), "no other node was asked");
}

fn refused(code: Code, reason: &str) -> Turn {
    let details = ErrorDetails::with_error_info(reason, "quorate", []);
    Turn::Refuse(Status::with_error_details(code, "no", details))
}

/// If a second node is asked because the first is silent, its refusal is returned before the call's
/// deadline.
#[tokio::test]
async fn a_refusal_counts_though_another_node_is_silent() {
    let silent = Node::start(always(Turn::Hang)).await;
    let other = Node::start(always(refused(Code::FailedPrecondition, "WRONG_FENCING_TOKEN"))).await;
    let builder = builder(&[&silent, &other], Duration::from_secs(2)).circuit_breaker(None);
    let client = builder.build().expect("well formed");
    for _ in 0..3 {
        let error = put(&client).await.expect_err("it is refused");
        assert_eq!((error.reason_name(), error.outcome_unknown()), ("WRONG_FENCING_TOKEN", false));
    }
    assert!(asked(&silent) > 0);
}

#[tokio::test]
async fn nodes_are_asked_again_though_one_is_silent() {
    let silent = Node::start(always(Turn::Hang)).await;
    let full = || refused(Code::ResourceExhausted, "OVERLOADED");
    let others = [Node::start([full()]).await, Node::start([full()]).await];
    let builder = builder(&[&silent, &others[0], &others[1]], Duration::from_secs(4));
    let client = builder.circuit_breaker(None).build().expect("well formed");
    for _ in 0..3 {
        put(&client).await.expect("one takes it the second time");
    }
    assert!(asked(&silent) > 0);
}

#[tokio::test]
async fn an_expired_session_says_nothing_of_an_attempt_before() {
    let expired = || refused(Code::FailedPrecondition, "SESSION_EXPIRED");
    let node = Node::start([Turn::Break, expired(), expired()]).await;
    let client = builder(&[&node], LIMIT).build().expect("well formed");
    let error = put(&client).await.expect_err("it is refused");
    assert_eq!(
        (error.reason_name(), error.outcome_unknown()),
        ("OUTCOME_UNKNOWN", true),
        "{error}"
    );
    let error = put(&client).await.expect_err("it is refused");
    assert_eq!(
        (error.reason_name(), error.outcome_unknown()),
        ("SESSION_EXPIRED", false),
        "{error}"
    );
}

#[tokio::test]
async fn a_broken_node_is_answered_for_by_another_and_all_broken_ones_are_reported_at_once() {
    let (bad, good) = (Node::start(always(broken())).await, Node::start([]).await);
    let client = builder(&[&bad, &good], LONG).circuit_breaker(None).build().expect("well formed");
    for _ in 0..4 {
        put(&client).await.expect("the other one answers");
    }
    assert!(asked(&bad) > 0);
    let worse = Node::start(always(broken())).await;
    let client = builder(&[&bad, &worse], LONG).circuit_breaker(None).build().expect("well formed");
    let error = put(&client).await.expect_err("both are broken");
    assert_eq!((error.code(), error.outcome_unknown()), (Code::Internal, true), "{error}");
}

#[tokio::test]
async fn one_restart_leaves_no_node_out() {
    let turns = std::iter::repeat_n(Turn::Hang, 15).chain([Turn::Break]);
    let node = Node::start(turns).await;
    let client = builder(&[&node], LIMIT).build().expect("well formed");
    for response in put_at_once(&client, 16).await {
        response.expect("it is sent again");
    }
    assert!(client.view().endpoints.iter().all(|endpoint| endpoint.ejections == 0));
}

#[tokio::test]
async fn a_limit_may_be_infinite() {
    let node = Node::start([Turn::Break, Turn::Break]).await;
    let client = builder(&[&node], Duration::MAX).reconnect_timeout(Duration::MAX).build();
    let client = client.expect("well formed");
    put(&client).await.expect("it is sent again");
    node.script().turns.push_back(Turn::Revisions(vec![3]));
    let mut watch = watch(&client).await;
    assert_eq!(watch.next().await.expect("it is open").map(|first| first.revision), Some(3));
    node.script().turns.push_back(Turn::Revisions(vec![4]));
    node.break_connections();
    assert_eq!(watch.next().await.expect("it comes back").map(|next| next.revision), Some(4));
}

/// If it were resumed, it would fail at the same place again and again.
#[tokio::test]
async fn a_stream_that_fails_in_the_middle_reports_it() {
    let node = Node::start([Turn::Fail(3, Status::internal("it cannot be encoded"))]).await;
    let client = builder(&[&node], LIMIT).build().expect("well formed");
    let mut watch = watch(&client).await;
    assert_eq!(watch.next().await.expect("it is open").map(|first| first.revision), Some(3));
    let error = watch.next().await.expect_err("it failed");
    assert_eq!((error.code(), watch.breaks()), (Code::Internal, 0), "{error}");
}
