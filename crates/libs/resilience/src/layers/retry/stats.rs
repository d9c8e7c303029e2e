//! Statistics of retries. The counters never decrease.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use crate::{log_limit::LogOnce, retry::GiveUpCause};

/// The statistics of a retry layer since it was created, including its clones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// Calls.
    pub calls: u64,
    /// Attempts after the first one.
    pub retries: u64,
    /// Calls that succeeded after a failed first attempt.
    pub recovered: u64,
    /// Calls whose body could not be stored: streams, and large ones.
    pub sent_once: u64,
    /// Failed calls that were not repeated.
    pub given_up: GivenUp,
}

/// Failed calls that were not repeated, by reason; see [`GiveUpCause`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GivenUp {
    /// They may have had an effect, and cannot safely be executed twice.
    pub not_repeatable: u64,
    /// The other side requested no retries, or a circuit breaker is open.
    pub pushed_back: u64,
    /// The maximum number of attempts was reached.
    pub attempts: u64,
    /// The next attempt could not have ended before the deadline.
    pub deadline: u64,
    /// The budget was exhausted.
    pub budget: u64,
}

/// The counters behind [`Stats`].
#[derive(Debug, Default)]
pub(super) struct Counters {
    pub(super) calls: AtomicU64,
    pub(super) retries: AtomicU64,
    pub(super) recovered: AtomicU64,
    pub(super) sent_once: AtomicU64,
    given_up: [AtomicU64; 5],
    /// Tracks whether the budget is exhausted, for logging.
    pub(super) dry: LogOnce,
}

impl Counters {
    pub(super) const fn given_up(&self, why: GiveUpCause) -> &AtomicU64 {
        &self.given_up[why as usize]
    }

    pub(super) fn read(&self) -> Stats {
        let given_up = |why| self.given_up(why).load(Relaxed);
        Stats {
            calls: self.calls.load(Relaxed),
            retries: self.retries.load(Relaxed),
            recovered: self.recovered.load(Relaxed),
            sent_once: self.sent_once.load(Relaxed),
            given_up: GivenUp {
                not_repeatable: given_up(GiveUpCause::NotRepeatable),
                pushed_back: given_up(GiveUpCause::PushedBack),
                attempts: given_up(GiveUpCause::Attempts),
                deadline: given_up(GiveUpCause::Deadline),
                budget: given_up(GiveUpCause::Budget),
            },
        }
    }
}
