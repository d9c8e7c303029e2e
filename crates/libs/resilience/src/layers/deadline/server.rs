//! Deadlines on the server: rejects calls that are already late, and ends calls at their deadline.
//!
//! tonic enforces the same header outside of all layers, with the status CANCELLED. But it polls
//! the inner service first, and starts its timer after calling it. The deadline here counts from
//! that call and expires slightly earlier, so it wins. Therefore a server must not set tonic's
//! `Server::timeout` below the maximum of this layer.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use http::Request;
use tonic::body::Body;

use super::{
    Due, Stats,
    body::{Side, refused, run},
    stats::Counters,
    timeout_in,
};
use crate::{
    deadline::{Deadline, ValidConfig},
    layers::{hang::TimeLimit, service::take_ready},
};
use quorate_runtime::Clock;

/// Enforces the deadline of each call on a server: the requested `grpc-timeout` or the default,
/// but at most the maximum, minus the margin, so that the response arrives in time.
///
/// A call that is already late is rejected before any work. A handler finds its deadline as a
/// [`Due`] in the request's extensions, and its own calls inherit it. Late calls and streams end
/// with DEADLINE_EXCEEDED, and the handler is dropped.
///
/// ```
/// use quorate_resilience::{layers::{Due, GrpcServerDeadlineLayer}, deadline::ValidConfig};
/// use tonic::{Code, Status, body::Body};
/// use tower::{Layer as _, Service as _, ServiceExt as _};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// // With tonic: `Server::builder().layer(GrpcServerDeadlineLayer::new(config)).add_service(..)`.
/// let layer = GrpcServerDeadlineLayer::new(ValidConfig::default());
/// let mut server = layer.layer(tower::service_fn(|request: http::Request<Body>| async move {
///     assert!(request.extensions().get::<Due>().is_some());
///     std::future::pending::<Result<http::Response<Body>, Status>>().await
/// }));
/// let request = http::Request::builder().header("grpc-timeout", "20m").body(Body::empty())?;
/// let answer = server.ready().await?.call(request).await?;
/// let status = Status::from_header_map(answer.headers()).expect("it has ended");
/// assert_eq!(status.code(), Code::DeadlineExceeded);
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct GrpcServerDeadlineLayer {
    config: ValidConfig,
    clock: Clock,
    counters: Arc<Counters>,
}

impl GrpcServerDeadlineLayer {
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
}

layer! {
    /// A service with deadlines, from [`GrpcServerDeadlineLayer`].
    GrpcServerDeadline from GrpcServerDeadlineLayer
}

service!(
    GrpcServerDeadline<S>,
    S::Error,
    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let GrpcServerDeadlineLayer { config, clock, counters } = self.layer.clone();
        let now = clock.now();
        let asked = config.deadline(now, timeout_in(request.headers()), Deadline::NEVER);
        if asked.is_never() {
            return Box::pin(self.inner.call(request));
        }
        counters.calls.fetch_add(1, Relaxed);
        let deadline = asked.propagated(now, config.margin());
        let due = Due::at(clock.at(deadline.instant()));
        request.extensions_mut().insert(due);
        if let Some(limit) = config.own_limit() {
            let is_deadline = timeout_in(request.headers()).is_none();
            TimeLimit { limit, is_deadline }.add_to(&mut request);
        }
        let mut inner = take_ready(&mut self.inner);
        Box::pin(due.scope(async move {
            // On a busy server this may run late.
            if deadline.has_passed(clock.now()) {
                return refused(Side::Server, &counters);
            }
            let call = inner.call(request);
            run(Side::Server, due, counters, call).await
        }))
    }
);
