//! Limits the warnings about an activity that keeps failing.

use std::mem;

use quorate_runtime::Clock;
use quorate_types::{Duration, LogLimit};

/// How often a lasting failure is logged.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The warnings about one activity.
pub(crate) struct Warnings {
    limit: LogLimit,
    clock: Clock,
    has_warned: bool,
}

impl Default for Warnings {
    fn default() -> Self {
        Self { limit: LogLimit::every(WARNING_INTERVAL), clock: Clock::start(), has_warned: false }
    }
}

impl Warnings {
    /// Records a failure, and returns whether to log it.
    pub(crate) fn is_due(&mut self) -> bool {
        self.has_warned = true;
        self.limit.pass(self.clock.now()).is_some()
    }

    /// Records a success, and returns whether it ends a series of failures.
    pub(crate) fn clear(&mut self) -> bool {
        mem::take(self).has_warned
    }
}
