//! The leader's clocks: log time, and the timers of sessions.

pub(crate) mod lessor;
pub(crate) mod log_clock;
