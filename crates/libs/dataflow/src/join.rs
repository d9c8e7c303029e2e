//! Joins of a stream with a table that has the latest value of each key.
//!
//! Both operators emit each event of the stream once, with the table's value or None. A change of the
//! table emits nothing.

use core::marker::PhantomData;
use std::borrow::Cow;

use crate::data::Data;
use crate::map::State;
use crate::operator::{END, Late, Operator, Record, Side, Time};
use crate::state::{Part, Setting, Stateful, type_of};

/// Joins each event with the value that arrived last before it. It emits at once and ignores event time.
/// The state has one value for each key.
#[derive(Debug)]
pub struct LatestJoin<K, L, R> {
    table: State<K, R>,
    left: PhantomData<fn(L)>,
}

impl<K, L, R> Default for LatestJoin<K, L, R> {
    fn default() -> Self {
        Self { table: State::default(), left: PhantomData }
    }
}

impl<K: Data + Ord, L, R: Data> LatestJoin<K, L, R> {
    /// Deletes the value of a key, and frees its state.
    pub fn remove(&mut self, key: &K) {
        self.table.remove(key);
    }
}

impl<K: Data + Ord, L, R: Data> Operator for LatestJoin<K, L, R> {
    type In = Side<Record<K, L>, Record<K, R>>;
    type Out = Record<K, (L, Option<R>)>;

    fn event(&mut self, event: Self::In, out: &mut Vec<Self::Out>) -> Result<(), Late<Self::In>> {
        match event {
            Side::Left(Record { key, time, value }) => {
                let found = self.table.get(&key).map(Cow::into_owned);
                out.push(Record::new(key, time, (value, found)));
            }
            Side::Right(change) => self.table.insert(change.key, change.value),
        }
        Ok(())
    }
}

impl<K: Data + Ord, L, R: Data> Stateful for LatestJoin<K, L, R> {
    fn parts(&mut self, visit: &mut dyn FnMut(&mut dyn Part)) {
        visit(&mut Setting(format_args!("latest {} by {}", type_of::<R>(), type_of::<K>())));
        visit(&mut self.table);
    }
}

/// Joins each event with the value that was valid at the event's time, in whatever order they arrive.
///
/// An event waits until the watermark has passed its time, and is late if that has already happened.
/// A value is never late: it applies to the events that still wait. The state has one value for each
/// key, and all that waits.
#[derive(Debug)]
pub struct AsOfJoin<K, L, R> {
    watermark: Time,
    arrivals: u64,
    waiting: State<Turn, (K, Side<L, R>)>,
    table: State<K, (Time, R)>,
}

/// Orders by time, values before events, then by arrival.
type Turn = (Time, bool, u64);

impl<K, L, R> Default for AsOfJoin<K, L, R> {
    fn default() -> Self {
        Self {
            watermark: Time::MIN,
            arrivals: 0,
            waiting: State::default(),
            table: State::default(),
        }
    }
}

impl<K: Data + Ord, L: Data, R: Data> Operator for AsOfJoin<K, L, R> {
    type In = Side<Record<K, L>, Record<K, R>>;
    type Out = Record<K, (L, Option<R>)>;

    fn event(&mut self, event: Self::In, _: &mut Vec<Self::Out>) -> Result<(), Late<Self::In>> {
        let (key, time, value) = match event {
            Side::Left(ref left) if left.time < self.watermark => return Err(Late(event)),
            Side::Left(left) => (left.key, left.time, Side::Left(left.value)),
            Side::Right(right) => (right.key, right.time, Side::Right(right.value)),
        };
        self.arrivals += 1;
        self.waiting.insert((time, matches!(value, Side::Left(_)), self.arrivals), (key, value));
        Ok(())
    }

    fn awaits_watermark(&self) -> bool {
        self.waiting.may_have(|(_, row)| matches!(row, Side::Left(_)))
    }

    fn watermark(&mut self, time: Time, out: &mut Vec<Self::Out>) -> Option<Time> {
        let now = self.watermark.max(time);
        self.watermark = now;
        let due = self.waiting.pop_if(|(time, ..)| *time < now || now == END);
        let Some(((time, ..), (key, value))) = due else {
            // Events at the watermark itself still wait.
            return Some(if now == END { END } else { now.saturating_sub(1) });
        };
        let current = self.table.get(&key);
        match value {
            Side::Left(value) => {
                let found = current.map(|version| version.1.clone());
                out.push(Record::new(key, time, (value, found)));
            }
            Side::Right(_) if current.is_some_and(|version| version.0 > time) => {}
            Side::Right(value) => self.table.insert(key, (time, value)),
        }
        None
    }
}

impl<K: Data + Ord, L: Data, R: Data> Stateful for AsOfJoin<K, L, R> {
    fn parts(&mut self, visit: &mut dyn FnMut(&mut dyn Part)) {
        let key = type_of::<K>();
        let left = type_of::<L>();
        let right = type_of::<R>();
        visit(&mut Setting(format_args!("{left} with {right} as of its time by {key}")));
        visit(&mut self.watermark);
        visit(&mut self.arrivals);
        visit(&mut self.waiting);
        visit(&mut self.table);
    }
}
