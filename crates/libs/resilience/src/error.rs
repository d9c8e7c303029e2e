//! Why a call was refused or ended, and why a configuration is invalid.

use std::sync::Arc;

use http::StatusCode;

use quorate_types::Duration;

/// When to retry a call that a concurrency limit has refused.
const FULL_RETRY_AFTER: Duration = Duration::from_millis(200);

/// Why a call has no result. Only after [`TimedOut`](Self::TimedOut) may it have taken effect.
///
/// A gRPC handler returns it with `?`. An HTTP handler answers with its
/// [`http_status`](Self::http_status).
///
/// ```
/// use quorate_resilience::Breaker;
///
/// let breaker = Breaker::new("prices", Default::default())?;
/// breaker.force_open();
/// let error = breaker.try_acquire().expect_err("it is open");
/// assert!(error.to_string().starts_with("the circuit breaker of prices is open"));
/// assert_eq!(error.http_status(), 503);
/// assert_eq!(tonic::Status::from(error).code(), tonic::Code::Unavailable);
/// # Ok::<(), quorate_resilience::ConfigError>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A circuit breaker refused the call: UNAVAILABLE, or 503.
    #[error(
        "the circuit breaker of {service} is open, and the call was not started; retry in \
         {retry_after:.0?}"
    )]
    Open {
        /// The name of the breaker.
        service: Arc<str>,
        /// When the breaker may admit a call.
        retry_after: Duration,
    },
    /// A concurrency limit refused the call: RESOURCE_EXHAUSTED, or 429.
    #[error(
        "{service} is at its limit of {limit} concurrent calls, and the call was not started; \
         retry later"
    )]
    Full {
        /// The name of the limiter.
        service: Arc<str>,
        /// Its number of permits.
        limit: usize,
    },
    /// A rate limit refused the call: RESOURCE_EXHAUSTED, or 429.
    #[error(
        "{service} is at its rate limit, and the call was not started; retry in {retry_after:.0?}"
    )]
    RateLimited {
        /// The name of the limiter.
        service: Arc<str>,
        /// When the limiter admits the next call.
        retry_after: Duration,
    },
    /// A time limit ended the call: DEADLINE_EXCEEDED, or 504.
    #[error(
        "{service} did not answer within {limit:.0?}; the call may have taken effect: check before \
         you retry"
    )]
    TimedOut {
        /// What was called.
        service: Arc<str>,
        /// The time that the call had.
        limit: Duration,
    },
}

impl Error {
    /// The status for an HTTP response: 503, 429 or 504.
    #[must_use]
    pub const fn http_status(&self) -> StatusCode {
        match self {
            Self::Open { .. } => StatusCode::SERVICE_UNAVAILABLE,
            Self::Full { .. } | Self::RateLimited { .. } => StatusCode::TOO_MANY_REQUESTS,
            Self::TimedOut { .. } => StatusCode::GATEWAY_TIMEOUT,
        }
    }

    /// When another attempt may be admitted; `None` after a timeout.
    #[must_use]
    pub const fn retry_after(&self) -> Option<Duration> {
        match self {
            Self::Open { retry_after, .. } | Self::RateLimited { retry_after, .. } => {
                Some(*retry_after)
            }
            Self::Full { .. } => Some(FULL_RETRY_AFTER),
            Self::TimedOut { .. } => None,
        }
    }
}

/// An invalid field of a configuration.
///
/// ```
/// use quorate_resilience::{Limiter, limiter::Config};
///
/// let error = Limiter::new("stock", Config::new(0)).expect_err("it would refuse all calls");
/// assert_eq!(error.to_string(), "limit must be 1 to 1,000,000");
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{field} must be {valid}")]
pub struct ConfigError {
    /// The name of the field.
    pub field: &'static str,
    /// Its valid values, as text.
    pub valid: &'static str,
}

impl ConfigError {
    /// Checks one field.
    ///
    /// # Errors
    /// Unless it `is_valid`.
    pub const fn check(
        is_valid: bool,
        field: &'static str,
        valid: &'static str,
    ) -> Result<(), Self> {
        if is_valid { Ok(()) } else { Err(Self { field, valid }) }
    }
}
