//! Circuit breakers: decide from the results of earlier calls whether another one can be sent.
//!
//! After Nygard ("Release It!", 2007), with the parameters of resilience4j: a breaker opens after
//! a number of consecutive failures, or if too many calls in a window failed or were slow. It then
//! rejects calls for a time that increases with each opening, and permits a few probes before it
//! closes again. The caller defines what a failure is. Deterministic: this module does not wait,
//! send or read a clock.
//!
//! | from | to | when | [`Reason`] |
//! |---|---|---|---|
//! | closed | open | the number of consecutive failures reaches the threshold | `FailuresInARow` |
//! | closed | open | the failure rate in the window reaches the threshold | `FailureRate` |
//! | closed | open | the rate of slow calls in the window reaches the threshold | `SlowRate` |
//! | open | half-open | a call after the open time has elapsed: it is the first probe | `TimeOver` |
//! | half-open | closed | enough probes succeeded | `ProbesSucceeded` |
//! | half-open | open, longer | a probe failed, or was slow if slow calls are configured | `ProbeFailed` |
//! | any | forced open | [`Breaker::force_open`] | `Forced` |
//! | any | forced closed | [`Breaker::force_close`] | `Forced` |
//! | any other | closed | [`Breaker::reset`] | `Reset` |
//!
//! Each transition begins an epoch, with all counts at zero. Results from earlier epochs are
//! ignored: a call that was sent before the breaker opened says nothing about the probes.

mod breaker;
mod config;
mod report;
mod window;

#[cfg(test)]
mod tests;

pub use breaker::{Breaker, Permit};
pub use config::{Config, SlowRate, ValidConfig, Window};
pub use report::{Reason, RefusalCause, Refused, State, Stats, Transition, Verdict};
pub use window::Tally;
