//! A layer with one concurrency limit for all calls.
//!
//! A call holds its slot until its response begins, and that time is its latency: for a unary call
//! on a server its whole duration, and for a stream the part that depends on the load. A call whose
//! request is a stream releases its slot earlier, because it waits for its caller. So open streams
//! cannot use up the limit.

use std::{fmt, future::poll_fn, pin::pin, sync::Arc};

use http::{Request, Response};
use tonic::{Code, body::Body};
use tower::Service;

use super::entry::{Arrival, ConcurrencyLimitHandle, Delays, Entry};
use crate::{
    concurrency_limit::{Ended, ValidConfig},
    layers::{
        Due, Outcome, code_of,
        exempt::Exempt,
        hang::Reading,
        marks::RefusedHere,
        outcome::observe_status,
        service::{Classes, take_ready},
        upload::Upload,
    },
};
use quorate_runtime::Clock;
use quorate_types::Duration;

/// Limits the calls in flight, and queues or rejects the others. Clones share the limit.
///
/// Health checks bypass it, and a stream counts only until it has begun.
///
/// ```
/// use quorate_resilience::{
///     layers::concurrency_limit::GrpcConcurrencyLimitLayer,
///     concurrency_limit::Config,
/// };
/// use tonic::{Status, body::Body};
/// use tower::{Service, ServiceBuilder, ServiceExt as _, service_fn};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// // For a tonic server: `Server::builder().layer(limit)`; for a client, around its channel.
/// let limit = GrpcConcurrencyLimitLayer::new(Config { queue_max: 0, ..Config::fixed(1) }.validate()?);
/// let handle = limit.handle();
/// let service = service_fn(async |_: http::Request<Body>| {
///     tokio::task::yield_now().await;
///     Ok::<_, std::convert::Infallible>(Status::ok("").into_http::<Body>())
/// });
/// let mut service = ServiceBuilder::new().layer(limit).service(service);
///
/// let request = || http::Request::new(Body::empty());
/// let first = service.ready().await?.call(request());
/// let second = service.ready().await?.call(request());
/// let (first, second) = tokio::join!(first, second);
/// assert_eq!(first?.headers()["grpc-status"], "0");
/// assert_eq!(second?.headers()["grpc-status"], "8", "RESOURCE_EXHAUSTED");
/// assert_eq!((handle.stats().admitted, handle.stats().refused), (1, 1));
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct GrpcConcurrencyLimitLayer {
    entry: Arc<Entry>,
    classes: Option<Classes>,
    exempt: Exempt,
    counts_streams: bool,
}

impl GrpcConcurrencyLimitLayer {
    /// A limit without calls in flight.
    #[must_use]
    pub fn new(config: ValidConfig) -> Self {
        Self::build(config, None)
    }

    /// A limit that also reports the class and the waiting time of each call, even if it is zero:
    /// for [`LoadShedHandle::observe`](crate::layers::load_shed::LoadShedHandle::observe), which
    /// sheds load before the queue grows. A panic of `delays` is logged and counted in the statistics.
    #[must_use]
    pub fn with_delay_observer(
        config: ValidConfig,
        delays: impl Fn(u8, Duration) + Send + Sync + 'static,
    ) -> Self {
        Self::build(config, Some(Arc::new(delays)))
    }

    fn build(config: ValidConfig, delays: Option<Delays>) -> Self {
        let entry = Entry::new(config, Clock::start(), "all calls".to_owned());
        let entry = Arc::new(entry.with_delay_observer(delays));
        Self { entry, classes: None, exempt: Exempt::default(), counts_streams: false }
    }

    /// Assigns a class to each call: 0 goes first and waits least, 7 last. Default: all are equal.
    #[must_use]
    pub fn by_class(self, class: impl Fn(&Request<Body>) -> u8 + Send + Sync + 'static) -> Self {
        Self { classes: Some(Arc::new(class)), ..self }
    }

    /// Excludes these calls besides health checks, so that they need no slot: long polls, for example.
    #[must_use]
    pub fn except(self, is: impl Fn(&Request<Body>) -> bool + Send + Sync + 'static) -> Self {
        Self { exempt: self.exempt.with(is), ..self }
    }

    /// Applies the layer to `grpc.health.v1.Health` too, which bypasses it by default.
    #[must_use]
    pub fn limit_health_checks(self) -> Self {
        Self { exempt: self.exempt.without_health_checks(), ..self }
    }

    /// Makes each call hold its slot until its response has ended or is dropped. This bounds the
    /// number of open streams, which can then block all other calls.
    #[must_use]
    pub fn count_streams(self) -> Self {
        Self { counts_streams: true, ..self }
    }

    /// A handle for statistics.
    #[must_use]
    pub fn handle(&self) -> ConcurrencyLimitHandle {
        ConcurrencyLimitHandle(Arc::clone(&self.entry))
    }
}

impl fmt::Debug for GrpcConcurrencyLimitLayer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GrpcConcurrencyLimitLayer")
            .field("entry", &self.entry)
            .finish_non_exhaustive()
    }
}

layer! {
    /// A service with a concurrency limit.
    GrpcConcurrencyLimit from GrpcConcurrencyLimitLayer
}

service!(
    GrpcConcurrencyLimit<S>,
    S::Error,
    fn call(&mut self, request: Request<Body>) -> Self::Future {
        if self.layer.exempt.contains(&request) {
            return Box::pin(self.inner.call(request));
        }
        let class = self.layer.classes.as_ref().map_or(0, |classes| classes(&request));
        let entry = Arc::clone(&self.layer.entry);
        Box::pin(through(
            entry,
            class,
            self.layer.counts_streams,
            take_ready(&mut self.inner),
            request,
        ))
    }
);

/// Executes a call with a known limit.
#[expect(clippy::manual_async_fn, reason = "an async function would store the request twice")]
pub(super) fn through<S>(
    entry: Arc<Entry>,
    class: u8,
    counts_streams: bool,
    mut inner: S,
    mut request: Request<Body>,
) -> impl Future<Output = Result<Response<Body>, S::Error>>
where
    S: Service<Request<Body>, Response = Response<Body>> + Clone,
{
    async move {
        let entered = match entry.arrive(class) {
            Arrival::Reported(entered) => entered,
            Arrival::Queued(queued) => {
                // A service that is ready may hold a slot itself, as in a channel's buffer, and
                // other calls need it while this one waits.
                inner = inner.clone();
                let header_due = Due::from_timeout_header(&request);
                let entered = Box::pin(queued.turn(None)).await;
                if entered.is_ok() {
                    poll_fn(|context| inner.poll_ready(context)).await?;
                    header_due.inspect(|due| due.write_timeout(request.headers_mut()));
                }
                entered
            }
        };
        let mut permit = match entered {
            Ok(permit) => permit.follow(&mut request),
            Err(why) => return Ok(entry.answer(why)),
        };
        let upload = (!counts_streams).then(|| Upload::of(&mut request));
        let mut answer = pin!(inner.call(request));
        let answer = match &upload {
            None => answer.await,
            Some(upload) => tokio::select! {
                biased;
                answered = &mut answer => answered,
                () = upload.is_stream() => {
                    permit.end(Ended::Ignored);
                    return answer.await;
                }
            },
        };
        let response =
            answer.inspect_err(|_| permit.conclude(Outcome::Broken, Reading::NotBegun))?;
        // A rejection by an inner layer says nothing about the load.
        if response.extensions().get::<RefusedHere>().is_some() {
            permit.end(Ended::Ignored);
            return Ok(response);
        }
        if code_of(&response).is_none() {
            permit.responded();
            if !counts_streams {
                permit.conclude(Outcome::Status(Code::Ok), Reading::NotBegun);
                return Ok(response);
            }
        }
        Ok(observe_status(response, move |outcome, _, reading| permit.conclude(outcome, reading)))
    }
}
