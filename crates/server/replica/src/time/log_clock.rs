//! Log time as the leader computes it: from the clocks of a quorum, and never backwards.
//!
//! The log may be ahead of the clocks if they were wrong and were corrected, or if a cluster of one
//! or two nodes has no majority that could outvote a wrong clock. Log time does not stop then,
//! because waits would never end and nothing would expire. It continues at half speed.

use quorate_types::{Duration, Instant, LogTime};

/// The factor by which log time is slower while it is ahead.
const SLOWDOWN_FACTOR: u32 = 2;

/// The clock for entries that a leader proposes.
#[derive(Debug, Default)]
pub(crate) struct LogClock {
    /// The intended lead of log time over the clocks (`SetTimeOffset`).
    offset: Duration,
    /// The log time when the clocks were last ahead of it, or when this node became leader, and the
    /// local time of that moment.
    anchor: Option<(LogTime, Instant)>,
}

impl LogClock {
    /// The state machine has applied a new offset.
    pub(crate) const fn set_offset(&mut self, offset: Duration) {
        self.offset = offset;
    }

    /// The current log time. `clocks` is the time that the clocks of a quorum have reached, `last`
    /// that of the log's last entry.
    pub(crate) fn read(&self, now: Instant, clocks: LogTime, last: LogTime) -> LogTime {
        clocks.after(self.offset).max(last).max(self.slow(now))
    }

    /// Like [`LogClock::read`], and remembers the result. Must be called in each turn.
    pub(crate) fn turn(&mut self, now: Instant, clocks: LogTime, last: LogTime) -> LogTime {
        let time = self.read(now, clocks, last);
        // Kept while log time is ahead, because steps of less than a millisecond would be lost.
        if self.anchor.is_none() || time > self.slow(now) {
            self.anchor = Some((time, now));
        }
        time
    }

    /// Another node leads and starts from its own last entry.
    pub(crate) const fn follow(&mut self) {
        self.anchor = None;
    }

    /// How far log time is ahead of the clocks, without the offset.
    pub(crate) fn lead(&self, now: Instant, clocks: LogTime, last: LogTime) -> Duration {
        self.read(now, clocks, last).since(clocks.after(self.offset))
    }

    /// The time of day that the log has reached, whatever the clocks show.
    pub(crate) fn time_of_day(&self, now: Instant, last: LogTime) -> LogTime {
        last.max(self.slow(now)).before(self.offset)
    }

    /// The smallest possible log time now.
    fn slow(&self, now: Instant) -> LogTime {
        self.anchor.map_or(LogTime::ZERO, |(time, at)| time.after(now.since(at) / SLOWDOWN_FACTOR))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Instant {
        Instant::ZERO.after(Duration::from_secs(seconds))
    }

    fn time(seconds: u64) -> LogTime {
        LogTime::from_millis(1_000 * seconds)
    }

    #[test]
    fn log_time_follows_the_clocks() {
        let mut clock = LogClock::default();
        assert_eq!(clock.turn(at(1), time(100), time(90)), time(100));
        assert_eq!(clock.turn(at(2), time(101), time(100)), time(101));
    }

    #[test]
    fn log_time_that_is_ahead_continues_at_half_speed_until_the_clocks_have_caught_up() {
        let mut clock = LogClock::default();
        assert_eq!(clock.turn(at(0), time(100), time(160)), time(160));
        assert_eq!(clock.turn(at(20), time(120), time(160)), time(170));
        assert_eq!(clock.turn(at(60), time(160), time(170)), time(190), "however it is looked at");
        assert_eq!(clock.lead(at(60), time(160), time(170)), Duration::from_secs(30));
        assert_eq!(clock.turn(at(120), time(220), time(190)), time(220));
        assert_eq!(clock.turn(at(121), time(221), time(220)), time(221));
    }

    #[test]
    fn clocks_that_are_set_back_between_two_entries_stop_nothing() {
        let mut clock = LogClock::default();
        clock.turn(at(0), time(100), time(10));
        clock.turn(at(9), time(109), time(10));
        assert_eq!(clock.turn(at(11), time(50), time(10)), time(110));
    }

    #[test]
    fn steps_of_less_than_a_millisecond_add_up() {
        let mut clock = LogClock::default();
        let step = |n: u64| Instant::from_nanos(n * 10_000);
        for n in 0..=100_000 {
            clock.turn(step(n), LogTime::ZERO, time(5));
        }
        assert_eq!(clock.read(step(100_000), LogTime::ZERO, time(5)), LogTime::from_millis(5_500));
    }

    #[test]
    fn an_offset_lets_log_time_go_at_full_speed_again() {
        let mut clock = LogClock::default();
        clock.turn(at(0), time(100), time(160));
        clock.set_offset(Duration::from_secs(60));
        assert_eq!(clock.turn(at(10), time(110), time(160)), time(170));
        assert_eq!(clock.turn(at(20), time(120), time(170)), time(180));
        assert_eq!(clock.lead(at(20), time(120), time(170)), Duration::ZERO);
    }
}
