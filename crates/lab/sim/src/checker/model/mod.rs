//! The models of the services for the black-box checker: small state machines, one per file.
//!
//! A model returns the states that may follow an operation with its response; none if the response
//! is illegal. For an operation with an unknown outcome, it returns all possible states. Models do
//! not know the order, the time or the search.

mod guard;
mod keys;
mod lock;
mod queue;
mod register;
mod service;
mod stream;

use core::{fmt::Debug, hash::Hash};
use std::collections::{BTreeMap, BTreeSet};

pub(crate) use guard::Guard;
pub(crate) use keys::Keys;
pub(crate) use lock::Lock;
pub(crate) use queue::Queue;
pub(crate) use register::Register;
pub(crate) use service::Service;
pub(crate) use stream::Stream;

use crate::{
    checker::ops::Op,
    history::{Answer, Call},
};

/// A service from the clients' perspective.
pub(crate) trait Model: Sized {
    /// Its state.
    type State: Clone + Eq + Hash + Debug;
    /// An operation with its answer.
    type Op: Debug;

    /// Converts the operations of one part of a history.
    fn read(ops: &[&Op<'_>]) -> (Self, Vec<Entry<Self::Op>>);

    /// The initial state.
    fn start(&self) -> Self::State;

    /// Adds the possible next states.
    fn step(&self, state: &Self::State, op: &Self::Op, next: &mut Vec<Self::State>);

    /// The parts of the state that an operation with its response depends on, as small, dense
    /// numbers.
    fn needs(&self, _op: &Self::Op, _things: &mut Vec<u32>) {}

    /// The parts of the state that an operation may produce.
    fn makes(&self, _op: &Self::Op, _things: &mut Vec<u32>) {}

    /// The parts that one state has and the next does not.
    fn lost(&self, _before: &Self::State, _after: &Self::State, _things: &mut Vec<u32>) {}

    /// The group of a part, of which only one can exist at a time: all values of a key have the
    /// same group. `None` for parts that can be produced repeatedly.
    fn place(&self, _thing: u32) -> Option<u32> {
        None
    }

    /// The class of an operation with an unknown outcome. Operations of the same class are
    /// equivalent, so only the first remaining one is tried.
    fn class(&self, _op: &Self::Op) -> Option<u64> {
        None
    }

    /// The legal responses to the operation, as text.
    fn legal(&self, state: &Self::State, op: &Self::Op) -> String;
}

/// An operation of a search.
#[derive(Debug)]
pub(crate) struct Entry<O> {
    pub(crate) id: u64,
    pub(crate) op: O,
    pub(crate) called: usize,
    /// `usize::MAX` if the outcome is unknown.
    pub(crate) returned: usize,
}

impl<O> Entry<O> {
    pub(crate) fn new(from: &Op<'_>, op: O) -> Self {
        Self { id: from.id, op, called: from.called, returned: from.returned }
    }
}

/// Texts as numbers.
#[derive(Debug, Default)]
pub(crate) struct Names {
    numbers: BTreeMap<String, u32>,
    texts: Vec<String>,
    /// The values in responses and comparisons.
    seen: BTreeSet<String>,
}

/// All values that no response and no comparison contains.
const UNSEEN: u32 = u32::MAX;

impl Names {
    pub(crate) fn number(&mut self, text: &str) -> u32 {
        if let Some(known) = self.numbers.get(text) {
            return *known;
        }
        let number = u32::try_from(self.texts.len()).expect("a history is smaller");
        self.numbers.insert(text.to_owned(), number);
        self.texts.push(text.to_owned());
        number
    }

    /// Names with the relevant values: those in a response or a comparison.
    fn seen(ops: &[&Op<'_>]) -> Self {
        let mut names = Self::default();
        let mut see = |value: &str| {
            names.seen.insert(value.to_owned());
        };
        for op in ops {
            match op.call {
                Call::Cas { expected: Some(expected), .. } => see(expected),
                Call::Txn { compares, .. } => {
                    compares.iter().filter_map(|one| one.value.as_deref()).for_each(&mut see);
                }
                _ => {}
            }
            match known(op) {
                Some(Answer::Got { value: Some(read), .. }) => see(&read.value),
                Some(Answer::Txn { reads, .. }) => {
                    reads.iter().flatten().for_each(|read| see(&read.value));
                }
                _ => {}
            }
        }
        names
    }

    /// The number of a value that an operation writes. For an unknown outcome, all values that
    /// were never observed have the same number.
    fn written(&mut self, op: &Op<'_>, value: &str) -> u32 {
        if op.is_unknown() && !self.seen.contains(value) { UNSEEN } else { self.number(value) }
    }

    /// How many there are.
    fn len(&self) -> u32 {
        u32::try_from(self.texts.len()).expect("a history is smaller")
    }

    pub(crate) fn text(&self, number: u32) -> &str {
        self.texts.get(number as usize).map_or("an unknown value", String::as_str)
    }

    pub(crate) fn describe(&self, value: Option<u32>) -> String {
        super::describe::value(value.map(|number| self.text(number)))
    }
}

/// The minimum part of a TTL before it can expire, in percent, because clocks drift.
const TTL_PERCENT_MIN: u64 = 90;

/// The earliest time at which something with a TTL may have expired; all in nanoseconds.
pub(crate) const fn expiry_min(from: u64, ttl_ms: u64) -> u64 {
    from.saturating_add(ttl_ms.saturating_mul(1_000_000 * TTL_PERCENT_MIN / 100))
}

/// The response, if it is known.
pub(crate) const fn known<'a>(op: &Op<'a>) -> Option<&'a Answer> {
    match op.end {
        crate::checker::ops::End::Ok(answer) => Some(answer),
        _ => None,
    }
}
