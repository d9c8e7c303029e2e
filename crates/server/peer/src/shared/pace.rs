//! The rate limit of outgoing snapshots. It reads no clock and never waits.

use quorate_resilience::rate_limit::{Config, Gcra};
use quorate_types::{Duration, Instant};

/// What the limiter counts as one call, in bytes.
const UNIT_BYTES: u64 = 4 << 10;

/// An idle time earns a twentieth of a second at the full rate, but at least one chunk.
const BURSTS_PER_SECOND: u64 = 20;
const BURST_BYTES_MIN: u64 = 256 << 10;

/// Limits the average number of bytes per second; `None` for no limit.
#[derive(Debug)]
pub(crate) struct SnapshotPace(Option<Gcra>);

impl SnapshotPace {
    /// Allows `rate` bytes per second; 0 for no limit.
    pub(crate) fn new(rate: u64) -> Self {
        if rate == 0 {
            return Self(None);
        }
        let burst = (rate / BURSTS_PER_SECOND).max(BURST_BYTES_MIN).div_ceil(UNIT_BYTES);
        let config = Config {
            rate: 1,
            // The limiter allows at most one unit per microsecond: 4 GB/s.
            period: Duration::from_nanos((UNIT_BYTES * 1_000_000_000).div_ceil(rate).max(1_000)),
            burst: u32::try_from(burst).unwrap_or(u32::MAX),
        };
        Self(Some(Gcra::new(config).expect("the period is above the minimum")))
    }

    /// Takes a chunk of `bytes` and returns how long to wait before sending it.
    pub(crate) fn take(&self, now: Instant, bytes: usize) -> Duration {
        let Some(limiter) = &self.0 else { return Duration::ZERO };
        let units = u32::try_from(bytes.div_ceil(UNIT_BYTES as usize)).unwrap_or(u32::MAX);
        let units = units.min(limiter.config().burst);
        let reserved = limiter.reserve(units, now, Duration::MAX);
        reserved.expect("it is at most a burst, and any wait is allowed").since(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const CHUNK: usize = 256 << 10;

    #[test]
    fn snapshots_keep_to_the_rate_after_a_burst() {
        for rate in [MIB, 10 * MIB, 1 << 30] {
            let pace = SnapshotPace::new(rate);
            let start = Instant::ZERO.after(Duration::from_secs(1));
            let end = start.after(Duration::from_secs(10));
            let (mut now, mut sent) = (start, 0);
            while now < end {
                now = now.after(pace.take(now, CHUNK));
                sent += CHUNK as u64;
            }
            let max = 10 * rate + (rate / BURSTS_PER_SECOND).max(BURST_BYTES_MIN) + CHUNK as u64;
            assert!((10 * rate / 100 * 99..=max).contains(&sent), "{sent} bytes at {rate}");
        }
    }

    #[test]
    fn a_rate_of_zero_is_no_limit() {
        let pace = SnapshotPace::new(0);
        assert!((0..100).all(|_| pace.take(Instant::ZERO, usize::MAX).is_zero()));
    }
}
