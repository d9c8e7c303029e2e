//! Callers of all kinds against a breaker and an adaptive limit, in virtual time. The backend reads
//! its request, obeys `grpc-timeout`, and answers `/fast` in 50 ms and `/slow` in 5 s.

use std::sync::{
    Arc, Mutex,
    atomic::{AtomicU32, Ordering::Relaxed},
};

use bytes::Bytes;
use http::{Request, Response};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use tokio::{
    sync::Semaphore,
    task::JoinSet,
    time::{Instant, sleep_until, timeout},
};
use tokio_stream::StreamExt as _;
use tonic::{Code, Status, body::Body};
use tower::{Layer as _, ServiceExt as _, service_fn, util::BoxCloneSyncService};

use crate::{
    circuit_breaker::{self, SlowRate, State},
    concurrency_limit::{self, Aimd, Algorithm, Gradient2, Vegas},
    deadline, hang,
    layers::{
        GrpcCircuitBreakerLayer, GrpcConcurrencyLimitLayer, GrpcDeadlineLayer,
        GrpcServerDeadlineLayer, code_in, timeout_in,
    },
};
use quorate_types::Duration;

const MS: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);

type Stack = BoxCloneSyncService<Request<Body>, Response<Body>, Status>;

async fn pause(span: Duration) {
    sleep_until(Instant::now() + span).await;
}

#[derive(Clone)]
struct Backend {
    latency: Arc<Mutex<Duration>>,
    /// The status with which it reports an expiry, a little early.
    expires_as: Code,
    workers: Arc<Semaphore>,
    /// The calls that were given more than a second.
    long_calls: Arc<AtomicU32>,
}

const WORKERS: usize = 10_000;

impl Backend {
    fn new(expires_as: Code) -> Self {
        let (latency, workers) = (Arc::new(Mutex::new(50 * MS)), Arc::new(Semaphore::new(WORKERS)));
        Self { latency, expires_as, workers, long_calls: Arc::default() }
    }

    fn answer_in(&self, latency: Duration) {
        *self.latency.lock().expect("not poisoned") = latency;
    }

    fn hang(&self) {
        self.answer_in(3_600 * SECOND);
    }

    fn in_flight(&self) -> usize {
        WORKERS - self.workers.available_permits()
    }

    async fn serve(self, request: Request<Body>) -> Result<Response<Body>, Status> {
        let allowed = timeout_in(request.headers());
        self.long_calls.fetch_add(u32::from(allowed > Some(SECOND)), Relaxed);
        let path = request.uri().path().to_owned();
        let work = async {
            let _worker = self.workers.acquire().await;
            if request.into_body().collect().await.is_err() {
                return Status::internal("the request broke").into_http();
            }
            let latency = *self.latency.lock().expect("not poisoned");
            pause(if path == "/slow" { latency.max(5 * SECOND) } else { latency }).await;
            if path == "/quiet" {
                let quiet = tokio_stream::pending::<Result<Frame<Bytes>, Status>>();
                return Response::new(Body::new(StreamBody::new(quiet)));
            }
            Status::ok("").into_http()
        };
        let allowed = allowed.map_or(Duration::MAX, |allowed| allowed.saturating_sub(2 * MS));
        let expired = |_| Status::new(self.expires_as, "expired").into_http();
        Ok(timeout(allowed, work).await.unwrap_or_else(expired))
    }

    fn service(&self) -> Stack {
        let backend = self.clone();
        Stack::new(service_fn(move |request| backend.clone().serve(request)))
    }
}

/// What a remote caller chooses.
#[derive(Clone, Copy, Debug)]
struct Caller {
    path: &'static str,
    deadline: Option<Duration>,
    leaves: Duration,
    /// After which time its request ends, and whether with an error.
    sends: Option<(Duration, bool)>,
}

const NO_DEADLINE: Caller =
    Caller { path: "/fast", deadline: None, leaves: Duration::MAX, sends: None };

fn within(millis: u32) -> Caller {
    Caller { deadline: Some(millis * MS), ..NO_DEADLINE }
}

fn leaving(millis: u32) -> Caller {
    Caller { leaves: millis * MS, ..NO_DEADLINE }
}

fn troublemakers() -> Vec<Caller> {
    vec![
        within(0),
        within(15),
        within(51),
        leaving(0),
        leaving(15),
        Caller { path: "/slow", ..within(15) },
        Caller { path: "/slow", ..within(4_000) },
        Caller { path: "/slow", ..NO_DEADLINE },
        Caller { path: "/quiet", ..within(500) },
        Caller { sends: Some((60 * SECOND, false)), ..within(4_000) },
        Caller { sends: Some((2 * SECOND, false)), ..NO_DEADLINE },
        Caller { sends: Some((5 * MS, true)), ..NO_DEADLINE },
    ]
}

impl Caller {
    /// Whether the call succeeded. It must end by its deadline.
    async fn call(self, stack: Stack) -> bool {
        let body = self.sends.map_or_else(Body::empty, |(after, fails)| {
            Body::new(StreamBody::new(tokio_stream::once(()).then(move |()| async move {
                pause(after).await;
                if fails { Err(Status::cancelled("gone")) } else { Ok(Frame::data(Bytes::new())) }
            })))
        });
        let mut request = Request::post(self.path).body(body).expect("a path");
        if let Some(deadline) = self.deadline {
            let text = format!("{}m", deadline.as_millis()).parse().expect("ASCII");
            request.headers_mut().insert("grpc-timeout", text);
        }
        let began = Instant::now();
        let answer = timeout(self.leaves, async {
            let response = stack.oneshot(request).await.ok()?;
            let code = code_in(response.headers());
            let _ = timeout(self.deadline.unwrap_or(SECOND), response.into_body().collect()).await;
            code
        });
        let code = answer.await.ok().flatten();
        let ended =
            code.is_none() || self.deadline.is_none_or(|deadline| began.elapsed() <= deadline + MS);
        assert!(ended, "{self:?} took {:?}", began.elapsed());
        code == Some(Code::Ok)
    }

    /// Calls at this interval for `span`, and returns the number of failed calls.
    async fn calls(self, stack: &Stack, every: Duration, span: Duration) -> usize {
        let mut calls = JoinSet::new();
        for _ in 0..span.div_duration_f64(every) as u32 {
            calls.spawn(self.call(stack.clone()));
            pause(every).await;
        }
        calls.join_all().await.into_iter().filter(|ok| !ok).count()
    }
}

fn breaker() -> GrpcCircuitBreakerLayer {
    GrpcCircuitBreakerLayer::new(circuit_breaker::ValidConfig::default()).seed(1)
}

fn with_deadlines(default: Option<Duration>, inner: Stack) -> Stack {
    let config = deadline::Config { default, ..Default::default() };
    Stack::new(GrpcDeadlineLayer::new(config.validate().expect("it works")).layer(inner))
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: .ci/slow runs it"]
async fn no_caller_opens_the_breaker_of_a_healthy_backend() {
    for caller in troublemakers() {
        for code in [Code::DeadlineExceeded, Code::Cancelled, Code::Unknown] {
            for (own, others) in [(None, 0), (None, 15), (Some(SECOND), 15)] {
                let (backend, breaker) = (Backend::new(code), breaker());
                let stack = with_deadlines(own, Stack::new(breaker.layer(backend.service())));
                assert!(NO_DEADLINE.call(stack.clone()).await);
                let (_, failed) = tokio::join!(
                    caller.calls(&stack, 20 * MS, 10 * SECOND),
                    NO_DEADLINE.calls(&stack, 100 * MS, others * SECOND),
                );
                let stats = breaker.handle().stats();
                assert_eq!(
                    (failed, stats.failures),
                    (0, 0),
                    "{caller:?} {code:?} {own:?} {others}"
                );
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn quiet_streams_may_outlast_the_owners_default() {
    let (backend, breaker) = (Backend::new(Code::DeadlineExceeded), breaker());
    let stack = with_deadlines(Some(SECOND), Stack::new(breaker.layer(backend.service())));
    for deadline in [1_000, 5_000] {
        Caller { path: "/quiet", ..within(deadline) }.calls(&stack, 100 * MS, SECOND).await;
    }
    assert_eq!(breaker.handle().stats().failures, 0);
}

#[tokio::test(start_paused = true)]
async fn no_call_is_extended_while_others_are_answered() {
    let backend = Backend::new(Code::DeadlineExceeded);
    let stack = Stack::new(breaker().layer(backend.service()));
    tokio::join!(
        within(15).calls(&stack, 10 * MS, 5 * SECOND),
        NO_DEADLINE.calls(&stack, 100 * MS, 5 * SECOND)
    );
    assert_eq!(backend.long_calls.load(Relaxed), 0);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: .ci/slow runs it"]
async fn a_hang_is_found_and_its_end_too_although_no_caller_waits() {
    for caller in [within(15), leaving(15), within(1_000)] {
        for code in [Code::DeadlineExceeded, Code::Cancelled] {
            for (has_answered, has_layer) in [(true, true), (false, true), (true, false)] {
                let case = format!("{caller:?} {code:?} {has_answered} {has_layer}");
                let (backend, breaker) = (Backend::new(code), breaker());
                let stack = Stack::new(breaker.layer(backend.service()));
                let stack = if has_layer { with_deadlines(None, stack) } else { stack };
                if has_answered {
                    caller.calls(&stack, 10 * MS, 2 * SECOND).await;
                }
                backend.hang();
                caller.calls(&stack, 10 * MS, 5 * SECOND).await;
                assert!(breaker.handle().stats().opened > 0, "{case}");
                assert!(backend.in_flight() <= 1, "{case}");
                caller.calls(&stack, 10 * MS, 20 * SECOND).await;
                assert_ne!(breaker.handle().state(), State::Closed, "{case}");
                backend.answer_in(50 * MS);
                caller.calls(&stack, 10 * MS, 30 * SECOND).await;
                assert_eq!(breaker.handle().state(), State::Closed, "{case}");
                pause(SECOND).await;
                assert_eq!(backend.in_flight(), 0, "{case}");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn without_extensions_no_call_outlasts_its_caller() {
    let backend = Backend::new(Code::DeadlineExceeded);
    let never = hang::Config { extends: false, ..Default::default() };
    let breaker = breaker().hang(never.validate().expect("it works"));
    let stack = Stack::new(breaker.layer(backend.service()));
    backend.hang();
    leaving(15).calls(&stack, 10 * MS, 5 * SECOND).await;
    assert_eq!((backend.in_flight(), breaker.handle().stats().opened), (0, 0));
    leaving(3_000).calls(&stack, 10 * MS, SECOND).await;
    assert_eq!(breaker.handle().stats().opened, 1);
}

#[tokio::test(start_paused = true)]
async fn a_slow_call_is_one_that_waits_for_the_backend() {
    let opened = async |caller: Caller| {
        let slow_rate = Some(SlowRate { threshold: 500 * MS, percent: 50 });
        let config = circuit_breaker::Config { slow_rate, ..Default::default() };
        let breaker = GrpcCircuitBreakerLayer::new(config.validate().expect("it works"));
        let stack = Stack::new(breaker.layer(Backend::new(Code::Cancelled).service()));
        caller.calls(&stack, 10 * MS, SECOND).await;
        breaker.handle().stats().opened
    };
    assert_eq!(opened(Caller { sends: Some((SECOND, false)), ..NO_DEADLINE }).await, 0);
    assert_eq!(opened(Caller { path: "/slow", ..within(600) }).await, 1);
}

/// A limit of 500 on the client or on the server, for each adaptive algorithm.
fn limits(backend: &Backend) -> Vec<(GrpcConcurrencyLimitLayer, Stack)> {
    let algorithms = [
        Algorithm::Aimd(Aimd { latency_max: 10 * SECOND, ..Aimd::default() }),
        Algorithm::Vegas(Vegas::default()),
        Algorithm::Gradient2(Gradient2::default()),
    ];
    let both = algorithms.into_iter().flat_map(|algorithm| [(algorithm, false), (algorithm, true)]);
    let build = |(algorithm, on_server)| {
        let config = concurrency_limit::Config { algorithm, initial: 500, ..Default::default() };
        let limit = GrpcConcurrencyLimitLayer::new(config.validate().expect("it works"));
        let limited = Stack::new(limit.layer(backend.service()));
        let server = GrpcServerDeadlineLayer::new(deadline::ValidConfig::default());
        let stack = match on_server {
            true => Stack::new(server.layer(limited)),
            false => with_deadlines(None, limited),
        };
        (limit, stack)
    };
    both.map(build).collect()
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: .ci/slow runs it"]
async fn no_caller_lowers_the_limit_of_a_healthy_backend() {
    for caller in troublemakers() {
        for (limit, stack) in limits(&Backend::new(Code::DeadlineExceeded)) {
            NO_DEADLINE.calls(&stack, 10 * MS, SECOND).await;
            let (_, failed) = tokio::join!(
                caller.calls(&stack, 15 * MS, 6 * SECOND),
                NO_DEADLINE.calls(&stack, 100 * MS, 11 * SECOND),
            );
            let stats = limit.handle().stats();
            assert!(failed == 0 && stats.limit >= 500, "{caller:?} {limit:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn overload_lowers_the_limit_although_all_calls_expire() {
    let backend = Backend::new(Code::DeadlineExceeded);
    for (limit, stack) in limits(&backend) {
        backend.answer_in(50 * MS);
        within(300).calls(&stack, 10 * MS, SECOND).await;
        backend.answer_in(SECOND);
        within(300).calls(&stack, 10 * MS, 5 * SECOND).await;
        assert!(limit.handle().stats().limit < 450, "{limit:?}");
    }
}
