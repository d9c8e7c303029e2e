//! The plan of a run: its faults in order, as a file with one JSON object per line.
//!
//! A step names a rule, not a call. Real processes differ from run to run, so the same step hits another call next time.

use std::{fmt, str::FromStr};

use serde::{Deserialize, Serialize};

use quorate_types::Rng;

/// The bounds of the pause before a drawn step, in milliseconds.
const PAUSE_MS_MIN: u64 = 300;
const PAUSE_MS_MAX: u64 = 700;

/// The kinds of faults. `docs/laboratory/your-program.md` and the pages of the exercises describe them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Kind {
    HoldWrite,
    HoldAnswer,
    PauseHolder,
    DelayWrite,
    LateWrite,
    OrphanWrite,
    DropAnswers,
    KillWriter,
    KillConsumer,
    Cut,
    KillLeader,
    PauseLeader,
    IsolateLeader,
    HangBackend,
    FailBackend,
    ReplaceBackends,
    StaleCandidate,
    SecondVote,
    KillVoter,
    KillAll,
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// One fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Step {
    pub(crate) fault: Kind,
    /// The pause before it, in milliseconds.
    #[serde(default)]
    pub(crate) after_ms: u64,
    /// The number of calls that match its rule and pass, before it hits one. For a cut, the copy, counted from 0.
    #[serde(default)]
    pub(crate) skip: u64,
}

impl Step {
    /// The step for a fault that the plan has had `earlier` times.
    pub(crate) fn draw(fault: Kind, earlier: usize, rng: &mut Rng) -> Self {
        let after_ms = PAUSE_MS_MIN + rng.below(PAUSE_MS_MAX - PAUSE_MS_MIN);
        // A handler with two writes must be hit after each of them.
        Self { fault, after_ms, skip: earlier as u64 % 3 }
    }
}

/// The faults of a run. `Display` writes the file, and `FromStr` reads it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan(pub(crate) Vec<Step>);

/// Why a plan cannot be run.
#[derive(Debug, thiserror::Error)]
pub enum PlanError {
    /// A line is no step.
    #[error("line {line}: {source}")]
    Malformed {
        /// Counted from 1.
        line: usize,
        /// What is wrong with it.
        source: serde_json::Error,
    },
    /// The plan is from a test of another kind.
    #[error("this test has no fault \"{0}\"")]
    Foreign(String),
}

impl FromStr for Plan {
    type Err = PlanError;

    fn from_str(text: &str) -> Result<Self, PlanError> {
        let lines = (1..).zip(text.lines()).filter(|(_, text)| !text.trim().is_empty());
        let steps = lines.map(|(line, text)| {
            serde_json::from_str(text).map_err(|source| PlanError::Malformed { line, source })
        });
        steps.collect::<Result<_, _>>().map(Self)
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for step in &self.0 {
            writeln!(f, "{}", serde_json::to_string(step).expect("a step is plain data"))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_saved_plan_is_read_back_and_a_wrong_line_is_named() {
        let mut rng = Rng::new(1);
        let plan = Plan(vec![
            Step::draw(Kind::HoldWrite, 0, &mut rng),
            Step::draw(Kind::Cut, 1, &mut rng),
        ]);
        assert_eq!(plan.to_string().parse::<Plan>().unwrap(), plan);
        let error = "{\"fault\":\"cut\"}\n\n{\"fault\":\"flood\"}".parse::<Plan>().unwrap_err();
        assert!(error.to_string().starts_with("line 3: unknown variant `flood`"), "{error}");
    }
}
