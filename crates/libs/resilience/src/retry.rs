//! Retries: decides whether and when a failed call is repeated.
//!
//! A pure function of the data about the failed attempt. The pauses are exponential with full
//! jitter (Brooker, "Exponential Backoff And Jitter": uniformly distributed from zero to the
//! step), so that the callers of a restarted server do not return at once. A pause requested by
//! the other side, by push-back (gRPC A6) or `RetryInfo`, replaces the step. The first matching
//! rule applies:
//!
//! | the failed attempt | decision |
//! |---|---|
//! | may have had an effect, and the call cannot safely be executed twice | give up: `NotRepeatable` |
//! | the other side requests no retries, or a pause above `pushback_max` | give up: `PushedBack` |
//! | was the last of `attempts_max` | give up: `Attempts` |
//! | the next attempt could not end before the deadline | give up: `Deadline` |
//! | the budget is exhausted | give up: `Budget` |
//! | any other | retry after the pause |
//!
//! Deterministic: this module does not wait or send.

use crate::{ConfigError, backoff, deadline::Deadline};
use quorate_types::{Duration, Instant, Rng};

/// How often and when calls are repeated.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Config {
    /// The maximum number of attempts, including the first; at least 1. Default 4.
    pub attempts_max: u32,
    /// The maximum pause after the first attempt; 1 µs to 1 h. Default 50 ms.
    pub base: Duration,
    /// The factor of the maximum pause for each further attempt; 1 to 10. Default 2.
    pub factor: f64,
    /// The upper limit of the maximum pause, unless the other side requests more; at least `base`.
    /// Default 2 s.
    pub max: Duration,
    /// The maximum pause that the other side can request; if it requests more, the call fails.
    /// Default 10 s.
    pub pushback_max: Duration,
    /// The minimum duration of an attempt: none is started with less time left until the deadline.
    /// Default 1 ms.
    pub attempt_min: Duration,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            attempts_max: 4,
            base: Duration::from_millis(50),
            factor: 2.0,
            max: Duration::from_secs(2),
            pushback_max: Duration::from_secs(10),
            attempt_min: Duration::from_millis(1),
        }
    }
}

impl Config {
    /// Validates the parameters.
    ///
    /// # Errors
    /// The first invalid parameter.
    pub fn validate(self) -> Result<ValidConfig, ConfigError> {
        ConfigError::zero(self.attempts_max == 0, "attempts_max")?;
        let pauses = Duration::from_micros(1)..=Duration::from_hours(1);
        ConfigError::range(pauses.contains(&self.base), "base", "1 µs to 1 h")?;
        ConfigError::range((1.0..=10.0).contains(&self.factor), "factor", "1 to 10")?;
        ConfigError::range(self.max >= self.base, "max", "the base or more")?;
        Ok(ValidConfig(self))
    }
}

/// A valid [`Config`].
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ValidConfig(Config);

impl Default for ValidConfig {
    fn default() -> Self {
        Config::default().validate().expect("the defaults work")
    }
}

/// What the other side requests about further attempts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Pushback {
    /// Nothing.
    #[default]
    None,
    /// To retry after this time at the earliest.
    After(Duration),
    /// Not to retry.
    Never,
}

/// A failed attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Failed {
    /// The number of attempts so far, including this one.
    pub attempts: u32,
    /// Whether repeating the call is safe: the attempt certainly had no effect, or the call can
    /// safely be executed twice.
    pub may_repeat: bool,
    /// What the other side requests.
    pub pushback: Pushback,
    /// The deadline of the call.
    pub deadline: Deadline,
}

/// The decision about a failed call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    /// Repeat it at this time.
    After(Instant),
    /// Do not repeat it.
    GiveUp(GiveUpCause),
}

/// Why a call is not repeated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum GiveUpCause {
    /// It may have had an effect, and cannot safely be executed twice.
    NotRepeatable,
    /// The other side requested no retries, or too long a pause.
    PushedBack,
    /// The maximum number of attempts was reached.
    Attempts,
    /// The next attempt could not end before the deadline.
    Deadline,
    /// The budget is exhausted.
    Budget,
}

impl ValidConfig {
    /// Decides according to the table in this module's documentation. `withdraw` takes a retry out
    /// of a budget, and is only called if no other rule prevents the retry.
    ///
    /// ```
    /// use quorate_resilience::{
    ///     deadline::Deadline,
    ///     retry::{Pushback, Decision, Failed, ValidConfig, GiveUpCause},
    ///     Duration,
    ///     Instant,
    ///     Rng,
    /// };
    ///
    /// let config = ValidConfig::default();
    /// let mut rng = Rng::new(7);
    /// let now = Instant::ZERO;
    /// let failed = Failed {
    ///     attempts: 1,
    ///     may_repeat: true,
    ///     pushback: Pushback::After(Duration::from_millis(300)),
    ///     deadline: Deadline::after(now, Duration::from_secs(1)),
    /// };
    /// let Decision::After(at) = config.decide(&failed, now, &mut rng, || true) else { panic!() };
    /// assert!(at >= now.after(Duration::from_millis(300)));
    /// let late = now.after(Duration::from_millis(900));
    /// let decision = config.decide(&failed, late, &mut rng, || true);
    /// assert_eq!(decision, Decision::GiveUp(GiveUpCause::Deadline));
    /// ```
    pub fn decide(
        &self,
        failed: &Failed,
        now: Instant,
        rng: &mut Rng,
        withdraw: impl FnOnce() -> bool,
    ) -> Decision {
        let config = &self.0;
        if !failed.may_repeat {
            return Decision::GiveUp(GiveUpCause::NotRepeatable);
        }
        let pause = match failed.pushback {
            Pushback::Never => return Decision::GiveUp(GiveUpCause::PushedBack),
            Pushback::After(span) if span > config.pushback_max => {
                return Decision::GiveUp(GiveUpCause::PushedBack);
            }
            // Clients that got the same request should not return at once either.
            Pushback::After(span) => span.saturating_add(rng.between(Duration::ZERO, config.base)),
            Pushback::None => self.pause(failed.attempts, rng),
        };
        if failed.attempts >= config.attempts_max {
            return Decision::GiveUp(GiveUpCause::Attempts);
        }
        let at = now.after(pause);
        if failed.deadline.has_passed(at.after(config.attempt_min)) {
            return Decision::GiveUp(GiveUpCause::Deadline);
        }
        if !withdraw() {
            return Decision::GiveUp(GiveUpCause::Budget);
        }
        Decision::After(at)
    }

    /// A random pause after this many failed attempts, if the other side requests none: uniformly
    /// distributed from zero to [`ValidConfig::step`].
    pub fn pause(&self, attempts: u32, rng: &mut Rng) -> Duration {
        rng.between(Duration::ZERO, self.step(attempts))
    }

    /// The maximum pause after this many failed attempts.
    #[must_use]
    pub fn step(&self, attempts: u32) -> Duration {
        let Config { base, factor, max, .. } = self.0;
        backoff::step(base, factor, attempts.saturating_sub(1), max)
    }

    /// The parameters.
    #[must_use]
    pub const fn config(&self) -> &Config {
        &self.0
    }

    /// The maximum number of attempts of a call.
    #[must_use]
    pub const fn attempts_max(&self) -> u32 {
        self.0.attempts_max
    }
}

/// The pauses of a call that is repeated until its deadline, however many attempts that takes.
#[derive(Debug)]
pub struct Pauses {
    config: ValidConfig,
    failures: u32,
    rng: Rng,
}

impl Pauses {
    /// Starts without failures.
    #[must_use]
    pub const fn new(config: ValidConfig, rng: Rng) -> Self {
        Self { config, failures: 0, rng }
    }

    /// Records a failed attempt and returns the pause before the next one: at least what the other
    /// side `asked` for and up to half as much again, but at most [`Config::max`].
    pub fn next_pause(&mut self, pushback: Option<Duration>) -> Duration {
        self.failures = self.failures.saturating_add(1);
        let pause = self.config.pause(self.failures, &mut self.rng);
        let Some(pushback) = pushback else { return pause };
        let longest = self.config.0.max;
        let pushback = pushback.min(longest);
        // Clients that got the same request to wait should not return at the same time.
        let spread = self.rng.between(Duration::ZERO, pushback / 2);
        pushback.saturating_add(spread).min(longest).max(pause)
    }

    /// The pause while the retry budget is exhausted.
    pub fn longest(&mut self) -> Duration {
        let longest = self.config.0.max;
        self.rng.between(longest / 2, longest)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use quorate_types::Rng;

    const fn millis(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    fn at(count: u64) -> Instant {
        Instant::ZERO.after(millis(count))
    }

    const FAILED: Failed = Failed {
        attempts: 1,
        may_repeat: true,
        pushback: Pushback::None,
        deadline: Deadline::NEVER,
    };

    fn decide(failed: Failed) -> Decision {
        ValidConfig::default().decide(&failed, at(1_000), &mut Rng::new(3), || true)
    }

    #[test]
    fn pauses_grow_up_to_their_bound_and_obey_the_answer() {
        let longest = millis(250);
        let config = Config { base: millis(10), max: longest, ..Config::default() };
        let config = config.validate().unwrap();
        let mut pauses = Pauses::new(config, Rng::new(1));
        let all: Vec<_> = (0..200).map(|_| pauses.next_pause(None)).collect();
        for (bound, pause) in [10, 20, 40, 80, 160].into_iter().zip(&all) {
            assert!(*pause < millis(bound), "{all:?}");
        }
        assert!(all.iter().all(|pause| *pause < longest), "{all:?}");
        assert!(all.iter().any(|pause| *pause > longest / 2), "{all:?}");
        let pushback = millis(100);
        let first = |seed| Pauses::new(config, Rng::new(seed)).next_pause(Some(pushback));
        let spread: Vec<_> = (0..50).map(first).collect();
        assert!(
            spread.iter().all(|pause| (pushback..=pushback * 3 / 2).contains(pause)),
            "{spread:?}"
        );
        assert!(spread.iter().any(|pause| *pause > pushback * 5 / 4), "{spread:?}");
        assert_eq!(pauses.next_pause(Some(Duration::from_secs(9))), longest);
    }

    #[test]
    fn a_call_that_may_be_repeated_is_sent_again_within_the_step() {
        for (attempts, step) in [(1, 50), (2, 100), (3, 200)] {
            let Decision::After(then) = decide(Failed { attempts, ..FAILED }) else {
                panic!("attempt {attempts} was given up");
            };
            assert!(then >= at(1_000) && then < at(1_000 + step), "{then:?}");
        }
    }

    #[test]
    fn a_call_that_does_harm_twice_is_given_up() {
        let decision = decide(Failed { may_repeat: false, ..FAILED });
        assert_eq!(decision, Decision::GiveUp(GiveUpCause::NotRepeatable));
    }

    #[test]
    fn attempts_are_bounded() {
        assert_eq!(
            decide(Failed { attempts: 4, ..FAILED }),
            Decision::GiveUp(GiveUpCause::Attempts)
        );
    }

    #[test]
    fn the_other_side_says_when_and_whether() {
        let pushback = |pushback| decide(Failed { pushback, attempts: 3, ..FAILED });
        let Decision::After(then) = pushback(Pushback::After(millis(700))) else {
            panic!("given up")
        };
        assert!(then >= at(1_700) && then < at(1_750), "the base is the spread: {then:?}");
        assert_eq!(pushback(Pushback::Never), Decision::GiveUp(GiveUpCause::PushedBack));
        assert_eq!(
            pushback(Pushback::After(millis(10_001))),
            Decision::GiveUp(GiveUpCause::PushedBack)
        );
    }

    #[test]
    fn no_attempt_is_begun_that_cannot_end_in_time() {
        let before = |deadline| decide(Failed { deadline: Deadline::at(at(deadline)), ..FAILED });
        assert_eq!(before(1_001), Decision::GiveUp(GiveUpCause::Deadline));
        assert_eq!(before(900), Decision::GiveUp(GiveUpCause::Deadline));
        assert!(matches!(before(1_051), Decision::After(_)));
    }

    #[test]
    fn the_budget_is_asked_last_and_has_the_last_word() {
        let (config, mut rng) = (ValidConfig::default(), Rng::new(3));
        let decision = config.decide(&FAILED, at(0), &mut rng, || false);
        assert_eq!(decision, Decision::GiveUp(GiveUpCause::Budget));
        let over = Failed { deadline: Deadline::at(at(0)), ..FAILED };
        let decision = config.decide(&over, at(0), &mut rng, || panic!("it is not asked"));
        assert_eq!(decision, Decision::GiveUp(GiveUpCause::Deadline));
    }

    #[test]
    fn jitter_is_full() {
        let (config, mut rng) = (ValidConfig::default(), Rng::new(9));
        let pauses: Vec<_> = (0..1_000).map(|_| config.pause(1, &mut rng).as_micros()).collect();
        assert!(pauses.iter().any(|pause| *pause < 2_500), "nothing near zero");
        assert!(pauses.iter().any(|pause| *pause > 47_500), "nothing near the step");
        let mean = pauses.iter().sum::<u128>() / 1_000;
        assert!((23_000..27_000).contains(&mean), "{mean} µs");
    }

    #[test]
    fn settings_that_cannot_work_are_refused() {
        let default = Config::default();
        for (config, wrong) in [
            (Config { attempts_max: 0, ..default }, "attempts_max"),
            (Config { base: Duration::ZERO, ..default }, "base"),
            (Config { factor: 0.5, ..default }, "factor"),
            (Config { factor: f64::NAN, ..default }, "factor"),
            (Config { max: millis(49), ..default }, "max"),
        ] {
            let refused = config.validate().expect_err(wrong).to_string();
            assert!(refused.starts_with(wrong), "{refused}");
        }
    }

    fn pushback() -> impl Strategy<Value = Pushback> {
        prop_oneof![
            Just(Pushback::None),
            Just(Pushback::Never),
            (0_u64..20_000).prop_map(|span| Pushback::After(millis(span))),
        ]
    }

    proptest! {
        #[test]
        fn a_retry_keeps_every_rule_at_once(
            attempts in 1_u32..10,
            may_repeat: bool,
            pushback in pushback(),
            left in proptest::option::of(0_u64..30_000),
            budget: bool,
            seed: u64,
        ) {
            let config = Config::default();
            let now = at(5_000);
            let deadline = left.map_or(Deadline::NEVER, |left| Deadline::after(now, millis(left)));
            let failed = Failed { attempts, may_repeat, pushback, deadline };
            let valid = config.validate().expect("it works");
            let mut withdrawn = false;
            let decision = valid.decide(&failed, now, &mut Rng::new(seed), || {
                withdrawn = true;
                budget
            });
            match decision {
                Decision::After(then) => {
                    prop_assert!(may_repeat && budget && attempts < config.attempts_max);
                    prop_assert!(withdrawn && pushback != Pushback::Never);
                    prop_assert!(!deadline.has_passed(then.after(config.attempt_min)));
                    let pause = then.since(now);
                    match pushback {
                        Pushback::After(span) => {
                            prop_assert!(span <= config.pushback_max);
                            prop_assert!(pause >= span && pause <= span + config.base);
                        }
                        _ => prop_assert!(pause <= valid.step(attempts)),
                    }
                }
                Decision::GiveUp(why) => {
                    prop_assert_eq!(withdrawn, why == GiveUpCause::Budget, "nothing is taken in vain");
                    let may_come_back = match pushback {
                        Pushback::None => true,
                        Pushback::Never => false,
                        Pushback::After(span) => span <= config.pushback_max,
                    };
                    let allowed = may_repeat && budget && attempts < config.attempts_max;
                    prop_assert!(!(allowed && may_come_back && left.is_none()), "{:?}", why);
                }
            }
        }

        #[test]
        fn steps_grow_up_to_the_maximum(
            base in 1_u64..1_000,
            factor in 1.0_f64..=10.0,
            more in 0_u64..100_000,
            attempts in 1_u32..200,
        ) {
            let max = millis(base + more);
            let config = Config { base: millis(base), factor, max, ..Config::default() };
            let config = config.validate().expect("it works");
            let (step, next) = (config.step(attempts), config.step(attempts + 1));
            prop_assert!(millis(base) <= step && step <= next && next <= max);
        }
    }
}
