//! Tests of handles that renew themselves, with a node that refuses or does not respond.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicU8, Ordering},
    },
};

use tokio::{
    sync::mpsc,
    time::{Instant, sleep_until, timeout},
};
use tokio_stream::wrappers::{ReceiverStream, TcpListenerStream};
use tonic::{Code, Request, Response, Status, Streaming, transport::Server};

use super::{LIMIT, client, free_port};
use crate::{LockGuard, LostReason, SessionId};
use quorate_proto::{
    command::v1::Reason,
    lock::v1::{
        AcquireRequest, AcquireResponse, BreakRequest, BreakResponse, DescribeRequest,
        DescribeResponse, Holder, ListRequest, ListResponse, Lock, LockEvent, ReleaseRequest,
        ReleaseResponse, RenewRequest, RenewResponse, WatchRequest, WatchResponse,
        lock_event::Kind,
        lock_service_server::{LockService, LockServiceServer},
    },
    refusal,
    session::v1::{
        self as session, KeepAliveRequest, KeepAliveResponse, RenewalError,
        session_service_server::{SessionService, SessionServiceServer},
    },
    status::from_refusal,
};
use quorate_types::Duration;

/// A TTL that does not expire during a test.
const LONG_TTL: Duration = Duration::from_secs(600);

/// The minimum TTL that a node accepts.
const SHORT_TTL: Duration = Duration::from_secs(1);

/// How a node responds to renewals and releases.
const ANSWERS: u8 = 0;
const REFUSES: u8 = 1;
const IS_SILENT: u8 = 2;

/// A node with one lock, which is free.
#[derive(Clone, Debug)]
struct Node {
    address: SocketAddr,
    mood: Arc<AtomicU8>,
    /// The TTL of a grant in its responses, which may differ from the requested one.
    ttl: Duration,
    calls: mpsc::UnboundedSender<&'static str>,
    /// The number of watches that started.
    watches: Arc<AtomicU8>,
    renewal_streams: Arc<AtomicU8>,
}

impl Node {
    async fn start(ttl: Duration) -> (Self, mpsc::UnboundedReceiver<&'static str>) {
        let listener = free_port().await;
        let (calls, called) = mpsc::unbounded_channel();
        let address = listener.local_addr().expect("it is bound");
        let node = Self {
            address,
            mood: Arc::default(),
            ttl,
            calls,
            watches: Arc::default(),
            renewal_streams: Arc::default(),
        };
        let server = Server::builder()
            .add_service(LockServiceServer::new(node.clone()))
            .add_service(SessionServiceServer::new(node.clone()));
        tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
        (node, called)
    }

    async fn lock(&self) -> LockGuard {
        let client = client(&[self.address.to_string()], LIMIT);
        client.locks().lock("lock").await.expect("it is free")
    }

    fn turns(&self, mood: u8) {
        self.mood.store(mood, Ordering::SeqCst);
    }

    async fn answer<T>(&self, call: &'static str, response: T) -> Result<Response<T>, Status> {
        let _ = self.calls.send(call);
        match self.mood.load(Ordering::SeqCst) {
            ANSWERS => Ok(Response::new(response)),
            REFUSES => Err(Status::failed_precondition("it is not held")),
            _ => std::future::pending().await,
        }
    }
}

#[tonic::async_trait]
impl LockService for Node {
    async fn acquire(
        &self,
        request: Request<AcquireRequest>,
    ) -> Result<Response<AcquireResponse>, Status> {
        let AcquireRequest { name, session_id, .. } = request.into_inner();
        let ttl = self.ttl.try_into().ok();
        let response = AcquireResponse { name, fencing_token: 7, ttl, session_id, revision: 7 };
        Ok(Response::new(response))
    }

    async fn renew(&self, _: Request<RenewRequest>) -> Result<Response<RenewResponse>, Status> {
        Err(Status::unimplemented("guards renew on a stream"))
    }

    async fn release(
        &self,
        _: Request<ReleaseRequest>,
    ) -> Result<Response<ReleaseResponse>, Status> {
        self.answer("release", ReleaseResponse { revision: 8 }).await
    }

    async fn r#break(&self, _: Request<BreakRequest>) -> Result<Response<BreakResponse>, Status> {
        Err(Status::unimplemented("not in these tests"))
    }

    async fn describe(
        &self,
        _: Request<DescribeRequest>,
    ) -> Result<Response<DescribeResponse>, Status> {
        Err(Status::unimplemented("not in these tests"))
    }

    async fn list(&self, _: Request<ListRequest>) -> Result<Response<ListResponse>, Status> {
        Err(Status::unimplemented("not in these tests"))
    }

    type WatchStream = ReceiverStream<Result<WatchResponse, Status>>;

    /// First the locks `a` and `b`, until history is compacted during the stream; then `b` and `c`.
    async fn watch(&self, _: Request<WatchRequest>) -> Result<Response<Self::WatchStream>, Status> {
        let first = self.watches.fetch_add(1, Ordering::SeqCst) == 0;
        let granted = |(name, fencing_token): (&str, u64)| {
            let holder = Some(Holder { fencing_token, ..Default::default() });
            let lock = Some(Lock { name: name.to_owned(), holder, ..Default::default() });
            LockEvent { kind: Kind::Granted.into(), lock, revision: fencing_token }
        };
        let held = if first { [("a", 1), ("b", 2)] } else { [("b", 2), ("c", 3)] };
        let events = held.map(granted).to_vec();
        let opening = WatchResponse { events, caught_up: true, revision: 9, ..Default::default() };
        let (sender, responses) = mpsc::channel(2);
        tokio::spawn(async move {
            let _ = sender.send(Ok(opening)).await;
            if first {
                let refusal = refusal(Reason::Compacted, "history is gone");
                let _ = sender.send(Err(from_refusal(refusal))).await;
            } else {
                sender.closed().await;
            }
        });
        Ok(Response::new(ReceiverStream::new(responses)))
    }
}

#[tonic::async_trait]
impl SessionService for Node {
    type KeepAliveStream = ReceiverStream<Result<KeepAliveResponse, Status>>;

    async fn keep_alive(
        &self,
        request: Request<Streaming<KeepAliveRequest>>,
    ) -> Result<Response<Self::KeepAliveStream>, Status> {
        self.renewal_streams.fetch_add(1, Ordering::SeqCst);
        let (sender, responses) = mpsc::channel(1);
        let node = self.clone();
        let mut requests = request.into_inner();
        tokio::spawn(async move {
            while let Ok(Some(_)) = requests.message().await {
                let error = node.answer("renew", ()).await.err().map(|status| RenewalError {
                    code: status.code().into(),
                    message: status.message().to_owned(),
                    ..Default::default()
                });
                let ttl = node.ttl.try_into().ok();
                let _ =
                    sender.send(Ok(KeepAliveResponse { ttl, error, ..Default::default() })).await;
            }
        });
        Ok(Response::new(ReceiverStream::new(responses)))
    }

    async fn open_session(
        &self,
        _: Request<session::OpenSessionRequest>,
    ) -> Result<Response<session::OpenSessionResponse>, Status> {
        Err(Status::unimplemented("not in these tests"))
    }

    async fn close_session(
        &self,
        _: Request<session::CloseSessionRequest>,
    ) -> Result<Response<session::CloseSessionResponse>, Status> {
        Err(Status::unimplemented("not in these tests"))
    }

    async fn list(
        &self,
        _: Request<session::ListRequest>,
    ) -> Result<Response<session::ListResponse>, Status> {
        Err(Status::unimplemented("not in these tests"))
    }

    async fn describe(
        &self,
        _: Request<session::DescribeRequest>,
    ) -> Result<Response<session::DescribeResponse>, Status> {
        Err(Status::unimplemented("not in these tests"))
    }
}

async fn call(calls: &mut mpsc::UnboundedReceiver<&'static str>) -> &'static str {
    timeout(LIMIT, calls.recv()).await.expect("a call comes").expect("the node runs")
}

#[tokio::test]
async fn a_watch_of_locks_that_fell_behind_a_compaction_takes_itself_up_again() {
    let (node, _calls) = Node::start(LONG_TTL).await;
    let client = client(&[node.address.to_string()], LIMIT);
    let mut watch = client.locks().watch(WatchRequest { prefix: true, ..Default::default() });
    let mut next = async || {
        let next = timeout(LIMIT, watch.next()).await.expect("a response comes");
        let events = next.expect("it does not fail").expect("it has no end").events;
        let reported =
            events.into_iter().map(|event| (event.kind(), event.lock.expect("its lock").name));
        reported.collect::<Vec<_>>()
    };
    let event = |kind, name: &str| (kind, name.to_owned());
    assert_eq!(next().await, [event(Kind::Granted, "a"), event(Kind::Granted, "b")]);
    assert_eq!(next().await, [event(Kind::Granted, "c"), event(Kind::Freed, "a")]);
}

#[tokio::test]
async fn a_lock_is_lost_at_once_when_a_renewal_is_refused() {
    let (node, mut calls) = Node::start(SHORT_TTL).await;
    let guard = node.lock().await;
    assert!(guard.is_held(), "{guard:?}");
    assert_eq!(call(&mut calls).await, "renew");
    // The node refuses a claim that has most of its time left.
    node.turns(REFUSES);
    let loss = timeout(LIMIT, guard.lost()).await.expect("the next renewal is refused");
    assert!(
        matches!(&loss, LostReason::Refused(error) if error.message() == "it is not held"),
        "{loss}"
    );
    assert!(!guard.is_held() && guard.valid_until() <= Instant::now());
    drop(guard);
    while let Ok(called) = calls.try_recv() {
        assert_eq!(called, "renew", "what is gone is not released");
    }
}

#[tokio::test]
async fn a_lock_is_lost_at_its_time_when_no_renewal_is_answered() {
    let (node, mut calls) = Node::start(SHORT_TTL).await;
    let guard = node.lock().await;
    assert_eq!(call(&mut calls).await, "renew");
    node.turns(IS_SILENT);
    // The last successful renewal extends the claim, and nothing does so afterwards.
    assert_eq!(call(&mut calls).await, "renew");
    let valid_until = guard.valid_until();
    let loss = timeout(LIMIT, guard.lost()).await.expect("its time is up");
    assert!(matches!(loss, LostReason::Lapsed { .. }), "{loss}");
    assert!(Instant::now() >= valid_until, "not before its time");
    assert!(!guard.is_held());
    sleep_until(valid_until + SHORT_TTL).await;
    node.turns(ANSWERS);
    assert!(!guard.is_held(), "what was lost stays lost");
    // The cluster may still consider it held, so it is released for the waiting owners.
    guard.release().await.expect("the node answers again");
}

#[tokio::test]
async fn a_guard_claims_nothing_at_its_time_even_if_it_was_never_polled() {
    let (node, _calls) = Node::start(SHORT_TTL).await;
    let guard = node.lock().await;
    node.turns(IS_SILENT);
    let valid_until = guard.valid_until();
    sleep_until(valid_until).await;
    assert!(!guard.is_held());
}

#[tokio::test]
async fn a_drop_does_not_wait_for_the_release() {
    let (node, mut calls) = Node::start(LONG_TTL).await;
    let (guard, second) = (node.lock().await, node.lock().await);
    let lost = guard.lost();
    node.turns(IS_SILENT);
    drop(guard);
    assert!(matches!(lost.await, LostReason::Released), "at once");
    assert_eq!(call(&mut calls).await, "release");
    // Without a waiting caller nothing is delayed; a waiting one gets an error after the time
    // limit.
    let waited = timeout(Duration::from_millis(50), second.release()).await;
    assert!(waited.is_err());
    assert_eq!(call(&mut calls).await, "release");
}

#[test]
fn a_release_that_reaches_no_node_hangs_neither_a_drop_nor_the_end_of_the_runtime() {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let guard = runtime.block_on(async {
        let (node, _calls) = Node::start(LONG_TTL).await;
        node.turns(IS_SILENT);
        node.lock().await
    });
    let (gone, was_gone) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        // From outside the runtime, which runs the node and the guard's renewals.
        drop(guard);
        drop(runtime);
        gone.send(())
    });
    was_gone.recv_timeout(LIMIT).expect("nothing hangs");
}

#[tokio::test]
async fn a_lock_under_a_session_is_claimed_once_a_renewal_says_how_long_it_holds() {
    let (node, mut calls) = Node::start(LONG_TTL).await;
    let locks = client(&[node.address.to_string()], LIMIT).locks();
    let guard = locks.lock("lock").session(SessionId::new(5)).await.expect("it is free");
    assert_eq!(call(&mut calls).await, "renew");
    assert!(guard.is_held());
    drop(guard);
    assert_eq!(call(&mut calls).await, "release");

    node.turns(REFUSES);
    let refused =
        locks.lock("lock").session(SessionId::new(5)).await.expect_err("the session is gone");
    assert_eq!(refused.code(), Code::FailedPrecondition);
}

#[tokio::test]
async fn all_locks_of_a_client_are_renewed_on_one_stream() {
    let (node, _calls) = Node::start(LONG_TTL).await;
    let client = client(&[node.address.to_string()], LIMIT);
    let mut guards = Vec::new();
    for number in 0..50 {
        // A lock in a session is renewed before it is returned.
        let request = client.locks().lock(format!("lock-{number}")).session(SessionId::new(5));
        guards.push(request.await.expect("it is free"));
    }
    assert_eq!(node.renewal_streams.load(Ordering::SeqCst), 1);
}

#[tokio::test]
async fn the_release_of_a_lock_in_a_session_is_repeated_after_its_caller_has_given_up() {
    let (node, mut calls) = Node::start(LONG_TTL).await;
    let client = client(&[node.address.to_string()], Duration::from_secs(2));
    let guard = client.locks().lock("lock").session(SessionId::new(5)).await.expect("it is free");
    node.turns(IS_SILENT);
    guard.release().await.expect_err("the node is silent");
    assert_eq!([call(&mut calls).await, call(&mut calls).await], ["renew", "release"]);
    assert_eq!(call(&mut calls).await, "release");
}
