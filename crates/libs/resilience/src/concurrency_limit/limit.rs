//! The limit: collects samples, applies the algorithm and enforces the bounds. The limiter counts
//! the calls in flight.

use crate::concurrency_limit::{
    ValidConfig,
    algorithm::{Seen, State},
};
use quorate_types::{Duration, Instant, Rng};

/// The result of a call, as far as relevant for a limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ended {
    /// It was answered after this time, counted from when it got its slot.
    Answered(Duration),
    /// The other side refused or dropped it because of overload.
    Dropped,
    /// It says nothing about the load: cancelled by the caller, or broken.
    Ignored,
}

/// The data of one call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sample {
    /// The number of calls in flight when it began, including itself.
    pub in_flight: usize,
    /// Its result.
    pub ended: Ended,
}

/// A limit that adapts to the results of calls.
///
/// ```
/// use quorate_resilience::{
///     concurrency_limit::{Aimd, Algorithm, Config, Ended, Limit, Sample},
///     Duration,
///     Instant,
///     Rng,
/// };
///
/// let algorithm = Algorithm::Aimd(Aimd::default());
/// let config = Config { algorithm, window: Duration::ZERO, ..Config::default() };
/// let mut limit = Limit::new(config.validate()?, Rng::new(7));
/// assert_eq!(limit.limit(), 20);
///
/// let good = Ended::Answered(Duration::from_millis(2));
/// limit.record(Sample { in_flight: 20, ended: good }, Instant::ZERO);
/// assert_eq!(limit.limit(), 21, "the whole limit was used successfully");
/// limit.record(Sample { in_flight: 3, ended: good }, Instant::ZERO);
/// assert_eq!(limit.limit(), 21, "most of the limit was unused");
/// limit.record(Sample { in_flight: 21, ended: Ended::Dropped }, Instant::ZERO);
/// assert_eq!(limit.limit(), 18);
/// # Ok::<(), quorate_resilience::ConfigError>(())
/// ```
#[derive(Clone, Debug)]
pub struct Limit {
    config: ValidConfig,
    state: State,
    /// Within the bounds, with its fraction.
    exact: f64,
    window: Window,
}

/// The samples that are evaluated together.
#[derive(Clone, Copy, Debug, Default)]
struct Window {
    /// The time of the first sample.
    since: Option<Instant>,
    samples: u32,
    answered: u32,
    nanos: f64,
    in_flight: usize,
    dropped: bool,
}

impl Limit {
    /// Starts at [`Config::initial`](super::Config::initial). Vegas uses `rng`.
    #[must_use]
    pub fn new(config: ValidConfig, rng: Rng) -> Self {
        Self {
            config,
            state: State::new(config.0.algorithm, rng),
            exact: config.0.initial as f64,
            window: Window::default(),
        }
    }

    /// The maximum number of calls in flight; within the bounds.
    #[must_use]
    pub const fn limit(&self) -> usize {
        self.exact as usize
    }

    /// How many calls can be in flight for another one of this class to begin; at least 1. Classes
    /// beyond the last one count as the last.
    #[must_use]
    pub fn allowance(&self, class: u8) -> usize {
        let shares = &self.config.0.shares;
        let share = shares[usize::from(class).min(shares.len() - 1)] as usize;
        (self.limit() * share).div_ceil(100)
    }

    /// The reference latency, if the algorithm has one.
    #[must_use]
    pub fn baseline(&self) -> Option<Duration> {
        self.state.baseline().map(|nanos| Duration::from_nanos(nanos as u64))
    }

    /// Records a sample. Returns the new limit if it has changed.
    pub fn record(&mut self, sample: Sample, now: Instant) -> Option<usize> {
        if !self.window.add(sample, now) {
            return None;
        }
        let config = &self.config.0;
        let since = self.window.since.unwrap_or(now);
        let whole = config.window.is_zero() || self.window.samples >= config.window_samples;
        if !whole || now.since(since) < config.window {
            return None;
        }
        let window = core::mem::take(&mut self.window);
        let before = self.limit();
        let next = self.state.next(self.exact, window.seen());
        self.exact = next.clamp(config.min as f64, config.max as f64);
        (self.limit() != before).then(|| self.limit())
    }

    pub(super) const fn config(&self) -> &ValidConfig {
        &self.config
    }
}

impl Window {
    /// Adds a sample to the window. Returns `false` if it has no meaning.
    fn add(&mut self, sample: Sample, now: Instant) -> bool {
        match sample.ended {
            Ended::Ignored => return false,
            Ended::Dropped => self.dropped = true,
            Ended::Answered(latency) => {
                self.answered += 1;
                // Avoids a division by zero.
                self.nanos += (latency.as_nanos() as f64).max(1.0);
            }
        }
        self.since.get_or_insert(now);
        self.samples += 1;
        self.in_flight = self.in_flight.max(sample.in_flight);
        true
    }

    fn seen(&self) -> Seen {
        let latency = (self.answered > 0).then(|| self.nanos / f64::from(self.answered));
        Seen { latency, in_flight: self.in_flight as f64, dropped: self.dropped }
    }
}
