//! Circuit breakers as tower layers: stop sending calls to a failing server until it has recovered.
//!
//! [`GrpcCircuitBreakerLayer`] reports the results of calls, read from headers and trailers, to a
//! [`Breaker`](crate::circuit_breaker::Breaker). Rejected calls get UNAVAILABLE with the reason
//! `CIRCUIT_OPEN` and the time until the next probe; they were certainly not sent. A call that was
//! cancelled by its caller does not count, and releases the slot of a probe. A probe succeeds with
//! its first message, and releases its slot when its response begins, so streams do not keep a
//! breaker half-open.
//!
//! Put this layer inside your own limits, next to the channel, because rejections by those are not
//! failures of the other side. If retries are outside of it, each attempt counts as a separate
//! call, and a rejected call is not retried.

mod circuits;
mod handle;
mod layer;

#[cfg(all(test, feature = "all-layers"))]
mod tests;

pub use circuits::CIRCUIT_OPEN;
pub use handle::CircuitBreakerHandle;
pub use layer::{GrpcCircuitBreaker, GrpcCircuitBreakerLayer, verdict};
