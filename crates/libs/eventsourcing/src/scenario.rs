//! Tests of aggregates: given events, when a command, then events or a rejection.

use std::{
    fmt::{Debug, Display},
    marker::PhantomData,
};

use quorate_proto::event::v1::RecordedEvent;

use crate::{Aggregate, codec};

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
    aggregate: PhantomData<A>,
}

impl<A: Aggregate> Scenario<A> {
    /// These events have happened.
    ///
    /// # Panics
    /// If an event or the state cannot be stored.
    pub fn given(events: impl IntoIterator<Item = A::Event>) -> Self {
        let state = events
            .into_iter()
            .fold(A::default(), |state, event| state.evolve(&stored::<A>(&event)));
        let text = serde_json::to_vec(&state).expect("the state can be written");
        Self { state: serde_json::from_slice(&text).expect("the state can be read") }
    }

    /// A command is decided.
    pub fn when(self, command: A::Command) -> Outcome<A> {
        Outcome { decided: self.state.decide(command), aggregate: PhantomData }
    }
}

impl<A: Aggregate> Outcome<A>
where
    A::Event: Debug + PartialEq,
{
    /// It causes exactly these events.
    ///
    /// # Panics
    /// If it does not, or if an event cannot be stored.
    #[track_caller]
    pub fn then(self, expected: impl IntoIterator<Item = A::Event>) {
        let expected: Vec<_> = expected.into_iter().collect();
        match self.decided {
            Ok(events) => {
                assert_eq!(events, expected);
                let stored: Vec<_> = events.iter().map(stored::<A>).collect();
                assert_eq!(stored, expected, "an event differs after it was stored and read");
            }
            Err(rejection) => panic!("expected {expected:?}, but it was rejected: {rejection}"),
        }
    }

    /// It is rejected for this reason.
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

/// The event after it was stored and read.
fn stored<A: Aggregate>(event: &A::Event) -> A::Event {
    let (kind, data) = codec::encode(event).expect("the event can be written");
    let event = RecordedEvent { r#type: kind, data, ..RecordedEvent::default() };
    codec::decode(&event).expect("the event can be read")
}
