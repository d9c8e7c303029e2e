//! The clocks of this process; no other file reads those of the operating system.
//!
//! The monotonic clock is tokio's, so that tests and simulations can control the time.

use std::time::{SystemTime, UNIX_EPOCH};

use tokio::time::Instant as TokioInstant;

use quorate_types::{Duration, Instant, LogTime};

/// The time at the start of a clock: never zero, which stands for "never" in some places.
const START: Instant = Instant::from_nanos(1);

/// A monotonic clock that starts when it is created, and the wall clock. Copies have the same
/// start.
#[derive(Clone, Copy, Debug)]
pub struct Clock(TokioInstant);

impl Clock {
    /// Starts the clock.
    #[must_use]
    pub fn start() -> Self {
        Self(TokioInstant::now())
    }

    /// The monotonic time. Never zero.
    #[must_use]
    pub fn now(self) -> Instant {
        START.after(self.0.elapsed())
    }

    /// Converts a time of tokio; earlier times become the start.
    #[must_use]
    pub fn of(self, time: TokioInstant) -> Instant {
        START.after(time.saturating_duration_since(self.0))
    }

    /// Converts a time for tokio's timers. A time that is too far away becomes one year from now.
    #[must_use]
    pub fn at(self, instant: Instant) -> TokioInstant {
        const YEAR: Duration = Duration::from_secs(365 * 86_400);
        let since = instant.since(START);
        self.0 + if since < YEAR { since } else { since.min(self.0.elapsed() + YEAR) }
    }

    /// The wall clock, in the form that log entries carry.
    #[must_use]
    #[expect(clippy::disallowed_methods, reason = "this is the clock")]
    pub fn wall(self) -> LogTime {
        #[cfg(feature = "simulated")]
        if crate::simulated::is_on() {
            let since = crate::simulated::wall();
            return LogTime::from_millis(u64::try_from(since.as_millis()).unwrap_or(u64::MAX));
        }
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        LogTime::from_millis(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
    }
}

impl Default for Clock {
    fn default() -> Self {
        Self::start()
    }
}
