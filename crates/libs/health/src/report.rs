//! How the states of the checks decide the probes and the statuses of gRPC services. No I/O.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::State;

/// A question about the process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Probe {
    /// Should it keep running? Only liveness checks count, and only once they are failing.
    Liveness,
    /// Should it receive requests? All checks count, and so does draining.
    Readiness,
    /// Has it started? A check counts until it is up for the first time.
    Startup,
}

/// The status of one check.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[non_exhaustive]
pub struct CheckStatus {
    /// The state, which follows the results by the check's thresholds.
    pub state: State,
    /// Whether probes fail with it.
    pub critical: bool,
    /// The detail of the last result.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub detail: String,
    /// How long the last run took.
    pub duration_seconds: f64,
    /// The number of results so far.
    pub runs: u64,
    /// How many of them were failures.
    pub failures: u64,
    /// How often the state changed.
    pub changes: u64,
    #[serde(skip)]
    pub(crate) liveness: bool,
    #[serde(skip)]
    pub(crate) delays_startup: bool,
}

/// The answer to a probe, and the JSON of its page.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Report {
    /// Whether the probe succeeds.
    pub ok: bool,
    /// The worst state; a check that is not critical counts as degraded at worst.
    pub state: State,
    /// Whether the process is shutting down.
    pub draining: bool,
    /// The checks that count for this probe, by name.
    pub checks: BTreeMap<String, CheckStatus>,
}

/// The contents of a registry at one moment.
#[derive(Clone, Debug, Default)]
pub struct Snapshot {
    /// All checks, by name.
    pub checks: BTreeMap<String, CheckStatus>,
    /// Whether the process is shutting down.
    pub draining: bool,
    /// The gRPC services with the checks that each needs.
    pub(crate) services: BTreeMap<String, Vec<String>>,
}

impl Snapshot {
    /// Answers a probe. Without checks it succeeds.
    #[must_use]
    pub fn report(&self, probe: Probe) -> Report {
        let mut checks = self.checks.clone();
        checks.retain(|_, check| match probe {
            Probe::Liveness => check.liveness,
            Probe::Readiness => true,
            Probe::Startup => check.delays_startup,
        });
        let state = checks
            .values()
            .map(
                |check| if check.critical { check.state } else { check.state.min(State::Degraded) },
            )
            .chain((self.draining && probe == Probe::Readiness).then_some(State::Failing))
            .max()
            .unwrap_or(State::Passing);
        let ok = state.is_up() || (probe == Probe::Liveness && state == State::Starting);
        Report { ok, state, draining: self.draining, checks }
    }

    /// Whether a gRPC service is serving; `None` if it is unknown.
    pub(crate) fn serves(&self, service: &str) -> Option<bool> {
        match self.services.get(service) {
            Some(needs) => {
                Some(!self.draining && needs.iter().all(|name| self.checks[name].state.is_up()))
            }
            None => service.is_empty().then(|| self.report(Probe::Readiness).ok),
        }
    }
}
