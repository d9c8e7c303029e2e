//! How long the machine has been suspended. The monotonic clock stops meanwhile, but leases on
//! other machines continue.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use quorate_types::Duration;

/// A smaller difference is the time between reading one clock and the other.
const SUSPENSION_MIN: Duration = Duration::from_millis(100);

/// How long the machine has been suspended since it started, as far as this process knows. It only
/// grows, and is always zero if the system has no clock that counts suspensions.
pub fn suspended() -> Duration {
    static KNOWN: Known = Known(AtomicU64::new(u64::MAX));
    #[cfg(feature = "simulated")]
    if crate::simulated::is_on() {
        return Duration::ZERO;
    }
    #[cfg(target_os = "linux")]
    {
        use rustix::time::{ClockId, Timespec, clock_gettime};

        let read = |clock| {
            let Timespec { tv_sec, tv_nsec } = clock_gettime(clock);
            let seconds = Duration::from_secs(tv_sec.unsigned_abs());
            seconds + Duration::from_nanos(tv_nsec.unsigned_abs())
        };
        // In this order, the time between the two reads makes the difference smaller, never larger.
        let with_suspensions = read(ClockId::Boottime);
        KNOWN.take(with_suspensions.saturating_sub(read(ClockId::Monotonic)))
    }
    #[cfg(target_os = "macos")]
    {
        use nix::{libc, time::ClockId};

        // These two differ only by the time asleep, and `Instant` reads the second.
        let read = |clock| Duration::from(ClockId::from_raw(clock).now().expect("macOS has it"));
        let with_suspensions = read(libc::CLOCK_MONOTONIC_RAW);
        KNOWN.take(with_suspensions.saturating_sub(read(libc::CLOCK_UPTIME_RAW)))
    }
    #[cfg(not(any(target_os = "linux", target_os = "macos")))]
    KNOWN.take(Duration::ZERO)
}

/// The last accepted difference of the clocks, in nanoseconds; the largest number before the first.
struct Known(AtomicU64);

impl Known {
    fn take(&self, seen: Duration) -> Duration {
        let seen = u64::try_from(seen.as_nanos()).unwrap_or(u64::MAX - 1);
        let shortest = u64::try_from(SUSPENSION_MIN.as_nanos()).expect("it is short");
        let renew = |known| (known == u64::MAX || seen >= known + shortest).then_some(seen);
        let known = match self.0.try_update(Relaxed, Relaxed, renew) {
            Ok(_) => seen,
            Err(known) => known,
        };
        Duration::from_nanos(known)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_suspension_moves_it_and_only_forwards() {
        let known = Known(AtomicU64::new(u64::MAX));
        let ms = Duration::from_millis;
        let seen =
            [5_000, 5_001, 4_000, 5_099, 65_000, 64_990, 65_010].map(|at| known.take(ms(at)));
        assert_eq!(seen, [5_000, 5_000, 5_000, 5_000, 65_000, 65_000, 65_000].map(ms));
        assert_eq!(suspended(), suspended());
    }
}
