//! The survey: one task asks all members for their statuses, and remembers when each problem began.
//!
//! Callers share its results, so their number does not change the traffic between the members. A
//! scrape takes the last result and never waits.

use std::{collections::BTreeMap, sync::Arc};

use tokio::{
    sync::{Notify, watch},
    time::{Instant, sleep, timeout, timeout_at},
};

use super::cluster::cluster_problems;
use quorate_proto::cluster::v1::{
    ArchiveStatus, Member, NodeStatus, Problem, ProblemCode, Severity,
};
use quorate_types::{Duration, LogTime};

/// The pause between two surveys if no caller waits.
const INTERVAL: Duration = Duration::from_secs(2);

/// The shortest pause between two surveys.
const PAUSE_MIN: Duration = Duration::from_millis(50);

/// A survey that takes this long waits for a silent member. The next would be no faster, so it also
/// serves the callers that arrived meanwhile.
const SLOW: Duration = Duration::from_millis(500);

/// A survey takes this long only if this node was suspended. Its clocks and timeouts then mean nothing.
const SUSPENDED: Duration = Duration::from_secs(4);

/// How long a notice with this code may last before it needs an operator; `None` if it never does.
const fn notice_time_max(code: ProblemCode) -> Option<Duration> {
    let minutes = match code {
        ProblemCode::InternalErrors => 5,
        ProblemCode::Overloaded | ProblemCode::IssuerFailing => 10,
        ProblemCode::IndexNearlyFull => 15,
        ProblemCode::DiskFillingUp | ProblemCode::NodeDamaged => 30,
        ProblemCode::ScrubOverdue => 60,
        ProblemCode::MixedVersions => 6 * 60,
        _ => return None,
    };
    Some(Duration::from_secs(minutes * 60))
}

/// The statuses of all members at one time.
#[derive(Debug)]
pub(crate) struct Survey {
    began: Instant,
    pub(crate) ended: Instant,
    /// The time of day at its end.
    pub(crate) time: LogTime,
    pub(crate) nodes: Vec<NodeStatus>,
    pub(crate) members: Vec<Member>,
    /// When each of its problems was first seen, by code and object.
    first_seen: BTreeMap<(i32, String), LogTime>,
}

impl Survey {
    /// When this node first saw a problem that has lasted until this survey.
    fn since(&self, problem: &Problem) -> Option<LogTime> {
        self.first_seen.get(&(problem.code, problem.object.clone())).copied()
    }

    /// Sets when a problem began, and makes a warning of a notice that has lasted too long.
    pub(crate) fn apply_age(&self, problem: &mut Problem) {
        let Some(since) = self.since(problem) else { return };
        problem.since = Some(since.to_timestamp());
        let is_late =
            notice_time_max(problem.code()).is_some_and(|max| self.time.since(since) >= max);
        if is_late && problem.severity() == Severity::Notice {
            problem.set_severity(Severity::Warning);
        }
    }

    fn serves(&self, arrival: Instant) -> bool {
        self.began >= arrival || (self.ended >= arrival && self.ended - self.began >= SLOW)
    }
}

/// The last survey, and the demand for the next.
#[derive(Debug, Default)]
pub(crate) struct Surveys {
    last: watch::Sender<Option<Arc<Survey>>>,
    wanted: Notify,
    archives: watch::Sender<Vec<ArchiveStatus>>,
}

impl Surveys {
    pub(crate) fn last(&self) -> Option<Arc<Survey>> {
        self.last.borrow().clone()
    }

    /// The archives as the last survey has measured them.
    pub(crate) fn archives(&self) -> Vec<ArchiveStatus> {
        self.archives.borrow().clone()
    }

    pub(crate) fn set_archives(&self, archives: Vec<ArchiveStatus>) {
        self.archives.send_replace(archives);
    }

    /// Waits for a new survey. If that takes half the time until the deadline, returns the last one.
    pub(crate) async fn fresh(&self, deadline: Option<Instant>) -> Option<Arc<Survey>> {
        let arrival = Instant::now();
        let mut surveys = self.last.subscribe();
        let limit = deadline.map_or(SUSPENDED, |end| end.saturating_duration_since(arrival) / 2);
        self.wanted.notify_one();
        let served =
            surveys.wait_for(|last| last.as_ref().is_some_and(|last| last.serves(arrival)));
        drop(timeout_at(arrival + limit.min(SUSPENDED), served).await);
        self.last()
    }

    /// Ends the survey that began at `began`.
    pub(crate) fn publish(
        &self,
        began: Instant,
        nodes: Vec<NodeStatus>,
        members: Vec<Member>,
        time: LogTime,
    ) {
        if began.elapsed() >= SUSPENDED {
            return self.wanted.notify_one();
        }
        let last = self.last();
        let seen = |problem: Problem| {
            let since = last.as_ref().and_then(|last| last.since(&problem));
            // The clock may have been ahead.
            ((problem.code, problem.object), since.map_or(time, |since| since.min(time)))
        };
        let problems = cluster_problems(&nodes, &members, time).problems;
        let first_seen = problems.into_iter().map(seen).collect();
        let survey = Survey { began, ended: Instant::now(), time, nodes, members, first_seen };
        self.last.send_replace(Some(Arc::new(survey)));
    }

    /// Waits until the next survey should begin.
    pub(crate) async fn next_turn(&self) {
        sleep(PAUSE_MIN).await;
        let _ = timeout(INTERVAL, self.wanted.notified()).await;
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep_until;

    use super::*;

    fn publish(surveys: &Surveys, began: Instant, node_id: u64) {
        let members = vec![Member { node_id, ..Member::default() }];
        surveys.publish(began, Vec::new(), members, LogTime::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn a_notice_becomes_a_warning_only_if_it_lasts_without_a_break() {
        let surveys = Surveys::default();
        let notice = Problem::new(ProblemCode::Overloaded, "1", "it rejects calls");
        let severity_at = |minute: u64, is_overloaded: bool| {
            let own_problems = if is_overloaded { vec![notice.clone()] } else { Vec::new() };
            let nodes = vec![NodeStatus { reachable: true, own_problems, ..Default::default() }];
            surveys.publish(
                Instant::now(),
                nodes,
                Vec::new(),
                LogTime::from_millis(minute * 60_000),
            );
            let mut problem = notice.clone();
            surveys.last().unwrap().apply_age(&mut problem);
            problem.severity()
        };
        for (minute, is_overloaded) in [(0, true), (5, false), (6, true), (15, true)] {
            assert_eq!(severity_at(minute, is_overloaded), Severity::Notice);
        }
        assert_eq!(severity_at(16, true), Severity::Warning);
    }

    #[tokio::test(start_paused = true)]
    async fn callers_share_a_survey_that_began_after_them_unless_the_running_one_is_slow() {
        for (running, expected) in [(PAUSE_MIN, 2), (SLOW, 1)] {
            let (surveys, began) = (Surveys::default(), Instant::now());
            sleep_until(Instant::now() + PAUSE_MIN).await;
            let survey = async {
                sleep_until(Instant::now() + running).await;
                publish(&surveys, began, 1);
                sleep_until(Instant::now() + PAUSE_MIN).await;
                publish(&surveys, Instant::now(), 2);
            };
            let (first, second, ()) =
                tokio::join!(surveys.fresh(None), surveys.fresh(None), survey);
            assert_eq!(
                [first, second].map(|survey| survey.unwrap().members[0].node_id),
                [expected; 2]
            );
        }
    }
}
