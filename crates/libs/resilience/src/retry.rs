//! Retries: repeats a failed call after a pause, within a budget.
//!
//! The pauses are exponential with full jitter (Brooker, "Exponential Backoff And Jitter"): each is
//! uniformly distributed from zero to its step, so that the callers of a restarted server do not
//! return at once. A pause that the server requests replaces the step (gRPC A6).

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use tokio::time::sleep;

use crate::{
    ConfigError, LogOnce, backoff,
    retry_budget::{self, RetryBudget},
};
use quorate_runtime::Clock;
use quorate_types::{Duration, Rng};

/// How often and when a call is repeated. [`Retry`] has an example.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Config {
    /// The maximum number of attempts, including the first; at least 1. Default 4.
    pub attempts_max: u32,
    /// The maximum pause after the first attempt; 1 µs to 1 h. Default 50 ms.
    pub base: Duration,
    /// The factor of the maximum pause for each further attempt; 1 to 10. Default 2.
    pub factor: f64,
    /// The longest pause; `base` to 24 h. Default 2 s.
    pub max: Duration,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            attempts_max: 4,
            base: Duration::from_millis(50),
            factor: 2.0,
            max: Duration::from_secs(2),
        }
    }
}

impl Config {
    /// Checks the fields, as [`Retry::new`] does.
    ///
    /// # Errors
    /// The first invalid field.
    pub fn validate(&self) -> Result<(), ConfigError> {
        let check = ConfigError::check;
        check(self.attempts_max > 0, "attempts_max", "at least 1")?;
        let bases = Duration::from_micros(1)..=Duration::from_hours(1);
        check(bases.contains(&self.base), "base", "1 µs to 1 h")?;
        check((1.0..=10.0).contains(&self.factor), "factor", "1 to 10")?;
        check((self.base..=Duration::from_hours(24)).contains(&self.max), "max", "base to 24 h")
    }

    /// The maximum pause after this many failed attempts.
    #[must_use]
    pub fn step(&self, attempts: u32) -> Duration {
        backoff::step(self.base, self.factor, attempts.saturating_sub(1), self.max)
    }

    /// A random pause after this many failed attempts, from zero to the [`step`](Self::step).
    pub fn pause(&self, attempts: u32, rng: &mut Rng) -> Duration {
        rng.between(Duration::ZERO, self.step(attempts))
    }
}

/// Repeats the calls to one service. Cheap to clone; clones share their budget.
///
/// A call that failed may have taken effect. Repeat only calls that can safely run twice.
///
/// ```
/// use quorate_resilience::{Retry, retry::Config};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let retry = Retry::new(Config { attempts_max: 3, ..Config::default() }, Some(Default::default()))?;
/// let mut statuses = [503, 503, 200].into_iter();
/// let request = || std::future::ready(statuses.next());
/// assert_eq!(retry.call(|status| *status == Some(503), request).await, Some(200));
/// assert_eq!(retry.retries(), 2);
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Retry(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    config: Config,
    budget: Option<RetryBudget>,
    clock: Clock,
    retries: AtomicU64,
    exhausted: LogOnce,
}

impl Default for Retry {
    /// The default pauses, and the default budget.
    fn default() -> Self {
        Self::new(Config::default(), Some(Default::default())).expect("the defaults are valid")
    }
}

impl Retry {
    /// Without a `budget`, retries multiply the load of a service that is down.
    ///
    /// # Errors
    /// The first invalid field.
    pub fn new(config: Config, budget: Option<retry_budget::Config>) -> Result<Self, ConfigError> {
        config.validate()?;
        Ok(Self(Arc::new(Shared {
            config,
            budget: budget.map(RetryBudget::new).transpose()?,
            clock: Clock::start(),
            retries: AtomicU64::new(0),
            exhausted: LogOnce::default(),
        })))
    }

    /// Runs `attempt` until its output is no failure, the attempts are used up, or the budget is
    /// exhausted. Returns the last output. Put a [`timeout`](crate::timeout) around it to limit the
    /// whole call, or into `attempt` to limit each one.
    pub async fn call<F: IntoFuture>(
        &self,
        mut is_failure: impl FnMut(&F::Output) -> bool,
        mut attempt: impl FnMut() -> F,
    ) -> F::Output {
        self.record_call();
        let mut attempts = 0;
        loop {
            attempts += 1;
            let pause = match attempt().await {
                output if !is_failure(&output) => return output,
                output => match self.next_pause(attempts, None, Duration::MAX) {
                    Some(pause) => pause,
                    None => return output,
                },
            };
            sleep(pause).await;
        }
    }

    /// For your own loop: records the start of a call, which adds to the budget.
    pub fn record_call(&self) {
        if let Some(budget) = &self.0.budget {
            budget.called(self.0.clock.now());
        }
    }

    /// For your own loop: takes a retry out of the budget, and returns the pause before it.
    ///
    /// Returns `None` after the last attempt, if the server has `requested` more than the longest
    /// pause, if the pause would use up the time that is `left`, or if the budget is exhausted.
    #[must_use]
    pub fn next_pause(
        &self,
        attempts: u32,
        requested: Option<Duration>,
        left: Duration,
    ) -> Option<Duration> {
        let Shared { config, budget, clock, retries, exhausted } = &*self.0;
        let mut rng = Rng::new(quorate_runtime::seed());
        let pause = match requested {
            Some(requested) if requested > config.max => return None,
            // Clients that got the same request should not return at once either.
            Some(requested) => requested + config.pause(1, &mut rng),
            None => config.pause(attempts, &mut rng),
        };
        if attempts >= config.attempts_max || pause >= left {
            return None;
        }
        let now = clock.now();
        if budget.as_ref().is_some_and(|budget| !budget.withdraw(now)) {
            if exhausted.started(now) {
                tracing::warn!("too many calls fail, retry budget exhausted");
            }
            return None;
        }
        retries.fetch_add(1, Relaxed);
        Some(pause)
    }

    /// The number of retries since it was created.
    #[must_use]
    pub fn retries(&self) -> u64 {
        self.0.retries.load(Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use proptest::prelude::*;

    use super::*;
    use quorate_types::Rng;

    const MS: Duration = Duration::from_millis(1);

    #[tokio::test(start_paused = true)]
    async fn attempts_are_bounded_and_the_last_output_is_returned() {
        let retry = Retry::default();
        let mut outputs = 1..;
        assert_eq!(retry.call(|_| true, || ready(outputs.next())).await, Some(4));
        assert_eq!(retry.call(|_| false, || ready(outputs.next())).await, Some(5));
        assert_eq!(retry.retries(), 3);
    }

    #[tokio::test(start_paused = true)]
    async fn a_budget_ends_a_storm_of_retries() {
        let budget = retry_budget::Config { per_second_min: 0, ..Default::default() };
        let retry = Retry::new(Config::default(), Some(budget)).unwrap();
        for _ in 0..100 {
            retry.call(|()| true, || ready(())).await;
        }
        assert_eq!(retry.retries(), 20);
    }

    #[test]
    fn a_requested_pause_is_obeyed_unless_it_is_too_long() {
        let retry = Retry::default();
        let pause = retry.next_pause(3, Some(700 * MS), Duration::MAX).unwrap();
        assert!((700 * MS..750 * MS).contains(&pause), "{pause:?}");
        assert_eq!(retry.next_pause(1, Some(2_001 * MS), Duration::MAX), None);
        assert_eq!(retry.next_pause(1, Some(700 * MS), 700 * MS), None, "no time would be left");
        assert_eq!(retry.retries(), 1);
    }

    #[test]
    fn jitter_is_full() {
        let config = Config::default();
        let mut rng = Rng::new(9);
        let pauses: Vec<_> = (0..1_000).map(|_| config.pause(1, &mut rng).as_micros()).collect();
        assert!(pauses.iter().any(|pause| *pause < 2_500), "nothing near zero");
        assert!(pauses.iter().any(|pause| *pause > 47_500), "nothing near the step");
        let mean = pauses.iter().sum::<u128>() / 1_000;
        assert!((23_000..27_000).contains(&mean), "{mean} µs");
    }

    #[test]
    fn invalid_settings_are_refused() {
        let default = Config::default();
        for (config, field) in [
            (Config { attempts_max: 0, ..default }, "attempts_max"),
            (Config { base: Duration::ZERO, ..default }, "base"),
            (Config { factor: 0.5, ..default }, "factor"),
            (Config { factor: f64::NAN, ..default }, "factor"),
            (Config { max: 49 * MS, ..default }, "max"),
            (Config { max: Duration::MAX, ..default }, "max"),
        ] {
            assert_eq!(Retry::new(config, None).expect_err(field).field, field);
        }
    }

    proptest! {
        #[test]
        fn steps_grow_up_to_the_maximum(
            base in 1_u32..1_000,
            factor in 1.0_f64..=10.0,
            more in 0_u32..100_000,
            attempts in 1_u32..200,
        ) {
            let max = (base + more) * MS;
            let config = Config { base: base * MS, factor, max, ..Config::default() };
            let step = config.step(attempts);
            let next = config.step(attempts + 1);
            prop_assert!(base * MS <= step && step <= next && next <= max);
        }
    }
}
