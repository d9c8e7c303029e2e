//! Tracks the calls in flight and the queue, and decides which call is next.
//!
//! Enforces a [`Limit`] but never waits: the caller stores the waiting calls, calls
//! [`next`](Limiter::next) whenever a slot may be free, and removes calls that have waited too
//! long.

use std::collections::BTreeMap;

use crate::concurrency_limit::{Ended, Limit, Sample, ValidConfig};
use quorate_types::{Instant, Rng};

/// Enforces a concurrency limit. `W` is the caller's data for a waiting call.
///
/// ```
/// use quorate_resilience::{
///     concurrency_limit::{Admission, Config, Ended, Limiter, Next},
///     Duration,
///     Instant,
///     Rng,
/// };
///
/// let now = Instant::ZERO;
/// let mut limiter = Limiter::new(Config::fixed(1).validate()?, Rng::new(7));
/// let Admission::Admitted(first) = limiter.arrive(1, now, || "first") else { panic!() };
/// assert!(matches!(limiter.arrive(1, now, || "second"), Admission::Queued { .. }));
/// assert!(matches!(limiter.arrive(0, now, || "important"), Admission::Queued { .. }));
/// assert!(limiter.next(now).is_none(), "there is no free permit");
///
/// limiter.finish(first, Ended::Answered(Duration::from_millis(2)), now);
/// let Some(Next::Admitted { waiter, .. }) = limiter.next(now) else { panic!() };
/// assert_eq!(waiter, "important");
/// # Ok::<(), quorate_resilience::ConfigError>(())
/// ```
#[derive(Debug)]
pub struct Limiter<W> {
    limit: Limit,
    in_flight: usize,
    /// In order: the most important class first, and within a class the oldest call.
    queue: BTreeMap<Ticket, Waiting<W>>,
    sequence: u64,
    stats: Stats,
}

/// The position of a waiting call in the queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticket {
    class: u8,
    sequence: u64,
}

#[derive(Debug)]
struct Waiting<W> {
    since: Instant,
    until: Instant,
    waiter: W,
}

/// A call in flight. Return it with [`Limiter::finish`]; otherwise its slot is lost.
#[derive(Debug)]
#[must_use = "a permit that is not given back is a place lost"]
pub struct Permit {
    /// The number of calls in flight when it was created, including this one.
    in_flight: usize,
}

impl Permit {
    /// The number of calls in flight when it was created, including this one.
    #[must_use]
    pub const fn in_flight(&self) -> usize {
        self.in_flight
    }
}

/// The result of an arrival.
#[derive(Debug)]
pub enum Admission<W> {
    /// The call can begin.
    Admitted(Permit),
    /// The call must wait; [`Limiter::next`] will return its waiter.
    Queued {
        /// For removing it from the queue.
        ticket: Ticket,
        /// When it must be removed and rejected.
        until: Instant,
        /// The call that it displaced from the full queue: the newest of the least important
        /// class. It must be rejected.
        displaced: Option<W>,
    },
    /// The queue is full of calls that are at least as important.
    Refused,
}

/// A call that leaves the queue.
#[derive(Debug)]
pub enum Next<W> {
    /// It can begin.
    Admitted {
        /// The data passed to [`Limiter::arrive`].
        waiter: W,
        /// Its slot.
        permit: Permit,
        /// Its class.
        class: u8,
        /// When it was queued.
        since: Instant,
    },
    /// It waited too long and was not removed before. It must be rejected.
    Expired(W),
}

/// The statistics and the state of a limiter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// The current limit.
    pub limit: usize,
    /// The number of calls in flight.
    pub in_flight: usize,
    /// The number of queued calls.
    pub queued: usize,
    /// Admitted calls.
    pub admitted: u64,
    /// Calls that were rejected because the queue was full.
    pub refused: u64,
    /// Calls that were displaced from the queue by more important ones.
    pub displaced: u64,
    /// Calls that waited too long.
    pub expired: u64,
    /// The number of changes of the limit.
    pub limit_changes: u64,
    /// Panics of a layer's delay observer.
    pub panics: u64,
}

impl<W> Limiter<W> {
    /// Starts without calls. Vegas uses `rng`.
    #[must_use]
    pub fn new(config: ValidConfig, rng: Rng) -> Self {
        Self {
            limit: Limit::new(config, rng),
            in_flight: 0,
            queue: BTreeMap::new(),
            sequence: 0,
            stats: Stats::default(),
        }
    }

    /// Handles a new call of a class; 0 is the most important. `waiter` is only called if the call
    /// must wait.
    pub fn arrive(&mut self, class: u8, now: Instant, waiter: impl FnOnce() -> W) -> Admission<W> {
        // A waiting call that is at least as important goes first.
        let ahead = self.queue.first_key_value().is_some_and(|(first, _)| first.class <= class);
        if !ahead && self.in_flight < self.limit.allowance(class) {
            return Admission::Admitted(self.admit());
        }
        let config = &self.limit.config().0;
        let mut displaced = None;
        if self.queue.len() >= config.queue_max || config.queue_wait_max.is_zero() {
            let last = self.queue.last_entry().filter(|last| last.key().class > class);
            let Some(last) = last else {
                self.stats.refused += 1;
                return Admission::Refused;
            };
            displaced = Some(last.remove().waiter);
            self.stats.displaced += 1;
        }
        let until = now.after(config.queue_wait_max);
        let ticket = Ticket { class, sequence: self.sequence };
        self.sequence += 1;
        self.queue.insert(ticket, Waiting { since: now, until, waiter: waiter() });
        Admission::Queued { ticket, until, displaced }
    }

    /// As [`arrive`](Self::arrive), but without waiting: `None` if there is no free slot, or if a
    /// call that is at least as important waits.
    pub fn try_arrive(&mut self, class: u8) -> Option<Permit> {
        let ahead = self.queue.first_key_value().is_some_and(|(first, _)| first.class <= class);
        if ahead || self.in_flight >= self.limit.allowance(class) {
            self.stats.refused += 1;
            return None;
        }
        Some(self.admit())
    }

    /// Whether the calls in flight fit into the part of the limit for this class. For a call whose
    /// class is only determined while it is in flight.
    #[must_use]
    pub fn fits(&self, class: u8) -> bool {
        self.in_flight <= self.limit.allowance(class)
    }

    /// The next call that leaves the queue. Call it repeatedly until `None` after each call that
    /// ended or left the queue.
    pub fn next(&mut self, now: Instant) -> Option<Next<W>> {
        let first = self.queue.first_entry()?;
        if first.get().until <= now {
            self.stats.expired += 1;
            return Some(Next::Expired(first.remove().waiter));
        }
        // Later classes cannot use more of the limit.
        let class = first.key().class;
        if self.in_flight >= self.limit.allowance(class) {
            return None;
        }
        let Waiting { since, waiter, .. } = first.remove();
        Some(Next::Admitted { waiter, permit: self.admit(), class, since })
    }

    /// Removes a waiting call: it is `expired`, or was cancelled. `None` if it had already left
    /// the queue.
    pub fn leave(&mut self, ticket: Ticket, expired: bool) -> Option<W> {
        let waiting = self.queue.remove(&ticket)?;
        if expired {
            self.stats.expired += 1;
        }
        Some(waiting.waiter)
    }

    /// Records the end of a call. Returns the new limit if it has changed.
    pub fn finish(&mut self, permit: Permit, ended: Ended, now: Instant) -> Option<usize> {
        self.in_flight = self.in_flight.checked_sub(1).expect("a permit is one in flight");
        let changed = self.limit.record(Sample { in_flight: permit.in_flight, ended }, now);
        if changed.is_some() {
            self.stats.limit_changes += 1;
        }
        changed
    }

    /// Whether there are no calls in flight or in the queue.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.in_flight == 0 && self.queue.is_empty()
    }

    /// The current state and statistics.
    #[must_use]
    pub fn stats(&self) -> Stats {
        Stats {
            limit: self.limit.limit(),
            in_flight: self.in_flight,
            queued: self.queue.len(),
            ..self.stats
        }
    }

    fn admit(&mut self) -> Permit {
        self.in_flight += 1;
        self.stats.admitted += 1;
        Permit { in_flight: self.in_flight }
    }
}
