//! Time limits, and who has set them.
//!
//! A limit that this process has set is its judgement of a service, so a call that exceeds it is a
//! failure. A deadline that was inherited from a caller says nothing about the service. Neither
//! does a cancellation. All three drop the call's future, so an own limit sets a flag while it does
//! that: a breaker's permit reads the flag in its `Drop`.

use std::pin::pin;

use tokio::{
    task_local,
    time::{Instant, timeout_at},
};

use crate::Error;
use quorate_types::Duration;

/// The resolution of timers, and of `grpc-timeout` in many servers.
pub(crate) const RESOLUTION: Duration = Duration::from_millis(1);

/// How much earlier the next hop must end, so that its result can still be used.
const MARGIN: Duration = Duration::from_millis(4);

/// Longer limits count as this one, so that no instant overflows.
const LIMIT_MAX: Duration = Duration::from_hours(30 * 365 * 24);

task_local! {
    static CURRENT: Deadline;
    static TIMING_OUT: ();
}

/// Runs a future for at most `limit`, and then drops it.
///
/// Unlike with tokio's `timeout`, the breakers and balancers inside of the future count the dropped
/// calls as failures, not as cancellations.
///
/// # Errors
/// [`Error::TimedOut`], which names `service`.
///
/// ```
/// use std::{future::pending, time::Duration};
///
/// use quorate_resilience::{Breaker, timeout};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let breaker = Breaker::new("stock", Default::default())?;
/// let query = breaker.call(Result::is_err, pending::<std::io::Result<u32>>());
/// assert!(timeout("stock", Duration::from_millis(10), query).await.is_err());
/// assert_eq!(breaker.stats().failures, 1);
/// # Ok(())
/// # }
/// ```
pub async fn timeout<F: IntoFuture>(
    service: &str,
    limit: Duration,
    future: F,
) -> Result<F::Output, Error> {
    let output = Deadline::after(limit).run(future).await;
    output.ok_or_else(|| Error::TimedOut { service: service.into(), limit })
}

/// Runs `drop_calls`. The calls that it drops count as timed out, as with [`timeout`].
pub fn time_out(drop_calls: impl FnOnce()) {
    TIMING_OUT.sync_scope((), drop_calls);
}

/// For a `Drop`: whether a time limit of this process is dropping the value.
#[must_use]
pub fn is_timing_out() -> bool {
    TIMING_OUT.try_with(|()| ()).is_ok()
}

/// The time by which a call must have ended, on tokio's clock. It is own or inherited.
///
/// The server layer of `quorate-service` puts the caller's deadline into the extensions of a
/// request, and into the task of its handler. The handler's calls through a `Channel` inherit it. A
/// spawned task does not, unless it runs in [`scope`](Self::scope).
///
/// ```
/// use quorate_resilience::Deadline;
/// use tokio::time::{Duration, Instant};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() {
/// let deadline = Deadline::inherited(Instant::now() + Duration::from_secs(5));
/// let spawned = tokio::spawn(deadline.scope(async { Deadline::current() }));
/// assert_eq!(spawned.await.expect("it ran"), Some(deadline));
/// # }
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Deadline {
    pub(crate) at: Instant,
    pub(crate) is_own: bool,
}

impl Deadline {
    /// A deadline of this process, `limit` from now. More than 30 years count as 30 years.
    #[must_use]
    pub fn after(limit: Duration) -> Self {
        Self::own(Instant::now() + limit.min(LIMIT_MAX))
    }

    /// A deadline that this process has set.
    #[must_use]
    pub const fn own(at: Instant) -> Self {
        Self { at, is_own: true }
    }

    /// A deadline that a caller has chosen. Its expiry counts against no service.
    #[must_use]
    pub const fn inherited(at: Instant) -> Self {
        Self { at, is_own: false }
    }

    /// The deadline of the call that the current task serves.
    #[must_use]
    pub fn current() -> Option<Self> {
        CURRENT.try_with(|deadline| *deadline).ok()
    }

    /// Runs a future as a part of the call with this deadline. Does not enforce it.
    pub fn scope<F: Future>(self, future: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(self, future)
    }

    /// As [`scope`](Self::scope), for a closure.
    pub fn sync_scope<R>(self, part: impl FnOnce() -> R) -> R {
        CURRENT.sync_scope(self, part)
    }

    /// Runs a future until the deadline, and then drops it and returns `None`. An own deadline does
    /// that as [`timeout`] does.
    pub async fn run<F: IntoFuture>(self, future: F) -> Option<F::Output> {
        let mut running = pin!(Some(future.into_future()));
        let future = running.as_mut().as_pin_mut().expect("it was just stored");
        let output = timeout_at(self.at, future).await.ok();
        if output.is_none() && self.is_own {
            time_out(|| running.set(None));
        }
        output
    }

    /// The earlier of the two.
    #[must_use]
    pub fn earlier(self, other: Self) -> Self {
        if other.at < self.at { other } else { self }
    }

    /// The deadline for the next hop: earlier by [`margin`](Self::margin).
    #[must_use]
    pub fn with_margin(self) -> Self {
        Self { at: self.at - Self::margin(self.left()), ..self }
    }

    /// The time that a hop with this much `left` keeps for its response: 4 ms, but at most a quarter.
    #[must_use]
    pub fn margin(left: Duration) -> Duration {
        MARGIN.min(left / 4)
    }

    /// The time.
    #[must_use]
    pub const fn instant(self) -> Instant {
        self.at
    }

    /// The remaining time; zero once it has expired.
    #[must_use]
    pub fn left(self) -> Duration {
        self.at.saturating_duration_since(Instant::now())
    }

    /// Whether this process has set it.
    #[must_use]
    pub const fn is_own(self) -> bool {
        self.is_own
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use http::Request;

    use super::*;
    use crate::{Breaker, Limiter, grpc::set_timeout, limiter};

    const MS: Duration = Duration::from_millis(1);

    #[tokio::test(start_paused = true)]
    async fn only_a_limit_of_this_process_is_a_failure() {
        let breaker = Breaker::new("stock", Default::default()).unwrap();
        let hang = || breaker.call(|()| false, pending());
        let counts = || (breaker.stats().failures, breaker.stats().neutral);

        let error = timeout("stock", 5 * MS, hang()).await.unwrap_err();
        assert!(error.to_string().starts_with("stock did not answer within 5ms"), "{error}");
        assert_eq!(counts(), (1, 0));
        let inside = breaker.call(Result::is_err, timeout("stock", 5 * MS, pending::<()>()));
        inside.await.unwrap().unwrap_err();
        assert_eq!(counts(), (2, 0), "the order does not matter");

        assert!(Deadline::inherited(Instant::now() + 5 * MS).run(hang()).await.is_none());
        assert_eq!(counts(), (2, 1), "an inherited deadline");
        tokio::time::timeout(5 * MS, timeout("stock", 9 * MS, hang())).await.unwrap_err();
        assert_eq!(counts(), (2, 2), "a cancellation");
    }

    #[tokio::test(start_paused = true)]
    async fn a_time_limit_ends_a_call_in_a_queue_and_blames_no_service() {
        let breaker = Breaker::new("stock", Default::default()).unwrap();
        let limiter = Limiter::new("stock", limiter::Config::new(1)).unwrap();
        let _busy = limiter.acquire().await.unwrap();
        let began = Instant::now();
        let call = limiter.call(breaker.call(|()| false, async {}));
        timeout("stock", 5 * MS, call).await.unwrap_err();
        assert_eq!(began.elapsed(), 5 * MS);
        assert_eq!((limiter.stats().queued, breaker.stats().failures), (0, 0));
    }

    #[tokio::test(start_paused = true)]
    async fn a_header_is_own_unless_it_repeats_an_inherited_deadline() {
        let inherited = Deadline::inherited(Instant::now() + 100 * MS);
        let of = |given: Option<Deadline>, header: Duration| {
            let mut request = Request::new(());
            set_timeout(request.headers_mut(), header);
            given.map(|given| request.extensions_mut().insert(given));
            let deadline = Deadline::of(&request).unwrap();
            (deadline.left(), deadline.is_own())
        };
        assert_eq!(of(None, 100 * MS), (100 * MS, true));
        assert_eq!(of(Some(inherited), 50 * MS), (50 * MS, true));
        assert_eq!(of(Some(inherited), 99 * MS), (99 * MS, false));
        assert_eq!(of(Some(inherited), 200 * MS), (100 * MS, false));
        assert_eq!(Deadline::of(&Request::new(())), None);
    }

    #[tokio::test(start_paused = true)]
    async fn the_next_hop_gets_what_is_left_minus_the_margin() {
        let next = |left| Deadline::after(left).with_margin().left();
        assert_eq!([100 * MS, 8 * MS, Duration::ZERO].map(next), [96 * MS, 6 * MS, Duration::ZERO]);
        assert_eq!(timeout("stock", Duration::MAX, async { 7 }).await, Ok(7));
    }
}
