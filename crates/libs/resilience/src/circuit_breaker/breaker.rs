//! The circuit breaker: permits for calls, their results, and all state changes.
//!
//! In the closed state, a call only reads one atomic word. A result takes a mutex for a few tens
//! of nanoseconds, because the window's counters must be consistent. If no rates are configured, a
//! success takes no lock.

use core::fmt;
use std::sync::{
    Arc, Mutex, MutexGuard, PoisonError,
    atomic::{
        AtomicU32, AtomicU64,
        Ordering::{Acquire, Relaxed, Release},
    },
};

use crate::{
    backoff::Backoff,
    callback::Panics,
    circuit_breaker::{
        Reason, RefusalCause, Refused, State, Stats, Tally, Transition, ValidConfig, Verdict,
        window::Window,
    },
};
use quorate_types::{Duration, Instant, Rng};

/// Decides whether calls of one kind can be sent.
///
/// ```
/// use quorate_resilience::{
///     circuit_breaker::{Breaker, Config, State, Verdict},
///     Duration,
///     Instant,
///     Rng,
/// };
///
/// let config = Config { consecutive_failures: Some(2), ..Config::default() };
/// let breaker = Breaker::new(config.validate()?, Rng::new(7));
/// let mut now = Instant::ZERO;
/// for _ in 0..2 {
///     let permit = breaker.try_acquire(now).expect("it is closed");
///     breaker.record(permit, Verdict::Failure, now);
/// }
/// let refused = breaker.try_acquire(now).expect_err("it is open");
///
/// now = refused.until.expect("it is open for a limited time");
/// let probe = breaker.try_acquire(now).expect("it is half open");
/// assert_eq!(breaker.state(), State::HalfOpen);
/// assert!(breaker.try_acquire(now).is_err(), "one probe at a time");
/// breaker.record(probe, Verdict::Success, now);
/// assert_eq!(breaker.state(), State::Closed);
/// # Ok::<(), quorate_resilience::ConfigError>(())
/// ```
pub struct Breaker {
    config: ValidConfig,
    /// The epoch, and the state in the lowest bits: the only data that a call reads in the closed
    /// state.
    word: AtomicU64,
    /// When the open state ends, in nanoseconds. Written before the word with the open state.
    until: AtomicU64,
    /// The number of consecutive failures. Written under the mutex.
    run: AtomicU32,
    counts: Counts,
    core: Mutex<Core>,
    observers: Mutex<Vec<Observer>>,
    pub(crate) panics: Panics,
}

type Observer = Arc<dyn Fn(&Transition) + Send + Sync>;

/// The permission to send a call. Return it with [`Breaker::record`], whatever happens to the
/// call: in the half-open state it occupies a slot.
#[derive(Debug)]
#[must_use = "record how the call ended"]
pub struct Permit {
    epoch: u64,
    started: Instant,
    /// When the response began, if reported.
    answered: Option<Instant>,
    /// The number of the probe; 0 if it is not a probe.
    probe: u64,
}

impl Permit {
    /// Records that the response began at `now`. This determines whether the call was slow, not
    /// its end, because a stream may last for hours.
    pub const fn answered(&mut self, now: Instant) {
        self.answered = Some(now);
    }

    /// The time since the response began; zero before that.
    #[must_use]
    pub fn response_age(&self, now: Instant) -> Duration {
        now.since(self.answered.unwrap_or(now))
    }

    /// Whether the call is a probe of a half-open breaker.
    #[must_use]
    pub const fn is_probe(&self) -> bool {
        self.probe != 0
    }
}

#[derive(Debug, Default)]
struct Counts {
    permitted: AtomicU64,
    refused: AtomicU64,
    successes: AtomicU64,
    failures: AtomicU64,
    neutral: AtomicU64,
    slow: AtomicU64,
    stale: AtomicU64,
    opened: AtomicU64,
}

/// The data under the mutex.
#[derive(Debug)]
struct Core {
    state: State,
    epoch: u64,
    /// `None` if no rates are configured.
    window: Option<Window>,
    /// The duration of the open state.
    backoff: Backoff,
    rng: Rng,
    /// The probes in flight that occupy a slot: number and start.
    probes: Vec<(u64, Instant)>,
    /// The number of the last probe.
    probe: u64,
    /// When the last consecutive failure was counted.
    failed: Instant,
    /// The number of successful probes in this epoch.
    successes: u32,
    last: Option<Transition>,
    /// The time of the last failure, slow call or state change.
    troubled: Instant,
}

impl Breaker {
    /// A closed breaker. `rng` adds jitter to the duration of the open state.
    #[must_use]
    pub fn new(config: ValidConfig, rng: Rng) -> Self {
        let core = Core {
            state: State::Closed,
            epoch: 0,
            window: config.has_shares().then(|| Window::new(config.config.window)),
            backoff: Backoff::new(config.open),
            rng,
            probes: Vec::with_capacity(config.config.probes as usize),
            probe: 0,
            failed: Instant::ZERO,
            successes: 0,
            last: None,
            troubled: Instant::ZERO,
        };
        Self {
            config,
            word: AtomicU64::new(code(State::Closed)),
            until: AtomicU64::new(0),
            run: AtomicU32::new(0),
            counts: Counts::default(),
            core: Mutex::new(core),
            observers: Mutex::default(),
            panics: Panics::default(),
        }
    }

    /// Requests permission to send a call at `now`.
    ///
    /// # Errors
    /// The call must not be sent; contains when to ask again.
    pub fn try_acquire(&self, now: Instant) -> Result<Permit, Refused> {
        let word = self.word.load(Acquire);
        let admitted = match word & STATE_MASK {
            CLOSED | FORCED_CLOSED => {
                Ok(Permit { epoch: word >> STATE_BITS, started: now, answered: None, probe: 0 })
            }
            OPEN if now.as_nanos() < self.until.load(Relaxed) => {
                let until = Instant::from_nanos(self.until.load(Relaxed));
                Err(Refused { cause: RefusalCause::Open, until: Some(until) })
            }
            _ => self.try_probe(now),
        };
        let count = if admitted.is_ok() { &self.counts.permitted } else { &self.counts.refused };
        count.fetch_add(1, Relaxed);
        admitted
    }

    /// Records the result of a call. Observers are notified of state changes.
    #[expect(clippy::needless_pass_by_value, reason = "a permit is good for one result")]
    pub fn record(&self, permit: Permit, verdict: Verdict, now: Instant) {
        let count = match verdict {
            Verdict::Success => &self.counts.successes,
            Verdict::Failure => &self.counts.failures,
            Verdict::Neutral => &self.counts.neutral,
        };
        count.fetch_add(1, Relaxed);
        let took = permit.answered.unwrap_or(now).since(permit.started);
        let slow = verdict != Verdict::Neutral && self.config.is_slow(took);
        if slow {
            self.counts.slow.fetch_add(1, Relaxed);
        }
        // A result without an effect takes no lock.
        let unseen = !self.config.has_shares() && self.run.load(Relaxed) == 0;
        if permit.probe == 0
            && (verdict == Verdict::Neutral || verdict == Verdict::Success && unseen)
        {
            return;
        }
        let mut core = self.core();
        if core.epoch != permit.epoch {
            drop(core);
            self.counts.stale.fetch_add(1, Relaxed);
            return;
        }
        let transition = match core.state {
            State::Closed => self.count(&mut core, permit.started, verdict, slow, now),
            State::HalfOpen => self.record_probe(&mut core, permit.probe, verdict, slow, now),
            State::Open { .. } | State::ForcedOpen | State::ForcedClosed => None,
        };
        drop(core);
        self.notify(transition);
    }

    /// Releases the slot of a probe whose result may take long, such as a stream without messages.
    /// Its result still counts.
    pub fn release_probe(&self, permit: &Permit) {
        if permit.is_probe() {
            self.core().probes.retain(|(number, _)| *number != permit.probe);
        }
    }

    /// Rejects all calls until [`reset`](Self::reset) or [`force_close`](Self::force_close).
    pub fn force_open(&self, now: Instant) {
        self.force(State::ForcedOpen, Reason::Forced, now);
    }

    /// Permits all calls, whatever their results, until [`reset`](Self::reset) or
    /// [`force_open`](Self::force_open): disables the breaker.
    pub fn force_close(&self, now: Instant) {
        self.force(State::ForcedClosed, Reason::Forced, now);
    }

    /// Resets the breaker: closed, with no counts, and the initial duration of the open state.
    pub fn reset(&self, now: Instant) {
        self.force(State::Closed, Reason::Reset, now);
    }

    /// Calls `observer` after each state change, in the thread whose call caused it. Two changes
    /// in quick succession may be reported in either order: the one with the higher epoch is
    /// later. A panic of `observer` is logged and counted in [`Stats::panics`].
    pub fn observe(&self, observer: impl Fn(&Transition) + Send + Sync + 'static) {
        self.observers.lock().unwrap_or_else(PoisonError::into_inner).push(Arc::new(observer));
    }

    /// The current state. An expired open state lasts until the next call.
    #[must_use]
    pub fn state(&self) -> State {
        self.core().state
    }

    /// The last change of state; `None` before the first.
    #[must_use]
    pub fn last_transition(&self) -> Option<Transition> {
        self.core().last
    }

    /// Whether a call would be rejected at `now`. Changes nothing.
    #[must_use]
    pub fn refuses(&self, now: Instant) -> bool {
        let core = self.core();
        match core.state {
            State::Closed | State::ForcedClosed => false,
            State::ForcedOpen => true,
            State::Open { until } => now < until,
            State::HalfOpen => core.probes_in_flight(&self.config, now) >= self.config.probes(),
        }
    }

    /// The counts in the window at `now`; zero if no rates are configured.
    #[must_use]
    pub fn window(&self, now: Instant) -> Tally {
        self.core().window.as_mut().map_or_else(Tally::default, |window| window.tally(now))
    }

    /// The current number of consecutive failures.
    #[must_use]
    pub fn run(&self) -> u32 {
        self.run.load(Relaxed)
    }

    /// The number of probes in flight that occupy a slot.
    #[must_use]
    pub fn probes(&self) -> usize {
        self.core().probes.len()
    }

    /// Whether a new breaker would be equivalent: there are no recorded problems, or they are
    /// older than the window plus twice the maximum duration of the open state.
    #[must_use]
    pub fn is_idle(&self, now: Instant) -> bool {
        let mut core = self.core();
        let rested = now.since(core.troubled) >= self.config.forgets_after();
        let tally = core.window.as_mut().map_or_else(Tally::default, |window| window.tally(now));
        let clean = tally.failures == 0 && tally.slow == 0 && self.run() == 0;
        match core.state {
            State::Closed => clean || rested,
            State::HalfOpen => rested && core.probes.is_empty(),
            State::Open { until } => rested && now >= until,
            State::ForcedOpen | State::ForcedClosed => false,
        }
    }

    /// Statistics. The values are read one after the other, so they may be inconsistent if calls
    /// end at the same time.
    #[must_use]
    pub fn stats(&self) -> Stats {
        let counts = &self.counts;
        Stats {
            permitted: counts.permitted.load(Relaxed),
            refused: counts.refused.load(Relaxed),
            successes: counts.successes.load(Relaxed),
            failures: counts.failures.load(Relaxed),
            neutral: counts.neutral.load(Relaxed),
            slow: counts.slow.load(Relaxed),
            stale: counts.stale.load(Relaxed),
            opened: counts.opened.load(Relaxed),
            panics: self.panics.count(),
        }
    }

    /// Handles a call if the breaker is not simply closed or open.
    fn try_probe(&self, now: Instant) -> Result<Permit, Refused> {
        let mut core = self.core();
        let mut transition = None;
        let admitted = match core.state {
            // The state has changed since the word was read.
            State::Closed | State::ForcedClosed => Ok(core.permit(now, 0)),
            State::ForcedOpen => Err(Refused { cause: RefusalCause::ForcedOpen, until: None }),
            State::Open { until } if now < until => {
                Err(Refused { cause: RefusalCause::Open, until: Some(until) })
            }
            State::Open { .. } => {
                transition = Some(self.become_half_open(&mut core, now));
                core.probe(&self.config, now)
            }
            State::HalfOpen => core.probe(&self.config, now),
        };
        drop(core);
        self.notify(transition);
        admitted
    }

    /// Processes a result in the closed state.
    fn count(
        &self,
        core: &mut Core,
        started: Instant,
        verdict: Verdict,
        slow: bool,
        now: Instant,
    ) -> Option<Transition> {
        let failed = match verdict {
            Verdict::Neutral => return None,
            verdict => verdict == Verdict::Failure,
        };
        if failed || slow {
            core.troubled = now;
        }
        let config = &self.config.config;
        let run = match (failed, self.run.load(Relaxed)) {
            (false, _) => 0,
            (true, run) if config.bursts_count_once && run > 0 && started < core.failed => run,
            (true, run) => {
                core.failed = now;
                run.saturating_add(1)
            }
        };
        self.run.store(run, Relaxed);
        let tally = core.window.as_mut().map_or_else(Tally::default, |window| {
            window.push(failed, slow, now);
            window.tally(now)
        });
        let reaches = |part: u32, percent: u32| {
            tally.calls >= config.minimum_calls
                && u64::from(part) * 100 >= u64::from(percent) * u64::from(tally.calls)
        };
        let reason = if config.consecutive_failures.is_some_and(|most| run >= most) {
            Reason::FailuresInARow(run)
        } else if config.failure_rate.is_some_and(|percent| reaches(tally.failures, percent)) {
            Reason::FailureRate(tally)
        } else if config.slow_rate.is_some_and(|rule| reaches(tally.slow, rule.percent)) {
            Reason::SlowRate(tally)
        } else {
            return None;
        };
        Some(self.become_open(core, reason, now))
    }

    /// Processes a result in the half-open state.
    fn record_probe(
        &self,
        core: &mut Core,
        probe: u64,
        verdict: Verdict,
        slow: bool,
        now: Instant,
    ) -> Option<Transition> {
        core.probes.retain(|(number, _)| *number != probe);
        match verdict {
            Verdict::Neutral => None,
            Verdict::Success if !slow => {
                core.successes += 1;
                let enough = core.successes >= self.config.config.probe_successes;
                let reason = Reason::ProbesSucceeded(core.successes);
                enough.then(|| self.become_closed(core, reason, now))
            }
            Verdict::Success | Verdict::Failure => {
                Some(self.become_open(core, Reason::ProbeFailed, now))
            }
        }
    }

    fn force(&self, to: State, reason: Reason, now: Instant) {
        let mut core = self.core();
        let same = core.state == to;
        let transition = match to {
            State::Closed => self.become_closed(&mut core, reason, now),
            to => self.become_forced(&mut core, to, now),
        };
        drop(core);
        self.notify((!same).then_some(transition));
    }

    fn become_open(&self, core: &mut Core, reason: Reason, now: Instant) -> Transition {
        let until = core.backoff.failed(now, &mut core.rng);
        self.until.store(until.as_nanos(), Relaxed);
        self.counts.opened.fetch_add(1, Relaxed);
        self.enter(core, State::Open { until }, reason, now)
    }

    fn become_half_open(&self, core: &mut Core, now: Instant) -> Transition {
        self.enter(core, State::HalfOpen, Reason::TimeOver, now)
    }

    fn become_closed(&self, core: &mut Core, reason: Reason, now: Instant) -> Transition {
        core.backoff.reset();
        self.enter(core, State::Closed, reason, now)
    }

    fn become_forced(&self, core: &mut Core, to: State, now: Instant) -> Transition {
        self.enter(core, to, Reason::Forced, now)
    }

    /// Begins an epoch, with all counts at zero.
    fn enter(&self, core: &mut Core, to: State, reason: Reason, at: Instant) -> Transition {
        let from = core.state;
        core.state = to;
        core.epoch += 1;
        core.successes = 0;
        core.probes.clear();
        if let Some(window) = &mut core.window {
            window.clear();
        }
        self.run.store(0, Relaxed);
        self.word.store(core.epoch << STATE_BITS | code(to), Release);
        let transition = Transition { from, to, reason, at, epoch: core.epoch };
        core.last = Some(transition);
        core.troubled = at;
        transition
    }

    /// Notifies the observers, without holding a lock, because they may use the breaker.
    fn notify(&self, transition: Option<Transition>) {
        let Some(transition) = transition else { return };
        let observers = self.observers.lock().unwrap_or_else(PoisonError::into_inner).clone();
        for observer in observers {
            self.panics.catch("observer of a breaker", || observer(&transition));
        }
    }

    /// No operation leaves inconsistent data behind the lock, so poisoning is harmless.
    fn core(&self) -> MutexGuard<'_, Core> {
        self.core.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Core {
    const fn permit(&self, now: Instant, probe: u64) -> Permit {
        Permit { epoch: self.epoch, started: now, answered: None, probe }
    }

    /// The number of probes that have not timed out.
    fn probes_in_flight(&self, config: &ValidConfig, now: Instant) -> usize {
        let timeout = config.config.probe_timeout;
        self.probes.iter().filter(|(_, started)| now < started.after(timeout)).count()
    }

    /// A slot for a probe, if one is free.
    fn probe(&mut self, config: &ValidConfig, now: Instant) -> Result<Permit, Refused> {
        let ends = |started: Instant| started.after(config.config.probe_timeout);
        self.probes.retain(|(_, started)| now < ends(*started));
        if self.probes.len() >= config.probes() {
            let until = self.probes.iter().map(|(_, started)| ends(*started)).min();
            return Err(Refused { cause: RefusalCause::ProbesOut, until });
        }
        self.probe += 1;
        self.probes.push((self.probe, now));
        Ok(self.permit(now, self.probe))
    }
}

const STATE_BITS: u32 = 3;
const STATE_MASK: u64 = (1 << STATE_BITS) - 1;
const CLOSED: u64 = 0;
const OPEN: u64 = 1;
const HALF_OPEN: u64 = 2;
const FORCED_OPEN: u64 = 3;
const FORCED_CLOSED: u64 = 4;

/// Encodes a state for the lowest bits of the word.
const fn code(state: State) -> u64 {
    match state {
        State::Closed => CLOSED,
        State::Open { .. } => OPEN,
        State::HalfOpen => HALF_OPEN,
        State::ForcedOpen => FORCED_OPEN,
        State::ForcedClosed => FORCED_CLOSED,
    }
}

impl fmt::Debug for Breaker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Breaker")
            .field("state", &self.state())
            .field("run", &self.run())
            .field("stats", &self.stats())
            .finish_non_exhaustive()
    }
}
