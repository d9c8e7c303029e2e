//! The registry: runs each check in a task of its own, and publishes the results.

use std::{sync::Arc, time::Duration};

use tokio::{
    sync::{broadcast, watch},
    time::Instant,
};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::{
    Check, CheckStatus, Error, Local, Options, Outcome, Probe, Report, Snapshot, State, Thresholds,
    Tracker, Verdict,
};

/// How many changes an observer may lag behind.
const CHANGES_MAX: usize = 256;

/// The maximum length of a check's name, in bytes.
const NAME_BYTES_MAX: usize = 64;

/// The maximum number of named gRPC services: `List` returns 100, including the empty name.
const SERVICES_MAX: usize = 99;

/// A change of a check's state.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Change {
    /// The check's name.
    pub check: String,
    /// The previous state.
    pub from: State,
    /// The new state.
    pub to: State,
    /// The detail of the result that caused the change.
    pub detail: String,
}

/// A registry of checks. Cheap to clone; the checks stop when the last clone is dropped.
#[derive(Clone, Debug)]
pub struct Health {
    snapshot: watch::Sender<Snapshot>,
    changes: broadcast::Sender<Change>,
    stop: CancellationToken,
    _stop_on_drop: Arc<DropGuard>,
}

impl Default for Health {
    fn default() -> Self {
        Self::new()
    }
}

impl Health {
    /// A registry without checks. Its probes succeed, so add the checks before serving them.
    #[must_use]
    pub fn new() -> Self {
        let stop = CancellationToken::new();
        Self {
            snapshot: watch::Sender::default(),
            changes: broadcast::Sender::new(CHANGES_MAX),
            _stop_on_drop: Arc::new(stop.clone().drop_guard()),
            stop,
        }
    }

    /// Adds a check of readiness, and starts its first run. Must be called within a tokio runtime.
    ///
    /// # Errors
    /// If the name is in use or is not 1 to 64 of `A-Z a-z 0-9 _ - .`, or an option is zero.
    pub fn add(&self, name: &str, check: impl Check, options: Options) -> Result<(), Error> {
        self.spawn(self.insert(name, options, false)?, check, options);
        Ok(())
    }

    /// Adds a check that also decides liveness. A check of another service does not compile,
    /// because an outage of that service would restart all its users:
    ///
    /// ```compile_fail,E0277
    /// # use quorate_health::{Health, Options, checks::Tcp};
    /// # fn add(health: Health, database: Tcp) {
    /// health.add_liveness("database", database, Options::default());
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`Health::add`].
    pub fn add_liveness(
        &self,
        name: &str,
        check: impl Local,
        options: Options,
    ) -> Result<(), Error> {
        self.spawn(self.insert(name, options, true)?, check, options);
        Ok(())
    }

    /// Adds a check of readiness whose results the caller reports. The thresholds apply to them;
    /// interval and timeout are not used.
    ///
    /// # Errors
    /// As [`Health::add`].
    pub fn reporter(&self, name: &str, options: Options) -> Result<Reporter, Error> {
        self.insert(name, options, false)
    }

    /// Declares a gRPC service, or replaces its declaration. It is serving while all checks in
    /// `needs` are up, critical or not. The empty name follows readiness unless it is declared.
    ///
    /// # Errors
    /// If a check does not exist, or 99 other services are declared.
    pub fn service(&self, name: &str, needs: &[&str]) -> Result<(), Error> {
        self.modify(|Snapshot { checks, services, .. }| {
            if let Some(unknown) = needs.iter().find(|name| !checks.contains_key(**name)) {
                return Err(Error::new("needs", format!("no check {unknown:?}; add it first")));
            }
            if services.len() >= SERVICES_MAX && !services.contains_key(name) {
                return Err(Error::new("name", format!("more than {SERVICES_MAX} services")));
            }
            services.insert(name.to_owned(), needs.iter().map(ToString::to_string).collect());
            Ok(())
        })
    }

    /// Makes readiness and all gRPC services fail permanently. Call it when a shutdown begins.
    pub fn drain(&self) {
        self.snapshot.send_if_modified(|snapshot| !std::mem::replace(&mut snapshot.draining, true));
    }

    /// Answers a probe from the last results; runs no check.
    #[must_use]
    pub fn report(&self, probe: Probe) -> Report {
        self.snapshot.borrow().report(probe)
    }

    /// The current contents, with a notification when a state changes, something is added, or
    /// draining begins. Borrow it only briefly: checks wait meanwhile.
    #[must_use]
    pub fn watch(&self) -> watch::Receiver<Snapshot> {
        self.snapshot.subscribe()
    }

    /// Each later change of a state, in order. A receiver that is more than 256 changes behind
    /// gets `Lagged`; it never delays a check.
    #[must_use]
    pub fn changes(&self) -> broadcast::Receiver<Change> {
        self.changes.subscribe()
    }

    fn modify(&self, change: impl FnOnce(&mut Snapshot) -> Result<(), Error>) -> Result<(), Error> {
        let mut result = Ok(());
        self.snapshot.send_if_modified(|snapshot| {
            result = change(snapshot);
            result.is_ok()
        });
        result
    }

    fn insert(&self, name: &str, options: Options, liveness: bool) -> Result<Reporter, Error> {
        options.validate()?;
        // Names are label values, which the encoder of metrics does not escape.
        let plain = name.chars().all(|c| c.is_ascii_alphanumeric() || "_-.".contains(c));
        if !plain || !(1..=NAME_BYTES_MAX).contains(&name.len()) {
            let reason = format!("{name:?} is not 1 to {NAME_BYTES_MAX} of A-Z a-z 0-9 _ - .");
            return Err(Error::new("name", reason));
        }
        self.modify(|snapshot| {
            if snapshot.checks.contains_key(name) {
                return Err(Error::new("name", format!("check {name:?} exists already")));
            }
            let status = CheckStatus {
                state: State::Starting,
                critical: options.critical,
                detail: String::new(),
                duration_seconds: 0.0,
                runs: 0,
                failures: 0,
                changes: 0,
                liveness,
                delays_startup: options.startup,
            };
            snapshot.checks.insert(name.to_owned(), status);
            Ok(())
        })?;
        Ok(Reporter {
            name: name.to_owned(),
            tracker: Tracker::new(State::Starting, options.thresholds),
            is_finished: false,
            snapshot: self.snapshot.clone(),
            changes: self.changes.clone(),
        })
    }

    fn spawn(&self, mut reporter: Reporter, check: impl Check, options: Options) {
        let stop = self.stop.clone();
        tokio::spawn(async move {
            stop.run_until_cancelled(reporter.run(check, options)).await;
            reporter.finish();
        });
    }
}

/// Reports the results of one check. If it is dropped, the check fails at once, so that a task that
/// has died never looks healthy; [`Reporter::finish`] keeps the state instead.
#[derive(Debug)]
pub struct Reporter {
    name: String,
    tracker: Tracker,
    is_finished: bool,
    snapshot: watch::Sender<Snapshot>,
    changes: broadcast::Sender<Change>,
}

impl Reporter {
    /// Records a result, and logs nothing. Probes include it when this returns.
    pub fn report(&mut self, outcome: impl Into<Outcome>) {
        self.record(outcome.into(), Duration::ZERO);
    }

    /// Ends the reports. The check keeps its state permanently, as for a step of the startup.
    pub fn finish(mut self) {
        self.is_finished = true;
    }

    /// Runs a check indefinitely.
    async fn run(&mut self, check: impl Check, options: Options) {
        loop {
            let began = Instant::now();
            // A check can override `run_within`, or panic when its future is dropped.
            let run = quorate_runtime::catch_panic_async(async {
                check.run_within(options.timeout).await
            });
            let outcome =
                run.await.unwrap_or_else(|panic| Outcome::failing(format!("the check {panic}")));
            let change = self.record(outcome, began.elapsed());
            if let Some(Change { check, from, to, detail }) = change {
                if (from, to) == (State::Starting, State::Passing) {
                    tracing::debug!(check, %from, %to, "health changed");
                } else if to == State::Passing {
                    tracing::info!(check, %from, %to, "health changed");
                } else {
                    tracing::warn!(check, %from, %to, detail, "health changed");
                }
            }
            tokio::time::sleep(options.interval).await;
        }
    }

    fn record(&mut self, outcome: Outcome, duration: Duration) -> Option<Change> {
        let Outcome { verdict, detail } = outcome;
        let from = self.tracker.state();
        let change = self.tracker.record(verdict);
        let change =
            change.map(|to| Change { check: self.name.clone(), from, to, detail: detail.clone() });
        self.snapshot.send_if_modified(|snapshot| {
            let status = snapshot.checks.get_mut(&self.name).expect("no check is ever removed");
            status.state = self.tracker.state();
            status.delays_startup &= !status.state.is_up();
            status.detail = detail;
            status.duration_seconds = duration.as_secs_f64();
            status.runs += 1;
            status.failures += u64::from(verdict == Verdict::Failing);
            status.changes += u64::from(change.is_some());
            change.is_some()
        });
        // Sending fails only if there is no observer.
        change.inspect(|change| drop(self.changes.send(change.clone())))
    }
}

impl Drop for Reporter {
    fn drop(&mut self) {
        if !self.is_finished && self.tracker.state() != State::Failing {
            let at_once = Thresholds { failures: 1, successes: 1 };
            self.tracker = Tracker::new(self.tracker.state(), at_once);
            self.report(Outcome::failing("the task that reports this check has ended"));
        }
    }
}
