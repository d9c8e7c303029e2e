//! The node's checks in a registry of `quorate-health`, which answers the probes and
//! `grpc.health.v1`. Only readiness depends on them: restarting a node that has lost its quorum
//! makes things worse.

use std::sync::{
    Arc, Mutex,
    atomic::{AtomicBool, Ordering},
};

use quorate_api::joining::is_catching_up;
use quorate_grpc::service_names;
use quorate_health::{Health, Options, Outcome, Probe, Report, Reporter, Thresholds};
use quorate_listener::Gate;
use quorate_net::Tls;
use quorate_proto::cluster::v1::NodeStatus;
use quorate_replica::{Handle, LAG_ENTRIES_MAX};
use quorate_state_machine::ApplyFailure;
use quorate_types::lock;

/// The cluster service, which also works without a leader.
const OPERATOR_SERVICE: &str = "quorate.cluster.v1.ClusterService";

/// The checks of the node's status. Causes come before their effects.
pub(crate) const CHECKS: [&str; 5] = ["leader", "member", "applied", "disk", "certificate"];

/// The outcomes of [`CHECKS`].
fn outcomes(status: &NodeStatus, registered: bool, has_expired: bool) -> [Outcome; CHECKS.len()] {
    let lag = status.commit_index.saturating_sub(status.applied_index);
    let short = (1..status.disk_min_free_bytes).contains(&status.disk_free_bytes);
    [
        match status.leader_id {
            0 => Some(Outcome::failing("no leader is known")),
            _ => status
                .leader_unreachable
                .then(|| Outcome::failing("this node hears its leader, and cannot reach it")),
        },
        match &*status.problem {
            "" => (!registered).then(|| {
                Outcome::failing(
                    "this node is not registered with the cluster, or has not caught up yet",
                )
            }),
            // Anyone may read the outcomes, so they omit details.
            problem => {
                Some(Outcome::failing(format!("this node {}", ApplyFailure::without_user(problem))))
            }
        },
        (lag > LAG_ENTRIES_MAX)
            .then(|| Outcome::failing(format!("{lag} committed log entries are not applied yet"))),
        // Clients must still reach the node, to read and to delete, unless it is behind.
        match status.catch_up_needs_bytes {
            0 => short.then(|| Outcome::degraded("less disk space is free than --min-free-disk")),
            bytes => {
                Some(Outcome::failing(format!("catching up needs {bytes} bytes of free space")))
            }
        },
        has_expired.then(|| Outcome::failing("the certificate for clients has expired")),
    ]
    .map(|problem| problem.unwrap_or_else(Outcome::passing))
}

/// Reports a node's status to its registry. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct NodeHealth {
    pub(crate) registry: Health,
    pub(crate) handle: Handle,
    /// The certificate of the client listener.
    tls: Option<Arc<Tls>>,
    /// Whether the node serves no client yet, because the cluster must get its first user.
    awaits_users: Arc<AtomicBool>,
    reporters: Arc<Mutex<[Reporter; CHECKS.len()]>>,
}

impl NodeHealth {
    pub(crate) fn new(handle: Handle, tls: Option<Arc<Tls>>, awaits_users: bool) -> Self {
        let registry = Health::new();
        let thresholds = Thresholds { failures: 1, successes: 1 };
        let options = Options { thresholds, startup: false, ..Options::default() };
        let reporters = CHECKS.map(|name| registry.reporter(name, options).expect("it is new"));
        // The empty name means the server as a whole.
        for service in service_names().chain([""]) {
            let needs: &[&str] =
                if service == OPERATOR_SERVICE { &[] } else { &["leader", "member"] };
            registry.service(service, needs).expect("the check exists");
        }
        let awaits_users = Arc::new(AtomicBool::new(awaits_users));
        Self { registry, handle, tls, awaits_users, reporters: Arc::new(Mutex::new(reporters)) }
    }

    /// Open while the node keeps streams current. It stays open during an ordinary election, which
    /// fails only the check `leader`; a longer one is a problem of the member.
    pub(crate) fn gate(&self) -> Gate {
        Gate { health: self.registry.clone(), check: "member" }
    }

    /// Reports that the cluster has users.
    pub(crate) fn set_has_users(&self) {
        self.awaits_users.store(false, Ordering::Relaxed);
        self.refresh();
    }

    /// Reports the current status, and returns it with the resulting readiness.
    pub(crate) fn refresh(&self) -> (NodeStatus, Report) {
        // Locked first, so that an older status never replaces a newer one.
        let mut reporters = lock(&self.reporters);
        let status = self.handle.status();
        let directory = self.handle.directory();
        let registered = directory.is_registered() && !is_catching_up(directory);
        let has_expired = self.tls.as_deref().is_some_and(Tls::has_expired);
        let mut outcomes = outcomes(&status, registered, has_expired);
        let [leader, member, ..] = &mut outcomes;
        if status.problem.is_empty() && self.handle.awaits_first_commit() {
            *leader = Outcome::failing("this node leads, and has not committed an entry yet");
        }
        if *member == Outcome::passing() && self.awaits_users.load(Ordering::Relaxed) {
            *member = Outcome::failing("the cluster has no administrator yet (--admin-token-file)");
        }
        for (reporter, outcome) in reporters.iter_mut().zip(outcomes) {
            reporter.report(outcome);
        }
        (status, self.registry.report(Probe::Readiness))
    }

    /// Follows the leader until it is dropped or the node ends; whichever way it ends, the registry
    /// is then drained. Drop it some time before the streams, so that clients switch to other nodes
    /// by themselves.
    pub(crate) async fn follow(self) {
        let _drains = DrainOnDrop(self.registry.clone());
        let mut status = self.handle.watch_status();
        let mut members = self.handle.directory().watch();
        loop {
            self.refresh();
            tokio::select! {
                biased;
                _ = members.changed() => {}
                changed = status.changed() => if changed.is_err() { return },
            }
        }
    }
}

struct DrainOnDrop(Health);

impl Drop for DrainOnDrop {
    fn drop(&mut self) {
        self.0.drain();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_health::Verdict;

    #[test]
    fn each_problem_of_a_node_has_its_own_check() {
        let problems = |status: NodeStatus, registered| {
            let verdicts = outcomes(&status, registered, false).map(|outcome| outcome.verdict);
            Vec::from_iter(
                CHECKS.into_iter().zip(verdicts).filter(|check| check.1 != Verdict::Passing),
            )
        };
        let good = || NodeStatus {
            leader_id: 1,
            commit_index: 10,
            disk_min_free_bytes: 100,
            ..NodeStatus::default()
        };
        assert_eq!(problems(good(), true), []);
        assert_eq!(problems(good(), false), [("member", Verdict::Failing)]);
        for (status, problem) in [
            (NodeStatus { leader_id: 0, ..good() }, ("leader", Verdict::Failing)),
            (NodeStatus { leader_unreachable: true, ..good() }, ("leader", Verdict::Failing)),
            (NodeStatus { problem: "is stuck".into(), ..good() }, ("member", Verdict::Failing)),
            (NodeStatus { commit_index: 2_000, ..good() }, ("applied", Verdict::Failing)),
            (NodeStatus { disk_free_bytes: 99, ..good() }, ("disk", Verdict::Degraded)),
        ] {
            assert_eq!(problems(status, true), [problem]);
        }
    }
}
