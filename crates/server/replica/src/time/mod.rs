//! The leader's clocks: log time, the time of day, and the timers of sessions.

pub(crate) mod cluster_clock;
pub(crate) mod lessor;
pub(crate) mod log_clock;
