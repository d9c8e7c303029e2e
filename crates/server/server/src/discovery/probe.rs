//! Probes one instance, and proposes a report if its health changes.
//!
//! The replicated health is the truth. A node keeps only the count of consecutive results, so a
//! report that is lost or stale is repeated after the next probe.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError, Weak},
};

use tokio::{
    sync::Semaphore,
    time::{Instant, sleep_until},
};

use super::targets::ProbeTargets;
use quorate_health::{Check as _, Outcome, State, Thresholds, Tracker, Verdict};
use quorate_proto::{
    command::v1::{ReportProbe, command::Op},
    discovery::v1::{Health, Instance, Probe},
};
use quorate_replica::Handle;
use quorate_types::{Duration, Rng};

/// The most probes and reports in flight on a node. Others wait, and their time limit starts later.
pub(crate) const IN_FLIGHT_MAX: usize = 256;
/// The share of one service, so that its hanging instances do not delay the probes of others.
const OF_SERVICE_MAX: usize = IN_FLIGHT_MAX / 4;

/// First probes are spread over this time, so that those of a new share do not run in step.
const SPREAD: Duration = Duration::from_secs(1);

/// The time limit of a report.
const REPORT_LIMIT: Duration = Duration::from_secs(2);

/// An instance to probe. If any of this changes, the count of results starts again.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Subject {
    pub(super) service: String,
    pub(super) instance_id: String,
    pub(super) create_revision: u64,
    pub(super) address: String,
    pub(super) probe: Probe,
}

/// What the probes of a node share.
#[derive(Debug)]
pub(super) struct Probes {
    node: Handle,
    targets: ProbeTargets,
    in_flight: Semaphore,
    services: Mutex<BTreeMap<String, Weak<Semaphore>>>,
}

impl Probes {
    pub(super) fn new(node: Handle, targets: ProbeTargets) -> Arc<Self> {
        Arc::new(Self {
            node,
            targets,
            in_flight: Semaphore::new(IN_FLIGHT_MAX),
            services: Mutex::default(),
        })
    }

    fn share_of(&self, service: &str) -> Arc<Semaphore> {
        let mut services = self.services.lock().unwrap_or_else(PoisonError::into_inner);
        services.get(service).and_then(Weak::upgrade).unwrap_or_else(|| {
            services.retain(|_, share| share.strong_count() > 0);
            let share = Arc::new(Semaphore::new(OF_SERVICE_MAX));
            services.insert(service.to_owned(), Arc::downgrade(&share));
            share
        })
    }

    /// Probes an instance as long as it is polled.
    pub(super) async fn repeat(self: Arc<Self>, subject: Subject) {
        let interval = span(subject.probe.interval);
        let mut pause =
            Rng::new(quorate_runtime::seed()).between(Duration::ZERO, interval.min(SPREAD));
        let mut judge = Judge::new(&subject.probe);
        let share = self.share_of(&subject.service);
        loop {
            sleep_until(Instant::now() + pause).await;
            let _of_service = share.acquire().await;
            let _permit = self.in_flight.acquire().await;
            // Boxed, so that an instance costs little memory between its probes.
            Box::pin(self.once(&subject, &mut judge)).await;
            pause = interval;
        }
    }

    async fn once(&self, subject: &Subject, judge: &mut Judge) {
        let Subject { service, instance_id, address, probe, .. } = subject;
        let Ok(Some(instance)) = self.node.view().instance(service, instance_id) else { return };
        if instance.address != *address || instance.probe.as_ref() != Some(probe) {
            // It was replaced, and this task is about to be stopped.
            return;
        }
        // The node that accepted the registration may have had another setting.
        let outcome = match self.targets.permit(address, probe) {
            Ok(check) => check.run_within(span(probe.timeout)).await,
            Err(refusal) => Outcome::failing(refusal),
        };
        self.node.metrics().record_probe(outcome.verdict == Verdict::Failing);
        let Some(health) = judge.record(&instance, outcome.verdict) else { return };
        let report = Op::ReportProbe(ReportProbe {
            service: instance.service,
            instance_id: instance.instance_id,
            revision: instance.revision,
            health: health.into(),
            detail: outcome.detail.clone(),
        });
        match self.node.propose(report, Some(Instant::now() + REPORT_LIMIT)).await {
            Ok(_) => {
                tracing::info!(service, instance_id, ?health, outcome.detail, "probe reported")
            }
            Err(refused) => tracing::debug!(error = refused.message, "probe not reported"),
        }
    }
}

fn span(stored: Option<prost_types::Duration>) -> Duration {
    stored.and_then(|span| span.try_into().ok()).expect("the state machine completes a probe")
}

/// Decides from the results of probes when to report.
#[derive(Debug)]
struct Judge {
    thresholds: Thresholds,
    tracker: Tracker,
}

impl Judge {
    const fn new(probe: &Probe) -> Self {
        let thresholds =
            Thresholds { failures: probe.failure_threshold, successes: probe.success_threshold };
        Self { thresholds, tracker: Tracker::new(State::Starting, thresholds) }
    }

    /// Records a result, and returns the health to report.
    fn record(&mut self, instance: &Instance, verdict: Verdict) -> Option<Health> {
        let stored = match instance.checked_health() {
            Health::Passing => State::Passing,
            Health::Warning => State::Degraded,
            // One report gives the reason why a new instance does not pass.
            _ if instance.health_detail.is_empty() => State::Starting,
            _ => State::Failing,
        };
        if self.tracker.state() != stored {
            self.tracker = Tracker::new(stored, self.thresholds);
        }
        let before = self.tracker;
        let changed = self.tracker.record(verdict)?;
        // The change counts only once it is replicated.
        self.tracker = before;
        Some(match changed {
            State::Passing => Health::Passing,
            State::Degraded => Health::Warning,
            State::Starting | State::Failing => Health::Critical,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_report_of_a_probe_is_repeated_until_it_is_replicated() {
        let mut judge =
            Judge::new(&Probe { failure_threshold: 2, success_threshold: 2, ..Probe::tcp() });
        for (stored, verdict, expected) in [
            (Health::Passing, Verdict::Passing, None),
            (Health::Passing, Verdict::Failing, None),
            (Health::Passing, Verdict::Failing, Some(Health::Critical)),
            (Health::Passing, Verdict::Failing, Some(Health::Critical)),
            (Health::Critical, Verdict::Failing, None),
            (Health::Critical, Verdict::Failing, None),
            (Health::Critical, Verdict::Passing, None),
            (Health::Critical, Verdict::Passing, Some(Health::Passing)),
        ] {
            let instance = Instance {
                checked_health: stored.into(),
                health_detail: "why".into(),
                ..Instance::default()
            };
            assert_eq!(judge.record(&instance, verdict), expected);
        }
    }
}
