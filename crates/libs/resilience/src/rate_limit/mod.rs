//! Rate limits: how many calls can start per time, whatever their results.
//!
//! Uses the generic cell rate algorithm (GCRA; ITU-T I.371). In any time `t`, it admits at most
//! `rate * t + burst` calls. For one limit per key, use the crate `governor`.

mod gcra;
#[cfg(test)]
mod tests;

use std::sync::Arc;

pub use gcra::{Config, Gcra};

use crate::{ConfigError, Error};
use quorate_runtime::Clock;

/// Refuses calls above a rate. Cheap to clone; clones share the rate.
///
/// ```
/// use std::time::Duration;
///
/// use quorate_resilience::{Error, RateLimiter, rate_limit::Config};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let limiter = RateLimiter::new("mail", Config { rate: 1, period: Duration::from_mins(1), burst: 1 })?;
/// assert_eq!(limiter.call(async { "sent" }).await, Ok("sent"));
/// assert!(matches!(limiter.call(async { "sent" }).await, Err(Error::RateLimited { .. })));
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct RateLimiter {
    service: Arc<str>,
    gcra: Arc<Gcra>,
    clock: Clock,
}

impl RateLimiter {
    /// A limiter that admits a full burst. Its errors name `service`.
    ///
    /// # Errors
    /// The first invalid field of `config`.
    pub fn new(service: impl Into<Arc<str>>, config: Config) -> Result<Self, ConfigError> {
        let gcra = Arc::new(Gcra::new(config)?);
        Ok(Self { service: service.into(), gcra, clock: Clock::start() })
    }

    /// Runs `future` if the rate allows another call.
    ///
    /// # Errors
    /// [`Error::RateLimited`]. The future was not polled then.
    pub async fn call<F: IntoFuture>(&self, future: F) -> Result<F::Output, Error> {
        let now = self.clock.now();
        if let Err(again) = self.gcra.try_take(1, now) {
            let service = Arc::clone(&self.service);
            return Err(Error::RateLimited { service, retry_after: again.since(now) });
        }
        Ok(future.await)
    }
}
