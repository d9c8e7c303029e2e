//! What the models see of one entry of the shadow machine.

use crate::{Counts, invariants::Broken};
use quorate_proto::command::v1::{Reason, command::Op, outcome::Result as Done};
use quorate_state_machine::{Applied, View};

pub(super) const READABLE: &str = "memory is readable";

/// An applied entry.
pub(super) struct Step<'a> {
    pub(super) applied: &'a Applied,
    /// The state after it.
    pub(super) view: &'a View,
    /// Its command and the outcome, if it has them.
    pub(super) call: Option<(&'a Op, &'a Done)>,
    pub(super) counts: &'a mut Counts,
}

impl Step<'_> {
    /// Why the command was refused. Clients treat an unknown producer like a gap.
    pub(super) fn refusal(&self) -> Option<Reason> {
        let Some((_, Done::Refusal(refusal))) = self.call else { return None };
        Some(match refusal.reason() {
            Reason::UnknownProducer => Reason::OutOfSequence,
            reason => reason,
        })
    }

    /// Checks that the command was refused for this reason, or not at all. Returns whether it took effect.
    pub(super) fn expect(&self, rule: &str, refusal: Option<Reason>) -> Result<bool, Broken> {
        self.require(self.refusal() == refusal, rule, || {
            format!("the model refuses: {refusal:?}")
        })?;
        Ok(refusal.is_none())
    }

    pub(super) fn require(
        &self,
        holds: bool,
        rule: &str,
        message: impl FnOnce() -> String,
    ) -> Result<(), Broken> {
        if holds {
            return Ok(());
        }
        let index = self.applied.head.index;
        let call = format!("{:?}", self.call);
        Err(Broken::new(rule, format!("{}; after {index:?}: {call:.2000}", message())))
    }
}
