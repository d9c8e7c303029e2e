//! Exponential back-off without jitter, in integers, so that replicated code can use it.
//!
//! `quorate-resilience` re-exports it beside the back-off with jitter.

use crate::Duration;

/// The pause `first`, doubled this many times, but at most `max`. It has no jitter, so it suits callers that
/// have no source of randomness or that store their count of failures.
///
/// ```
/// use quorate_types::{Duration, backoff::doubled};
///
/// let first = Duration::from_millis(10);
/// let max = Duration::from_millis(50);
/// let pauses = [0, 1, 2, 3, u32::MAX].map(|times| doubled(first, times, max).as_millis());
/// assert_eq!(pauses, [10, 20, 40, 50, 50]);
/// ```
#[must_use]
pub fn doubled(first: Duration, times: u32, max: Duration) -> Duration {
    first.saturating_mul(2_u32.saturating_pow(times)).min(max)
}
