//! Distinguishes a backend that hangs from callers that do not wait.
//!
//! A caller chooses its deadline and its method, and may cancel. So a call that ends without an
//! answer only shows that the answer would have taken longer. It is a failure if it had the whole
//! time limit of the [`Detector`], and the backend answered no other call meanwhile.
//!
//! If no caller waits that long, the detector has one call at a time *extended*: it gets the whole
//! limit, and continues after its caller has left. Its answer clears the backend. Without one the
//! backend hangs, and unanswered calls are failures until it answers again (decision 52).
//! Deterministic: this module does not wait or read a clock.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};

use crate::ConfigError;
use quorate_types::{Duration, Instant, backoff};

/// By which factor the limit grows at most, for a method that may be slow.
const GROWTH_MAX: u32 = 4;

/// A call is extended after this many unanswered calls in a row...
const UNANSWERED_MIN: u32 = 2;

/// ...if the first of them began this fraction of the limit ago.
const SUSPECT_SHARE: u32 = 8;

/// By how much a call may fall short of the limit: margins and timers end it early.
const SLACK_MAX: Duration = Duration::from_millis(20);

/// The number of methods that are distinguished; further ones share their limit with others.
const METHOD_SLOTS: usize = 128;

/// When a backend hangs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Config {
    /// The time limit: a backend hangs if it answers nothing for this long while one call waits;
    /// 1 ms to 1 h. A method gets twice the time of its slowest answer, up to four times the limit,
    /// and that maximum if only other methods have answered. Default 3 s.
    pub after: Duration,
    /// Whether one call at a time may continue after its caller has left, while the backend answers
    /// nothing. Without that, only callers that wait for the whole limit find a hang. Default `true`.
    pub extends: bool,
}

impl Default for Config {
    fn default() -> Self {
        Self { after: Duration::from_secs(3), extends: true }
    }
}

impl Config {
    /// Validates the parameters.
    ///
    /// # Errors
    /// The first invalid parameter.
    pub fn validate(self) -> Result<ValidConfig, ConfigError> {
        let limits = Duration::from_millis(1)..=Duration::from_hours(1);
        ConfigError::range(limits.contains(&self.after), "after", "1 ms to 1 h")?;
        Ok(ValidConfig(self))
    }
}

/// A valid [`Config`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ValidConfig(Config);

impl Default for ValidConfig {
    fn default() -> Self {
        Config::default().validate().expect("the defaults work")
    }
}

/// Identifies a method by a hash of its path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Method(u32);

impl Method {
    /// The method with this path.
    #[must_use]
    pub fn of(path: &str) -> Self {
        // The multiplicative hash of Fibonacci hashing, over eight bytes at a time.
        let add = |hash: u64, word: u64| {
            (hash.rotate_left(29) ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15)
        };
        let (words, rest) = path.as_bytes().as_chunks::<8>();
        let hash = words.iter().map(|word| u64::from_le_bytes(*word)).fold(0, add);
        let rest = rest.iter().fold(0, |word, byte| word << 8 | u64::from(*byte));
        Self((add(add(hash, rest), 0) >> 32) as u32)
    }
}

/// Whether a call that waited this long had the whole `limit`.
#[must_use]
pub fn is_whole(waited: Duration, limit: Duration) -> bool {
    waited >= limit - (limit / 4).min(SLACK_MAX)
}

/// Follows the answers of one backend. Concurrent reports may overwrite each other, which delays a
/// decision by one call.
///
/// ```
/// use quorate_resilience::{Duration, Instant, hang::{Detector, ValidConfig}};
///
/// let detector = Detector::new(ValidConfig::default());
/// let at = |millis| Instant::ZERO.after(Duration::from_millis(millis));
/// let limit = Duration::from_secs(3);
/// for began in [100, 200, 300] {
///     assert!(!detector.unanswered(at(began), limit, at(began + 15)), "the caller left early");
/// }
/// assert!(detector.is_suspect(None, at(500)));
/// assert!(detector.try_extend(at(3_500), at(500)));
/// detector.overdue(at(500), limit, at(3_500));
/// assert!(detector.unanswered(at(3_500), limit, at(3_515)), "the backend hangs");
/// ```
#[derive(Debug)]
pub struct Detector {
    config: Config,
    /// The time of the last answer. All times are nanoseconds, and zero is none.
    answered_at: AtomicU64,
    /// The latest start of a call that was answered.
    answered_began: AtomicU64,
    /// The calls since the last answer whose callers left early, and the start of the first.
    unanswered: AtomicU32,
    unanswered_since: AtomicU64,
    /// The end of the extended call in flight.
    extended_until: AtomicU64,
    /// Until when the backend counts as hanging, unless it answers.
    hangs_until: AtomicU64,
    /// The number of extended calls without an answer.
    overdue: AtomicU32,
    /// For each method, its slowest answer in milliseconds, plus one; zero before the first.
    slowest: [AtomicU32; METHOD_SLOTS],
}

impl Detector {
    /// For a backend that was not called yet.
    #[must_use]
    pub const fn new(config: ValidConfig) -> Self {
        Self {
            config: config.0,
            answered_at: AtomicU64::new(0),
            answered_began: AtomicU64::new(0),
            unanswered: AtomicU32::new(0),
            unanswered_since: AtomicU64::new(0),
            extended_until: AtomicU64::new(0),
            hangs_until: AtomicU64::new(0),
            overdue: AtomicU32::new(0),
            slowest: [const { AtomicU32::new(0) }; METHOD_SLOTS],
        }
    }

    /// See [`Config::extends`].
    #[must_use]
    pub const fn extends(&self) -> bool {
        self.config.extends
    }

    /// Records an answer, with any status, to a call that has waited since `began`.
    pub fn answered(&self, method: Method, began: Instant, now: Instant) {
        self.answered_at.store(now.as_nanos(), Relaxed);
        // The other words rarely change, so their cache lines are written only then.
        if self.answered_began.load(Relaxed) < began.as_nanos() {
            self.answered_began.store(began.as_nanos(), Relaxed);
        }
        if self.has_unanswered() || self.hangs_until.load(Relaxed) != 0 {
            self.unanswered.store(0, Relaxed);
            self.forget();
        }
        let millis = u32::try_from(now.since(began).as_millis() + 1).unwrap_or(u32::MAX);
        if self.slot(method).load(Relaxed) < millis {
            self.slot(method).store(millis, Relaxed);
        }
    }

    /// Records a call that ended without an answer. Returns whether it is a failure of the backend.
    pub fn unanswered(&self, began: Instant, limit: Duration, now: Instant) -> bool {
        if !self.is_silent_since(began) {
            return false;
        }
        if is_whole(now.since(began), limit) {
            return true;
        }
        if self.unanswered.fetch_add(1, Relaxed) == 0 {
            self.unanswered_since.store(began.as_nanos(), Relaxed);
        }
        self.hangs(now)
    }

    /// The time limit for a call of `method`, if the owner of the process gives its calls `own`.
    #[must_use]
    pub fn limit(&self, method: Method, own: Option<Duration>) -> Duration {
        let least = self.least(own);
        let most = least * GROWTH_MAX;
        match self.slot(method).load(Relaxed) {
            // The limit doubles, so that a slow backend gives its first answer in the end.
            0 if self.answered_at.load(Relaxed) == 0 => {
                backoff::doubled(least, self.overdue.load(Relaxed), most)
            }
            0 => most,
            millis => (2 * Duration::from_millis(u64::from(millis))).clamp(least, most),
        }
    }

    /// Whether a caller has left early since the last answer.
    #[must_use]
    pub fn has_unanswered(&self) -> bool {
        self.unanswered.load(Relaxed) != 0
    }

    /// Whether only an extended call can show that the backend works. `own` as in
    /// [`limit`](Self::limit).
    #[must_use]
    pub fn is_suspect(&self, own: Option<Duration>, now: Instant) -> bool {
        let since = || Instant::from_nanos(self.unanswered_since.load(Relaxed));
        self.unanswered.load(Relaxed) >= UNANSWERED_MIN
            && now.since(since()) >= self.least(own) / SUSPECT_SHARE
    }

    /// Permits a call to be extended `until` then, unless another one is.
    pub fn try_extend(&self, until: Instant, now: Instant) -> bool {
        let take = |held| (held <= now.as_nanos()).then_some(until.as_nanos());
        self.extended_until.fetch_update(Relaxed, Relaxed, take).is_ok()
    }

    /// Records the end of the call that was extended `until` then.
    pub fn end_extension(&self, until: Instant) {
        // Fails if its time is over and another call is extended.
        let _ = self.extended_until.compare_exchange(until.as_nanos(), 0, Relaxed, Relaxed);
    }

    /// Records that an extended call got no answer. If no other call did, the backend hangs for the
    /// next `limit`, in which the next extended call decides again.
    pub fn overdue(&self, began: Instant, limit: Duration, now: Instant) {
        if self.is_silent_since(began) {
            self.hangs_until.store(now.after(limit).as_nanos(), Relaxed);
            self.overdue.fetch_add(1, Relaxed);
        }
    }

    /// Whether an extended call has recently shown that the backend hangs.
    #[must_use]
    pub fn hangs(&self, now: Instant) -> bool {
        now.as_nanos() < self.hangs_until.load(Relaxed)
    }

    /// Forgets a hang, for a backend that gets another chance: it must have the time to answer.
    pub fn forget(&self) {
        self.hangs_until.store(0, Relaxed);
    }

    /// Whether the backend has answered nothing after `began`.
    #[must_use]
    pub fn is_silent_since(&self, began: Instant) -> bool {
        self.answered_at.load(Relaxed) <= began.as_nanos()
    }

    /// Whether the backend has answered a later call in less than half the time that this one has
    /// waited. Then this call is slow, not the backend.
    #[must_use]
    pub fn is_overtaken(&self, began: Instant, now: Instant) -> bool {
        self.answered_began.load(Relaxed) > began.after(now.since(began) / 2).as_nanos()
    }

    fn least(&self, own: Option<Duration>) -> Duration {
        own.map_or(self.config.after, |own| own.min(self.config.after))
    }

    const fn slot(&self, method: Method) -> &AtomicU32 {
        &self.slowest[method.0 as usize % METHOD_SLOTS]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: Duration = Duration::from_secs(3);

    fn at(millis: u64) -> Instant {
        Instant::ZERO.after(Duration::from_millis(millis))
    }

    #[test]
    fn a_call_with_the_whole_limit_fails_only_if_no_other_was_answered() {
        let detector = Detector::new(ValidConfig::default());
        assert!(detector.unanswered(at(1), LIMIT, at(3_001)));
        detector.answered(Method::of("/fast"), at(4_000), at(4_001));
        assert!(!detector.unanswered(at(3_500), LIMIT, at(9_000)));
        assert!(!detector.is_suspect(None, at(9_000)));
    }

    #[test]
    fn a_hang_ends_with_an_answer_with_another_chance_or_without_new_evidence() {
        let hanging = || {
            let detector = Detector::new(ValidConfig::default());
            detector.overdue(at(1), LIMIT, at(3_001));
            assert!(detector.hangs(at(6_000)));
            detector
        };
        assert!(!hanging().hangs(at(6_001)));
        let (answering, returned) = (hanging(), hanging());
        answering.answered(Method::of("/a"), at(3_001), at(3_002));
        returned.forget();
        assert!(!answering.hangs(at(3_002)) && !returned.hangs(at(3_002)));
    }

    #[test]
    fn one_call_is_extended_at_a_time() {
        let detector = Detector::new(ValidConfig::default());
        assert!(detector.try_extend(at(10), at(1)) && !detector.try_extend(at(19), at(9)));
        assert!(detector.try_extend(at(20), at(10)));
        detector.end_extension(at(10));
        assert!(!detector.try_extend(at(21), at(11)), "the first releases only its own slot");
        detector.end_extension(at(20));
        assert!(detector.try_extend(at(21), at(11)));
    }

    #[test]
    fn a_method_that_may_be_slow_gets_more_time() {
        let detector = Detector::new(ValidConfig::default());
        let [fast, slow] = ["/shop.Shop/Get", "/shop.Shop/Report"].map(Method::of);
        assert_eq!(detector.limit(fast, None), LIMIT);
        detector.overdue(at(1), LIMIT, at(3_001));
        assert_eq!(detector.limit(fast, None), 2 * LIMIT, "it has never answered");
        detector.answered(fast, at(1), at(5));
        assert_eq!((detector.limit(fast, None), detector.limit(slow, None)), (LIMIT, 4 * LIMIT));
        assert_eq!(detector.limit(fast, Some(LIMIT / 3)), LIMIT / 3);
        assert_eq!(detector.limit(fast, Some(Duration::MAX)), LIMIT);
        detector.answered(slow, at(1), at(2_500));
        assert_eq!(detector.limit(slow, None), Duration::from_secs(5));
        detector.answered(slow, at(1), Instant::FAR);
        assert_eq!(detector.limit(slow, None), 4 * LIMIT);
    }

    #[test]
    fn a_limit_of_zero_or_without_an_end_is_refused() {
        for after in [Duration::ZERO, Duration::MAX] {
            assert!(Config { after, extends: true }.validate().is_err());
        }
    }
}
