//! Retry budgets: limit the number of retries, so that they do not prolong an overload.
//!
//! After Finagle's `RetryBudget.scala`: over a window, each call deposits a fraction of a retry,
//! each retry withdraws a whole one, and a minimum per second is always available. It takes no lock,
//! and does not read a clock.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use crate::ConfigError;
use quorate_types::{Duration, Instant};

/// What each call deposits.
const SCALE: u32 = 1_000;

/// The number of slots in a window, which advances by one slot at a time.
const SLOTS: u64 = 10;

/// The number of bits for the balance in a slot's word; the remaining ones contain the number of
/// its part of time.
const BALANCE_BITS: u32 = 40;

/// The maximum absolute balance of a slot.
const BALANCE_MAX: i64 = (1 << (BALANCE_BITS - 1)) - 1;

/// How much load retries may add. [`RetryBudget`] has an example.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Config {
    /// The number of retries that each call deposits; 0, or 0.001 to 10. Default 0.2: at most 20 %
    /// more load.
    pub ratio: f64,
    /// The minimum number of retries per second, independent of the load; 0 to 1,000,000. Those of
    /// a whole window can be used at once. Default 10.
    pub per_second_min: u32,
    /// After this time deposits expire; 1 s to 60 s. Default 10 s.
    pub window: Duration,
}

impl Default for Config {
    fn default() -> Self {
        Self { ratio: 0.2, per_second_min: 10, window: Duration::from_secs(10) }
    }
}

/// A retry budget. Use one for all calls to a service.
///
/// ```
/// use quorate_resilience::{Instant, retry_budget::{Config, RetryBudget}};
///
/// let budget = RetryBudget::new(Config { per_second_min: 0, ..Config::default() })?;
/// let now = Instant::ZERO;
/// for _call in 0..10 {
///     budget.called(now);
/// }
/// assert!(budget.withdraw(now) && budget.withdraw(now), "ten calls permit two retries");
/// assert!(!budget.withdraw(now));
/// # Ok::<(), quorate_resilience::ConfigError>(())
/// ```
#[derive(Debug)]
pub struct RetryBudget {
    /// Each slot is one word with the number of a part of time and its balance, so that the first
    /// caller in a new part can reset a slot without a lock.
    slots: [AtomicU64; SLOTS as usize],
    part_nanos: u64,
    /// The minimum balance.
    reserve: i64,
    deposit: i64,
    withdrawal: i64,
}

impl RetryBudget {
    /// A budget that has only its minimum.
    ///
    /// # Errors
    /// The first invalid field of `config`.
    pub fn new(config: Config) -> Result<Self, ConfigError> {
        let check = ConfigError::check;
        let is_ratio = config.ratio == 0.0 || (0.001..=10.0).contains(&config.ratio);
        check(is_ratio, "ratio", "0, or 0.001 to 10")?;
        check(config.per_second_min <= 1_000_000, "per_second_min", "0 to 1,000,000")?;
        let windows = Duration::from_secs(1)..=Duration::from_secs(60);
        check(windows.contains(&config.window), "window", "1 s to 60 s")?;
        // As in Finagle: each call deposits a fixed amount, and a retry costs correspondingly more.
        let (deposit, withdrawal) = if config.ratio > 0.0 {
            (i64::from(SCALE), (f64::from(SCALE) / config.ratio).round().max(1.0) as i64)
        } else {
            (0, i64::from(SCALE))
        };
        let retries = f64::from(config.per_second_min) * config.window.as_secs_f64();
        Ok(Self {
            slots: Default::default(),
            part_nanos: config.window.as_nanos() as u64 / SLOTS,
            reserve: (retries as i64).saturating_mul(withdrawal),
            deposit,
            withdrawal,
        })
    }

    /// Records the start of a call, not of a retry.
    pub fn called(&self, now: Instant) {
        self.add(self.part(now), self.deposit);
    }

    /// The number of retries that are available now.
    #[must_use]
    pub fn left(&self, now: Instant) -> u64 {
        u64::try_from(self.balance(self.part(now)) / self.withdrawal).unwrap_or(0)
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

    /// Withdraws one retry. Returns `false` if there is none: then nothing may be retried.
    #[must_use]
    pub fn withdraw(&self, now: Instant) -> bool {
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
