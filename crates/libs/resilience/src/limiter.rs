//! A concurrency limit: tokio's semaphore, with a queue that is bounded in length and in time.

use std::sync::{
    Arc,
    atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed},
};

use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::timeout,
};

use crate::{ConfigError, Error, LogOnce};
use quorate_runtime::Clock;
use quorate_types::Duration;

/// How many calls run at a time, and how many wait. [`Limiter`] has an example.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Config {
    /// The maximum number of calls that run; 1 to 1,000,000.
    pub limit: usize,
    /// The maximum number of calls that wait for a permit. With zero, they are refused at once.
    pub queue_max: usize,
    /// How long a call waits for a permit before it is refused.
    pub queue_timeout: Duration,
}

impl Config {
    /// This limit, and a queue of 1,024 calls that wait for at most 1 s.
    #[must_use]
    pub const fn new(limit: usize) -> Self {
        Self { limit, queue_max: 1_024, queue_timeout: Duration::from_secs(1) }
    }
}

/// The state of a limiter, and its counts since it was created. [`Limiter`] has an example.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Stats {
    /// The number of permits.
    pub limit: usize,
    /// The calls that have a permit.
    pub in_flight: usize,
    /// The calls that wait for one.
    pub queued: usize,
    /// Calls that got a permit.
    pub admitted: u64,
    /// Calls that found the queue full, or waited too long.
    pub refused: u64,
}

/// Bounds the calls that run at a time. Others wait in order of arrival, or are refused. Cheap to
/// clone; clones share their permits.
///
/// ```
/// use quorate_resilience::{Error, Limiter, limiter::Config};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let limiter = Limiter::new("stock", Config { queue_max: 0, ..Config::new(1) })?;
/// let query = async || tokio::task::yield_now().await;
/// let (first, second) = tokio::join!(limiter.call(query()), limiter.call(query()));
/// assert!(first.is_ok() && matches!(second, Err(Error::Full { .. })));
/// assert_eq!(limiter.stats().refused, 1);
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Limiter(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    service: Arc<str>,
    config: Config,
    permits: Arc<Semaphore>,
    queued: AtomicUsize,
    admitted: AtomicU64,
    refused: AtomicU64,
    clock: Clock,
    refusals: LogOnce,
}

impl Limiter {
    /// A limiter without calls. Its errors and log messages name `service`.
    ///
    /// # Errors
    /// If the limit is out of range.
    pub fn new(service: impl Into<Arc<str>>, config: Config) -> Result<Self, ConfigError> {
        ConfigError::check((1..=1_000_000).contains(&config.limit), "limit", "1 to 1,000,000")?;
        Ok(Self(Arc::new(Shared {
            service: service.into(),
            config,
            permits: Arc::new(Semaphore::new(config.limit)),
            queued: AtomicUsize::new(0),
            admitted: AtomicU64::new(0),
            refused: AtomicU64::new(0),
            clock: Clock::start(),
            refusals: LogOnce::default(),
        })))
    }

    /// Runs `future` once it has a permit.
    ///
    /// # Errors
    /// [`Error::Full`]. The future was not polled then.
    pub async fn call<F: IntoFuture>(&self, future: F) -> Result<F::Output, Error> {
        let _permit = self.acquire().await?;
        Ok(future.await)
    }

    /// Waits for a permit, which is held until it is dropped. Cancel-safe.
    ///
    /// # Errors
    /// [`Error::Full`].
    pub async fn acquire(&self) -> Result<OwnedSemaphorePermit, Error> {
        self.acquire_within(Duration::MAX).await
    }

    /// As [`acquire`](Self::acquire), but waits at most `wait_max`.
    ///
    /// # Errors
    /// [`Error::Full`].
    pub async fn acquire_within(&self, wait_max: Duration) -> Result<OwnedSemaphorePermit, Error> {
        let shared = &*self.0;
        // A released permit goes to the first call in the queue, so this overtakes none.
        let permit = match Arc::clone(&shared.permits).try_acquire_owned() {
            Ok(permit) => permit,
            Err(_) => Box::pin(shared.wait(wait_max)).await.ok_or_else(|| shared.refuse())?,
        };
        shared.admitted.fetch_add(1, Relaxed);
        Ok(permit)
    }

    /// The name of its service.
    #[must_use]
    pub fn service(&self) -> &str {
        &self.0.service
    }

    /// The current state and the counts.
    #[must_use]
    pub fn stats(&self) -> Stats {
        let shared = &*self.0;
        Stats {
            limit: shared.config.limit,
            in_flight: shared.config.limit - shared.permits.available_permits(),
            queued: shared.queued.load(Relaxed),
            admitted: shared.admitted.load(Relaxed),
            refused: shared.refused.load(Relaxed),
        }
    }
}

impl Shared {
    async fn wait(&self, wait_max: Duration) -> Option<OwnedSemaphorePermit> {
        let join = |queued| (queued < self.config.queue_max).then_some(queued + 1);
        self.queued.try_update(Relaxed, Relaxed, join).ok()?;
        let _queued = Queued(&self.queued);
        let wait_max = wait_max.min(self.config.queue_timeout);
        timeout(wait_max, Arc::clone(&self.permits).acquire_owned()).await.ok()?.ok()
    }

    fn refuse(&self) -> Error {
        self.refused.fetch_add(1, Relaxed);
        let service = Arc::clone(&self.service);
        let limit = self.config.limit;
        if self.refusals.started(self.clock.now()) {
            tracing::warn!(%service, limit, "concurrency limit rejects calls");
        }
        Error::Full { service, limit }
    }
}

/// A position in the queue, until it is dropped.
struct Queued<'a>(&'a AtomicUsize);

impl Drop for Queued<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use tokio::{
        task::JoinSet,
        time::{Instant, sleep},
    };

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// Starts calls of 100 ms, one each millisecond. Returns when each was admitted, or refused.
    async fn arrivals(limiter: &Limiter, count: u32) -> Vec<Result<u128, u128>> {
        let began = Instant::now();
        let mut calls = JoinSet::new();
        for number in 0..count {
            let limiter = limiter.clone();
            calls.spawn(async move {
                // The clock is paused: this is the time of its arrival.
                sleep(number * MS).await;
                let work = async {
                    let admitted = began.elapsed().as_millis();
                    // The time that the work takes.
                    sleep(100 * MS).await;
                    admitted
                };
                (number, limiter.call(work).await.map_err(|_| began.elapsed().as_millis()))
            });
        }
        let mut calls = calls.join_all().await;
        calls.sort_unstable();
        calls.into_iter().map(|(_, result)| result).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn calls_beyond_the_limit_wait_in_order_or_are_refused() {
        let config = Config { limit: 2, queue_max: 3, queue_timeout: 150 * MS };
        let limiter = Limiter::new("stock", config).unwrap();
        let expected = [Ok(0), Ok(1), Ok(100), Ok(101), Err(154), Err(5)];
        assert_eq!(arrivals(&limiter, 6).await, expected);
        let stats = Stats { limit: 2, in_flight: 0, queued: 0, admitted: 4, refused: 2 };
        assert_eq!(limiter.stats(), stats);
    }

    #[tokio::test(start_paused = true)]
    async fn a_dropped_call_leaves_the_queue_or_releases_its_permit() {
        let config = Config { limit: 1, queue_max: 1, queue_timeout: Duration::MAX };
        let limiter = Limiter::new("stock", config).unwrap();
        let hang = || timeout(MS, limiter.call(std::future::pending::<()>()));
        let (running, queued) = tokio::join!(hang(), hang());
        assert!(running.is_err() && queued.is_err());
        assert_eq!(arrivals(&limiter, 2).await, [Ok(0), Ok(100)]);
    }
}
