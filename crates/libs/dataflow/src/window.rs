//! Tumbling, hopping and cumulating windows.
//!
//! Time is cut into panes that no window boundary crosses. An event updates one pane, however many
//! windows contain it, and a window merges its panes when it closes (Li et al., "No Pane, No Gain",
//! SIGMOD Record 2005). Hopping windows of many panes also keep a tree of blocks of panes, so that an event
//! and a closing window both take logarithmic work.

use core::{ops::Range, time::Duration};

use crate::aggregate::Aggregate;
use crate::data::Data;
use crate::map::State;
use crate::operator::{Change, Late, Operator, Record, Time, clamp, millis};
use crate::state::{Part, Setting, Stateful, type_of};
use crate::weigh::Weigh;

/// The panes in a block, and the blocks in a larger one.
const FAN_OUT: i64 = 8;

/// An interval of event time. It closes when the watermark reaches its last millisecond, `end - 1`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Window {
    /// The first millisecond.
    pub start: Time,
    /// The first millisecond after the window.
    pub end: Time,
}

/// Whether an interval with this end is closed at the watermark.
pub(crate) const fn closed(end: Time, watermark: Time) -> bool {
    end - 1 <= watermark
}

/// The result of one key in one window.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Windowed<K, T> {
    /// The window.
    pub window: Window,
    /// The key.
    pub key: K,
    /// The result of the aggregate function.
    pub value: T,
}

impl<K: Weigh, T: Weigh> Weigh for Windowed<K, T> {
    fn heap_bytes(&self) -> usize {
        self.key.heap_bytes() + self.value.heap_bytes()
    }
}

/// Windows with fixed boundaries, aligned to time 0. Durations are rounded down to milliseconds,
/// and limited to 2⁵⁹ of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Windows {
    /// The distance between the ends of consecutive windows.
    step: i64,
    size: i64,
    pane: i64,
    offset: i64,
    cumulating: bool,
}

impl Windows {
    /// Windows that follow each other without overlap. Panics if `size` is below 1 ms.
    pub fn tumbling(size: Duration) -> Self {
        Self::hopping(size, size)
    }

    /// Windows of `size` that start every `slide`. Panics if one of them is below 1 ms.
    pub fn hopping(slide: Duration, size: Duration) -> Self {
        let step = millis(slide);
        let size = millis(size);
        assert!(step > 0 && size > 0, "the size and step of a window must be at least 1 ms");
        // A pane is the greatest common divisor of size and step (Euclid's algorithm).
        let mut pane = size;
        let mut rest = step;
        while rest > 0 {
            (pane, rest) = (rest, pane % rest);
        }
        Self { step, size, pane, offset: 0, cumulating: false }
    }

    /// Windows with a common start that grow by `step` up to `size`, and then start again. Panics
    /// unless `size` is a multiple of `step`, and both are at least 1 ms.
    pub fn cumulating(step: Duration, size: Duration) -> Self {
        let windows = Self::hopping(step, size);
        assert!(windows.pane == windows.step, "the size must be a multiple of the step");
        Self { cumulating: true, ..windows }
    }

    /// Aligns the windows to this time instead of 0, such as midnight in another time zone.
    #[must_use]
    pub fn aligned_to(self, time: Time) -> Self {
        Self { offset: clamp(time), ..self }
    }

    /// The windows that contain a time, in order.
    pub fn containing(self, time: Time) -> impl Iterator<Item = Window> {
        let (first, last) = self.ends(clamp(time));
        self.between(first, last)
    }

    fn between(self, first: Time, last: Time) -> impl Iterator<Item = Window> {
        core::iter::successors(Some(first), move |end| Some(end + self.step))
            .take_while(move |&end| end <= last)
            .map(move |end| self.ending(end))
    }

    /// The lengths of blocks, in ascending order; each fits into a window twice.
    fn blocks(self) -> impl Iterator<Item = i64> {
        core::iter::successors(Some(self.pane * FAN_OUT), |length| length.checked_mul(FAN_OUT))
            .take_while(move |&length| {
                !self.cumulating && self.step < self.size && length <= self.size / 2
            })
    }

    const fn floor(self, time: Time, unit: i64) -> Time {
        time - (time - self.offset).rem_euclid(unit)
    }

    /// The first end of a window after this time.
    const fn end_after(self, time: Time) -> Time {
        self.floor(time - self.size, self.step) + self.step + self.size
    }

    /// The ends of the first and the last window of a time. The first is larger if there is none.
    const fn ends(self, time: Time) -> (Time, Time) {
        let period = if self.cumulating { self.size } else { self.step };
        (self.end_after(time), self.floor(time, period) + self.size)
    }

    const fn ending(self, end: Time) -> Window {
        let start = if self.cumulating { self.floor(end - 1, self.size) } else { end - self.size };
        Window { start, end }
    }
}

/// Aggregates the values of each key in each window, and emits the result when the window closes.
/// A window without values has no result. Results are ordered by the window's end, then by key.
///
/// An event is late if all its windows are closed, including the allowed lateness. If only some are,
/// it counts in the others.
#[derive(Debug)]
pub struct WindowAggregate<K, V, A: Aggregate<V>> {
    windows: Windows,
    lateness: i64,
    function: A,
    watermark: Time,
    /// By key and start.
    panes: State<(K, Time), A::Accumulator>,
    /// By key, length and start.
    blocks: State<(K, i64, Time), A::Accumulator>,
    /// The first open window of each pane, by its end. A closing window registers its successor.
    open: State<(Time, K), ()>,
    /// The closed windows that still accept events, by their end.
    lingering: State<(Time, K), ()>,
}

fn span<K: Clone>(key: &K, start: Time, end: Time) -> Range<(K, Time)> {
    (key.clone(), start)..(key.clone(), end)
}

impl<K: Data + Ord, V, A: Aggregate<V>> WindowAggregate<K, V, A> {
    /// An operator that allows no lateness, and therefore only inserts.
    pub fn new(windows: Windows, function: A) -> Self {
        Self {
            windows,
            lateness: 0,
            function,
            watermark: Time::MIN,
            panes: State::default(),
            blocks: State::default(),
            open: State::default(),
            lingering: State::default(),
        }
    }

    /// Keeps closed windows for so much more event time. An event for one of them updates its result
    /// at once, behind the watermark. The default is zero; `Duration::MAX` keeps them until the end.
    #[must_use]
    pub fn allowed_lateness(self, lateness: Duration) -> Self {
        Self { lateness: millis(lateness), ..self }
    }

    /// The aggregate function.
    pub const fn function(&mut self) -> &mut A {
        &mut self.function
    }

    fn result(&mut self, key: &K, window: Window) -> Option<Windowed<K, A::Out>> {
        // Each length covers the two edges that the next larger one cannot.
        let mut spans = Vec::new();
        let mut length = self.windows.pane;
        let Window { mut start, mut end } = window;
        for larger in self.windows.blocks() {
            let inner =
                (self.windows.floor(start + larger - 1, larger), self.windows.floor(end, larger));
            spans.extend([(length, start, inner.0), (length, inner.1, end)]);
            (length, (start, end)) = (larger, inner);
        }
        let spans = spans.into_iter().chain([(length, start, end)]);
        let pieces = spans.flat_map(|(length, start, end)| {
            let small = length == self.windows.pane;
            let panes = small.then(|| self.panes.range(span(key, start, end)).map(|entry| entry.1));
            let range = || (key.clone(), length, start)..(key.clone(), length, end);
            let blocks = (!small).then(|| self.blocks.range(range()).map(|entry| entry.1));
            panes.into_iter().flatten().chain(blocks.into_iter().flatten())
        });
        let mut panes = pieces.peekable();
        let first = panes.next()?;
        let value = if panes.peek().is_none() {
            self.function.result(&first)
        } else {
            let mut all = self.function.copy(&first);
            panes.for_each(|pane| self.function.merge(&mut all, &pane));
            let value = self.function.result(&all);
            self.function.discard(all);
            value
        };
        Some(Windowed { window, key: key.clone(), value })
    }

    /// Deletes the panes whose last window this is. Panes that all later windows share become one.
    fn release(&mut self, key: &K, window: Window) {
        let next = self.windows.ending(window.end + self.windows.step);
        if next.start > window.start {
            self.panes
                .remove_in(span(key, window.start, next.start), |pane| self.function.discard(pane));
            for length in self.windows.blocks() {
                let cut = (key.clone(), length, Time::MIN)..(key.clone(), length, next.start);
                self.blocks.remove_in(cut, |block| self.function.discard(block));
            }
        } else {
            self.fold(key, window);
        }
    }

    /// Merges the panes of a window into its first one.
    fn fold(&mut self, key: &K, window: Window) {
        let panes = span(key, window.start, window.end);
        let Some((place, mut all)) = self.panes.pop_in(panes.clone()) else { return };
        self.panes.remove_in(panes, |pane| {
            self.function.merge(&mut all, &pane);
            self.function.discard(pane);
        });
        self.panes.insert(place, all);
    }

    fn close(&mut self, key: K, end: Time, out: &mut Vec<Change<Windowed<K, A::Out>>>) {
        let window = self.windows.ending(end);
        if self.windows.cumulating && self.lateness == 0 {
            // Then the result needs no copy of what has accumulated.
            self.fold(&key, window);
        }
        out.extend(self.result(&key, window).map(Change::insert));
        if self.lateness == 0 {
            self.release(&key, window);
        } else {
            self.lingering.insert((end, key.clone()), ());
        }
        let next = self.windows.ending(end + self.windows.step);
        if next.start < end && self.panes.range(span(&key, next.start, end)).next().is_some() {
            self.open.insert((next.end, key), ());
        }
    }
}

impl<K: Data + Ord, V, A: Aggregate<V>> Operator for WindowAggregate<K, V, A> {
    type In = Record<K, V>;
    type Out = Change<Windowed<K, A::Out>>;

    fn event(&mut self, event: Self::In, out: &mut Vec<Self::Out>) -> Result<(), Late<Self::In>> {
        let time = clamp(event.time);
        let (mut first, last) = self.windows.ends(time);
        // The event lies in a gap between hopping windows.
        if first > last {
            return Ok(());
        }
        if closed(last + self.lateness, self.watermark) {
            return Err(Late(event));
        }
        let Record { key, value, .. } = event;
        // Closed windows within the allowed lateness need their old results, to retract them below.
        let mut emitted = Vec::new();
        if closed(first, self.watermark) {
            let oldest = first.max(self.windows.end_after(self.watermark + 1 - self.lateness));
            first = self.windows.end_after(self.watermark + 1);
            for window in self.windows.between(oldest, last.min(first - 1)) {
                emitted.push((window, self.result(&key, window)));
            }
        }
        self.panes.update((key.clone(), self.windows.floor(time, self.windows.pane)), |pane| {
            if let Some(pane) = pane {
                self.function.add(pane, &value);
                return None;
            }
            if first <= last {
                self.open.insert((first, key.clone()), ());
            }
            Some(self.function.create(&value))
        });
        for length in self.windows.blocks() {
            self.blocks.update((key.clone(), length, self.windows.floor(time, length)), |block| {
                let Some(block) = block else { return Some(self.function.create(&value)) };
                self.function.add(block, &value);
                None
            });
        }
        for (window, old) in emitted {
            self.lingering.insert((window.end, key.clone()), ());
            out.extend(Change::between(old, self.result(&key, window)));
        }
        Ok(())
    }

    fn awaits_watermark(&self) -> bool {
        !self.open.is_empty()
    }

    fn watermark(&mut self, time: Time, out: &mut Vec<Self::Out>) -> Option<Time> {
        self.watermark = self.watermark.max(time);
        // A key's windows close in order, so the one that expires has no open predecessor.
        if let Some(((end, key), ())) =
            self.lingering.pop_if(|(end, _)| closed(end + self.lateness, time))
        {
            self.release(&key, self.windows.ending(end));
        } else if let Some(((end, key), ())) = self.open.pop_if(|(end, _)| closed(*end, time)) {
            self.close(key, end, out);
        } else {
            return Some(self.watermark);
        }
        None
    }
}

impl<K: Data + Ord, V, A: Aggregate<V>> Stateful for WindowAggregate<K, V, A> {
    fn parts(&mut self, visit: &mut dyn FnMut(&mut dyn Part)) {
        let Windows { step, size, offset, cumulating, .. } = self.windows;
        visit(&mut Setting(format_args!(
            "{}windows of {size} ms every {step} ms from {offset} by {}, lateness {} ms",
            if cumulating { "cumulating " } else { "" },
            type_of::<K>(),
            self.lateness,
        )));
        visit(&mut self.watermark);
        visit(&mut self.panes);
        visit(&mut self.blocks);
        visit(&mut self.open);
        visit(&mut self.lingering);
        self.function.parts(visit);
    }
}
