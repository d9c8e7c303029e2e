//! Deadlines on the client: sends the remaining time to the server, and ends the call at its
//! deadline.
//!
//! Does not rely on the server to end the call in time. Calls that are made while serving another
//! call inherit its deadline.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use http::Request;
use tonic::body::Body;

use super::{
    Due, Stats,
    body::{Side, refused, run},
    due::{EndsWhenDue, set_timeout},
    stats::Counters,
    timeout_in,
};
use crate::{
    deadline::{self, ValidConfig},
    layers::hang::TimeLimit,
};
use quorate_runtime::Clock;

/// Gives each call of a client a deadline: the earliest of the requested `grpc-timeout` or the
/// default, the maximum, and the deadline of the call that it is made for minus a margin. That
/// deadline is taken from the request's extensions or from the current task, as a [`Due`].
///
/// The server gets the remaining time in `grpc-timeout`. Late calls and streams end on this side
/// with DEADLINE_EXCEEDED, which cancels them on the server. A call whose deadline has already
/// expired is not sent. Inner layers find the deadline as a [`Due`] in the extensions.
///
/// ```
/// use quorate_resilience::{layers::GrpcDeadlineLayer, deadline::Config};
/// use tonic::{Code, Status, body::Body};
/// use tower::{Layer as _, Service as _, ServiceExt as _};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let limit = std::time::Duration::from_millis(200);
/// let layer = GrpcDeadlineLayer::new(Config { default: Some(limit), ..Config::default() }.validate()?);
/// let channel = tower::service_fn(|request: http::Request<Body>| async move {
///     assert!(request.headers().contains_key("grpc-timeout"));
///     std::future::pending::<Result<http::Response<Body>, Status>>().await
/// });
/// // Pass the stack to a client that tonic generated: `KvServiceClient::new(stack)`.
/// let mut stack = layer.layer(channel);
/// let answer = stack.ready().await?.call(http::Request::new(Body::empty())).await?;
/// let status = Status::from_header_map(answer.headers()).expect("it has ended");
/// assert_eq!(status.code(), Code::DeadlineExceeded);
/// assert_eq!(layer.stats().expired, 1);
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct GrpcDeadlineLayer {
    config: ValidConfig,
    clock: Clock,
    counters: Arc<Counters>,
}

impl GrpcDeadlineLayer {
    /// Creates the layer with these parameters.
    #[must_use]
    pub fn new(config: ValidConfig) -> Self {
        Self { config, clock: Clock::start(), counters: Arc::default() }
    }

    /// The statistics.
    #[must_use]
    pub fn stats(&self) -> Stats {
        self.counters.read()
    }

    /// The deadline of a call that begins now.
    fn deadline(&self, request: &Request<Body>) -> deadline::Deadline {
        let marked = request.extensions().get::<Due>().copied();
        let outer = marked.into_iter().chain(Due::current()).min();
        let outer = outer.map_or(deadline::Deadline::NEVER, |due| {
            deadline::Deadline::at(self.clock.of(due.instant()))
        });
        self.config.deadline(self.clock.now(), timeout_in(request.headers()), outer)
    }
}

layer! {
    /// A service with deadlines, from [`GrpcDeadlineLayer`].
    GrpcDeadline from GrpcDeadlineLayer
}

service!(
    GrpcDeadline<S>,
    S::Error,
    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let GrpcDeadlineLayer { clock, counters, .. } = &self.layer;
        let deadline = self.layer.deadline(&request);
        if deadline.is_never() {
            return Box::pin(self.inner.call(request));
        }
        counters.calls.fetch_add(1, Relaxed);
        let now = clock.now();
        if deadline.has_passed(now) {
            return Box::pin(std::future::ready(refused(Side::Client, counters)));
        }
        let due = Due::at(clock.at(deadline.instant()));
        if let Some(limit) = self.layer.config.own_limit() {
            let is_deadline = timeout_in(request.headers()).is_none();
            TimeLimit { limit, is_deadline }.add_to(&mut request);
        }
        set_timeout(request.headers_mut(), deadline.left(now));
        request.extensions_mut().insert(due);
        request.extensions_mut().insert(EndsWhenDue);
        let call = self.inner.call(request);
        Box::pin(run(Side::Client, due, Arc::clone(counters), call))
    }
);
