//! Whether a projector or a process manager works.

use std::{
    fmt::Display,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tokio::time::Instant;

/// Whether a projector or a process manager works, for a health check. Clones share it.
///
/// ```
/// # use quorate_eventsourcing::RunStatus;
/// # use quorate::health::{Health, Options};
/// # fn add(health: Health, status: RunStatus) -> Result<(), Box<dyn std::error::Error>> {
/// health.add("balances", move || std::future::ready(status.check()), Options::default())?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, Default)]
pub struct RunStatus(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    runs: usize,
    problem: Option<String>,
    /// A failure that does not stop the run, and until when it is reported.
    failure: Option<(String, Instant)>,
}

/// Why a projector or a process manager does not work.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Unhealthy {
    /// `run` has not started, or was dropped.
    #[error("not running")]
    NotRunning,
    /// `run` has stopped or is interrupted, for this reason.
    #[error("{0}")]
    Interrupted(String),
    /// `run` continues, but a timer or an event has failed recently, for this reason.
    #[error("{0}")]
    Failing(String),
}

/// A call of `run` that has not ended.
pub(crate) struct Run(RunStatus);

impl Drop for Run {
    fn drop(&mut self) {
        self.0.state().runs -= 1;
    }
}

impl RunStatus {
    /// Succeeds while `run` is active and reaches its events.
    ///
    /// # Errors
    /// Why `run` has stopped or is interrupted; that it has not started or was dropped; or, for two
    /// minutes, that a timer or the fifth attempt of an event has failed.
    pub fn check(&self) -> Result<(), Unhealthy> {
        match &*self.state() {
            State { problem: Some(problem), .. } => Err(Unhealthy::Interrupted(problem.clone())),
            State { runs: 0, .. } => Err(Unhealthy::NotRunning),
            State { failure: Some((failure, until)), .. } if Instant::now() < *until => {
                Err(Unhealthy::Failing(failure.clone()))
            }
            State { .. } => Ok(()),
        }
    }

    pub(crate) fn start(&self) -> Run {
        self.state().runs += 1;
        Run(self.clone())
    }

    pub(crate) fn fail(&self, problem: &impl Display) {
        self.state().problem = Some(problem.to_string());
    }

    pub(crate) fn fail_for(&self, failure: String, span: Duration) {
        self.state().failure = Some((failure, Instant::now() + span));
    }

    pub(crate) fn recover(&self) {
        self.state().problem = None;
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
