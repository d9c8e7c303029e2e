//! The cluster's time of day, as one node knows it (decision 62).
//!
//! The leader takes it from the clocks of a quorum, and the others from its heartbeats. Each node
//! advances it by its own monotonic clock. So a node can check tokens although its own wall clock is
//! wrong, and any later leader notices if the clocks of a quorum have jumped.

use quorate_raft::TimeReport;
use quorate_types::{Duration, Instant, LogTime, plant};

/// The clocks may step forward by this much, in sum, before the cluster's time stops following.
pub(crate) const JUMP_MIN: Duration = Duration::from_secs(300);
/// Smaller differences come from messages in transit and from drift.
pub(crate) const DEVIATION_MAX: Duration = Duration::from_secs(5);
/// The sum of recent steps falls by one second in this many: by [`JUMP_MIN`] in an hour.
const DECAY_FACTOR: u32 = 12;
/// The cluster's time goes back only if it seemed ahead for this long. After a pause of a process, the
/// first messages are as old as the pause.
const SET_BACK_DELAY: Duration = Duration::from_secs(3);

/// A jump of the clocks that the cluster's time has not followed.
#[derive(Clone, Copy, Debug)]
struct Jump {
    size: Duration,
    /// How long the jump had lasted at `seen_at`.
    age_when_seen: Duration,
    seen_at: Instant,
}

impl Jump {
    fn age(self, now: Instant) -> Duration {
        self.age_when_seen.saturating_add(now.since(self.seen_at))
    }
}

/// The cluster's time of day.
#[derive(Debug, Default)]
pub(crate) struct ClusterClock {
    /// How long a jump must last until it is followed.
    delay: Duration,
    /// The time of day at a local time.
    reading: Option<(LogTime, Instant)>,
    /// The sum of the recent steps forward, as of `stepped_at`.
    steps: Duration,
    stepped_at: Instant,
    /// Since when all samples were behind.
    behind_since: Option<Instant>,
    jump: Option<Jump>,
}

impl ClusterClock {
    pub(crate) fn new(delay: Duration) -> Self {
        Self { delay, ..Self::default() }
    }

    /// The time of day, if this node knows it.
    pub(crate) fn read(&self, now: Instant) -> Option<LogTime> {
        self.reading.map(|(time, at)| time.after(now.since(at)))
    }

    /// What this node tells the others.
    pub(crate) fn report(&self, now: Instant) -> TimeReport {
        let (jump, jump_age) = self.jump.map(|jump| (jump.size, jump.age(now))).unwrap_or_default();
        TimeReport { time: self.read(now).unwrap_or_default(), jump, jump_age }
    }

    /// The time that the log may follow, if the clocks of a quorum show `clocks`.
    pub(crate) fn limit(&self, now: Instant, clocks: LogTime) -> LogTime {
        plant!(FollowsClockJump => return clocks);
        self.jump.and(self.read(now)).map_or(clocks, |time| time.min(clocks))
    }

    /// The leader has read the clocks of a quorum. `logged` is the time of day that the log has reached.
    /// `is_certain` is false while a single wrong clock could have made `clocks` too early.
    pub(crate) fn observe(
        &mut self,
        now: Instant,
        clocks: LogTime,
        logged: LogTime,
        is_certain: bool,
    ) {
        let Some(expected) = self.read(now) else {
            self.reading = is_certain.then_some((clocks, now));
            return;
        };
        let size = clocks.since(expected.max(logged));
        if size <= DEVIATION_MAX || size.saturating_add(self.recent_steps(now)) <= JUMP_MIN {
            if expected.since(clocks) <= DEVIATION_MAX || is_certain {
                self.jump = None;
                self.follow(now, clocks);
            }
            return;
        }
        // A further jump must not profit from the age of an earlier one.
        let known = self.jump.filter(|jump| jump.size.abs_diff(size) <= JUMP_MIN);
        let jump = known.unwrap_or(Jump { size, age_when_seen: Duration::ZERO, seen_at: now });
        if jump.age(now) >= self.delay {
            return self.accept(now, clocks);
        }
        self.jump = Some(jump);
        self.behind_since = None;
        if logged > expected {
            self.reading = Some((logged, now));
        }
    }

    /// The leader follows the clocks of a quorum, if they have jumped.
    pub(crate) fn accept_jump(&mut self, now: Instant, clocks: LogTime) {
        if self.jump.is_some() && Some(clocks) > self.read(now) {
            self.accept(now, clocks);
        }
    }

    fn accept(&mut self, now: Instant, clocks: LogTime) {
        *self = Self { reading: Some((clocks, now)), ..Self::new(self.delay) };
    }

    /// The leader has sent its report. Its time is zero if it has none.
    pub(crate) fn hear_leader(&mut self, now: Instant, report: TimeReport) {
        let TimeReport { time, jump: size, jump_age } = report;
        if time == LogTime::ZERO {
            // What this node knew would become outdated.
            *self = Self::new(self.delay);
            return;
        }
        self.jump =
            (!size.is_zero()).then_some(Jump { size, age_when_seen: jump_age, seen_at: now });
        self.follow(now, time);
    }

    /// A voter has sent its report. It knows more if this node has restarted or was cut off.
    pub(crate) fn hear_voter(&mut self, now: Instant, report: TimeReport) {
        if report.time > self.read(now).map_or(LogTime::ZERO, |time| time.after(DEVIATION_MAX)) {
            self.hear_leader(now, report);
        }
    }

    /// The machine was suspended, and its monotonic clock has missed that time.
    pub(crate) fn add_suspension(&mut self, span: Duration) {
        self.reading = self.reading.map(|(time, at)| (time.after(span), at));
    }

    fn recent_steps(&self, now: Instant) -> Duration {
        self.steps.saturating_sub(now.since(self.stepped_at) / DECAY_FACTOR)
    }

    fn follow(&mut self, now: Instant, sample: LogTime) {
        let expected = self.read(now).unwrap_or(sample);
        let forward = sample.since(expected);
        let back = expected.since(sample);
        if back > DEVIATION_MAX {
            if now.since(*self.behind_since.get_or_insert(now)) < SET_BACK_DELAY {
                return;
            }
            self.steps = self.recent_steps(now).saturating_sub(back);
            self.stepped_at = now;
        } else if forward > DEVIATION_MAX {
            // A larger sum means that the leader has accepted a jump.
            let sum = self.recent_steps(now).saturating_add(forward);
            self.steps = if sum > JUMP_MIN { Duration::ZERO } else { sum };
            self.stepped_at = now;
        }
        // A reading that confirms itself would lose a fraction of a millisecond each time.
        if self.read(now) != Some(sample) {
            self.reading = Some((sample, now));
        }
        self.behind_since = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3_600;
    const START: u64 = 1_000_000;

    fn at(seconds: u64) -> Instant {
        Instant::ZERO.after(Duration::from_secs(seconds))
    }

    /// A leader's clock, which has seen correct clocks.
    fn leader() -> ClusterClock {
        let mut clock = ClusterClock::new(Duration::from_secs(HOUR));
        assert_eq!(lead(&mut clock, 0, 0), 0);
        clock
    }

    /// Shows the clock a quorum that is `ahead` at a time, and returns how far its time is ahead.
    fn lead(clock: &mut ClusterClock, seconds: u64, ahead: i64) -> i64 {
        let truth = START + seconds;
        let clocks = LogTime::from_millis(1_000 * truth.saturating_add_signed(ahead));
        clock.observe(at(seconds), clocks, LogTime::ZERO, true);
        (clock.limit(at(seconds), clocks).as_millis() / 1_000).cast_signed() - truth.cast_signed()
    }

    #[test]
    fn a_jump_of_more_than_five_minutes_is_followed_only_after_the_delay() {
        assert_eq!(lead(&mut leader(), 1, 300), 300);
        let mut clock = leader();
        assert_eq!(lead(&mut clock, 1, 301), 0);
        assert_eq!(lead(&mut clock, HOUR, 301), 0);
        assert_eq!(lead(&mut clock, HOUR + 1, 301), 301);
        assert_eq!(clock.report(at(HOUR + 1)).jump, Duration::ZERO);
    }

    #[test]
    fn small_steps_in_a_row_count_as_one_jump() {
        let mut clock = leader();
        assert_eq!(lead(&mut clock, 1, 200), 200);
        assert_eq!(lead(&mut clock, 2, 400), 200);
        assert_eq!(lead(&mut clock, 3, 600), 200);
        let mut clock = leader();
        assert_eq!(lead(&mut clock, 1, 200), 200);
        assert_eq!(lead(&mut clock, HOUR, 400), 400, "the first step was long ago");
    }

    #[test]
    fn a_further_jump_waits_for_the_whole_delay() {
        let mut clock = leader();
        assert_eq!(lead(&mut clock, 1, 400), 0);
        assert_eq!(lead(&mut clock, HOUR, 90_000), 0);
        assert_eq!(lead(&mut clock, 2 * HOUR - 1, 90_000), 0);
        assert_eq!(lead(&mut clock, 2 * HOUR, 90_000), 90_000);
    }

    #[test]
    fn the_delay_continues_under_the_next_leader() {
        let (mut old, mut next) = (leader(), ClusterClock::new(Duration::from_secs(HOUR)));
        lead(&mut old, 1, 400);
        // The next one has just started, so the jump is older than its monotonic clock.
        next.hear_leader(at(1), old.report(at(HOUR - 9)));
        let clocks = |seconds| LogTime::from_millis(1_000 * (START + HOUR - 10 + 400 + seconds));
        next.observe(at(10), clocks(10), LogTime::ZERO, true);
        assert!(next.limit(at(10), clocks(10)) < clocks(10));
        next.observe(at(11), clocks(11), LogTime::ZERO, true);
        assert_eq!(next.limit(at(11), clocks(11)), clocks(11));
    }

    #[test]
    fn old_messages_after_a_pause_are_no_jump() {
        let mut clock = leader();
        lead(&mut clock, 1_000, -1_000);
        assert_eq!(lead(&mut clock, 1_001, 0), 0);
        assert_eq!(clock.report(at(1_001)).jump, Duration::ZERO);
    }

    #[test]
    fn a_suspension_is_no_jump() {
        let mut clock = leader();
        clock.add_suspension(Duration::from_secs(9_000));
        assert_eq!(lead(&mut clock, 1, 9_000), 9_000);
    }

    #[test]
    fn clocks_that_return_to_the_time_of_the_log_are_no_jump() {
        let mut clock = leader();
        lead(&mut clock, 1, -90_000);
        lead(&mut clock, 10, -90_000);
        assert_eq!(clock.read(at(10)), Some(LogTime::from_millis(1_000 * (START - 89_990))));
        let (logged, truth) = (1_000 * (START + 10), 1_000 * (START + 20));
        clock.observe(at(20), LogTime::from_millis(truth), LogTime::from_millis(logged), true);
        assert_eq!(clock.read(at(20)), Some(LogTime::from_millis(truth)));
    }
}
