//! Concurrency limits: how many calls can be in flight, which calls wait, and which is next.
//!
//! [`Limit`] determines the number, which is fixed or adapts to the latest calls ([`Algorithm`]).
//! [`Limiter`] enforces it: it counts the calls in flight, and has a bounded queue, ordered by
//! class and then by arrival. Deterministic: this module does not wait or read a clock.
//!
//! Source of the algorithms: Netflix `concurrency-limits` (`AIMDLimit`, `VegasLimit`,
//! `Gradient2Limit`, `WindowedLimit`). None of them changes a limit that is not used: a sample
//! only raises it if at least half of it was in flight when the call began (app-limited).
//!
//! | algorithm | raises the limit | lowers it |
//! |---|---|---|
//! | fixed | never | never |
//! | AIMD | by 1 per sample | by `backoff` after a dropped call or a latency above `latency_max` |
//! | Vegas | by log10 of it while fewer than `alpha` times that seem to be queued, by `beta` times that while hardly any are | by log10 of it if more than `beta` times that are, or after a dropped call |
//! | Gradient2 | by `queue` per sample, smoothed | in proportion to the ratio of latency and long-term average, at most by half, smoothed; a dropped call counts as half |
//!
//! Differences from Netflix's library: dropped calls count in Gradient2 too; a window with only
//! dropped calls is evaluated instead of waiting for a response; the limit stays within `min` and
//! `max` with all algorithms.

mod algorithm;
mod config;
mod limit;
mod limiter;
mod usual;

#[cfg(test)]
mod tests;

pub use config::{Aimd, Algorithm, CLASSES, Config, Gradient2, ValidConfig, Vegas};
pub use limit::{Ended, Limit, Sample};
pub use limiter::{Admission, Limiter, Next, Permit, Stats, Ticket};
pub(crate) use usual::Usual;
