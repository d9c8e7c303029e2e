//! Probes one instance, and proposes a report if its health changes.
//!
//! The replicated health is authoritative. A node keeps only the count of consecutive results, so a
//! report that is lost or stale is repeated after the next probe.
//!
//! A second node confirms that an instance stays critical before it is removed (decision 20).

use std::{collections::BTreeMap, sync::Arc};

use tokio::{
    sync::Semaphore,
    time::{Instant, sleep},
};

use super::targets::ProbeTargets;
use quorate_api::Tenants;
use quorate_health::{Check as _, Outcome, State, Thresholds, Tracker, Verdict};
use quorate_net::{Budget, Resource};
use quorate_proto::{
    command::v1::{ReportProbe, command::Op},
    discovery::v1::{Health, Instance, Probe},
};
use quorate_replica::Handle;
use quorate_types::{Duration, LogTime, Rng, WeakMap};

/// The most probes and reports in flight on a node. Others wait, and their time limit starts later.
pub(crate) const IN_FLIGHT_MAX: usize = 256;
/// The share of one service, so that its hanging instances do not delay the probes of others.
const PER_SERVICE_MAX: usize = IN_FLIGHT_MAX / 4;

/// First probes are spread over this time, so that those of a new share do not run in step.
const START_JITTER: Duration = Duration::from_secs(1);

/// The time limit of a report.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);

/// The longest time for which a node must see an instance fail before it proposes the removal. So
/// the instance can recover after an outage of the cluster, however much log time has passed.
const CONFIRMATION_MAX: Duration = Duration::from_secs(60);
/// The interval between two checks of a critical instance without a probe.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// An instance to probe. If any of this changes, the count of results starts again.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct ProbedInstance {
    pub(super) service: String,
    pub(super) instance_id: String,
    pub(super) create_revision: u64,
    pub(super) address: String,
    /// As [`strip_probe`] returns it.
    pub(super) probe: Probe,
}

/// A probe without its large parts, because each node keeps those of all instances in memory.
pub(super) fn strip_probe(probe: Probe) -> Probe {
    Probe { headers: BTreeMap::new(), tls_ca: String::new(), ..probe }
}

/// An instance that is removed if it stays critical.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct RemovalCandidate {
    service: String,
    instance_id: String,
    revision: u64,
    removal: LogTime,
    /// For how long this node must see the instance fail.
    confirmation: Duration,
    interval: Duration,
    timeout: Duration,
}

impl RemovalCandidate {
    /// `None` unless the instance has a time of removal.
    pub(super) fn of(instance: &Instance) -> Option<Self> {
        Some(Self {
            removal: LogTime::from_timestamp(instance.removal_time?),
            service: instance.service.clone(),
            instance_id: instance.instance_id.clone(),
            revision: instance.revision,
            confirmation: span(instance.deregister_critical_after).min(CONFIRMATION_MAX),
            interval: instance.probe.as_ref().map_or(CHECK_INTERVAL, |probe| span(probe.interval)),
            timeout: instance.probe.as_ref().map_or(Duration::ZERO, |probe| span(probe.timeout)),
        })
    }
}

/// What the probes of a node share.
#[derive(Debug)]
pub(super) struct Probes {
    node: Handle,
    targets: ProbeTargets,
    tenants: Tenants,
    in_flight: Arc<Budget>,
    services: WeakMap<String, Semaphore>,
}

impl Probes {
    pub(super) fn new(node: Handle, targets: ProbeTargets) -> Arc<Self> {
        Arc::new(Self {
            tenants: Tenants::new(node.clone()),
            node,
            targets,
            in_flight: Budget::new(Resource::Work, IN_FLIGHT_MAX),
            services: WeakMap::default(),
        })
    }

    fn service_permits(&self, service: &str) -> Arc<Semaphore> {
        self.services.get_or_insert_with(service, || Semaphore::new(PER_SERVICE_MAX))
    }

    /// Probes an instance as long as it is polled.
    pub(super) async fn repeat(self: Arc<Self>, subject: ProbedInstance) {
        let interval = span(subject.probe.interval);
        let mut pause =
            Rng::new(quorate_runtime::seed()).between(Duration::ZERO, interval.min(START_JITTER));
        let mut evaluator = HealthEvaluator::new(&subject.probe);
        let share = self.service_permits(&subject.service);
        loop {
            sleep(pause).await;
            let _of_service = share.acquire().await;
            let _permit = self.in_flight.acquire(self.tenants.of_name(&subject.service)).await;
            // Boxed, so that an instance costs little memory between its probes.
            Box::pin(self.probe_once(&subject, &mut evaluator)).await;
            pause = interval;
        }
    }

    async fn probe_once(&self, subject: &ProbedInstance, evaluator: &mut HealthEvaluator) {
        let ProbedInstance { service, instance_id, address, probe, .. } = subject;
        let Some(instance) = self.load(service, instance_id) else { return };
        if instance.address != *address
            || instance.probe.clone().map(strip_probe).as_ref() != Some(probe)
        {
            // The instance was replaced, and this task is about to be stopped.
            return;
        }
        let Some(outcome) = self.run(&instance).await else { return };
        let Some(health) = evaluator.record(&instance, outcome.verdict) else { return };
        let report = Op::ReportProbe(ReportProbe {
            service: instance.service,
            instance_id: instance.instance_id,
            revision: instance.revision,
            health: health.into(),
            detail: outcome.detail.clone(),
            remove: false,
        });
        match self.node.propose(report, Some(Instant::now() + REPORT_TIMEOUT)).await {
            Ok(_) => {
                tracing::info!(service, instance_id, ?health, outcome.detail, "probe reported")
            }
            Err(refused) => tracing::debug!(error = refused.message, "probe not reported"),
        }
    }

    /// An instance with the secrets of its probe.
    fn load(&self, service: &str, id: &str) -> Option<Instance> {
        let view = self.node.view();
        let mut instance = view.instance(service, id).ok()??;
        if instance.probe.as_ref().is_some_and(|probe| !probe.headers.is_empty()) {
            instance.probe = view.probe_with_secrets(service, id).ok()?;
        }
        Some(instance)
    }

    /// Runs the probe of an instance; `None` if it has none.
    async fn run(&self, instance: &Instance) -> Option<Outcome> {
        let probe = instance.probe.as_ref()?;
        // The node that accepted the registration may have had another setting.
        let outcome = match self.targets.permit(&instance.address, probe) {
            Ok(check) => check.run_within(span(probe.timeout)).await,
            Err(refusal) => Outcome::failing(refusal),
        };
        self.node.metrics().record_probe(outcome.verdict == Verdict::Failing);
        Some(outcome)
    }

    /// Probes a critical instance as long as it is polled, and proposes its removal once this node
    /// has seen it fail for long enough. The state machine decides whether the removal is due.
    pub(super) async fn confirm(self: Arc<Self>, candidate: RemovalCandidate) {
        let share = self.service_permits(&candidate.service);
        let mut streak = FailureStreak::default();
        let step_max = candidate.interval * 2 + candidate.timeout;
        let mut not_before = Instant::now();
        loop {
            let of_service = share.acquire().await;
            let permit = self.in_flight.acquire(self.tenants.of_name(&candidate.service)).await;
            let is_failing = Box::pin(self.is_failing(&candidate)).await;
            let now = Instant::now();
            if streak.record(is_failing, now, step_max) >= candidate.confirmation
                && now >= not_before
            {
                match Box::pin(self.remove(&candidate)).await {
                    Some(early_by) => not_before = Instant::now() + early_by,
                    None => streak = FailureStreak::default(),
                }
            }
            drop((of_service, permit));
            sleep(candidate.interval).await;
        }
    }

    /// A failure counts only while this node knows a leader: otherwise the node may be the one that
    /// is cut off, and no recovery can be reported.
    async fn is_failing(&self, candidate: &RemovalCandidate) -> bool {
        let instance = self.load(&candidate.service, &candidate.instance_id);
        let Some(instance) = instance.filter(|found| found.revision == candidate.revision) else {
            return false;
        };
        let outcome = self.run(&instance).await;
        outcome.is_none_or(|outcome| outcome.verdict == Verdict::Failing)
            && self.node.leader().is_some()
    }

    /// Proposes the removal. Returns by how much log time it was too early; `None` if it failed.
    async fn remove(&self, candidate: &RemovalCandidate) -> Option<Duration> {
        let RemovalCandidate { service, instance_id, revision, removal, .. } = candidate;
        let report = Op::ReportProbe(ReportProbe {
            service: service.clone(),
            instance_id: instance_id.clone(),
            revision: *revision,
            health: Health::Critical.into(),
            detail: String::new(),
            remove: true,
        });
        self.node.propose(report, Some(Instant::now() + REPORT_TIMEOUT)).await.ok()?;
        let view = self.node.view();
        if view.instance(service, instance_id).ok()?.is_none() {
            tracing::info!(service, instance_id, "removed an instance that stayed critical");
        }
        Some(removal.since(view.head().ok()?.time))
    }
}

fn span(stored: Option<prost_types::Duration>) -> Duration {
    stored.and_then(|span| span.try_into().ok()).expect("the state machine completes a probe")
}

/// For how long a node has seen only failures.
#[derive(Debug, Default)]
struct FailureStreak {
    last: Option<Instant>,
    length: Duration,
}

impl FailureStreak {
    /// Records a result, and returns the length. A pause of the node adds at most `step_max`.
    fn record(&mut self, is_failing: bool, now: Instant, step_max: Duration) -> Duration {
        self.length = match self.last {
            Some(last) if is_failing => self.length + (now - last).min(step_max),
            _ => Duration::ZERO,
        };
        self.last = is_failing.then_some(now);
        self.length
    }
}

/// Decides from the results of probes when to report.
#[derive(Debug)]
struct HealthEvaluator {
    thresholds: Thresholds,
    tracker: Tracker,
}

impl HealthEvaluator {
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
    fn a_success_ends_a_streak_of_failures_and_a_pause_of_the_node_does_not_fill_it() {
        let (start, second) = (Instant::now(), Duration::from_secs(1));
        let mut streak = FailureStreak::default();
        let lengths = [(5, true), (6, true), (900, true), (901, false), (902, true), (903, true)]
            .map(|(at, is_failing)| {
                streak.record(is_failing, start + second * at, second).as_secs()
            });
        assert_eq!(lengths, [0, 1, 2, 0, 0, 1]);
    }

    #[test]
    fn the_report_of_a_probe_is_repeated_until_it_is_replicated() {
        let mut evaluator = HealthEvaluator::new(&Probe {
            failure_threshold: 2,
            success_threshold: 2,
            ..Probe::tcp()
        });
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
            assert_eq!(evaluator.record(&instance, verdict), expected);
        }
    }
}
