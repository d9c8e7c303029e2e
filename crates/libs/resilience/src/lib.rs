//! Circuit breakers, retries, timeouts and limits around any future.
//!
//! | to | use |
//! |---|---|
//! | stop calling a service that fails | [`Breaker`] |
//! | repeat a call that failed | [`Retry`] |
//! | end a call that takes too long | [`timeout`] |
//! | bound the calls at a time | [`Limiter`] |
//! | bound the calls per second | [`RateLimiter`] |
//!
//! Each takes a future, and the caller says which results are failures. Like tokio's `timeout`, a
//! part that can refuse or end a call wraps the future's output in a `Result` with an [`Error`].
//!
//! ```
//! use std::time::Duration;
//!
//! use quorate_resilience::{Breaker, Limiter, Retry, limiter, timeout};
//!
//! # async fn query() -> std::io::Result<u32> { Ok(7) }
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let breaker = Breaker::new("stock", Default::default())?;
//! let limiter = Limiter::new("stock", limiter::Config::new(10))?;
//! let retry = Retry::default();
//!
//! let count = breaker.call(Result::is_err, query()).await??;
//! let count = limiter.call(query()).await??;
//! let count = retry.call(Result::is_err, query).await?;
//! let count = timeout("stock", Duration::from_secs(1), query()).await??;
//! // A fallback needs no library.
//! let count = query().await.unwrap_or(0);
//! # Ok(())
//! # }
//! ```
//!
//! For gRPC and HTTP, the crate `quorate-service` combines them into a channel and a server layer.
//! [`grpc`] has what it shares with the balancer and with Quorate's client.

pub mod backoff;
pub mod breaker;
mod deadline;
mod error;
pub mod grpc;
pub mod limiter;
mod log_once;
pub mod rate_limit;
pub mod retry;
pub mod retry_budget;

pub use breaker::Breaker;
pub use deadline::{Deadline, is_timing_out, time_out, timeout};
pub use error::{ConfigError, Error};
pub use limiter::Limiter;
pub use log_once::LogOnce;
pub use quorate_types::{Duration, Instant, Rng};
pub use rate_limit::RateLimiter;
pub use retry::Retry;

/// Any error, for example `BoxError::from("no route")`.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// A boxed future, for example `Box::pin(async { 7 })`.
pub type BoxFuture<T> = std::pin::Pin<Box<dyn Future<Output = T> + Send>>;
