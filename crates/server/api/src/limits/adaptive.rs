//! A limit on concurrent calls that follows their latency: additive increase, multiplicative
//! decrease, after `AIMDLimit` and `WindowedLimit` in Netflix's `concurrency-limits`.
//!
//! It has no queue. Each request class can use only a part of it.

use std::sync::{Arc, Mutex};

use crate::operation::Class;
use quorate_resilience::LogOnce;
use quorate_runtime::Clock;
use quorate_types::{Duration, Instant, lock};

/// The limit decreases if the mean latency of reads and writes is above this. The value fits
/// session TTLs of a few seconds and deadlines of a second; a write takes a few milliseconds in a
/// healthy cluster, and less than this between continents.
pub(super) const LATENCY_MAX: Duration = Duration::from_millis(250);

/// The limit is multiplied by this after a window in which the mean latency was above
/// [`LATENCY_MAX`] and at least [`LIMIT_MIN`] calls were in flight (not half of the limit, because
/// calls with short deadlines end early and never fill it). The limit starts at the fixed limit, so
/// that a burst is admitted as long as it is served quickly, and reaches its minimum within two
/// seconds.
const DECREASE_FACTOR: f64 = 0.8;

/// The limit grows by this share after a window in which half of it was used without problems: from
/// the minimum to the maximum in about six seconds.
const GROWTH: f64 = 0.05;

/// The minimum of the limit. Concurrent writes share an fsync and a replication round, so a low
/// limit means low throughput; a pause of all calls, such as an election, must not cause that.
pub(super) const LIMIT_MIN: usize = 256;

/// A window lasts this long, or until it has [`WINDOW_CALLS_MIN`] calls.
const WINDOW: Duration = Duration::from_millis(100);
const WINDOW_CALLS_MIN: u32 = 10;

/// The percentage of the limit that a class can use: keys leave a part to locks, and lists leave
/// half to keys. The shares are not lower because the limit only grows if half of it is used.
const fn share_percent(class: Class) -> usize {
    match class {
        Class::Sessions | Class::Locks => 100,
        Class::Keys => 90,
        Class::Lists => 50,
    }
}

#[derive(Debug)]
pub(super) struct AdaptiveLimit {
    clock: Clock,
    state: Mutex<State>,
    refusals: LogOnce,
}

#[derive(Debug)]
struct State {
    /// With its fraction, so that small steps add up.
    limit: f64,
    max: usize,
    in_flight: usize,
    window: Window,
}

/// The calls that are evaluated together.
#[derive(Debug, Default)]
struct Window {
    since: Option<Instant>,
    calls: u32,
    latency_sum: Duration,
    in_flight_max: usize,
}

impl AdaptiveLimit {
    /// Starts at `max`.
    pub(super) fn new(max: usize) -> Self {
        let state = State { limit: max as f64, max, in_flight: 0, window: Window::default() };
        Self { clock: Clock::start(), state: Mutex::new(state), refusals: LogOnce::default() }
    }

    /// Admits a call if its class has not used up its part.
    pub(super) fn try_acquire(self: &Arc<Self>, class: Class) -> Option<Permit> {
        let now = self.clock.now();
        let mut state = lock(&self.state);
        if state.in_flight >= state.allowance(class) {
            let limit = state.limit as usize;
            drop(state);
            if self.refusals.started(now) {
                tracing::warn!(limit, "concurrency limit rejects calls");
            }
            return None;
        }
        state.in_flight += 1;
        let in_flight = state.in_flight;
        drop(state);
        if self.refusals.ended(now) {
            tracing::info!("concurrency limit no longer rejects calls");
        }
        Some(Permit { limit: Arc::clone(self), since: now, in_flight, is_released: false })
    }

    /// Whether the calls in flight fit into the part of a class. For a call whose class is only
    /// determined while it is in flight.
    pub(super) fn fits(&self, class: Class) -> bool {
        let state = lock(&self.state);
        state.in_flight <= state.allowance(class)
    }

    pub(super) fn limit(&self) -> usize {
        lock(&self.state).limit as usize
    }

    pub(super) fn in_flight(&self) -> usize {
        lock(&self.state).in_flight
    }
}

impl State {
    fn allowance(&self, class: Class) -> usize {
        (self.limit as usize).saturating_mul(share_percent(class)).div_ceil(100)
    }

    /// Records a call that began with `in_flight` calls, and evaluates a complete window.
    fn record(&mut self, latency: Duration, in_flight: usize, now: Instant) {
        let window = &mut self.window;
        let since = *window.since.get_or_insert(now);
        window.calls += 1;
        window.latency_sum += latency;
        window.in_flight_max = window.in_flight_max.max(in_flight);
        if window.calls < WINDOW_CALLS_MIN || now.since(since) < WINDOW {
            return;
        }
        let Window { calls, latency_sum, in_flight_max, .. } = std::mem::take(window);
        let is_late = latency_sum / calls > LATENCY_MAX;
        if is_late && in_flight_max >= LIMIT_MIN {
            self.limit = (self.limit * DECREASE_FACTOR).floor();
        } else if !is_late && in_flight_max * 2 >= self.limit as usize {
            self.limit += (self.limit * GROWTH).max(1.0);
        }
        self.limit = self.limit.clamp(LIMIT_MIN.min(self.max) as f64, self.max as f64);
    }
}

/// A call in flight. If it is dropped after [`LATENCY_MAX`], it counts as that slow.
#[derive(Debug)]
pub(super) struct Permit {
    limit: Arc<AdaptiveLimit>,
    since: Instant,
    in_flight: usize,
    is_released: bool,
}

impl Permit {
    /// The number of calls in flight when it was admitted, including this one.
    pub(super) const fn in_flight(&self) -> usize {
        self.in_flight
    }

    pub(super) fn age(&self) -> Duration {
        self.limit.clock.now().since(self.since)
    }

    /// Ends the call. Without a latency, it says nothing about the load.
    pub(super) fn end(mut self, latency: Option<Duration>) {
        self.release(latency);
    }

    fn release(&mut self, latency: Option<Duration>) {
        self.is_released = true;
        let now = self.limit.clock.now();
        let mut state = lock(&self.limit.state);
        state.in_flight -= 1;
        if let Some(latency) = latency {
            state.record(latency, self.in_flight, now);
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        if !self.is_released {
            let age = self.age();
            self.release((age >= LATENCY_MAX).then_some(age));
        }
    }
}
