//! The state and the metrics of a relay and of a resolver; docs/operations/relay.md lists them.

use std::time::Duration;

use quorate_transaction::{
    Round,
    outbox::{Error, Status},
    protocol::resolve::Backlog,
};
use tokio::time::Instant;

use crate::admin::{Health, Metric};

/// A relay that works or stands by reports every second. After this silence it waits for something.
const SILENCE_MAX: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, PartialEq)]
enum RelayState {
    Starting,
    Relaying,
    StandingBy,
    Blocked,
    Failing,
}

#[derive(Default)]
pub(crate) struct RelayHealth {
    last: Option<(RelayState, Instant)>,
    relayed: u64,
    errors: u64,
    /// The last count; none if it failed.
    pub(crate) backlog: Option<Status>,
}

impl RelayHealth {
    pub(crate) fn note(&mut self, outcome: Result<usize, &Error>) {
        let state = match outcome {
            Ok(_) => RelayState::Relaying,
            Err(Error::Busy) => RelayState::StandingBy,
            Err(Error::Row { .. }) => RelayState::Blocked,
            Err(_) => RelayState::Failing,
        };
        self.relayed += outcome.unwrap_or(0) as u64;
        self.errors += u64::from(matches!(state, RelayState::Blocked | RelayState::Failing));
        self.last = Some((state, Instant::now()));
    }

    fn current(&self) -> RelayState {
        match self.last {
            None => RelayState::Starting,
            Some((_, time)) if time.elapsed() > SILENCE_MAX => RelayState::Failing,
            Some((state, _)) => state,
        }
    }
}

impl Health for RelayHealth {
    const METRICS: &'static [Metric<Self>] = &[
        ("quorate_outbox_relay_active", "Whether this relay works on the table.", |relay| {
            Some((relay.current() == RelayState::Relaying).into())
        }),
        ("quorate_outbox_relay_ready", "Whether this relay works or stands by.", |relay| {
            Some(relay.state().0.into())
        }),
        ("quorate_outbox_blocked", "Whether a row holds back all later ones.", |relay| {
            // Relays take turns at a blocked row, and the last one has stored its id.
            let is_stored = relay.backlog.is_some_and(|backlog| backlog.blocked.is_some());
            Some((is_stored || relay.current() == RelayState::Blocked).into())
        }),
        ("quorate_outbox_relayed_rows_total", "Rows that this relay has relayed.", |relay| {
            Some(relay.relayed as f64)
        }),
        ("quorate_outbox_errors_total", "Attempts of this relay that have failed.", |relay| {
            Some(relay.errors as f64)
        }),
        ("quorate_outbox_rows", "Rows that wait.", |relay| {
            Some(relay.backlog.as_ref()?.rows as f64)
        }),
        ("quorate_outbox_oldest_row_seconds", "The age of the first row that waits.", |relay| {
            Some(relay.backlog.as_ref()?.oldest.map_or(0.0, |(_, age)| age.as_secs_f64()))
        }),
        ("quorate_outbox_parked_rows", "Rows that an operator has parked.", |relay| {
            Some(relay.backlog.filter(|backlog| backlog.is_current)?.parked as f64)
        }),
    ];

    fn state(&self) -> (bool, &'static str) {
        match self.current() {
            RelayState::Starting => (false, "starting"),
            RelayState::Relaying => (true, "relaying"),
            RelayState::StandingBy => (true, "standing by"),
            RelayState::Blocked => (false, "blocked by a row; see the log"),
            RelayState::Failing => (false, "failing; see the log"),
        }
    }
}

#[derive(Default)]
pub(crate) struct ResolverHealth {
    /// Whether the last round has succeeded.
    is_ready: bool,
    backlog: Backlog,
    errors: u64,
    pub(crate) settled: u64,
}

impl ResolverHealth {
    pub(crate) fn note(&mut self, round: Round<'_>) {
        self.is_ready = round.failure.is_none();
        self.errors += u64::from(!self.is_ready);
        self.backlog = round.backlog;
    }
}

impl Health for ResolverHealth {
    const METRICS: &'static [Metric<Self>] = &[
        ("quorate_resolver_ready", "Whether the last round has succeeded.", |resolver| {
            Some(resolver.is_ready.into())
        }),
        ("quorate_resolver_errors_total", "Rounds that have failed.", |resolver| {
            Some(resolver.errors as f64)
        }),
        (
            "quorate_resolver_settled_branches_total",
            "Branches committed or rolled back.",
            |resolver| Some(resolver.settled as f64),
        ),
        ("quorate_resolver_in_doubt_branches", "Branches that stay prepared.", |resolver| {
            Some(resolver.backlog.in_doubt as f64)
        }),
        ("quorate_resolver_unknown_branches", "Branches without a known decision.", |resolver| {
            Some(resolver.backlog.unknown as f64)
        }),
        (
            "quorate_resolver_oldest_in_doubt_seconds",
            "The age of the oldest in doubt.",
            |resolver| Some(resolver.backlog.oldest.as_secs_f64()),
        ),
    ];

    fn state(&self) -> (bool, &'static str) {
        match (self.is_ready, self.errors) {
            (true, _) => (true, "resolving"),
            (false, 0) => (false, "starting"),
            (false, _) => (false, "failing; see the log"),
        }
    }
}
