//! The one list: the problems of the cluster and those of applications, for a caller or a scrape.

use std::sync::Arc;

use tokio::time::Instant;

use super::cluster::hide_names;
use crate::{
    call::Call,
    node::Api,
    problems::{
        Found, Monitor, MonitorOptions, Observation, Survey, archive_problems, cluster_problems,
        sort,
    },
};
use quorate_proto::{
    cluster::v1::{ListProblemsRequest, ListProblemsResponse, NodeStatus, ProblemScope, Unchecked},
    command::v1::Refusal,
};
use quorate_runtime::Clock;
use quorate_state_machine::Rights;
use quorate_types::{Duration, LogIndex};

/// An older survey does not count as a check.
const SURVEY_AGE_MAX: Duration = Duration::from_secs(10);

impl Api {
    /// What needs attention, as far as the caller may see it. Needs no quorum.
    ///
    /// # Errors
    /// If the caller's rights cannot be read.
    pub async fn list_problems(
        &self,
        _request: ListProblemsRequest,
        call: Call,
    ) -> Result<ListProblemsResponse, Refusal> {
        let rights = self.rights(&call)?;
        // The next survey and the next scan have their own pace.
        quorate_metrics::note(|trace| trace.waited = true);
        let survey = self.surveys.fresh(call.deadline).await;
        let mut nodes =
            survey.as_ref().map_or_else(|| vec![self.node.status()], |last| last.nodes.clone());
        if rights.is_restricted() {
            nodes.iter_mut().for_each(hide_names);
        }
        // Only the other members can show a node that was frozen what it has missed.
        let committed = nodes.iter().map(|node| node.commit_index).max().unwrap_or(0);
        self.problems.wait_for(LogIndex::new(committed), call.deadline).await;
        let is_behind = self.node.status().applied_index < committed;
        let found = self.problems.latest(Some(&rights));
        let list = self.list(survey.as_deref(), &nodes, found, is_behind);
        Ok(ListProblemsResponse { status: Some(self.status_of(nodes, rights)), ..list })
    }

    /// The list for metrics, from memory. `None` counts the problems of all applications. Its texts
    /// are not for the scraper.
    #[must_use]
    pub fn last_problems(&self, rights: Option<&Arc<Rights>>) -> ListProblemsResponse {
        let survey = self.surveys.last();
        let nodes = survey.as_ref().map_or(&[][..], |last| &last.nodes);
        self.list(survey.as_deref(), nodes, self.problems.latest(rights.map(Arc::as_ref)), false)
    }

    /// Scans this node's state for the problems of applications, until the future is dropped.
    pub fn scan_for_problems(&self) -> impl Future<Output = ()> + Send + use<> {
        Arc::clone(&self.problems).run()
    }

    /// Surveys the members for the problems of the cluster, and checks this node's metrics. Never returns.
    pub async fn survey_members(self: Arc<Self>, options: MonitorOptions) {
        let clock = Clock::start();
        let mut monitor = Monitor::new(options);
        loop {
            let began = Instant::now();
            let nodes = self.nodes(None).await;
            // A damaged row is a problem of this node, and is repaired.
            if let Ok(archives) = self.measure_archives().await {
                self.surveys.set_archives(archives);
            }
            let time_of_day = self.node.time_of_day();
            self.node.set_monitor_report(monitor.check(&Observation {
                now: clock.now(),
                time_of_day,
                metrics: self.node.metrics().reading(),
                own: &self.node.status(),
                nodes: &nodes,
            }));
            let members = self.node.directory().roster().members().cloned().collect();
            self.surveys.publish(began, nodes, members, time_of_day);
            self.surveys.next_turn().await;
        }
    }

    fn list(
        &self,
        survey: Option<&Survey>,
        nodes: &[NodeStatus],
        found: Found,
        is_behind: bool,
    ) -> ListProblemsResponse {
        let mut list = ListProblemsResponse::default();
        if let Some(survey) = survey {
            list = cluster_problems(nodes, &survey.members, survey.time);
            list.problems.iter_mut().for_each(|problem| survey.apply_age(problem));
            list.problems.extend(archive_problems(&self.surveys.archives(), nodes, survey.time));
        }
        let own = self.node.status();
        if survey.is_none_or(|survey| survey.ended.elapsed() > SURVEY_AGE_MAX) {
            let reason = format!("node {} has no recent status of the other members", own.node_id);
            list.unchecked.push(Unchecked::new(ProblemScope::Cluster, reason));
        }
        if is_behind || !own.problem.is_empty() || own.leader_id == 0 {
            let reason = format!(
                "node {} cannot confirm that its state is current, so the problems of applications \
                 may be out of date",
                own.node_id
            );
            list.unchecked.push(Unchecked::new(ProblemScope::Application, reason));
        }
        list.problems.extend(found.problems);
        list.unchecked.extend(found.unchecked);
        list.omitted = found.omitted;
        sort(&mut list.problems);
        list
    }
}
