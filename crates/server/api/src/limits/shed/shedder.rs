//! The pressure: what increases and decreases it, and which calls it rejects.
//!
//! The observer of the queue reports delays; each call asks once before it begins.

use core::mem;

use quorate_types::{Duration, Instant};

/// For this many intervals after its last increase, the pressure continues at its previous rate;
/// and for as many it stays constant while no delays are reported.
const REMEMBERED: u32 = 16;

/// The number of steps in which a class is shed.
pub(super) const STEPS: u32 = 10;

/// When calls are shed, and which.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Config {
    /// A queue is not draining if its minimum delay in an interval is above this.
    pub(crate) target: Duration,
    /// How long the delay must stay above the target.
    pub(crate) interval: Duration,
    /// The number of classes of calls, at least 1; class 0 is the most important.
    pub(crate) classes: u8,
    /// The number of the most important classes that are never shed; up to `classes`.
    pub(crate) never_shed: u8,
}

/// Decides which calls are shed.
#[derive(Clone, Debug)]
pub(super) struct Shedder {
    config: Config,
    state: State,
    /// From 0 to [`STEPS`] for each class that can be shed.
    pressure: u32,
    /// The start of the current interval.
    since: Instant,
    /// The least important class observed in it, and the minimum delay of that class.
    least: Option<(u8, Duration)>,
    /// Whether a call was admitted in it.
    came: bool,
    /// The time of the last reported delay.
    reported_at: Instant,
    /// The number of recent steps up: CoDel's count.
    count: u32,
    /// The time of the last increase.
    rose: Instant,
    /// The accumulated fraction of a call to shed, for the class that is shed partially, in steps.
    due: u32,
}

/// The state of a shedder.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum State {
    /// Nothing is shed.
    #[default]
    Calm,
    /// The queue is not draining: more and more calls are shed.
    Rising,
    /// The queue has drained: fewer and fewer calls are shed, unless it fills again.
    Holding,
}

/// A change that should be logged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change {
    /// From now on, calls of this class are shed partially, and those of less important classes
    /// completely.
    Sheds {
        /// The class.
        class: u8,
    },
    /// Shedding has ended.
    Calm,
}

impl Shedder {
    /// Starts without shedding.
    pub(super) const fn new(config: Config, now: Instant) -> Self {
        Self {
            config,
            state: State::Calm,
            pressure: 0,
            since: now,
            least: None,
            came: false,
            reported_at: now,
            count: 0,
            rose: now,
            due: 0,
        }
    }

    /// Records how long a call of a class waited in the queue that it left at `now`, whether it
    /// was shed then or not. Only the least important class that occurred in an interval counts:
    /// in a queue by class, the others go first and say nothing about it.
    pub(super) fn observe(&mut self, class: u8, delay: Duration, now: Instant) -> Option<Change> {
        let before = self.top();
        // If an interval is over, this delay belongs to the new one.
        self.step(now);
        self.reported_at = now;
        self.least = match self.least {
            Some((seen, least)) if seen > class => Some((seen, least)),
            Some((seen, least)) if seen == class => Some((seen, least.min(delay))),
            _ => Some((class, delay)),
        };
        self.change(before)
    }

    /// Whether a call of a class can begin; classes beyond the last one count as the last.
    pub(super) fn admit(&mut self, class: u8, now: Instant) -> bool {
        self.step(now);
        let class = class.min(self.config.classes - 1);
        let shed = self.sheds(class);
        self.came |= !shed;
        !shed
    }

    #[cfg(test)]
    pub(super) const fn state(&self) -> State {
        self.state
    }

    /// The pressure: [`STEPS`] for each class that is shed completely, plus the part of the next
    /// one.
    pub(super) const fn pressure(&self) -> u32 {
        self.pressure
    }

    /// Evaluates the completed intervals.
    fn step(&mut self, now: Instant) {
        let interval = self.config.interval;
        let pause = match self.state {
            // CoDel's law: the pressure increases faster and faster as long as it does not help.
            State::Rising => interval.div_f64(f64::from(self.count.max(1)).sqrt()),
            State::Calm | State::Holding => interval,
        };
        let passed = now.since(self.since);
        if passed < pause {
            return;
        }
        self.since = now;
        match (self.least.take().map(|(_, least)| least), mem::take(&mut self.came)) {
            (Some(least), _) if least > self.config.target => self.rise(now),
            (Some(least), _) if least * 2 >= self.config.target => self.hold(),
            // Calls arrived but none left the queue, so it is slow, which is no improvement. Only
            // for a while, because the calls may have bypassed the queue.
            (None, true) if now.since(self.reported_at) < interval * REMEMBERED => {}
            (Some(_) | None, _) => self.fall(1),
        }
        // There were no calls in the other intervals.
        let intervals = passed.as_nanos() / interval.as_nanos().max(1);
        let idle = u32::try_from(intervals).unwrap_or(u32::MAX).saturating_sub(1);
        if idle > 0 {
            self.fall(idle);
        }
    }

    fn rise(&mut self, now: Instant) {
        if self.state != State::Rising {
            let recently = now.since(self.rose) < self.config.interval * REMEMBERED;
            // As in CoDel: if shedding begins again soon, the previous rate was about right.
            self.count = if recently { self.count.saturating_sub(2) } else { 0 };
        }
        self.rose = now;
        self.count = self.count.saturating_add(1);
        let pressure_max = u32::from(self.config.classes - self.config.never_shed) * STEPS;
        self.pressure = (self.pressure + 1).min(pressure_max);
        // If no class can be shed, there is no pressure.
        self.state = if self.pressure == 0 { State::Calm } else { State::Rising };
    }

    fn hold(&mut self) {
        self.state = if self.pressure == 0 { State::Calm } else { State::Holding };
    }

    fn fall(&mut self, steps: u32) {
        self.pressure = self.pressure.saturating_sub(steps);
        self.hold();
    }

    /// Whether the next call of a class is shed.
    fn sheds(&mut self, class: u8) -> bool {
        let below = u32::from(self.config.classes - 1 - class) * STEPS;
        if class < self.config.never_shed || self.pressure <= below {
            return false;
        }
        let share = self.pressure - below;
        if share >= STEPS {
            return true;
        }
        self.due += share;
        let shed = self.due >= STEPS;
        if shed {
            self.due -= STEPS;
        }
        shed
    }

    /// The most important class that is being shed.
    fn top(&self) -> Option<u8> {
        let classes = u8::try_from(self.pressure.div_ceil(STEPS)).unwrap_or(u8::MAX);
        (classes > 0).then(|| self.config.classes.saturating_sub(classes))
    }

    fn change(&self, before: Option<u8>) -> Option<Change> {
        match (before, self.top()) {
            (before, now) if before == now => None,
            (_, Some(class)) => Some(Change::Sheds { class }),
            (_, None) => Some(Change::Calm),
        }
    }
}
