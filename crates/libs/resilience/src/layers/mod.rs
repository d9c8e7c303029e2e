//! Resilience patterns as tower layers, for any client or server of tonic.
//!
//! Each layer provides the time and the results of calls to one of the deterministic modules of
//! [`crate`], and applies its decisions. The result of a call is read from headers or trailers. If
//! a layer rejects a call, it returns a response with a status and details, which other layers can
//! read like any other response.

mod attempts;
pub mod circuit_breaker;
pub mod concurrency_limit;
pub mod deadline;
mod failure;
pub mod fallback;
pub mod hedge;
mod keyed;
pub mod load_shed;
mod marks;
mod outcome;
pub mod rate_limit;
mod refusal;
mod replay;
pub mod retry;
pub mod scope;
#[cfg(test)]
mod tests;

use std::{future::Future, pin::Pin};

pub use circuit_breaker::{CircuitBreakerHandle, GrpcCircuitBreaker, GrpcCircuitBreakerLayer};
pub use concurrency_limit::{
    BulkheadHandle, ConcurrencyLimitHandle, GrpcBulkhead, GrpcBulkheadLayer, GrpcConcurrencyLimit,
    GrpcConcurrencyLimitLayer,
};
pub use deadline::{
    Due, GrpcDeadline, GrpcDeadlineLayer, GrpcServerDeadline, GrpcServerDeadlineLayer, timeout_in,
};
pub use fallback::{GrpcFallback, GrpcFallbackLayer};
pub use hedge::{GrpcHedge, GrpcHedgeLayer};
pub use load_shed::{GrpcLoadShed, GrpcLoadShedLayer, LoadShedHandle};
pub use marks::{NotSent, Repeatable, Tried};
pub use outcome::{Outcome, code_in, code_of, is_failure, observe};
pub use rate_limit::{GrpcRateLimit, GrpcRateLimitLayer, RateLimitHandle};
pub use refusal::REFUSAL_DOMAIN;
pub use retry::{GrpcRetry, GrpcRetryLayer};
pub use scope::Scope;

/// Any error.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// A boxed future.
pub type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;
