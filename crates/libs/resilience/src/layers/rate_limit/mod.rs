//! Rate limits as a tower layer, for all calls together or per key.
//!
//! [`GrpcRateLimitLayer`] asks a [`RateLimiter`](crate::rate_limit::RateLimiter) for each call.
//! Calls above the rate are rejected with RESOURCE_EXHAUSTED, the reason `RATE_LIMITED` and the
//! time after which they would be allowed; or they wait for it, in order, up to a maximum. The
//! duration of calls does not matter here: use a concurrency limit for the number of calls in
//! flight.

mod layer;

#[cfg(test)]
mod tests;

pub use layer::{GrpcRateLimit, GrpcRateLimitLayer, RATE_LIMITED, RateLimitHandle, Stats};
