//! What an operator is, what flows between operators, and the operators without state.

use core::{marker::PhantomData, time::Duration};

use serde::{Deserialize, Serialize};

use crate::weigh::Weigh;

/// Event time in milliseconds, usually since 1970. Windows clamp it to ±2⁶¹.
pub type Time = i64;

/// The watermark at the end of the input. It closes every window.
pub const END: Time = Time::MAX;

/// The largest time of windows, so that adding a few durations cannot overflow.
pub(crate) const TIME_MAX: Time = 1 << 61;

pub(crate) fn clamp(time: Time) -> Time {
    time.clamp(-TIME_MAX, TIME_MAX)
}

/// Whole milliseconds, at most 2⁵⁹.
pub(crate) fn millis(duration: Duration) -> i64 {
    duration.as_millis().min(1 << 59) as i64
}

/// An item of a stream with event time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Element<T> {
    /// An event, or a result of an operator.
    Event(T),
    /// Event time has passed this point. Events with this time or an earlier one may be late.
    Watermark(Time),
}

/// An event with its key and time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record<K, V> {
    /// The group that the event belongs to; `()` for a single group.
    pub key: K,
    /// When the event happened.
    pub time: Time,
    /// The event, or the part of it that is needed.
    pub value: V,
}

impl<K, V> Record<K, V> {
    /// A record of these parts.
    pub const fn new(key: K, time: Time, value: V) -> Self {
        Self { key, time, value }
    }
}

/// An event of one of the two inputs of a join.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Side<L, R> {
    /// An event of the stream.
    Left(L),
    /// A change of the table.
    Right(R),
}

/// What a change does to a table of results.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeKind {
    /// `+I`: a new row.
    Insert,
    /// `-U`: the old content of an updated row.
    UpdateBefore,
    /// `+U`: the new content of an updated row.
    UpdateAfter,
    /// `-D`: a deleted row.
    Delete,
}

impl ChangeKind {
    /// Whether the row is added to the table. Otherwise one equal row is removed.
    pub const fn adds(self) -> bool {
        matches!(self, Self::Insert | Self::UpdateAfter)
    }

    /// The symbol that Flink uses, such as `+I`.
    pub const fn symbol(self) -> &'static str {
        ["+I", "-U", "+U", "-D"][self as usize]
    }
}

/// A change of a table of results.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change<T> {
    /// What happens to the row.
    pub kind: ChangeKind,
    /// The row.
    pub row: T,
}

impl<T> Change<T> {
    /// A new row.
    pub const fn insert(row: T) -> Self {
        Self { kind: ChangeKind::Insert, row }
    }

    /// The changes that replace one row, or none, by another. Equal rows need no change.
    pub fn between(old: Option<T>, new: Option<T>) -> impl Iterator<Item = Self>
    where
        T: PartialEq,
    {
        let differs = old != new;
        let (remove, add) = if old.is_some() && new.is_some() {
            (ChangeKind::UpdateBefore, ChangeKind::UpdateAfter)
        } else {
            (ChangeKind::Delete, ChangeKind::Insert)
        };
        let change =
            |kind, row: Option<T>| if differs { row.map(|row| Self { kind, row }) } else { None };
        change(remove, old).into_iter().chain(change(add, new))
    }
}

/// An event that arrived after the results it belongs to became final. It changed nothing.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the event is behind the watermark")]
pub struct Late<T>(pub T);

/// A deterministic state machine from events and watermarks to results.
pub trait Operator {
    /// The events that it takes.
    type In;
    /// Its results.
    type Out;

    /// Takes an event, and appends the results to `out`.
    ///
    /// # Errors
    /// Returns the event if it is late.
    fn event(&mut self, event: Self::In, out: &mut Vec<Self::Out>) -> Result<(), Late<Self::In>>;

    /// Does a small part of the work that is due at this watermark, such as one window of one key.
    /// Returns the watermark of the output if nothing is left. Until then, call it again and pass no
    /// event. In this way the consumer sets the pace, even if a million windows close at once.
    fn watermark(&mut self, time: Time, _out: &mut Vec<Self::Out>) -> Option<Time> {
        Some(time)
    }

    /// Whether it holds results back until the watermark advances, such as those of an open window.
    fn awaits_watermark(&self) -> bool {
        false
    }

    /// Does all work that is due at this watermark, and returns the watermark of the output.
    fn advance(&mut self, time: Time, out: &mut Vec<Self::Out>) -> Time {
        loop {
            if let Some(watermark) = self.watermark(time, out) {
                return watermark;
            }
        }
    }
}

struct FlatMap<F, T>(F, PhantomData<fn(T)>);

impl<T, I: IntoIterator, F: FnMut(T) -> I> Operator for FlatMap<F, T> {
    type In = T;
    type Out = I::Item;

    fn event(&mut self, event: T, out: &mut Vec<I::Item>) -> Result<(), Late<T>> {
        out.extend(self.0(event));
        Ok(())
    }
}

/// Replaces each event by any number of results, which are in memory together.
pub fn flat_map<T, I: IntoIterator>(
    expand: impl FnMut(T) -> I,
) -> impl Operator<In = T, Out = I::Item> {
    FlatMap(expand, PhantomData)
}

/// Converts each event.
pub fn map<T, U>(mut convert: impl FnMut(T) -> U) -> impl Operator<In = T, Out = U> {
    flat_map(move |event| Some(convert(event)))
}

/// Passes the events that fulfil a condition, and all watermarks.
pub fn filter<T>(mut keep: impl FnMut(&T) -> bool) -> impl Operator<In = T, Out = T> {
    flat_map(move |event| keep(&event).then_some(event))
}

impl<T: Weigh> Weigh for Element<T> {
    fn heap_bytes(&self) -> usize {
        match self {
            Self::Event(event) => event.heap_bytes(),
            Self::Watermark(_) => 0,
        }
    }
}

impl<K: Weigh, V: Weigh> Weigh for Record<K, V> {
    fn heap_bytes(&self) -> usize {
        self.key.heap_bytes() + self.value.heap_bytes()
    }
}

impl<L: Weigh, R: Weigh> Weigh for Side<L, R> {
    fn heap_bytes(&self) -> usize {
        match self {
            Self::Left(left) => left.heap_bytes(),
            Self::Right(right) => right.heap_bytes(),
        }
    }
}

impl<T: Weigh> Weigh for Change<T> {
    fn heap_bytes(&self) -> usize {
        self.row.heap_bytes()
    }
}
