//! Properties of every stack of layers, whatever callers and the service do: its limits hold while
//! calls are in flight, and nothing remains afterwards.

mod defaults;
mod extremes;

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
};

use bytes::Bytes;
use http::{HeaderMap, Request, Response};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use proptest::prelude::*;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_stream::StreamExt as _;
use tonic::{Code, Status, body::Body};
use tower::{Layer as _, ServiceExt as _, service_fn, util::BoxCloneSyncService};

use super::*;
use crate::{backoff, circuit_breaker, concurrency_limit, deadline, load_shed, rate_limit};
use quorate_types::Duration;

/// Concurrent calls, in total and per method.
const IN_ALL: usize = 6;
const TO_EACH: usize = 3;

/// The number of calls that a method accepts at once, and the time for one more.
const BURST: u64 = 4;
const EVERY: Duration = Duration::from_millis(20);

/// The maximum time that a caller waits.
const CALLER_TIMEOUT: u64 = 2_000;

/// How much earlier than its callers the service must end, plus the precision of timers.
const MARGIN: Duration = Duration::from_millis(10);
const TIMER: Duration = Duration::from_millis(1);

/// The course of a call; times are in milliseconds.
#[derive(Clone, Copy, Debug)]
struct Plan {
    /// When it starts.
    at: u64,
    method: usize,
    /// How long the service takes to start its response, and to end it.
    begins: u64,
    ends: u64,
    end: End,
    /// When its caller gives up.
    leaves: u64,
    /// Its deadline.
    allowed: Option<u64>,
}

#[derive(Clone, Copy, Debug)]
enum End {
    /// Without a body.
    Headers(Code),
    Trailers(Code),
    Broken,
    Never,
}

fn plans() -> impl Strategy<Value = Vec<Plan>> {
    let code = prop_oneof![
        5 => Just(Code::Ok),
        1 => Just(Code::NotFound),
        3 => Just(Code::Unavailable),
        1 => Just(Code::ResourceExhausted),
    ];
    let end = prop_oneof![
        2 => code.clone().prop_map(End::Headers),
        5 => code.prop_map(End::Trailers),
        1 => Just(End::Broken),
        1 => Just(End::Never),
    ];
    let leaves = prop_oneof![4 => Just(CALLER_TIMEOUT), 1 => 0..CALLER_TIMEOUT];
    let times = (0_u64..1_500, 0_u64..200, 0_u64..200);
    let plan = (times, 0_usize..3, end, leaves, prop::option::of(1_u64..400)).prop_map(
        |((at, begins, ends), method, end, leaves, allowed)| Plan {
            at,
            method,
            begins,
            ends,
            end,
            leaves,
            allowed,
        },
    );
    prop::collection::vec(plan, 1..120)
}

/// What the service behind the layers receives.
#[derive(Debug, Default)]
struct Seen {
    running: [usize; 3],
    most: [usize; 3],
    most_in_all: usize,
    begun: BTreeMap<usize, Vec<Instant>>,
    /// The maximum time that it worked for a caller after the deadline.
    late: Duration,
}

type Shared = Arc<Mutex<Seen>>;

fn look(seen: &Shared) -> MutexGuard<'_, Seen> {
    seen.lock().expect("not poisoned")
}

/// A call in flight in the service.
struct Served(Shared, usize, Option<Due>);

impl Served {
    fn begin(shared: &Shared, method: usize, due: Option<Due>) -> Self {
        let mut seen = look(shared);
        seen.running[method] += 1;
        seen.most[method] = seen.most[method].max(seen.running[method]);
        seen.most_in_all = seen.most_in_all.max(seen.running.iter().sum());
        seen.begun.entry(method).or_default().push(Instant::now());
        Self(Arc::clone(shared), method, due)
    }
}

impl Drop for Served {
    fn drop(&mut self) {
        let mut seen = look(&self.0);
        seen.running[self.1] -= 1;
        if let Some(due) = self.2 {
            seen.late = seen.late.max(due.instant().elapsed());
        }
    }
}

async fn pause(millis: u64) {
    sleep_until(Instant::now() + Duration::from_millis(millis)).await;
}

async fn serve(seen: Shared, plan: Plan) -> Result<Response<Body>, Status> {
    let due = Due::current();
    assert_eq!(due.is_some(), plan.allowed.is_some(), "the server knows of each deadline");
    let served = Served::begin(&seen, plan.method, due);
    pause(plan.begins).await;
    match plan.end {
        End::Headers(code) => Ok(Status::new(code, "").into_http()),
        End::Broken => Err(Status::unavailable("reset")),
        End::Never => std::future::pending().await,
        End::Trailers(code) => {
            let mut trailers = HeaderMap::new();
            trailers.insert("grpc-status", (code as i32).into());
            let data = Frame::data(Bytes::from_static(b"x"));
            let frames = [(0, data), (plan.ends, Frame::trailers(trailers))];
            let frames = tokio_stream::iter(frames).then(move |(wait, frame)| {
                let _lives_as_long = &served;
                async move {
                    pause(wait).await;
                    Ok::<_, Status>(frame)
                }
            });
            Ok(Response::new(Body::new(StreamBody::new(frames))))
        }
    }
}

/// The layers around that service.
struct Stack {
    shed: GrpcLoadShedLayer,
    breakers: GrpcCircuitBreakerLayer,
    limit: GrpcConcurrencyLimitLayer,
    bulkhead: GrpcBulkheadLayer,
    seen: Shared,
    service: BoxCloneSyncService<Request<Body>, Response<Body>, BoxError>,
}

const METHODS: [&str; 3] = ["/a", "/b", "/c"];

impl Stack {
    fn new(algorithm: concurrency_limit::Algorithm) -> Self {
        let in_all = concurrency_limit::Config {
            algorithm,
            initial: IN_ALL,
            min: 2,
            max: IN_ALL,
            queue_max: 4,
            queue_wait_max: Duration::from_millis(50),
            ..concurrency_limit::Config::default()
        };
        let to_each = concurrency_limit::Config {
            queue_max: 2,
            queue_wait_max: Duration::from_millis(50),
            ..concurrency_limit::Config::fixed(TO_EACH)
        };
        let rate = rate_limit::Config { rate: 1, period: EVERY, burst: BURST as u32 };
        let open = backoff::Config {
            base: Duration::from_millis(50),
            max: Duration::from_millis(200),
            ..backoff::Config::default()
        };
        let breaker = circuit_breaker::Config {
            consecutive_failures: Some(4),
            probe_timeout: Duration::from_millis(100),
            open,
            ..circuit_breaker::Config::default()
        };
        let works = "the settings are valid";
        let shed = GrpcLoadShedLayer::new(load_shed::ValidConfig::default());
        let breakers = GrpcCircuitBreakerLayer::new(breaker.validate().expect(works)).by_path();
        let limit = GrpcConcurrencyLimitLayer::new(in_all.validate().expect(works)).count_streams();
        let path = |request: &Request<Body>| request.uri().path().to_owned();
        let bulkhead = GrpcBulkheadLayer::new(to_each.validate().expect(works), move |request| {
            path(request).into()
        });
        let bulkhead = bulkhead.count_streams();
        let rate = GrpcRateLimitLayer::new(rate.validate().expect(works)).by_path();
        let rate = rate.wait(Duration::from_millis(60));
        let seen = Shared::default();
        let sees = Arc::clone(&seen);
        let service = service_fn(move |request: Request<Body>| {
            let plan = *request.extensions().get::<Plan>().expect("each call has one");
            serve(Arc::clone(&sees), plan)
        });
        let sooner = deadline::Config { margin: MARGIN, ..deadline::Config::default() };
        let service = GrpcServerDeadlineLayer::new(sooner.validate().expect(works)).layer(service);
        let service = limit.layer(bulkhead.layer(rate.layer(service)));
        let service = shed.layer(breakers.layer(service));
        let service = GrpcDeadlineLayer::new(deadline::ValidConfig::default()).layer(service);
        let service = BoxCloneSyncService::new(service.map_err(BoxError::from));
        Self { shed, breakers, limit, bulkhead, seen, service }
    }
}

/// Sends a call and reads the response; returns the duration unless the caller gave up.
async fn call(
    service: BoxCloneSyncService<Request<Body>, Response<Body>, BoxError>,
    plan: Plan,
) -> Option<Duration> {
    pause(plan.at).await;
    let mut request = Request::post(METHODS[plan.method]).body(Body::empty()).expect("a path");
    request.extensions_mut().insert(plan);
    let began = Instant::now();
    if let Some(allowed) = plan.allowed {
        let due = Due::at(began + Duration::from_millis(allowed));
        request.extensions_mut().insert(due);
    }
    let answered = async {
        if let Ok(answer) = service.oneshot(request).await {
            let _ = answer.into_body().collect().await;
        }
    };
    let stayed = timeout(Duration::from_millis(plan.leaves), answered).await.is_ok();
    stayed.then(|| began.elapsed())
}

fn algorithms() -> impl Strategy<Value = concurrency_limit::Algorithm> {
    use concurrency_limit::{Aimd, Algorithm, Gradient2, Vegas};
    prop_oneof![
        Just(Algorithm::Fixed),
        Just(Algorithm::Aimd(Aimd::default())),
        Just(Algorithm::Vegas(Vegas::default())),
        Just(Algorithm::Gradient2(Gradient2::default())),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn bounds_hold_while_calls_are_in_flight_and_nothing_is_held_afterwards(
        plans in plans(),
        algorithm in algorithms(),
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build()
            .expect("it starts");
        let (stack, took) = runtime.block_on(async {
            let stack = Stack::new(algorithm);
            let mut calls = tokio::task::JoinSet::new();
            for plan in plans.clone() {
                let service = stack.service.clone();
                calls.spawn(async move { (plan, call(service, plan).await) });
            }
            let took = calls.join_all().await;
            // An extended call outlasts its caller by its time limit at most.
            pause(12_000).await;
            (stack, took)
        });
        for (plan, took) in took {
            if let (Some(took), Some(allowed)) = (took, plan.allowed) {
                prop_assert!(took <= Duration::from_millis(allowed), "{plan:?} took {took:?}");
            }
        }
        let seen = look(&stack.seen);
        prop_assert!(seen.most_in_all <= IN_ALL, "{}", seen.most_in_all);
        prop_assert!(seen.most.iter().all(|most| *most <= TO_EACH), "{:?}", seen.most);
        for begun in seen.begun.values() {
            for (at, first) in begun.iter().enumerate() {
                for (later, last) in begun[at..].iter().enumerate() {
                    let passed = (*last - *first).as_nanos() / EVERY.as_nanos();
                    prop_assert!(later as u128 <= u128::from(BURST - 1) + passed, "{begun:?}");
                }
            }
        }
        prop_assert_eq!(seen.running, [0; 3], "abandoned calls are dropped");
        prop_assert!(seen.late <= TIMER, "{:?}", seen.late);
        let limit = stack.limit.handle().stats();
        prop_assert_eq!((limit.in_flight, limit.queued), (0, 0));
        for key in stack.bulkhead.handle().keys() {
            let stats = stack.bulkhead.handle().stats(&key).expect("it was just there");
            prop_assert_eq!((stats.in_flight, stats.queued), (0, 0), "{}", key);
        }
        let breakers = stack.breakers.handle().stats();
        let ended = breakers.successes + breakers.failures + breakers.neutral;
        prop_assert_eq!(breakers.permitted, ended);
        let shed = stack.shed.handle().stats();
        let decided: u64 = shed.admitted.iter().chain(&shed.shed).sum();
        prop_assert!(decided <= plans.len() as u64, "each is judged once, if it is sent at all");
        let reached = breakers.permitted + breakers.refused;
        prop_assert!(reached <= shed.admitted.iter().sum::<u64>());
    }
}
