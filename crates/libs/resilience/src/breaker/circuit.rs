//! The state machine of a circuit breaker. It does not wait or read a clock.

use std::collections::VecDeque;

use super::Config;
use crate::{ConfigError, backoff::Backoff};
use quorate_types::{Duration, Instant, Rng};

/// When to retry while a probe is in flight: most probes have their result by then.
const PROBE_RETRY_AFTER: Duration = Duration::from_millis(100);

/// Overlapping calls that fail within this time are one failure in a row: a restart has broken them.
const TOGETHER: Duration = Duration::from_millis(500);

/// What a call says about its service. [`Permit`](super::Permit) has an example.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The service works.
    Success,
    /// The service does not work.
    Failure,
    /// Nothing: the call was cancelled, or never sent.
    Neutral,
}

/// The state of a breaker. [`Breaker`](super::Breaker) has an example.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// Admits all calls, and counts their results.
    Closed,
    /// Refuses all calls for a pause.
    Open,
    /// Admits one probe at a time.
    HalfOpen,
    /// Refuses all calls until it is reset.
    ForcedOpen,
}

impl State {
    /// Its name: `closed`, `open`, `half-open` or `forced open`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Closed => "closed",
            Self::Open => "open",
            Self::HalfOpen => "half-open",
            Self::ForcedOpen => "forced open",
        }
    }
}

/// The counts of a breaker since it was created. [`Breaker`](super::Breaker) has an example.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Stats {
    /// Calls that succeeded.
    pub successes: u64,
    /// Calls that failed.
    pub failures: u64,
    /// Calls that said nothing about the service.
    pub neutral: u64,
    /// Calls that were refused.
    pub refused: u64,
    /// How often failures have opened it.
    pub opened: u64,
}

/// An admitted call.
#[derive(Debug)]
pub(super) struct Ticket {
    /// Counts the admitted calls, so it shows what began before a failure or a change of state.
    number: u64,
}

/// Why and for how long the breaker has opened.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Opened {
    pub(super) reason: String,
    pub(super) pause: Duration,
}

#[derive(Debug)]
pub(super) struct Circuit {
    config: Config,
    phase: Phase,
    /// The number of the next ticket.
    next_ticket: u64,
    /// The number of the first ticket in this phase.
    first_ticket: u64,
    pauses: Backoff,
    rng: Rng,
    stats: Stats,
}

#[derive(Debug)]
enum Phase {
    Closed(Counts),
    Open { until: Instant },
    HalfOpen { probe: Option<Probe>, successes: u32 },
    ForcedOpen,
}

/// The probe for which other calls wait.
#[derive(Debug)]
struct Probe {
    ticket: u64,
    until: Instant,
}

/// The results since the breaker has closed.
#[derive(Debug, Default)]
struct Counts {
    /// `None` after a success.
    row: Option<Row>,
    /// The seconds of the window that had calls, oldest first.
    window: VecDeque<Second>,
    /// The sums over the window.
    calls: u64,
    failures: u64,
}

/// The failures in a row.
#[derive(Clone, Copy, Debug)]
struct Row {
    failures: u32,
    last_failure: Instant,
    /// Calls from this ticket on began after the last failure.
    next_ticket: u64,
}

#[derive(Debug)]
struct Second {
    number: u64,
    calls: u64,
    failures: u64,
}

impl Circuit {
    /// A closed breaker. `rng` adds jitter to its pauses.
    pub(super) fn new(config: Config, rng: Rng) -> Result<Self, ConfigError> {
        config.validate()?;
        Ok(Self {
            config,
            phase: Phase::Closed(Counts::default()),
            next_ticket: 0,
            first_ticket: 0,
            pauses: Backoff::new(config.open)?,
            rng,
            stats: Stats::default(),
        })
    }

    /// When to retry a call that arrives `now`; `None` if it would be admitted.
    pub(super) fn refuses_for(&self, now: Instant) -> Option<Duration> {
        match &self.phase {
            Phase::Open { until } if now < *until => Some(until.since(now)),
            Phase::HalfOpen { probe: Some(probe), .. } if now < probe.until => {
                Some(PROBE_RETRY_AFTER)
            }
            Phase::ForcedOpen => Some(self.config.open.max),
            _ => None,
        }
    }

    /// Admits a call, or returns when to retry it.
    pub(super) fn try_acquire(&mut self, now: Instant) -> Result<Ticket, Duration> {
        if let Some(retry_after) = self.refuses_for(now) {
            self.stats.refused += 1;
            return Err(retry_after);
        }
        if let Phase::Open { .. } = self.phase {
            self.enter(Phase::HalfOpen { probe: None, successes: 0 });
        }
        let number = self.next_ticket;
        self.next_ticket += 1;
        if let Phase::HalfOpen { probe, .. } = &mut self.phase {
            *probe = Some(Probe { ticket: number, until: now.after(self.config.probe_timeout) });
        }
        Ok(Ticket { number })
    }

    /// Admits the next probe, if this call is the current one.
    pub(super) fn release_probe(&mut self, ticket: &Ticket) {
        if let Phase::HalfOpen { probe, .. } = &mut self.phase {
            probe.take_if(|probe| probe.ticket == ticket.number);
        }
    }

    pub(super) fn record(
        &mut self,
        ticket: Ticket,
        verdict: Verdict,
        now: Instant,
    ) -> Option<Opened> {
        match verdict {
            Verdict::Success => self.stats.successes += 1,
            Verdict::Failure => self.stats.failures += 1,
            Verdict::Neutral => self.stats.neutral += 1,
        }
        self.release_probe(&ticket);
        if verdict == Verdict::Neutral || ticket.number < self.first_ticket {
            return None;
        }
        let has_failed = verdict == Verdict::Failure;
        let reason = match &mut self.phase {
            Phase::Closed(counts) => {
                counts.add_to_row(has_failed, &ticket, self.next_ticket, now);
                counts.add_to_window(has_failed, self.config.window_seconds, now);
                counts.reason_to_open(&self.config)?
            }
            Phase::HalfOpen { .. } if has_failed => "a probe failed".to_owned(),
            Phase::HalfOpen { successes, .. } => {
                *successes += 1;
                if *successes >= self.config.probe_successes {
                    self.close();
                }
                return None;
            }
            Phase::Open { .. } | Phase::ForcedOpen => return None,
        };
        let pause = self.pauses.next_pause(&mut self.rng);
        self.stats.opened += 1;
        self.enter(Phase::Open { until: now.after(pause) });
        Some(Opened { reason, pause })
    }

    pub(super) fn force_open(&mut self) {
        self.enter(Phase::ForcedOpen);
    }

    pub(super) fn close(&mut self) {
        self.pauses.reset();
        self.enter(Phase::Closed(Counts::default()));
    }

    pub(super) const fn state(&self) -> State {
        match self.phase {
            Phase::Closed(_) => State::Closed,
            Phase::Open { .. } => State::Open,
            Phase::HalfOpen { .. } => State::HalfOpen,
            Phase::ForcedOpen => State::ForcedOpen,
        }
    }

    pub(super) const fn stats(&self) -> Stats {
        self.stats
    }

    fn enter(&mut self, phase: Phase) {
        self.phase = phase;
        self.first_ticket = self.next_ticket;
    }
}

impl Counts {
    fn add_to_row(&mut self, has_failed: bool, ticket: &Ticket, next_ticket: u64, now: Instant) {
        let failures = match self.row {
            _ if !has_failed => {
                self.row = None;
                return;
            }
            Some(row)
                if ticket.number < row.next_ticket && now.since(row.last_failure) < TOGETHER =>
            {
                return;
            }
            Some(row) => row.failures.saturating_add(1),
            None => 1,
        };
        self.row = Some(Row { failures, last_failure: now, next_ticket });
    }

    fn add_to_window(&mut self, has_failed: bool, window_seconds: u32, now: Instant) {
        let number = now.since(Instant::ZERO).as_secs();
        while let Some(oldest) = self.window.front()
            && oldest.number + u64::from(window_seconds) <= number
        {
            self.calls -= oldest.calls;
            self.failures -= oldest.failures;
            self.window.pop_front();
        }
        let failures = u64::from(has_failed);
        match self.window.back_mut() {
            Some(latest) if latest.number >= number => {
                latest.calls += 1;
                latest.failures += failures;
            }
            _ => self.window.push_back(Second { number, calls: 1, failures }),
        }
        self.calls += 1;
        self.failures += failures;
    }

    fn reason_to_open(&self, config: &Config) -> Option<String> {
        let Self { row, calls, failures, .. } = *self;
        let consecutive_failures = row.map_or(0, |row| row.failures);
        if config.consecutive_failures.is_some_and(|most| consecutive_failures >= most) {
            return Some(format!("{consecutive_failures} calls in a row failed"));
        }
        let percent = u64::from(config.failure_rate?);
        let is_reached =
            calls >= u64::from(config.minimum_calls) && failures * 100 >= percent * calls;
        is_reached.then(|| format!("{failures} of {calls} calls failed"))
    }
}
