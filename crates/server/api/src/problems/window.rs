//! How much a number has changed in the last seconds or hours, in bounded memory.

use std::collections::VecDeque;

use quorate_types::{Duration, Instant};

/// About how many samples a window keeps.
const SAMPLES_MAX: u32 = 64;

#[derive(Clone, Copy, Debug)]
struct Sample {
    time: Instant,
    value: u64,
}

/// The values of a number during a span of time. It covers up to one sample more.
#[derive(Debug)]
pub(super) struct Window {
    span: Duration,
    samples: VecDeque<Sample>,
}

/// The first and the last value of a window.
#[derive(Clone, Copy, Debug)]
pub(super) struct Change {
    first: u64,
    last: u64,
    /// The time between them. It is shorter than the window's span only at first.
    pub(super) duration: Duration,
}

impl Change {
    pub(super) const fn increase(self) -> u64 {
        self.last.saturating_sub(self.first)
    }

    pub(super) const fn decrease(self) -> u64 {
        self.first.saturating_sub(self.last)
    }
}

impl Window {
    pub(super) const fn new(span: Duration) -> Self {
        Self { span, samples: VecDeque::new() }
    }

    /// Records the current value, and returns the change within the window.
    pub(super) fn record(&mut self, now: Instant, value: u64) -> Change {
        let spacing = self.span / SAMPLES_MAX;
        if self.samples.back().is_none_or(|last| now.since(last.time) >= spacing) {
            self.samples.push_back(Sample { time: now, value });
        }
        while self.samples.get(1).is_some_and(|second| now.since(second.time) >= self.span) {
            self.samples.pop_front();
        }
        let first = self.samples[0];
        Change { first: first.value, last: value, duration: now.since(first.time) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_window_forgets_old_values_and_keeps_few_samples() {
        let mut window = Window::new(Duration::from_secs(640));
        for second in 0..10_000 {
            let change = window.record(Instant::ZERO.after(Duration::from_secs(second)), second);
            assert!((second.min(640)..650).contains(&change.increase()), "{second}: {change:?}");
            assert!(window.samples.len() <= SAMPLES_MAX as usize + 2);
        }
    }
}
