//! A call in flight, and what its end adds to the statistics of its endpoint.
//!
//! A time limit of this process, a broken call and a server error are failures. A cancellation, an
//! inherited deadline and a call that was not sent count for nothing.

use std::{
    error::Error,
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use tonic::Code;

use super::{FAILURE_COSTS, Load};
use quorate_resilience::{BoxError, Deadline, grpc::Outcome};
use quorate_runtime::Clock;
use quorate_types::{Duration, Instant};

/// A call in flight. Dropping it without a result is a cancellation or a timeout.
#[derive(Debug)]
pub(crate) struct Call {
    load: Arc<Load>,
    clock: Clock,
    began: Instant,
    deadline: Option<Deadline>,
    progress: Progress,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Progress {
    Sent,
    HasHeaders,
    HasMessage,
    Ended,
}

impl Call {
    pub(crate) fn start(load: Arc<Load>, clock: Clock, deadline: Option<Deadline>) -> Self {
        load.in_flight.fetch_add(1, Ordering::Relaxed);
        load.picks.fetch_add(1, Ordering::Relaxed);
        raise(&load.has_sent);
        Self { load, clock, began: clock.now(), deadline, progress: Progress::Sent }
    }

    /// Records headers without a status.
    pub(crate) fn responded(&mut self) {
        let now = self.clock.now();
        self.progress = Progress::HasHeaders;
        raise(&self.load.has_response);
        self.answered(now.since(self.began), now);
    }

    /// Records data of the response.
    pub(crate) const fn received(&mut self) {
        self.progress = Progress::HasMessage;
    }

    /// Records that the call broke. Returns the error for the caller.
    pub(crate) fn broke(self, error: BoxError) -> BoxError {
        let outcome = Outcome::of_error(&*error);
        let error = Arc::new(error);
        self.load.broke.store(Some(Arc::clone(&error)));
        self.ended(outcome);
        Box::new(Breakage(error))
    }

    /// Records the result of the call.
    pub(crate) fn ended(mut self, outcome: Outcome) {
        self.end(outcome);
    }

    fn answered(&self, took: Duration, now: Instant) {
        self.load.count_latency(took);
        self.load.latency.observe(took, now);
    }

    fn end(&mut self, outcome: Outcome) {
        let now = self.clock.now();
        let progress = std::mem::replace(&mut self.progress, Progress::Ended);
        let load = &self.load;
        if matches!(outcome, Outcome::Status(_)) {
            raise(&load.has_response);
        }
        let outcome = outcome.with_deadline(self.deadline);
        let waited =
            if progress == Progress::Sent { now.since(self.began) } else { Duration::ZERO };
        let failed = match outcome {
            // The response would have taken at least this long.
            Outcome::Cancelled if waited > load.latency.cost(now) => {
                return load.latency.observe(waited, now);
            }
            // The caller chooses the method.
            Outcome::Cancelled | Outcome::NotSent | Outcome::Status(Code::Unimplemented) => return,
            // A stream that delivers messages may well last until its deadline.
            Outcome::TimedOut => progress != Progress::HasMessage,
            Outcome::Broken => true,
            Outcome::Status(code) => {
                if progress == Progress::Sent {
                    self.answered(waited, now);
                }
                is_server_error(code)
            }
        };
        let counter = if failed { &load.failures } else { &load.successes };
        counter.fetch_add(1, Ordering::Relaxed);
        load.success_rate.record(!failed, now);
        if failed {
            load.latency.observe(waited.max(FAILURE_COSTS), now);
        }
        // An overloaded endpoint gets fewer calls. Ejecting it would move its load to the others.
        let is_busy = outcome == Outcome::Status(Code::ResourceExhausted);
        if load.tally.record(!failed || is_busy) {
            load.suspicion.notify_one();
        }
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        self.load.in_flight.fetch_sub(1, Ordering::Relaxed);
        if self.progress != Progress::Ended {
            self.end(Outcome::of_drop());
        }
    }
}

/// Whether the endpoint, or a service that it depends on, does not work.
const fn is_server_error(code: Code) -> bool {
    matches!(
        code,
        Code::Unknown
            | Code::DeadlineExceeded
            | Code::ResourceExhausted
            | Code::Internal
            | Code::Unavailable
            | Code::DataLoss
    )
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
    use quorate_resilience::time_out;

    fn load(clock: Clock) -> Arc<Load> {
        Arc::new(Load::new(Arc::default(), Arc::default(), clock.now()))
    }

    fn start(load: &Arc<Load>, clock: Clock) -> Call {
        Call::start(Arc::clone(load), clock, None)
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

        let mut streaming = after(0).await;
        streaming.responded();
        tokio::time::advance(Duration::from_secs(5)).await;
        drop(streaming);
        assert!(millis() < 400, "its answer had begun");
    }

    #[tokio::test(start_paused = true)]
    async fn a_timeout_is_a_failure_until_the_first_message() {
        let clock = Clock::start();
        let load = load(clock);
        let [silent, mut empty, mut streaming] = [(); 3].map(|()| start(&load, clock));
        empty.responded();
        streaming.responded();
        streaming.received();
        time_out(|| drop([silent, empty, streaming]));
        assert_eq!((load.failures(), load.successes(), load.in_flight()), (2, 1, 0));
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
