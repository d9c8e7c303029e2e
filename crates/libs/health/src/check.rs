//! What a check is, and how it is scheduled.

use std::time::Duration;

use quorate_runtime::catch_panic_async;

use crate::{Outcome, Thresholds};

/// A test of one dependency or resource.
///
/// A closure is a check if its future returns an [`Outcome`] or a `Result<(), impl Display>`.
pub trait Check: Send + Sync + 'static {
    /// Runs the check once, without a time limit. The future may be dropped at any time.
    fn run(&self) -> impl Future<Output = Outcome> + Send;

    /// Runs the check once. A timeout or a panic is a failure.
    fn run_within(&self, timeout: Duration) -> impl Future<Output = Outcome> + Send {
        async move {
            let run = catch_panic_async(async { self.run().await });
            match tokio::time::timeout(timeout, run).await {
                Ok(Ok(outcome)) => outcome,
                Ok(Err(panic)) => Outcome::failing(format!("the check {panic}")),
                Err(_) => Outcome::failing(format!("no answer within {timeout:?}")),
            }
        }
    }
}

impl<F, R> Check for F
where
    F: Fn() -> R + Send + Sync + 'static,
    R: Future<Output: Into<Outcome>> + Send,
{
    async fn run(&self) -> Outcome {
        self().await.into()
    }
}

/// A check of this process alone. Only these can decide liveness, and other crates cannot add any.
#[diagnostic::on_unimplemented(
    message = "`{Self}` may depend on another service, so it cannot decide liveness",
    note = "use `Health::add`, which decides readiness"
)]
#[expect(private_bounds, reason = "the trait is sealed")]
pub trait Local: Check + Sealed {}

pub(crate) trait Sealed {}

/// The schedule and the criticality of a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Options {
    /// The pause between the end of a run and the next run. Above zero; default 5 s. With
    /// `Duration::MAX` the check runs once.
    pub interval: Duration,
    /// The time limit of a run. Above zero; default 2 s. `Duration::MAX` is no limit.
    pub timeout: Duration,
    /// How many results change the state.
    pub thresholds: Thresholds,
    /// Whether probes fail with this check (the default). Otherwise they are only degraded.
    pub critical: bool,
    /// Whether the startup probe waits for the first success of this check (the default).
    pub startup: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            interval: Duration::from_secs(5),
            timeout: Duration::from_secs(2),
            thresholds: Thresholds::default(),
            critical: true,
            startup: true,
        }
    }
}

impl Options {
    /// The defaults with this interval.
    #[must_use]
    pub fn every(interval: Duration) -> Self {
        Self { interval, ..Self::default() }
    }

    /// The same, but not critical.
    #[must_use]
    pub const fn optional(self) -> Self {
        Self { critical: false, ..self }
    }

    pub(crate) fn validate(&self) -> Result<(), Error> {
        let zeros = [
            ("interval", self.interval.is_zero()),
            ("timeout", self.timeout.is_zero()),
            ("thresholds.failures", self.thresholds.failures == 0),
            ("thresholds.successes", self.thresholds.successes == 0),
        ];
        match zeros.into_iter().find(|(_, zero)| *zero) {
            Some((field, _)) => Err(Error::new(field, "must be above zero")),
            None => Ok(()),
        }
    }
}

/// An argument was refused, and nothing changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{field}: {reason}")]
#[non_exhaustive]
pub struct Error {
    /// The argument or option.
    pub field: &'static str,
    /// What is wrong with it.
    pub reason: String,
}

impl Error {
    pub(crate) fn new(field: &'static str, reason: impl Into<String>) -> Self {
        Self { field, reason: reason.into() }
    }
}
