//! Resilience patterns as tower layers, for any client or server of tonic.
//!
//! Each layer provides the time and the results of calls to one of the deterministic modules of
//! [`crate`], and applies its decisions. The result of a call is read from headers or trailers. If
//! a layer rejects a call, it returns a response with a status and details, which other layers can
//! read like any other response.
//!
//! All layers except the circuit breaker need the feature `all-layers`, which is on by default.
//! Quorate's own client and server do not use them.

#![cfg_attr(
    not(feature = "all-layers"),
    expect(dead_code, reason = "the shared modules also serve the layers that are left out")
)]

#[macro_use]
mod service;

#[cfg(feature = "all-layers")]
mod attempts;
pub mod circuit_breaker;
pub mod concurrency_limit;
pub mod deadline;
#[cfg(feature = "all-layers")]
mod exempt;
#[cfg(feature = "all-layers")]
mod failure;
#[cfg(feature = "all-layers")]
pub mod fallback;
pub mod hang;
#[cfg(feature = "all-layers")]
pub mod hedge;
mod keyed;
pub mod load_shed;
mod marks;
mod outcome;
#[cfg(feature = "all-layers")]
pub mod rate_limit;
mod refusal;
mod replay;
#[cfg(feature = "all-layers")]
pub mod retry;
pub mod scope;
#[cfg(all(test, feature = "all-layers"))]
mod tests;
#[cfg(feature = "all-layers")]
mod upload;

use std::{future::Future, pin::Pin};

pub use circuit_breaker::{CircuitBreakerHandle, GrpcCircuitBreaker, GrpcCircuitBreakerLayer};
pub use concurrency_limit::ConcurrencyLimitHandle;
#[cfg(feature = "all-layers")]
pub use concurrency_limit::{
    BulkheadHandle, GrpcBulkhead, GrpcBulkheadLayer, GrpcConcurrencyLimit,
    GrpcConcurrencyLimitLayer,
};
pub use deadline::{Due, timeout_in};
#[cfg(feature = "all-layers")]
pub use deadline::{
    GrpcDeadline, GrpcDeadlineLayer, GrpcResponseTimeout, GrpcResponseTimeoutLayer,
    GrpcServerDeadline, GrpcServerDeadlineLayer,
};
#[cfg(feature = "all-layers")]
pub use exempt::HEALTH_PATH_PREFIX;
#[cfg(feature = "all-layers")]
pub use fallback::{GrpcFallback, GrpcFallbackLayer};
#[cfg(feature = "all-layers")]
pub use hedge::{GrpcHedge, GrpcHedgeLayer};
pub use load_shed::LoadShedHandle;
#[cfg(feature = "all-layers")]
pub use load_shed::{GrpcLoadShed, GrpcLoadShedLayer};
pub use marks::{NotSent, RefusedHere, Repeatable, Tried};
pub use outcome::{Outcome, code_in, code_of, is_failure, observe};
#[cfg(feature = "all-layers")]
pub use rate_limit::{GrpcRateLimit, GrpcRateLimitLayer, RateLimitHandle};
pub use refusal::REFUSAL_DOMAIN;
pub use replay::Replay;
#[cfg(feature = "all-layers")]
pub use retry::{GrpcRetry, GrpcRetryLayer};
pub use scope::Scope;

/// Any error.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// A boxed future.
pub type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;
