//! Retries as a tower layer, based on [`crate::retry`] and a retry budget.
//!
//! Only repeats calls that certainly had no effect or can safely be executed twice, whose response
//! has not begun, and whose body can be stored. Each attempt has the number of previous attempts
//! (`grpc-previous-rpc-attempts`) and the remaining time until the deadline. The inner service
//! chooses the endpoint of an attempt; the balancer of `quorate-client` finds the endpoints to
//! avoid in [`super::Tried`].

mod stats;
#[cfg(test)]
mod tests;

use std::{
    fmt,
    future::poll_fn,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use http::{Request, Response, request::Parts};
use tokio::time::{sleep_until, timeout_at};
use tonic::{Code, Status, body::Body};
use tower::Service;
use tracing::{Instrument as _, instrument::Instrumented};

pub use stats::{GivenUp, Stats};

use self::stats::Counters;
use super::{
    BoxError, BoxFuture, Due, Tried,
    attempts::{Answered, BODY_BYTES_MAX, head, settle},
    code_of,
    failure::Failure,
    marks::{ByPath, is_repeatable, must_report},
    replay::Replay,
    service::take_ready,
};
use crate::{
    deadline::Deadline,
    retry::{Decision, Failed, GiveUpCause, ValidConfig},
    retry_budget::RetryBudget,
};
use quorate_runtime::Clock;
use quorate_types::{Instant, Rng};

/// The number of attempts of a call; in the extensions of its response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Attempts(pub u32);

/// Repeats failed calls, after a pause and within a budget.
///
/// A call is repeated if it certainly had no effect, or if it is repeatable: its request has
/// [`super::Repeatable`], or [`GrpcRetryLayer::repeatable`] returns `true` for its path. The layer
/// has its own default budget; set one explicitly to share it between layers or services.
///
/// A call that an open circuit breaker rejects fails at once.
///
/// Its errors are boxed, because it must inspect those of the inner service. Dropping a call ends
/// its current attempt or pause.
///
/// ```
/// use std::sync::atomic::{AtomicU32, Ordering};
///
/// use quorate_resilience::{layers::{Repeatable, GrpcRetryLayer, retry::Attempts}, retry::ValidConfig};
/// use tonic::{Status, body::Body};
/// use tower::{Layer as _, Service as _, ServiceExt as _};
///
/// static CALLS: AtomicU32 = AtomicU32::new(0);
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
/// let layer = GrpcRetryLayer::new(ValidConfig::default());
/// // Instead of a channel, a service whose first call fails.
/// let mut stack = layer.layer(tower::service_fn(|_: http::Request<Body>| async {
///     Ok::<_, Status>(match CALLS.fetch_add(1, Ordering::Relaxed) {
///         0 => Status::unavailable("starting").into_http::<Body>(),
///         _ => Status::ok("").into_http(),
///     })
/// }));
/// let mut request = http::Request::new(Body::empty());
/// request.extensions_mut().insert(Repeatable(true));
/// let answer = stack.ready().await?.call(request).await?;
/// assert_eq!(answer.headers()["grpc-status"], "0");
/// assert_eq!(answer.extensions().get(), Some(&Attempts(2)));
/// assert_eq!(layer.stats().recovered, 1);
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct GrpcRetryLayer {
    config: ValidConfig,
    budget: Option<Arc<RetryBudget>>,
    by_path: Option<Arc<ByPath>>,
    body_bytes_max: usize,
    trusts_details: bool,
    clock: Clock,
    counters: Arc<Counters>,
}

impl GrpcRetryLayer {
    /// Creates the layer with these parameters, and a default budget.
    #[must_use]
    pub fn new(config: ValidConfig) -> Self {
        Self {
            config,
            budget: Some(Arc::default()),
            by_path: None,
            body_bytes_max: BODY_BYTES_MAX,
            trusts_details: false,
            clock: Clock::start(),
            counters: Arc::default(),
        }
    }

    /// Sets another budget, or none: without one, retries multiply the load of a service that is
    /// down.
    #[must_use]
    pub fn budget(self, budget: impl Into<Option<Arc<RetryBudget>>>) -> Self {
        Self { budget: budget.into(), ..self }
    }

    /// Sets which calls are repeatable, by path, for example `/quorate.kv.v1.KvService/Range`.
    #[must_use]
    pub fn repeatable(self, by_path: impl Fn(&str) -> bool + Send + Sync + 'static) -> Self {
        Self { by_path: Some(Arc::new(by_path)), ..self }
    }

    /// Sets the maximum size of a stored body; a call with a larger one is sent once. Default
    /// 256 KiB.
    #[must_use]
    pub fn body_bytes_max(self, body_bytes_max: usize) -> Self {
        Self { body_bytes_max, ..self }
    }

    /// Sets whether the details of a response prove that a call had no effect. This is true for
    /// Quorate servers and the layers of this library, unless a service in between copied the
    /// details from another server. Only enable it for servers that do not do that. Default
    /// `false`.
    #[must_use]
    pub fn trusts_details(self, trusts_details: bool) -> Self {
        Self { trusts_details, ..self }
    }

    /// The statistics.
    #[must_use]
    pub fn stats(&self) -> Stats {
        self.counters.read()
    }

    fn fed_budget(&self, parts: &mut Parts) -> Option<Arc<RetryBudget>> {
        let budget =
            self.budget.as_ref().filter(|budget| must_report(budget, &mut parts.extensions))?;
        budget.called(self.clock.now());
        Some(Arc::clone(budget))
    }

    /// Decides about a retry, and takes it out of the budget.
    fn decide(&self, failed: &Failed, now: Instant) -> Decision {
        let withdraw = || self.budget.as_ref().is_none_or(|budget| budget.withdraw(now));
        self.config.decide(failed, now, &mut Rng::new(quorate_runtime::seed()), withdraw)
    }
}

impl fmt::Debug for GrpcRetryLayer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GrpcRetryLayer")
            .field("config", &self.config)
            .field("budget", &self.budget)
            .field("body_bytes_max", &self.body_bytes_max)
            .field("stats", &self.stats())
            .finish_non_exhaustive()
    }
}

layer! {
    /// A service with retries, from [`GrpcRetryLayer`].
    GrpcRetry from GrpcRetryLayer as Arc<GrpcRetryLayer>
}

service!(
    GrpcRetry<S>,
    BoxError,
    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let inner = take_ready(&mut self.inner);
        let layer = Arc::clone(&self.layer);
        layer.counters.calls.fetch_add(1, Relaxed);
        first(layer, inner, request)
    }
);

/// Sends the first attempt. Only a failed one needs more state than its own future.
fn first<S>(layer: Arc<GrpcRetryLayer>, mut inner: S, request: Request<Body>) -> BoxFuture<Answered>
where
    S: Service<Request<Body>, Response = Response<Body>> + Send + 'static,
    S::Error: Into<BoxError> + Send + 'static,
    S::Future: Send + 'static,
{
    let due = Due::of(&request);
    let (mut parts, body) = request.into_parts();
    let fed = layer.fed_budget(&mut parts);
    let kept = match Replay::keep(body, layer.body_bytes_max) {
        Ok(kept) => kept,
        Err(body) => {
            layer.counters.sent_once.fetch_add(1, Relaxed);
            let answer = inner.call(Request::from_parts(parts, body));
            return Box::pin(
                async move { settle(answer.await.map_err(Into::into), Attempts(1), fed) },
            );
        }
    };
    parts.extensions.get_or_insert_default::<Tried>();
    let origin = parts.clone();
    // Uses the original headers, which have capacity for additions.
    let answer = attempt(&mut inner, 1, Request::from_parts(parts, kept.body()));
    Box::pin(async move {
        let answered = answer.await.map_err(Into::into);
        if Failure::of(&answered, layer.trusts_details).is_none() {
            return settle(answered, Attempts(1), fed);
        }
        Box::pin(Retrying { layer, inner, origin, kept, due, fed }.run(answered)).await
    })
}

fn attempt<S>(inner: &mut S, number: u32, request: Request<Body>) -> Instrumented<S::Future>
where
    S: Service<Request<Body>>,
{
    let span = tracing::debug_span!("try", attempt = number);
    span.in_scope(|| inner.call(request)).instrument(span)
}

/// A call whose first attempt failed.
struct Retrying<S> {
    layer: Arc<GrpcRetryLayer>,
    inner: S,
    /// The headers of the first attempt.
    origin: Parts,
    kept: Replay,
    due: Option<Due>,
    fed: Option<Arc<RetryBudget>>,
}

impl<S> Retrying<S>
where
    S: Service<Request<Body>, Response = Response<Body>>,
    S::Error: Into<BoxError>,
{
    async fn run(mut self, mut answered: Answered) -> Answered {
        let layer = Arc::clone(&self.layer);
        let repeatable = is_repeatable(&self.origin, layer.by_path.as_deref());
        let due = self.due.map(|due| Deadline::at(layer.clock.of(due.instant())));
        let deadline = due.unwrap_or(Deadline::NEVER);
        let mut attempts = 1;
        // The first attempt that may have had an effect, whatever later ones report.
        let mut doubtful = None;
        loop {
            let Some(failure) = Failure::of(&answered, layer.trusts_details) else {
                layer.counters.recovered(&answered);
                return settle(answered, Attempts(attempts), self.fed);
            };
            if let Some(budget) = &self.fed {
                budget.failed();
            }
            let may_repeat = repeatable || failure.not_done;
            let failed = Failed { attempts, may_repeat, pushback: failure.pushback, deadline };
            let now = layer.clock.now();
            match layer.decide(&failed, now) {
                Decision::GiveUp(why) => {
                    layer.counters.gave_up(why, &self.origin, &failure, now);
                    let reported = if failure.claims_not_done {
                        doubtful.unwrap_or(answered)
                    } else {
                        answered
                    };
                    return reported.map(|response| counted(response, attempts));
                }
                Decision::After(at) => {
                    layer.counters.retries.fetch_add(1, Relaxed);
                    if self.fed.is_none()
                        && let Some(budget) = &layer.budget
                    {
                        // Outer layers do not see this failure.
                        budget.failed();
                    }
                    let path = self.origin.uri.path();
                    let pause = at.since(now);
                    tracing::debug!(path, attempt = attempts, %failure, ?pause, "retrying call");
                    if !failure.claims_not_done {
                        doubtful.get_or_insert(answered);
                    }
                    sleep_until(layer.clock.at(at)).await;
                    answered = self.again(attempts).await;
                    attempts += 1;
                }
            }
        }
    }

    /// Sends the call again, after `before` attempts.
    async fn again(&mut self, before: u32) -> Answered {
        let ready = poll_fn(|context| self.inner.poll_ready(context));
        match self.due {
            None => ready.await.map_err(Into::into)?,
            Some(due) => timeout_at(due.instant(), ready)
                .await
                .map_err(|_| Status::deadline_exceeded("the service was not ready in time"))?
                .map_err(Into::into)?,
        }
        let head = head(&self.origin, before, self.due);
        let request = Request::from_parts(head, self.kept.body());
        attempt(&mut self.inner, before + 1, request).await.map_err(Into::into)
    }
}

fn counted(mut response: Response<Body>, attempts: u32) -> Response<Body> {
    response.extensions_mut().insert(Attempts(attempts));
    response
}

impl Counters {
    fn recovered(&self, answered: &Answered) {
        let code = answered.as_ref().ok().map(code_of);
        if matches!(code, Some(None | Some(Code::Ok))) {
            self.recovered.fetch_add(1, Relaxed);
        }
    }

    fn gave_up(&self, why: GiveUpCause, parts: &Parts, failure: &Failure, now: Instant) {
        self.given_up(why).fetch_add(1, Relaxed);
        let path = parts.uri.path();
        if why == GiveUpCause::Budget && self.dry.started(now) {
            tracing::warn!(path, "too many calls fail, retry budget exhausted");
        }
        tracing::debug!(path, ?why, %failure, "call failed, not retrying");
    }
}
