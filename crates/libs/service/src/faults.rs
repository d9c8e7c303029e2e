//! The health check of a server: panics in its calls, and the end of its tasks.

use std::{
    fmt,
    sync::{Arc, Mutex, PoisonError},
};

use quorate_health::{Health, Options, Outcome, Reporter, Thresholds};

/// The name of the check.
const CHECK: &str = "grpc_server";

/// Reports the faults of a server to its health check.
#[derive(Debug)]
pub(crate) struct Faults(Mutex<Reported>);

#[derive(Debug)]
struct Reported {
    reporter: Reporter,
    panics: u64,
    has_failed: bool,
}

impl Faults {
    pub(crate) fn new(health: &Health) -> Self {
        let thresholds = Thresholds { failures: 1, successes: 1 };
        let options = Options { thresholds, ..Options::default() };
        // Several servers can share a registry.
        let names = (2_u64..).map(|number| format!("{CHECK}_{number}"));
        let mut names = std::iter::once(CHECK.to_owned()).chain(names);
        let reporter = names.find_map(|name| health.reporter(&name, options).ok());
        let mut reporter = reporter.expect("some name is free");
        reporter.report(Outcome::passing());
        Self(Mutex::new(Reported { reporter, panics: 0, has_failed: false }))
    }

    /// Records a panic in a call.
    pub(crate) fn record_panic(&self) {
        tracing::error!("call panicked");
        let Reported { reporter, panics, has_failed } =
            &mut *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        *panics += 1;
        if !*has_failed {
            reporter.report(Outcome::degraded(format!("calls that panicked: {panics}")));
        }
    }

    /// The number of calls that have panicked.
    pub(crate) fn panics(&self) -> u64 {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).panics
    }

    /// Makes the check fail permanently.
    pub(crate) fn fail(&self, reason: impl fmt::Display) {
        let mut reported = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        reported.has_failed = true;
        reported.reporter.report(Outcome::failing(reason));
    }
}

/// Makes the check fail when a task ends, in whatever way.
pub(crate) struct FailOnDrop {
    pub(crate) faults: Arc<Faults>,
    pub(crate) reason: String,
}

impl Drop for FailOnDrop {
    fn drop(&mut self) {
        self.faults.fail(&self.reason);
    }
}
