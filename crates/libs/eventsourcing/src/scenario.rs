//! Tests of aggregates: given events, when a command, then events or a rejection.

use std::{
    collections::BTreeMap,
    fmt::{Debug, Display},
};

use crate::{
    Aggregate, Loaded, aggregate,
    snapshot::{self, Folded},
};

/// A test of an aggregate, without a store.
///
/// All events and the state are also written and read back, so that a type that cannot be stored is
/// found here.
///
/// [`Aggregate`] has an example.
#[derive(Clone, Debug)]
#[must_use = "`then` or `then_rejected` checks the outcome"]
pub struct Scenario<A> {
    state: A,
}

/// A scenario with the outcome of its command.
#[derive(Debug)]
#[must_use = "`then` or `then_rejected` checks the outcome"]
pub struct Outcome<A: Aggregate> {
    decided: Result<Vec<A::Event>, A::Rejection>,
    state: A,
}

impl<A: Aggregate> Scenario<A> {
    /// These events have happened.
    ///
    /// # Panics
    /// If an event or the state cannot be stored.
    pub fn given(events: impl IntoIterator<Item = A::Event>) -> Self {
        let state = events
            .into_iter()
            .inspect(check::<A>)
            .fold(A::default(), |state, event| state.evolve(&event));
        let folded =
            Folded { loaded: Loaded { state, version: 1, position: 1 }, ..Folded::default() };
        snapshot::write(&folded).expect("the state can be stored");
        Self { state: folded.loaded.state }
    }

    /// A command is decided.
    pub fn when(self, command: A::Command) -> Outcome<A> {
        Outcome { decided: self.state.decide(command), state: self.state }
    }
}

impl<A: Aggregate> Outcome<A>
where
    A::Event: Debug,
{
    /// Asserts that the command causes exactly these events.
    ///
    /// # Panics
    /// If it does not, if an event cannot be stored, or if `evolve` panics on one.
    #[track_caller]
    pub fn then(self, expected: impl IntoIterator<Item = A::Event>) {
        let expected: Vec<_> = expected.into_iter().collect();
        match self.decided {
            Ok(events) => {
                assert_eq!(events, expected);
                events.iter().for_each(check::<A>);
                let _next_state = events.iter().fold(self.state, A::evolve);
            }
            Err(rejection) => panic!("expected {expected:?}, but it was rejected: {rejection}"),
        }
    }

    /// Asserts that the command is rejected for this reason.
    ///
    /// # Panics
    /// If it is not, or for another reason.
    #[track_caller]
    pub fn then_rejected(self, reason: impl Display) {
        match self.decided {
            Ok(events) => panic!("expected a rejection ({reason}), but it caused {events:?}"),
            Err(rejection) => assert_eq!(rejection.to_string(), reason.to_string()),
        }
    }
}

/// Checks an event as a repository does before it appends it.
#[track_caller]
fn check<A: Aggregate>(event: &A::Event) {
    let stream = aggregate::prefix::<A>();
    aggregate::encode::<A>(event, &stream, &BTreeMap::new()).expect("the event can be stored");
}
