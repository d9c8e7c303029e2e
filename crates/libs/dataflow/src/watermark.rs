//! Derives watermarks from the times of events, and from a clock while the source is quiet.
//!
//! A watermark promises that no later event has this time or an earlier one. Further events may
//! share the largest time so far, so it stays one millisecond behind that, as in Apache Flink.

use core::{
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use futures_core::Stream;

use crate::operator::{END, Element, TIME_MAX, Time, millis};

/// After so many queued ticks, the stream lets other tasks run.
const TICKS_PER_POLL: usize = 128;

/// The stream of [`Flow::watermarks`](crate::Flow::watermarks).
#[derive(Debug)]
#[must_use = "streams do nothing unless polled"]
pub struct Watermarks<S, F> {
    input: Pin<Box<S>>,
    time: F,
    delay: i64,
    current: Time,
    emitted: Time,
}

impl<S, F> Watermarks<S, F> {
    pub(crate) fn new(input: S, delay: Duration, time: F) -> Self {
        let input = Box::pin(input);
        Self { input, time, delay: millis(delay), current: Time::MIN, emitted: Time::MIN }
    }

    /// Lets a clock close the windows of a quiet source. Once the source has had no event for
    /// `timeout`, event time follows the clock at a distance of `timeout`, until the next event.
    /// Events from before the resulting watermark are late, so a replay can give other results.
    ///
    /// `now` returns the present event time, usually the milliseconds since 1970, or `None` while
    /// the source is known to be behind. It is read at each item of `ticks`, such as an interval.
    /// A reading takes effect at the next tick, so that after a pause of the process the source
    /// has time to deliver. A source that waits for a slow sink is not quiet.
    ///
    /// With a `timeout` of zero, every pause of the source that spans a tick counts. With
    /// `Duration::MAX`, or after the end of `ticks`, none does.
    pub fn idle_timeout<T: Stream, N: FnMut() -> Option<Time>>(
        self,
        timeout: Duration,
        ticks: T,
        now: N,
    ) -> IdleTimeout<S, F, T, N> {
        let ticks = Some(Box::pin(ticks));
        IdleTimeout { watermarks: self, timeout: millis(timeout), ticks, now, quiet: None }
    }

    fn raise(&mut self, time: Time) {
        // Windows clamp larger times, which must not fall behind the watermark for that reason.
        self.current = self.current.max(time.min(TIME_MAX).saturating_sub(self.delay + 1));
    }
}

impl<S, F> Unpin for Watermarks<S, F> {}

impl<S: Stream, F: FnMut(&S::Item) -> Time> Stream for Watermarks<S, F> {
    type Item = Element<S::Item>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        if this.emitted == END {
            return Poll::Ready(None);
        }
        if this.emitted == this.current {
            if let Some(event) = ready!(this.input.as_mut().poll_next(context)) {
                let time = (this.time)(&event);
                this.raise(time);
                return Poll::Ready(Some(Element::Event(event)));
            }
            this.current = END;
        }
        this.emitted = this.current;
        Poll::Ready(Some(Element::Watermark(this.current)))
    }
}

/// The stream of [`Watermarks::idle_timeout`].
#[derive(Debug)]
#[must_use = "streams do nothing unless polled"]
pub struct IdleTimeout<S, F, T, N> {
    watermarks: Watermarks<S, F>,
    timeout: i64,
    ticks: Option<Pin<Box<T>>>,
    now: N,
    quiet: Option<Quiet>,
}

/// The first and the last reading of the clock since the last event.
#[derive(Clone, Copy, Debug)]
struct Quiet {
    since: Time,
    until: Time,
}

impl<S, F, T: Stream, N> IdleTimeout<S, F, T, N> {
    /// Whether a tick has arrived. Ticks that have queued up count as one.
    fn poll_ticks(&mut self, context: &mut Context<'_>) -> bool {
        for step in 0..TICKS_PER_POLL {
            match self.ticks.as_mut().map(|ticks| ticks.as_mut().poll_next(context)) {
                Some(Poll::Ready(Some(_))) => continue,
                Some(Poll::Ready(None)) => self.ticks = None,
                Some(Poll::Pending) | None => {}
            }
            return step > 0;
        }
        context.waker().wake_by_ref();
        true
    }
}

impl<S, F, T, N> Unpin for IdleTimeout<S, F, T, N> {}

impl<S, F, T, N> Stream for IdleTimeout<S, F, T, N>
where
    S: Stream,
    F: FnMut(&S::Item) -> Time,
    T: Stream,
    N: FnMut() -> Option<Time>,
{
    type Item = Element<S::Item>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        if let Poll::Ready(next) = Pin::new(&mut this.watermarks).poll_next(context) {
            this.quiet = None;
            return Poll::Ready(next);
        }
        // The clock is read when the source becomes quiet, and then at each tick.
        if !this.poll_ticks(context) && this.quiet.is_some() {
            return Poll::Pending;
        }
        let before = this.quiet;
        this.quiet = (this.now)()
            .map(|now| Quiet { since: before.map_or(now, |quiet| quiet.since), until: now });
        let watermarks = &mut this.watermarks;
        // The previous reading takes effect now, unless the source has fallen behind since.
        if let (Some(Quiet { since, until }), Some(_)) = (before, this.quiet)
            && until.saturating_sub(since) >= this.timeout
        {
            watermarks.raise(until.saturating_sub(this.timeout));
        }
        if watermarks.emitted == watermarks.current {
            return Poll::Pending;
        }
        Pin::new(watermarks).poll_next(context)
    }
}
