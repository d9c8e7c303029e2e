//! Rate limits: how many calls can be sent per time, independent of their results.
//!
//! Uses the generic cell rate algorithm (GCRA; ITU-T I.371), a leaky bucket as a meter with a
//! single number: the time until which the calls allowed so far would have lasted at the full
//! rate. A call is allowed if that time is not further in the future than the burst permits. So in
//! any time `t` at most `rate * t + burst` calls are allowed, idle limiters cost nothing, and the
//! state is one atomic word. Deterministic: this module does not wait or read a clock.
//!
//! The interval between two calls is rounded up to whole nanoseconds: a limiter never allows more
//! calls than configured, and at a million per second at most a thousandth fewer.

mod limiter;

#[cfg(test)]
mod tests;

pub use limiter::{Config, RateLimiter, Reservation, ValidConfig};
