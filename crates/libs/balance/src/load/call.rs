//! A call in flight, and what its end adds to the statistics of its endpoint.
//!
//! The endpoint's [`Monitor`](quorate_resilience::layers::hang::Monitor) decides whether a call
//! without an answer is a failure. Nothing that a caller chooses counts against the endpoint.

use std::{
    error::Error,
    fmt,
    iter::successors,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use http::Request;
use tonic::{Code, body::Body};

use super::{FAILURE_COSTS, Load};
use quorate_resilience::layers::{
    BoxError, Outcome,
    hang::{Extension, Provoked, Reading, Role, Sent},
};
use quorate_runtime::Clock;
use quorate_types::{Duration, Instant};

/// A call in flight. Dropping it without a result is a cancellation.
#[derive(Debug)]
pub(crate) struct Call {
    load: Arc<Load>,
    clock: Clock,
    sent: Sent,
    is_extended: bool,
    has_ended: bool,
    pub(crate) reading: Reading,
}

impl Call {
    pub(crate) fn start(
        load: Arc<Load>,
        clock: Clock,
        request: &mut Request<Body>,
        role: Role,
    ) -> (Self, Option<Extension>) {
        load.in_flight.fetch_add(1, Ordering::Relaxed);
        load.picks.fetch_add(1, Ordering::Relaxed);
        raise(&load.has_sent);
        let (sent, extension) = load.monitor.begin(request, role, clock.now());
        let is_extended = extension.is_some();
        let reading = Reading::NotBegun;
        (Self { load, clock, sent, is_extended, has_ended: false, reading }, extension)
    }

    /// A call without a request.
    #[cfg(test)]
    pub(crate) fn unsent(load: Arc<Load>, clock: Clock) -> Self {
        Self::start(load, clock, &mut Request::default(), Role::Bounded).0
    }

    /// Records headers without a status.
    pub(crate) fn responded(&mut self) {
        let now = self.clock.now();
        raise(&self.load.has_response);
        if let Some(took) = self.load.monitor.responded(&mut self.sent, now) {
            self.answered(took, now);
        }
    }

    /// Records that the call broke. Returns the error for the caller, marked for outer layers if
    /// cancelled calls have provoked it.
    pub(crate) fn broke(self, mut error: BoxError) -> BoxError {
        if self.is_provoked(&*error) {
            error = Box::new(Provoked(error));
        }
        let outcome = Provoked::outcome_of(&error);
        let error = Arc::new(error);
        self.load.broke.store(Some(Arc::clone(&error)));
        self.ended(outcome);
        Box::new(Breakage(error))
    }

    /// Whether the error is the end of the connection, right after a burst of cancelled calls. The
    /// server's reason is often lost then, because it closes its socket with unread data.
    pub(crate) fn is_provoked(&self, error: &(dyn Error + 'static)) -> bool {
        let ends_connection = |error: &h2::Error| error.is_io() || error.is_go_away();
        self.load.has_burst(self.clock.now())
            && successors(Some(error), |&error| error.source())
                .any(|cause| cause.downcast_ref().is_some_and(ends_connection))
    }

    /// Records that the request was not sent, so its waiting time has no meaning.
    pub(crate) fn not_sent(mut self) {
        self.has_ended = true;
    }

    /// Records the result of the call.
    pub(crate) fn ended(mut self, outcome: Outcome) {
        self.end(outcome, self.clock.now());
    }

    fn answered(&self, took: Duration, now: Instant) {
        self.load.count_latency(took);
        self.estimate(took, now);
    }

    /// Updates the estimate of the latency, unless only this call was slow. An extended call may be
    /// of a slow method whose callers all leave early at the other endpoints.
    fn estimate(&self, took: Duration, now: Instant) {
        let load = &self.load;
        let is_exception = (self.is_extended && !load.is_unknown())
            || load.monitor.detector().is_overtaken(now.before(took), now);
        if !is_exception || took <= load.latency.cost(now) {
            load.latency.observe(took, now);
        }
    }

    fn end(&mut self, outcome: Outcome, now: Instant) {
        self.has_ended = true;
        let load = &self.load;
        if matches!(outcome, Outcome::Status(_)) {
            raise(&load.has_response);
        }
        let counted = load.monitor.end(&self.sent, outcome, self.reading, now);
        let since = if self.sent.has_response() { None } else { self.sent.waits_since() };
        let waited = since.map(|since| now.since(since));
        match (counted, waited) {
            // The response would have taken longer than this, for example if a hedge was faster.
            (Outcome::Cancelled, Some(waited)) if waited > load.latency.cost(now) => {
                return self.estimate(waited, now);
            }
            // The caller chooses the method.
            (Outcome::Cancelled | Outcome::Status(Code::Unimplemented), _) => return,
            (Outcome::Status(_), Some(waited)) if counted == outcome => self.answered(waited, now),
            _ => {}
        }
        let failed = counted.is_failure();
        let counter = if failed { &load.failures } else { &load.successes };
        counter.fetch_add(1, Ordering::Relaxed);
        load.success_rate.record(!failed, now);
        if failed {
            load.latency.observe(waited.unwrap_or_default().max(FAILURE_COSTS), now);
        }
        // An overloaded endpoint gets fewer calls. Ejecting it would move its load to the others.
        let is_busy = counted == Outcome::Status(Code::ResourceExhausted);
        // The policies avoid an endpoint that hangs, so more failures may take long to come.
        let hangs = failed && load.monitor.detector().hangs(now) && load.tally.trip();
        if load.tally.record(!failed || is_busy) || hangs {
            load.suspicion.notify_one();
        }
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        self.load.in_flight.fetch_sub(1, Ordering::Relaxed);
        if !self.has_ended {
            let now = self.clock.now();
            self.load.cancel(now);
            self.end(Outcome::Cancelled, now);
        }
    }
}

/// Sets a flag that is usually set already, without writing to its cache line in that case.
fn raise(flag: &AtomicBool) {
    if !flag.load(Ordering::Relaxed) {
        flag.store(true, Ordering::Relaxed);
    }
}

/// An error that is both returned to a caller and kept.
#[derive(Debug)]
struct Breakage(Arc<BoxError>);

impl fmt::Display for Breakage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl Error for Breakage {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        Some(&**self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_resilience::hang;

    fn load(clock: Clock) -> Arc<Load> {
        Arc::new(Load::new(Arc::default(), Arc::default(), hang::ValidConfig::default(), clock))
    }

    fn start(load: &Arc<Load>, clock: Clock) -> Call {
        Call::unsent(Arc::clone(load), clock)
    }

    #[tokio::test(start_paused = true)]
    async fn what_is_given_up_without_an_answer_would_have_taken_longer() {
        let clock = Clock::start();
        let load = load(clock);
        let after = async |millis| {
            let call = start(&load, clock);
            tokio::time::advance(Duration::from_millis(millis)).await;
            call
        };
        after(10).await.ended(Outcome::Status(Code::Ok));
        let millis = || load.latency(clock.now()).as_millis();
        assert_eq!(millis(), 10);
        drop(after(400).await);
        assert_eq!((millis(), load.failures(), load.tally.run()), (400, 0, 0), "only slow");
        drop(after(0).await);
        assert_eq!(millis(), 400, "what is given up at once tells nothing");

        let slow = after(4_000).await;
        after(10).await.ended(Outcome::Status(Code::Ok));
        drop(slow);
        assert!(millis() < 400 && load.failures() == 0, "it answers others");

        let mut streaming = after(0).await;
        streaming.responded();
        tokio::time::advance(Duration::from_secs(5)).await;
        drop(streaming);
        assert!(millis() < 400, "its answer had begun");
        drop(after(3_000).await);
        assert_eq!((load.failures(), load.in_flight()), (1, 0), "it had the whole limit");
    }

    #[tokio::test(start_paused = true)]
    async fn one_that_has_too_much_to_do_gets_less_and_is_not_taken_out() {
        let clock = Clock::start();
        let load = load(clock);
        for _ in 0..10 {
            start(&load, clock).ended(Outcome::Status(Code::ResourceExhausted));
        }
        assert_eq!((load.tally.run(), load.failures()), (0, 10));
        assert!(load.latency(clock.now()) >= FAILURE_COSTS, "it looks slow");
    }
}
