//! The state of one check as a function of its results. It has no clock and does no I/O.

use core::fmt;

use serde::Serialize;

/// The maximum length of an outcome's detail, in bytes.
const DETAIL_BYTES_MAX: usize = 256;

/// The state of a check, ordered from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum State {
    /// It works.
    Passing,
    /// It works, but needs attention.
    Degraded,
    /// No threshold has been reached yet.
    Starting,
    /// It does not work.
    Failing,
}

impl State {
    /// Whether it is passing or degraded.
    #[must_use]
    pub const fn is_up(self) -> bool {
        matches!(self, Self::Passing | Self::Degraded)
    }

    /// The name in JSON, metrics and logs.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Passing => "passing",
            Self::Degraded => "degraded",
            Self::Starting => "starting",
            Self::Failing => "failing",
        }
    }
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

/// What one run of a check found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// It works.
    Passing,
    /// It works, but needs attention.
    Degraded,
    /// It does not work.
    Failing,
}

/// The result of one run of a check. A `Result` converts to passing, or failing with its error.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Outcome {
    /// What the run found.
    pub verdict: Verdict,
    /// The reason or the measured value; may be empty.
    pub detail: String,
}

impl Outcome {
    /// An outcome with the first 256 bytes of `detail`.
    pub fn new(verdict: Verdict, detail: impl fmt::Display) -> Self {
        let mut detail = detail.to_string();
        detail.truncate(detail.floor_char_boundary(DETAIL_BYTES_MAX));
        Self { verdict, detail }
    }

    /// It works.
    #[must_use]
    pub fn passing() -> Self {
        Self::new(Verdict::Passing, "")
    }

    /// It works, but needs attention.
    pub fn degraded(reason: impl fmt::Display) -> Self {
        Self::new(Verdict::Degraded, reason)
    }

    /// It does not work.
    pub fn failing(reason: impl fmt::Display) -> Self {
        Self::new(Verdict::Failing, reason)
    }
}

impl<E: fmt::Display> From<Result<(), E>> for Outcome {
    fn from(result: Result<(), E>) -> Self {
        result.map_or_else(Self::failing, |()| Self::passing())
    }
}

/// How many consecutive results change the state. The defaults are those of Kubernetes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Thresholds {
    /// Failures until the state is failing. At least 1; default 3.
    pub failures: u32,
    /// Results that are better than the state until it improves. At least 1; default 1.
    pub successes: u32,
}

impl Default for Thresholds {
    fn default() -> Self {
        Self { failures: 3, successes: 1 }
    }
}

/// The state machine of one check. Only the step from passing to degraded has no threshold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tracker {
    thresholds: Thresholds,
    state: State,
    /// Consecutive failures.
    failures: u32,
    /// Consecutive results that were better than the state.
    successes: u32,
}

impl Tracker {
    /// Begins in `state`: [`State::Starting`], or the state that an earlier tracker reached.
    #[must_use]
    pub const fn new(state: State, thresholds: Thresholds) -> Self {
        Self { thresholds, state, failures: 0, successes: 0 }
    }

    /// The current state.
    #[must_use]
    pub const fn state(&self) -> State {
        self.state
    }

    /// Records a result. Returns the new state if it changed.
    pub fn record(&mut self, verdict: Verdict) -> Option<State> {
        let found = match verdict {
            Verdict::Passing => State::Passing,
            Verdict::Degraded => State::Degraded,
            Verdict::Failing => State::Failing,
        };
        let failed = found == State::Failing;
        let better = found < self.state;
        self.failures = if failed { self.failures.saturating_add(1) } else { 0 };
        self.successes = if better { self.successes + 1 } else { 0 };
        if found == self.state
            || (failed && self.failures < self.thresholds.failures)
            || (better && self.successes < self.thresholds.successes)
        {
            return None;
        }
        self.state = found;
        self.successes = 0;
        Some(found)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_consecutive_results_reach_a_threshold() {
        // The initials of the results, and of the state after each.
        for (results, states) in [
            ("pfpp", "sssp"),
            ("ffff", "ssff"),
            ("ppffpfff", "sppppppf"),
            ("ppffdfff", "spppdddf"),
            ("fffpfpp", "ssffffp"),
            ("fffpdpp", "ssffddp"),
            ("ppdpdpp", "spddddp"),
        ] {
            let mut tracker =
                Tracker::new(State::Starting, Thresholds { failures: 3, successes: 2 });
            let step = |result| {
                let before = tracker.state();
                let change = tracker.record(match result {
                    'p' => Verdict::Passing,
                    'd' => Verdict::Degraded,
                    _ => Verdict::Failing,
                });
                assert_eq!(change, Some(tracker.state()).filter(|after| *after != before));
                &tracker.state().name()[..1]
            };
            assert_eq!(results.chars().map(step).collect::<String>(), states, "{results}");
        }
    }

    #[test]
    fn a_long_detail_is_cut_between_characters() {
        assert_eq!(Outcome::failing("€".repeat(100)).detail, "€".repeat(85));
    }
}
