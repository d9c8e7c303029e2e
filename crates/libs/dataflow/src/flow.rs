//! Runs operators over a `Stream`.
//!
//! The adapters pull: each reads its input only when its own results are taken. So a slow sink slows
//! the source, and nothing is buffered but the results of one step.

use core::{
    fmt,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};
use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use futures_core::Stream;

use crate::channel::Sender;
use crate::operator::{END, Element, Late, Operator, Side, Time};
use crate::watermark::Watermarks;

/// After so many steps without a result, an adapter lets other tasks run. It is tokio's own budget.
const STEPS_PER_POLL: usize = 128;

fn yield_now<T>(context: &Context<'_>) -> Poll<T> {
    context.waker().wake_by_ref();
    Poll::Pending
}

/// Stream processing for every `Stream`.
pub trait Flow: Stream + Sized {
    /// Adds watermarks: the largest `time` so far minus `delay` and 1 ms, after each event that raises
    /// it, and [`END`] when the stream ends. They depend on the events alone, so a replay gives the same
    /// results. See [`Watermarks::idle_timeout`] for a source that may be quiet.
    ///
    /// An event that is at most `delay` older than all before it is never late; with zero, that holds
    /// for events in order, also with equal times. With `Duration::MAX`, only the end closes windows.
    fn watermarks<F: FnMut(&Self::Item) -> Time>(
        self,
        delay: Duration,
        time: F,
    ) -> Watermarks<Self, F> {
        Watermarks::new(self, delay, time)
    }

    /// Passes the events and watermarks through an operator. Late events are counted, and dropped
    /// unless [`Piped::late_to`] is used.
    fn pipe<O: Operator>(self, operator: O) -> Piped<Self, O>
    where
        Self: Stream<Item = Element<O::In>>,
    {
        Piped {
            input: Box::pin(self),
            operator,
            results: Vec::new(),
            advancing: None,
            watermark: None,
            late: None,
            late_output: None,
            late_count: LateCount::default(),
        }
    }

    /// Merges two streams for a join. It always reads the one with the smaller watermark, so the order
    /// does not depend on timing, and neither stream runs ahead. A quiet stream stops the other,
    /// unless it has an [idle timeout](Watermarks::idle_timeout).
    fn align<S: Stream>(self, right: S) -> Aligned<Self, S> {
        Aligned { left: Box::pin(self), right: Box::pin(right), watermarks: [Time::MIN; 2] }
    }

    /// Removes the watermarks.
    fn events(self) -> Events<Self> {
        Events(Box::pin(self))
    }
}

impl<S: Stream> Flow for S {}

/// The number of late events of an operator; any task can read it.
#[derive(Clone, Debug, Default)]
pub struct LateCount(Arc<AtomicU64>);

impl LateCount {
    /// The number so far.
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// The stream of [`Flow::pipe`].
#[must_use = "streams do nothing unless polled"]
pub struct Piped<S, O: Operator> {
    input: Pin<Box<S>>,
    operator: O,
    /// The results of the last step, in reverse.
    results: Vec<O::Out>,
    /// The watermark whose work is not finished.
    advancing: Option<Time>,
    /// The watermark that follows the results.
    watermark: Option<Time>,
    late: Option<O::In>,
    late_output: Option<Sender<O::In>>,
    late_count: LateCount,
}

impl<S, O: Operator> Piped<S, O> {
    /// Sends late events to a channel. The stream waits while that is full, so read both concurrently.
    /// If the receiver is dropped, late events are only counted.
    pub fn late_to(self, output: Sender<O::In>) -> Self {
        Self { late_output: Some(output), ..self }
    }

    /// The counter of late events.
    pub fn late_count(&self) -> LateCount {
        self.late_count.clone()
    }

    /// The operator. Directly after this stream has returned a watermark, all results of the events
    /// that it has read were returned: that is the moment for a checkpoint.
    pub const fn operator(&mut self) -> &mut O {
        &mut self.operator
    }
}

impl<S, O: Operator> fmt::Debug for Piped<S, O> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Piped").field("late", &self.late_count.get()).finish_non_exhaustive()
    }
}

impl<S, O: Operator> Unpin for Piped<S, O> {}

impl<S: Stream<Item = Element<O::In>>, O: Operator> Stream for Piped<S, O> {
    type Item = Element<O::Out>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        for _ in 0..STEPS_PER_POLL {
            if let Some(result) = this.results.pop() {
                return Poll::Ready(Some(Element::Event(result)));
            }
            if let Some(time) = this.watermark.take() {
                this.advancing = None;
                return Poll::Ready(Some(Element::Watermark(time)));
            }
            if let Some(output) = &mut this.late_output
                && ready!(output.poll_send(&mut this.late, context)).is_err()
            {
                this.late_output = None;
            }
            this.late = None;
            if let Some(time) = this.advancing {
                this.watermark = this.operator.watermark(time, &mut this.results);
            } else {
                match ready!(this.input.as_mut().poll_next(context)) {
                    Some(Element::Event(event)) => {
                        if let Err(Late(event)) = this.operator.event(event, &mut this.results) {
                            this.late_count.0.fetch_add(1, Ordering::Relaxed);
                            this.late = Some(event);
                        }
                    }
                    Some(Element::Watermark(time)) => this.advancing = Some(time),
                    None => {
                        this.late_output = None;
                        return Poll::Ready(None);
                    }
                }
            }
            this.results.reverse();
        }
        yield_now(context)
    }
}

/// The stream of [`Flow::align`].
#[derive(Debug)]
#[must_use = "streams do nothing unless polled"]
pub struct Aligned<L, R> {
    left: Pin<Box<L>>,
    right: Pin<Box<R>>,
    watermarks: [Time; 2],
}

impl<A, B, L, R> Stream for Aligned<L, R>
where
    L: Stream<Item = Element<A>>,
    R: Stream<Item = Element<B>>,
{
    type Item = Element<Side<A, B>>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        fn split<T>(next: Option<Element<T>>, watermark: &mut Time) -> Option<T> {
            match next {
                Some(Element::Event(event)) => return Some(event),
                Some(Element::Watermark(time)) => *watermark = time.clamp(*watermark, END - 1),
                None => *watermark = END,
            }
            None
        }
        let this = self.get_mut();
        let [left, right] = &mut this.watermarks;
        let event = if left < right {
            split(ready!(this.left.as_mut().poll_next(context)), left).map(Side::Left)
        } else if *right < END {
            split(ready!(this.right.as_mut().poll_next(context)), right).map(Side::Right)
        } else {
            return Poll::Ready(None);
        };
        Poll::Ready(Some(event.map_or(Element::Watermark(*left.min(right)), Element::Event)))
    }
}

/// The stream of [`Flow::events`].
#[derive(Debug)]
#[must_use = "streams do nothing unless polled"]
pub struct Events<S>(Pin<Box<S>>);

impl<T, S: Stream<Item = Element<T>>> Stream for Events<S> {
    type Item = T;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<T>> {
        for _ in 0..STEPS_PER_POLL {
            match ready!(self.0.as_mut().poll_next(context)) {
                Some(Element::Event(event)) => return Poll::Ready(Some(event)),
                Some(Element::Watermark(_)) => {}
                None => return Poll::Ready(None),
            }
        }
        yield_now(context)
    }
}
