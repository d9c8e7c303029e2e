//! Aggregate functions, and the aggregation by key without a window.

use core::ops::{AddAssign, SubAssign};

use crate::data::Data;
use crate::map::State;
use crate::operator::{Change, Late, Operator};
use crate::state::{Part, Setting, Stateful, type_of};

/// An aggregate function over values of type `V`. Its result should not depend on their order.
///
/// A pair of aggregates is an aggregate: `(Count, Sum)` computes both.
pub trait Aggregate<V> {
    /// What is kept for a group. It is weighed for each event, so that should be cheap.
    type Accumulator: Data;
    /// The result for a group.
    type Out: PartialEq;

    /// The accumulator of a group with this one value.
    fn create(&mut self, value: &V) -> Self::Accumulator;

    /// Adds a value.
    fn add(&mut self, into: &mut Self::Accumulator, value: &V);

    /// Adds all values of another accumulator.
    fn merge(&mut self, into: &mut Self::Accumulator, from: &Self::Accumulator);

    /// The result so far.
    fn result(&self, accumulator: &Self::Accumulator) -> Self::Out;

    /// An independent copy. This and `discard` matter only to a function that keeps large
    /// collections in a [`State`] of its own, so that a checkpoint has only the changed elements.
    fn copy(&mut self, accumulator: &Self::Accumulator) -> Self::Accumulator {
        accumulator.clone()
    }

    /// Releases what an accumulator refers to.
    fn discard(&mut self, _accumulator: Self::Accumulator) {}

    /// As [`Stateful::parts`]. Visit a [`Setting`] with the function's name and parameters, so that
    /// another function refuses its checkpoints.
    fn parts(&mut self, _visit: &mut dyn FnMut(&mut dyn Part)) {}
}

/// An aggregate function that can also remove a value.
pub trait Retract<V>: Aggregate<V> {
    /// Removes a value that was added earlier.
    fn retract(&mut self, from: &mut Self::Accumulator, value: &V);
}

/// The number of values.
#[derive(Clone, Copy, Debug)]
pub struct Count;

impl<V> Aggregate<V> for Count {
    type Accumulator = u64;
    type Out = u64;

    fn create(&mut self, _: &V) -> u64 {
        1
    }

    fn add(&mut self, into: &mut u64, _: &V) {
        *into += 1;
    }

    fn merge(&mut self, into: &mut u64, from: &u64) {
        *into += from;
    }

    fn result(&self, count: &u64) -> u64 {
        *count
    }

    fn parts(&mut self, visit: &mut dyn FnMut(&mut dyn Part)) {
        visit(&mut Setting(format_args!("count")));
    }
}

impl<V> Retract<V> for Count {
    fn retract(&mut self, from: &mut u64, _: &V) {
        *from -= 1;
    }
}

/// The sum of the values. It overflows as `+=` does.
#[derive(Clone, Copy, Debug)]
pub struct Sum;

impl<V: Data + PartialEq + AddAssign> Aggregate<V> for Sum {
    type Accumulator = V;
    type Out = V;

    fn create(&mut self, value: &V) -> V {
        value.clone()
    }

    fn add(&mut self, into: &mut V, value: &V) {
        *into += value.clone();
    }

    fn merge(&mut self, into: &mut V, from: &V) {
        self.add(into, from);
    }

    fn result(&self, sum: &V) -> V {
        sum.clone()
    }

    fn parts(&mut self, visit: &mut dyn FnMut(&mut dyn Part)) {
        visit(&mut Setting(format_args!("sum of {}", type_of::<V>())));
    }
}

impl<V: Data + PartialEq + AddAssign + SubAssign> Retract<V> for Sum {
    fn retract(&mut self, from: &mut V, value: &V) {
        *from -= value.clone();
    }
}

/// Combines the values with an associative and commutative function, as in `Reduce(i64::max)`.
/// A checkpoint distinguishes `max`, `min` and all other functions, but not two of the others.
#[derive(Clone, Copy, Debug)]
pub struct Reduce<F>(pub F);

impl<V: Data + PartialEq, F: FnMut(V, V) -> V> Aggregate<V> for Reduce<F> {
    type Accumulator = V;
    type Out = V;

    fn create(&mut self, value: &V) -> V {
        value.clone()
    }

    fn add(&mut self, into: &mut V, value: &V) {
        *into = self.0(into.clone(), value.clone());
    }

    fn merge(&mut self, into: &mut V, from: &V) {
        self.add(into, from);
    }

    fn result(&self, value: &V) -> V {
        value.clone()
    }

    fn parts(&mut self, visit: &mut dyn FnMut(&mut dyn Part)) {
        let last = core::any::type_name::<F>().rsplit("::").next();
        let name = last.filter(|name| ["max", "min"].contains(name)).unwrap_or("reduction");
        visit(&mut Setting(format_args!("{name} of {}", type_of::<V>())));
    }
}

impl<V, A: Aggregate<V>, B: Aggregate<V>> Aggregate<V> for (A, B) {
    type Accumulator = (A::Accumulator, B::Accumulator);
    type Out = (A::Out, B::Out);

    fn create(&mut self, value: &V) -> Self::Accumulator {
        (self.0.create(value), self.1.create(value))
    }

    fn add(&mut self, into: &mut Self::Accumulator, value: &V) {
        self.0.add(&mut into.0, value);
        self.1.add(&mut into.1, value);
    }

    fn merge(&mut self, into: &mut Self::Accumulator, from: &Self::Accumulator) {
        self.0.merge(&mut into.0, &from.0);
        self.1.merge(&mut into.1, &from.1);
    }

    fn result(&self, pair: &Self::Accumulator) -> Self::Out {
        (self.0.result(&pair.0), self.1.result(&pair.1))
    }

    fn copy(&mut self, pair: &Self::Accumulator) -> Self::Accumulator {
        (self.0.copy(&pair.0), self.1.copy(&pair.1))
    }

    fn discard(&mut self, pair: Self::Accumulator) {
        self.0.discard(pair.0);
        self.1.discard(pair.1);
    }

    fn parts(&mut self, visit: &mut dyn FnMut(&mut dyn Part)) {
        self.0.parts(visit);
        self.1.parts(visit);
    }
}

impl<V, A: Retract<V>, B: Retract<V>> Retract<V> for (A, B) {
    fn retract(&mut self, from: &mut Self::Accumulator, value: &V) {
        self.0.retract(&mut from.0, value);
        self.1.retract(&mut from.1, value);
    }
}

/// Aggregates all values of each key, and emits a change whenever a result changes. The state has one
/// accumulator for each key, and no event is late.
#[derive(Debug)]
pub struct KeyedAggregate<K, V, A: Aggregate<V>> {
    function: A,
    /// The number of values, and their accumulator.
    groups: State<K, (u64, A::Accumulator)>,
}

impl<K: Data + Ord, V, A: Aggregate<V>> KeyedAggregate<K, V, A> {
    /// An operator without groups.
    pub fn new(function: A) -> Self {
        Self { function, groups: State::default() }
    }

    /// The aggregate function.
    pub const fn function(&mut self) -> &mut A {
        &mut self.function
    }

    /// The current result of a key.
    pub fn get(&self, key: &K) -> Option<A::Out> {
        self.groups.get(key).map(|group| self.function.result(&group.1))
    }

    /// Adds a value, and returns the changes of its key's result.
    pub fn add(&mut self, key: K, value: &V) -> impl Iterator<Item = Change<A::Out>> {
        let function = &mut self.function;
        let mut old = None;
        let mut new = None;
        self.groups.update(key, |group| {
            let Some((values, accumulator)) = group else {
                let accumulator = function.create(value);
                new = Some(function.result(&accumulator));
                return Some((1, accumulator));
            };
            old = Some(function.result(accumulator));
            *values += 1;
            function.add(accumulator, value);
            new = Some(function.result(accumulator));
            None
        });
        Change::between(old, new)
    }

    /// Removes a value that was added, and returns the changes of its key's result. A key without
    /// values is deleted.
    pub fn retract(&mut self, key: &K, value: &V) -> impl Iterator<Item = Change<A::Out>>
    where
        A: Retract<V>,
    {
        let function = &mut self.function;
        let mut old = None;
        let mut new = None;
        self.groups.update(key.clone(), |group| {
            let (values, accumulator) = group?;
            old = Some(function.result(accumulator));
            *values -= 1;
            if *values > 0 {
                function.retract(accumulator, value);
                new = Some(function.result(accumulator));
            }
            None
        });
        if new.is_none()
            && let Some((_, accumulator)) = self.groups.remove(key)
        {
            function.discard(accumulator);
        }
        Change::between(old, new)
    }

    /// Removes the group with the smallest key, and returns its result.
    pub fn pop(&mut self) -> Option<(K, A::Out)> {
        let (key, (_, accumulator)) = self.groups.pop_if(|_| true)?;
        let result = self.function.result(&accumulator);
        self.function.discard(accumulator);
        Some((key, result))
    }
}

impl<K: Data + Ord, V, A: Aggregate<V>> Operator for KeyedAggregate<K, V, A> {
    type In = (K, V);
    type Out = Change<(K, A::Out)>;

    fn event(
        &mut self,
        (key, value): (K, V),
        out: &mut Vec<Self::Out>,
    ) -> Result<(), Late<(K, V)>> {
        let changes = self.add(key.clone(), &value);
        out.extend(changes.map(|Change { kind, row }| Change { kind, row: (key.clone(), row) }));
        Ok(())
    }
}

impl<K: Data + Ord, V, A: Aggregate<V>> Stateful for KeyedAggregate<K, V, A> {
    fn parts(&mut self, visit: &mut dyn FnMut(&mut dyn Part)) {
        visit(&mut Setting(format_args!("groups by {}", type_of::<K>())));
        visit(&mut self.groups);
        self.function.parts(visit);
    }
}
