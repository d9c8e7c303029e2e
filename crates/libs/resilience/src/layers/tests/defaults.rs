//! The layers are safe by default for streams, health checks, open breakers and callbacks that panic.

use tokio::{sync::mpsc, task::JoinHandle};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic_types::{ErrorDetails, StatusExt as _};
use tower::{Layer, Service};

use super::*;
use crate::circuit_breaker::State;

const SECOND: Duration = Duration::from_secs(1);

type Stack = BoxCloneSyncService<Request<Body>, Response<Body>, BoxError>;
type Frames = mpsc::UnboundedSender<Result<Frame<Bytes>, Status>>;

fn message() -> Result<Frame<Bytes>, Status> {
    Ok(Frame::data(Bytes::from_static(b"\0\0\0\0\x01x")))
}

fn stream() -> (Frames, Body) {
    let (frames, body) = mpsc::unbounded_channel();
    (frames, Body::new(StreamBody::new(UnboundedReceiverStream::new(body))))
}

/// A service behind a layer. The path of a call selects its response.
fn behind<L>(layer: L) -> Stack
where
    L: Layer<Stack>,
    L::Service: Service<Request<Body>, Response = Response<Body>, Future: Send>,
    L::Service: Service<Request<Body>, Error: Into<BoxError>> + Clone + Send + Sync + 'static,
{
    let service = service_fn(async |request: Request<Body>| {
        let (parts, body) = request.into_parts();
        if parts.uri.path() == "/echo" {
            return Ok(Response::new(body));
        }
        body.collect().await?;
        Ok(match parts.uri.path() {
            "/hang" => std::future::pending().await,
            "/fail" => Status::unavailable("").into_http(),
            _ => Status::ok("").into_http(),
        })
    });
    BoxCloneSyncService::new(layer.layer(BoxCloneSyncService::new(service)).map_err(Into::into))
}

fn start(stack: &Stack, path: &str, body: Body) -> JoinHandle<Response<Body>> {
    let call = stack.clone().oneshot(Request::post(path).body(body).expect("it works"));
    tokio::spawn(async { call.await.expect("it works") })
}

async fn code(stack: &Stack, path: &str) -> Code {
    code_of(&start(stack, path, Body::empty()).await.expect("it works")).expect("it works")
}

fn one() -> concurrency_limit::ValidConfig {
    concurrency_limit::Config::fixed(1).validate().expect("it works")
}

fn breaker() -> GrpcCircuitBreakerLayer {
    let config = circuit_breaker::Config { consecutive_failures: Some(1), ..Default::default() };
    GrpcCircuitBreakerLayer::new(config.validate().expect("it works"))
}

/// Opens the breaker, and waits until the next call is a probe.
async fn outage(stack: &Stack) {
    assert_eq!(code(stack, "/fail").await, Code::Unavailable);
    pause(2_000).await;
}

#[tokio::test(start_paused = true)]
async fn health_checks_bypass_each_limit() {
    let shed = load_shed::Config { classes: 1, ..Default::default() };
    let shed = GrpcLoadShedLayer::new(shed.validate().unwrap());
    let rate = rate_limit::Config { rate: 1, period: 3_600 * SECOND, burst: 1 };
    let stacks = [
        behind(GrpcConcurrencyLimitLayer::new(one()).except(|_| false)),
        behind(GrpcBulkheadLayer::new(one(), |_| "all".into())),
        behind(GrpcRateLimitLayer::new(rate.validate().unwrap())),
        behind(shed.clone()),
    ];
    for stack in stacks {
        let _busy = start(&stack, "/hang", Body::empty());
        for _ in 0..100 {
            shed.handle().observe(0, SECOND);
            pause(10).await;
        }
        assert_eq!(code(&stack, "/ok").await, Code::ResourceExhausted);
        for method in ["Check", "List", "Watch"] {
            assert_eq!(code(&stack, &format!("{HEALTH_PATH_PREFIX}{method}")).await, Code::Ok);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn open_streams_of_any_kind_leave_the_permits_to_other_calls() {
    let limit = behind(GrpcConcurrencyLimitLayer::new(one()));
    for stack in [limit, behind(GrpcBulkheadLayer::new(one(), |_| "all".into()))] {
        let mut open = Vec::new();
        for (path, messages) in [("/echo", 0), ("/echo", 1), ("/ok", 0), ("/ok", 1), ("/ok", 2)] {
            let (frames, body) = stream();
            (0..messages).for_each(|_| frames.send(message()).unwrap());
            open.push((frames, start(&stack, path, body)));
            assert_eq!(code(&stack, "/ok").await, Code::Ok, "{path} with {messages} messages");
        }
        for (frames, call) in open {
            drop(frames);
            assert_ne!(code_of(&call.await.unwrap()), Some(Code::ResourceExhausted));
        }
        let (frames, body) = stream();
        frames.send(message()).unwrap();
        let _unary = start(&stack, "/hang", body);
        pause(1).await;
        drop(frames);
        assert_eq!(code(&stack, "/ok").await, Code::ResourceExhausted, "a unary call counts");
    }
}

#[tokio::test(start_paused = true)]
async fn the_response_timeout_ends_a_hanging_call_and_no_stream() {
    let breaker = breaker();
    let stack = behind((GrpcResponseTimeoutLayer::new(SECOND), breaker.clone()));
    let ((messages, echoed), (parts, uploaded)) = (stream(), stream());
    let mut echo = start(&stack, "/echo", echoed).await.unwrap();
    let upload = start(&stack, "/ok", uploaded);
    pause(60_000).await;
    messages.send(message()).unwrap();
    assert!(echo.frame().await.unwrap().unwrap().is_data());
    drop(parts);
    assert_eq!(code_of(&upload.await.unwrap()), Some(Code::Ok));
    assert_eq!(breaker.handle().state(), State::Closed);

    // A new breaker, because this one would give more time to the only method without an answer.
    let breaker = self::breaker();
    let stack = behind((GrpcResponseTimeoutLayer::new(SECOND), breaker.clone()));
    let (parts, uploaded) = stream();
    let upload = start(&stack, "/hang", uploaded);
    pause(60_000).await;
    drop(parts);
    let ended = Instant::now();
    assert_eq!(code_of(&upload.await.unwrap()), Some(Code::DeadlineExceeded));
    assert_eq!(ended.elapsed(), SECOND);
    assert_eq!(breaker.handle().stats().opened, 1, "it counts against the server");

    let stack = behind(GrpcResponseTimeoutLayer::new(SECOND));
    assert_eq!(code(&stack, "/hang").await, Code::DeadlineExceeded);
    let own = Request::post("/hang").header("grpc-timeout", "1H").body(Body::empty()).unwrap();
    assert!(timeout(60 * SECOND, stack.oneshot(own)).await.is_err());
    let zero = behind(GrpcResponseTimeoutLayer::new(Duration::ZERO));
    assert_eq!(code(&zero, "/ok").await, Code::DeadlineExceeded);
}

#[tokio::test(start_paused = true)]
async fn a_stream_as_the_probe_blocks_no_call_and_its_first_message_closes_the_breaker() {
    let layer = breaker();
    let stack = behind(layer.clone());
    outage(&stack).await;
    let mut watchers = Vec::new();
    for _ in 0..10 {
        let (frames, body) = stream();
        let response = start(&stack, "/echo", body).await.unwrap();
        assert_eq!(code_of(&response), None);
        watchers.push((frames, response));
    }
    assert_eq!(layer.handle().state(), State::HalfOpen);
    watchers[0].0.send(message()).unwrap();
    watchers[0].1.frame().await.unwrap().unwrap();
    assert_eq!(layer.handle().state(), State::Closed);
}

#[tokio::test(start_paused = true)]
async fn a_breaker_can_ignore_how_established_streams_end() {
    for (messages, age, opened) in [(1, 0, 0), (0, 5_000, 0), (0, 0, 1)] {
        let layer = breaker().ignore_established_streams();
        let (frames, body) = stream();
        let response = start(&behind(layer.clone()), "/echo", body).await.unwrap();
        (0..messages).for_each(|_| frames.send(message()).unwrap());
        pause(age).await;
        // The echo ends without a status.
        drop(frames);
        response.into_body().collect().await.unwrap();
        assert_eq!(layer.handle().stats().opened, opened, "{messages} messages, {age} ms");
    }
}

#[tokio::test(start_paused = true)]
async fn retries_do_not_wait_for_an_open_breaker_or_a_hanging_probe() {
    let retry = GrpcRetryLayer::new(Default::default());
    let stack = behind((retry.clone(), breaker()));
    let fails_fast = async || {
        let began = Instant::now();
        assert_eq!(code(&stack, "/ok").await, Code::Unavailable);
        assert_eq!((began.elapsed(), retry.stats().retries), (Duration::ZERO, 0));
    };
    code(&stack, "/fail").await;
    fails_fast().await;
    pause(2_000).await;
    let (end, body) = stream();
    let _probe = start(&stack, "/ok", body);
    pause(500).await;
    fails_fast().await;
    drop(end);
    pause(1).await;

    outage(&stack).await;
    let (end, body) = stream();
    let _probe = start(&stack, "/ok", body);
    let next = start(&stack, "/ok", Body::empty());
    pause(10).await;
    drop(end);
    assert_eq!(code_of(&next.await.unwrap()), Some(Code::Ok), "it waits for a prompt probe");
}

#[tokio::test(start_paused = true)]
async fn retries_do_not_wait_for_the_breaker_of_a_server() {
    let gateway = service_fn(async |_: Request<Body>| {
        let reason = crate::layers::circuit_breaker::CIRCUIT_OPEN;
        let mut details = ErrorDetails::with_error_info(reason, REFUSAL_DOMAIN, []);
        details.set_retry_info(Some(8 * SECOND));
        Ok::<_, Status>(Status::with_error_details(Code::Unavailable, "", details).into_http())
    });
    let began = Instant::now();
    let stack = GrpcRetryLayer::new(Default::default()).repeatable(|_| true).layer(gateway);
    stack.oneshot(Request::new(Body::empty())).await.unwrap();
    assert!(began.elapsed() < SECOND);
}

#[tokio::test(start_paused = true)]
async fn a_callback_that_panics_is_counted_and_loses_no_permit() {
    let limit = GrpcConcurrencyLimitLayer::with_delay_observer(one(), |_, _| panic!("on purpose"));
    let layer = breaker().verdict(|_| panic!("on purpose"));
    layer.handle().observe(|_, _| panic!("on purpose"));
    let stack = behind((layer.clone(), limit.clone()));
    outage(&stack).await;
    assert_eq!(code(&stack, "/ok").await, Code::Ok);
    assert_eq!((layer.handle().state(), layer.handle().stats().panics), (State::Closed, 5));
    assert_eq!((limit.handle().stats().in_flight, limit.handle().stats().panics), (0, 2));
}
