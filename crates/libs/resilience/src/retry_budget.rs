//! Retry budgets: limit the number of retries, so that they do not prolong an overload.
//!
//! [`RetryBudget`] has two variants. gRPC's retry throttling (proposal A6): each failure takes a
//! token out of a bucket and each success returns a part of one; while the bucket is at most half
//! full, nothing is retried. Finagle's budget (`RetryBudget.scala`): over a window, each call
//! deposits a fraction of a retry, each retry withdraws a whole one, and a minimum per second is
//! always available. Uses only atomics: a call takes no lock.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};

use crate::ConfigError;
use quorate_types::{Duration, Instant};

/// The smallest unit is a thousandth of a token.
const SCALE: u32 = 1_000;

/// The number of slots in a window, which advances by one slot at a time.
const SLOTS: u64 = 10;

/// The number of bits for the balance in a slot's word; the remaining ones contain the number of
/// its part of time.
const BALANCE_BITS: u32 = 40;

/// The maximum absolute balance of a slot.
const BALANCE_MAX: i64 = (1 << (BALANCE_BITS - 1)) - 1;

/// The variant. The default is Finagle's: 20 % plus ten per second, over ten seconds.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Config {
    /// gRPC's tokens.
    Tokens(Tokens),
    /// Finagle's fraction of the calls, plus a minimum per second.
    Share(Share),
}

/// gRPC's retry throttling. Reacts to the share of failed calls, independent of their rate.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Tokens {
    /// The maximum and initial number of tokens; 1 to 1,000. Nothing is retried while at most half
    /// of them are left. Default 10.
    pub max: u32,
    /// The part of a token that a success returns; 0.001 to `max`. Default 0.1.
    pub ratio: f64,
}

impl Default for Tokens {
    fn default() -> Self {
        Self { max: 10, ratio: 0.1 }
    }
}

/// Finagle's budget. Limits the additional load caused by retries.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Share {
    /// The number of retries that each call deposits; 0, or 0.001 to 10. Default 0.2: at most 20 %
    /// more load.
    pub ratio: f64,
    /// The minimum number of retries per second, independent of the load; 0 to 1,000,000. Those of
    /// a whole window can be used at once. Default 10.
    pub per_second_min: u32,
    /// After this time deposits expire; 1 s to 60 s. Default 10 s.
    pub window: Duration,
}

impl Default for Share {
    fn default() -> Self {
        Self { ratio: 0.2, per_second_min: 10, window: Duration::from_secs(10) }
    }
}

impl Default for Config {
    fn default() -> Self {
        Self::Share(Share::default())
    }
}

impl Config {
    /// Validates the parameters.
    ///
    /// # Errors
    /// The first invalid parameter.
    pub fn validate(self) -> Result<ValidConfig, ConfigError> {
        match self {
            Self::Tokens(Tokens { max, ratio }) => {
                ConfigError::range((1..=1_000).contains(&max), "max", "1 to 1,000")?;
                let ratios = 0.001..=f64::from(max);
                ConfigError::range(ratios.contains(&ratio), "ratio", "0.001 to the maximum")?;
            }
            Self::Share(Share { ratio, per_second_min, window }) => {
                let ratios = ratio == 0.0 || (0.001..=10.0).contains(&ratio);
                ConfigError::range(ratios, "ratio", "0, or 0.001 to 10")?;
                let least = per_second_min <= 1_000_000;
                ConfigError::range(least, "per_second_min", "0 to 1,000,000")?;
                let windows = Duration::from_secs(1)..=Duration::from_secs(60);
                ConfigError::range(windows.contains(&window), "window", "1 s to 60 s")?;
            }
        }
        Ok(ValidConfig(self))
    }
}

/// A valid [`Config`].
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ValidConfig(Config);

impl Default for ValidConfig {
    fn default() -> Self {
        Config::default().validate().expect("the defaults are Finagle's")
    }
}

/// A retry budget. Use one for all calls to a service, shared by retries and hedging.
///
/// ```
/// use quorate_resilience::{retry_budget::{Config, RetryBudget, Share}, Duration, Instant};
///
/// let config = Config::Share(Share { per_second_min: 0, ..Share::default() });
/// let budget = RetryBudget::new(config.validate()?);
/// let now = Instant::ZERO;
/// for _call in 0..10 {
///     budget.called(now);
/// }
/// assert!(budget.withdraw(now) && budget.withdraw(now), "ten calls permit two retries");
/// assert!(!budget.withdraw(now));
/// # Ok::<(), quorate_resilience::ConfigError>(())
/// ```
#[derive(Debug)]
pub struct RetryBudget(Kind);

#[derive(Debug)]
enum Kind {
    Tokens(Bucket),
    Share(Window),
}

impl RetryBudget {
    /// A full budget.
    #[must_use]
    pub fn new(config: ValidConfig) -> Self {
        Self(match config.0 {
            Config::Tokens(tokens) => Kind::Tokens(Bucket::new(tokens)),
            Config::Share(share) => Kind::Share(Window::new(share)),
        })
    }

    /// Records the start of a call, not of a retry.
    pub fn called(&self, now: Instant) {
        if let Kind::Share(window) = &self.0 {
            window.add(window.part(now), window.deposit);
        }
    }

    /// Whether the budget depends on the results of attempts, so that [`RetryBudget::succeeded`]
    /// and [`RetryBudget::failed`] have an effect.
    #[must_use]
    pub const fn counts_ends(&self) -> bool {
        matches!(self.0, Kind::Tokens(_))
    }

    /// Records that an attempt succeeded, or was refused because of the request itself.
    pub fn succeeded(&self) {
        if let Kind::Tokens(bucket) = &self.0 {
            bucket.change(|tokens| tokens.saturating_add(bucket.ratio).min(bucket.max));
        }
    }

    /// Records that an attempt failed in a way that retries could aggravate.
    pub fn failed(&self) {
        if let Kind::Tokens(bucket) = &self.0 {
            bucket.change(|tokens| tokens.saturating_sub(SCALE));
        }
    }

    /// Withdraws one retry. Returns `false` if there is none: then nothing may be retried.
    #[must_use]
    pub fn withdraw(&self, now: Instant) -> bool {
        match &self.0 {
            Kind::Tokens(bucket) => bucket.allows(),
            Kind::Share(window) => window.withdraw(now),
        }
    }

    /// The number of retries that are available now; for gRPC's variant, the number of failures
    /// until retries stop.
    #[must_use]
    pub fn left(&self, now: Instant) -> u64 {
        match &self.0 {
            Kind::Tokens(bucket) => bucket.left(),
            Kind::Share(window) => {
                let left = window.balance(window.part(now)) / window.withdrawal;
                u64::try_from(left).unwrap_or(0)
            }
        }
    }
}

impl Default for RetryBudget {
    fn default() -> Self {
        Self::new(ValidConfig::default())
    }
}

/// gRPC's tokens, in thousandths.
#[derive(Debug)]
struct Bucket {
    tokens: AtomicU32,
    max: u32,
    ratio: u32,
}

impl Bucket {
    fn new(config: Tokens) -> Self {
        let max = config.max * SCALE;
        let ratio = (config.ratio * f64::from(SCALE)) as u32;
        Self { tokens: AtomicU32::new(max), max, ratio }
    }

    fn change(&self, change: impl Fn(u32) -> u32) {
        // Each success of a working service gets here, so nothing is written if the bucket is full.
        let mut tokens = self.tokens.load(Relaxed);
        while change(tokens) != tokens {
            match self.tokens.compare_exchange_weak(tokens, change(tokens), Relaxed, Relaxed) {
                Ok(_) => return,
                Err(seen) => tokens = seen,
            }
        }
    }

    fn allows(&self) -> bool {
        self.tokens.load(Relaxed) > self.max / 2
    }

    fn left(&self) -> u64 {
        u64::from((self.tokens.load(Relaxed).saturating_sub(self.max / 2)).div_ceil(SCALE))
    }
}

/// Finagle's window. Each slot is one word with the number of a part of time and its balance, so
/// that the first caller in a new part can reset a slot without a lock.
#[derive(Debug)]
struct Window {
    slots: [AtomicU64; SLOTS as usize],
    part_nanos: u64,
    /// The minimum balance.
    reserve: i64,
    deposit: i64,
    withdrawal: i64,
}

impl Window {
    fn new(config: Share) -> Self {
        // As in Finagle: each call deposits a fixed amount, and a retry costs correspondingly more.
        let (deposit, withdrawal) = if config.ratio > 0.0 {
            (i64::from(SCALE), (f64::from(SCALE) / config.ratio).round().max(1.0) as i64)
        } else {
            (0, i64::from(SCALE))
        };
        let retries = f64::from(config.per_second_min) * config.window.as_secs_f64();
        Self {
            slots: Default::default(),
            part_nanos: config.window.as_nanos() as u64 / SLOTS,
            reserve: (retries as i64).saturating_mul(withdrawal),
            deposit,
            withdrawal,
        }
    }

    /// The number of the current part of time. Starts at 1, so that an empty slot belongs to no
    /// part.
    const fn part(&self, now: Instant) -> u64 {
        now.as_nanos() / self.part_nanos + 1
    }

    fn slot(&self, part: u64) -> &AtomicU64 {
        &self.slots[(part % SLOTS) as usize]
    }

    /// Adds to the balance of a part of time; no effect if that part is over.
    fn add(&self, part: u64, amount: i64) {
        if amount == 0 {
            return;
        }
        let slot = self.slot(part);
        let mut word = slot.load(Relaxed);
        loop {
            let of = part_of(word, part);
            if of > part {
                return;
            }
            let before = if of == part { balance_of(word) } else { 0 };
            let new = pack(part, before + amount);
            match slot.compare_exchange_weak(word, new, Relaxed, Relaxed) {
                Ok(_) => return,
                Err(seen) => word = seen,
            }
        }
    }

    /// The available balance in a part of time: the minimum plus the balance of the window.
    fn balance(&self, part: u64) -> i64 {
        let held = self.slots.iter().map(|slot| {
            let word = slot.load(Relaxed);
            let of = part_of(word, part);
            if of + SLOTS > part && of <= part { balance_of(word) } else { 0 }
        });
        held.sum::<i64>() + self.reserve
    }

    fn withdraw(&self, now: Instant) -> bool {
        let part = self.part(now);
        // Withdraws before checking: if two callers compete for the last retry, at most one of
        // them gets it.
        self.add(part, -self.withdrawal);
        let allowed = self.balance(part) >= 0;
        if !allowed {
            self.add(part, self.withdrawal);
        }
        allowed
    }
}

/// The number of the part of time in a slot's word, which only contains its low bits,
/// reconstructed from a nearby number. It is in the past, or slightly in the future if another
/// thread's clock is ahead.
const fn part_of(word: u64, near: u64) -> u64 {
    const RANGE: u64 = 1 << (64 - BALANCE_BITS);
    let ahead = (word >> BALANCE_BITS).wrapping_sub(near) % RANGE;
    if ahead <= SLOTS { near + ahead } else { near.saturating_sub(RANGE - ahead) }
}

/// The balance in a slot's word.
const fn balance_of(word: u64) -> i64 {
    let shift = 64 - BALANCE_BITS;
    ((word << shift) as i64) >> shift
}

fn pack(part: u64, balance: i64) -> u64 {
    let balance = balance.clamp(-BALANCE_MAX, BALANCE_MAX);
    (part << BALANCE_BITS) | (balance as u64 & ((1 << BALANCE_BITS) - 1))
}

#[cfg(test)]
mod tests;
