//! What a participant does with a call, given what it has recorded for the step (rule G2).

use quorate_types::plant;

use super::{call::Operation, text::named};

named! {
    /// What a participant has recorded for a step: `new`, `done`, `compensated` or `confirmed`.
    Mark {
        /// Nothing took effect. A step without a row is new.
        New = "new",
        /// The action took effect.
        Done = "done",
        /// The action was undone, or never took effect and must not.
        Compensated = "compensated",
        /// The action is final.
        Confirmed = "confirmed",
    }
}

/// What to do with a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub enum Decision {
    /// Do the work in the same transaction, commit, and answer with success.
    Run,
    /// Do no work, but commit and answer with success: the call is repeated, or it compensates an
    /// action that never took effect.
    Skip,
    /// Do no work, and answer with HTTP 409 or ABORTED: the call contradicts an earlier one.
    Refuse,
}

/// The decision about an operation, and the mark to store in the same transaction as the work.
pub fn decide(mark: Mark, operation: Operation) -> (Decision, Mark) {
    use Operation::{Action, Compensate, Confirm};
    match (operation, mark) {
        (Action, Mark::New) => (Decision::Run, Mark::Done),
        (Compensate, Mark::Done) => (Decision::Run, Mark::Compensated),
        (Confirm, Mark::Done) => (Decision::Run, Mark::Confirmed),
        // The action may still be in flight, and must find this mark.
        (Compensate, Mark::New) => {
            plant!(EmptyCompensationForgotten => return (Decision::Skip, Mark::New));
            (Decision::Skip, Mark::Compensated)
        }
        (Action, Mark::Done | Mark::Confirmed)
        | (Compensate, Mark::Compensated)
        | (Confirm, Mark::Confirmed) => (Decision::Skip, mark),
        (Action, Mark::Compensated)
        | (Compensate, Mark::Confirmed)
        | (Confirm, Mark::New | Mark::Compensated) => (Decision::Refuse, mark),
    }
}
