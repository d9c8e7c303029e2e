//! Hedging as a tower layer, based on [`crate::hedge`] and a retry budget.
//!
//! Only applies to repeatable calls whose body can be stored. The first copy whose response begins
//! counts, and the others are dropped, which cancels them. If a copy fails, the others decide;
//! retries after a pause are the task of an outer retry layer. The inner service chooses the
//! endpoint of a copy; the balancer of `quorate-client` finds the endpoints to avoid in
//! [`super::Tried`].

mod stats;
#[cfg(test)]
mod tests;

use std::{
    fmt,
    future::poll_fn,
    sync::{Arc, atomic::Ordering::Relaxed},
    task::Poll,
};

use http::{Request, Response, request::Parts};
use tokio::time::sleep_until;
use tonic::body::Body;
use tower::Service;
use tracing::Instrument as _;

pub use stats::Stats;

use self::stats::Counters;
use super::{
    BoxError, BoxFuture, Due, Tried,
    attempts::{Answered, BODY_BYTES_MAX, head, settle},
    failure::Failure,
    marks::{ByPath, is_repeatable, must_report},
    replay::Replay,
};
use crate::{
    hedge::{self, Race, ValidConfig},
    retry_budget::RetryBudget,
};
use quorate_runtime::Clock;
use quorate_types::Instant;

/// The number of the copy that got the response, from 1; in the extensions of the response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Copy(pub u32);

/// Sends another copy of a repeatable call if there is no response after a delay, within a budget.
///
/// A call is repeatable if its request has [`super::Repeatable`], or if
/// [`GrpcHedgeLayer::repeatable`] returns `true` for its path. The layer has its own default
/// budget; if there are retries, use their budget, so that both together are limited. Put it inside
/// of the retries, and outside of a balancer: a copy to the same server helps little.
///
/// Its errors are boxed, because it must inspect those of the inner service. Dropping a call drops
/// all its copies.
///
/// ```
/// use std::{sync::atomic::{AtomicU32, Ordering}, time::Duration};
///
/// use quorate_resilience::{layers::{GrpcHedgeLayer, Repeatable, hedge::Copy}, hedge::{Config, Delay}};
/// use tonic::{Status, body::Body};
/// use tower::{Layer as _, Service as _, ServiceExt as _};
///
/// static CALLS: AtomicU32 = AtomicU32::new(0);
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
/// let config = Config { copies_max: 2, delay: Delay::Fixed(Duration::from_millis(10)) };
/// let layer = GrpcHedgeLayer::new(config.validate()?);
/// // Instead of a balancer, a service whose first call gets no response.
/// let mut stack = layer.layer(tower::service_fn(|_: http::Request<Body>| async {
///     if CALLS.fetch_add(1, Ordering::Relaxed) == 0 {
///         std::future::pending::<()>().await;
///     }
///     Ok::<_, Status>(Status::ok("").into_http::<Body>())
/// }));
/// let mut request = http::Request::new(Body::empty());
/// request.extensions_mut().insert(Repeatable(true));
/// let answer = stack.ready().await?.call(request).await?;
/// assert_eq!(answer.extensions().get(), Some(&Copy(2)));
/// assert_eq!(layer.stats().won, 1);
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct GrpcHedgeLayer {
    hedge: Arc<hedge::Hedge>,
    budget: Option<Arc<RetryBudget>>,
    by_path: Option<Arc<ByPath>>,
    body_bytes_max: usize,
    clock: Clock,
    counters: Arc<Counters>,
}

impl GrpcHedgeLayer {
    /// Creates the layer with these parameters, and a default budget.
    #[must_use]
    pub fn new(config: ValidConfig) -> Self {
        Self {
            hedge: Arc::new(hedge::Hedge::new(config)),
            budget: Some(Arc::default()),
            by_path: None,
            body_bytes_max: BODY_BYTES_MAX,
            clock: Clock::start(),
            counters: Arc::default(),
        }
    }

    /// Sets another budget, or none: without one, copies double the load of a service that becomes
    /// slow.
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

    /// The statistics.
    #[must_use]
    pub fn stats(&self) -> Stats {
        self.counters.read(self.hedge.delay())
    }
}

impl fmt::Debug for GrpcHedgeLayer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GrpcHedgeLayer")
            .field("hedge", &self.hedge)
            .field("budget", &self.budget)
            .field("body_bytes_max", &self.body_bytes_max)
            .field("stats", &self.stats())
            .finish_non_exhaustive()
    }
}

layer! {
    /// A service with hedging, from [`GrpcHedgeLayer`].
    GrpcHedge from GrpcHedgeLayer as Arc<GrpcHedgeLayer>
}

service!(
    GrpcHedge<S>,
    BoxError,
    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let spare = self.inner.clone();
        let mut inner = std::mem::replace(&mut self.inner, spare.clone());
        let layer = Arc::clone(&self.layer);
        layer.counters.calls.fetch_add(1, Relaxed);
        let (parts, body) = request.into_parts();
        if !is_repeatable(&parts, layer.by_path.as_deref()) {
            let call = inner.call(Request::from_parts(parts, body));
            return Box::pin(async move { call.await.map_err(Into::into) });
        }
        Box::pin(run(layer, inner, spare, parts, body))
    }
);

/// A copy in flight.
struct Running {
    copy: u32,
    since: Instant,
    call: BoxFuture<Answered>,
}

async fn run<S>(
    layer: Arc<GrpcHedgeLayer>,
    mut inner: S,
    spare: S,
    mut parts: Parts,
    body: Body,
) -> Answered
where
    S: Service<Request<Body>, Response = Response<Body>> + Clone + Send + 'static,
    S::Error: Into<BoxError> + Send + 'static,
    S::Future: Send + 'static,
{
    let kept = match Replay::keep(body, layer.body_bytes_max) {
        Ok(kept) => kept,
        Err(body) => {
            let call = inner.call(Request::from_parts(parts, body));
            return call.await.map_err(Into::into);
        }
    };
    let budget = layer.budget.as_ref();
    let fed = budget.filter(|budget| must_report(budget, &mut parts.extensions)).cloned();
    parts.extensions.get_or_insert_default::<Tried>();
    let mut now = layer.clock.now();
    if let Some(budget) = &fed {
        budget.called(now);
    }
    let origin = parts.clone();
    let request = Request::from_parts(parts, kept.body());
    let due = Due::of(&request);
    let first = inner.call(request);
    let first: BoxFuture<Answered> = Box::pin(async move { first.await.map_err(Into::into) });
    let mut running = vec![Running { copy: 1, since: now, call: first }];
    let mut race = layer.hedge.start(now);
    // The first copy that may have had an effect, whatever later ones report.
    let mut doubtful = None;
    loop {
        let finished = next(&layer, &race, &mut running).await;
        now = layer.clock.now();
        let Some((copy, since, answered)) = finished else {
            if budget.is_some_and(|budget| !budget.withdraw(now)) {
                layer.counters.denied(origin.uri.path(), now);
                race.stop();
                continue;
            }
            race.sent(now);
            let copy = race.copies();
            layer.counters.sends_again(&origin, copy);
            let call = another(spare.clone(), head(&origin, copy - 1, due), kept.body());
            running.push(Running { copy, since: now, call });
            continue;
        };
        let Some(failure) = Failure::of(&answered, false) else {
            layer.hedge.took(now.since(since));
            for late in &running {
                layer.hedge.took(now.since(late.since));
            }
            layer.counters.settled(copy, running.len());
            drop(running);
            return settle(answered, Copy(copy), fed);
        };
        race.failed(now, failure.pushback);
        if race.is_over() {
            fed.iter().for_each(|budget| budget.failed());
            return if failure.claims_not_done { doubtful.unwrap_or(answered) } else { answered };
        }
        if !failure.claims_not_done {
            doubtful.get_or_insert(answered);
        }
        // Outer layers report the other failures, but do not see this one.
        budget.into_iter().for_each(|budget| budget.failed());
        tracing::debug!(path = origin.uri.path(), copy, %failure, "hedged call failed");
    }
}

/// The next copy that ends, or `None` when another one is due.
async fn next(
    layer: &GrpcHedgeLayer,
    race: &Race,
    running: &mut Vec<Running>,
) -> Option<(u32, Instant, Answered)> {
    let finished = poll_fn(|context| {
        for place in 0..running.len() {
            if let Poll::Ready(answered) = running[place].call.as_mut().poll(context) {
                let Running { copy, since, .. } = running.swap_remove(place);
                return Poll::Ready((copy, since, answered));
            }
        }
        Poll::Pending
    });
    match race.next_at() {
        None => Some(finished.await),
        Some(at) => tokio::select! {
            biased;
            finished = finished => Some(finished),
            () = sleep_until(layer.clock.at(at)) => None,
        },
    }
}

/// Sends another copy once the service is ready.
fn another<S>(mut service: S, head: Parts, body: Body) -> BoxFuture<Answered>
where
    S: Service<Request<Body>, Response = Response<Body>> + Send + 'static,
    S::Error: Into<BoxError> + Send + 'static,
    S::Future: Send + 'static,
{
    let span = tracing::debug_span!("copy");
    let sending = async move {
        poll_fn(|context| service.poll_ready(context)).await.map_err(Into::into)?;
        service.call(Request::from_parts(head, body)).await.map_err(Into::into)
    };
    Box::pin(sending.instrument(span))
}

impl Counters {
    fn sends_again(&self, parts: &Parts, copy: u32) {
        self.copies.fetch_add(1, Relaxed);
        if copy == 2 {
            self.hedged.fetch_add(1, Relaxed);
        }
        tracing::debug!(path = parts.uri.path(), copy, "call is slow, sending a hedged copy");
    }

    fn settled(&self, copy: u32, dropped: usize) {
        if copy > 1 {
            self.won.fetch_add(1, Relaxed);
        }
        self.dropped.fetch_add(dropped as u64, Relaxed);
    }

    fn denied(&self, path: &str, now: Instant) {
        self.denied.fetch_add(1, Relaxed);
        if self.dry.started(now) {
            tracing::warn!(path, "too many calls are slow, hedging budget exhausted");
        }
    }
}
