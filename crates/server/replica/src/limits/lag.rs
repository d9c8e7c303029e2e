//! Decides whether a follower is too far behind to serve clients.
//!
//! A node responds to a write after it has applied it. One that needs minutes for that must refuse
//! at once, so that the client uses another node. Under load every follower is many entries behind,
//! so the time counts too.

use quorate_types::{Duration, Instant, LogIndex};

/// A node with more committed entries than this left to apply is not ready.
pub const LAG_ENTRIES_MAX: u64 = 1_000;

/// Beyond [`LAG_ENTRIES_MAX`], a follower must apply what is committed within this time.
const LAG_MAX: Duration = Duration::from_secs(2);

/// Measures how long a follower needs to reach a commit index.
#[derive(Debug, Default)]
pub(crate) struct Lag {
    /// A commit index, and when it was seen.
    goal: Option<(Instant, LogIndex)>,
    /// Whether the last goal was reached in time; not before the first one.
    keeps_up: bool,
}

impl Lag {
    /// Whether the node is far behind. Call it only while a leader is known.
    pub(crate) fn observe(&mut self, now: Instant, applied: LogIndex, commit: LogIndex) -> bool {
        let (since, goal) = *self.goal.get_or_insert((now, commit));
        let is_near = commit <= applied.forward(LAG_ENTRIES_MAX);
        let in_time = now.since(since) <= LAG_MAX;
        if is_near || applied >= goal {
            *self = Self { goal: Some((now, commit)), keeps_up: is_near || in_time };
        } else {
            self.keeps_up &= in_time;
        }
        !self.keeps_up
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_follower_is_far_behind_until_it_applies_what_is_committed_in_time() {
        let mut lag = Lag::default();
        for (second, applied, commit, expected, reason) in [
            (0, 0, 50_000, true, "from its start"),
            (9, 50_000, 60_000, true, "that took too long"),
            (10, 60_000, 65_000, false, "many entries, but little time"),
            (12, 61_000, 70_000, false, "still in time"),
            (13, 62_000, 70_000, true, "it has slowed down"),
            (60, 69_500, 70_000, false, "little is left"),
            (90, 69_900, 99_000, true, "at once after a pause"),
        ] {
            let now = Instant::ZERO.after(Duration::from_secs(second));
            let is_far = lag.observe(now, LogIndex::new(applied), LogIndex::new(commit));
            assert_eq!(is_far, expected, "{reason}");
        }
    }
}
