//! Resilience patterns for calls: backoff, retries, hedging, circuit breakers, rate and
//! concurrency limits, load shedding, deadlines, outlier detection, and estimates of latency and
//! success rate.
//!
//! The modules are deterministic: time and random numbers are arguments, and nothing waits, sends
//! or reads a clock. State that calls share consists of a few atomics behind `&self`. [`layers`]
//! contains the same patterns as tower layers.

pub mod backoff;
mod callback;
pub mod circuit_breaker;
pub mod concurrency_limit;
pub mod deadline;
mod error;
pub mod ewma;
pub mod hang;
pub mod hedge;
pub mod layers;
pub mod load_shed;
pub mod log_limit;
pub mod outlier;
pub mod rate_limit;
pub mod retry;
pub mod retry_budget;

pub use error::ConfigError;
pub use quorate_types::{Duration, Instant, Rng};
