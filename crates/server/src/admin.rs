//! The admin listener: health checks and metrics over plain HTTP.
//!
//! `/livez` reports that the process responds, independent of a quorum, because restarting a node
//! that has lost its quorum makes things worse. `/readyz`, or `/health`, reports whether clients
//! should use this node.

use axum::{
    Router,
    extract::State,
    http::{StatusCode, header},
    response::{IntoResponse, Response},
    routing::get,
};
use serde::{Deserialize, Serialize};

use crate::services::health::{CHECKS, NodeHealth};
use quorate_health::Report;
use quorate_observe::CONTENT_TYPE;
use quorate_proto::{
    cluster::v1::{NodeStatus, Role},
    group::v1::ListRequest,
};

/// The list of pages, for users who open the address.
const PAGES: &str = "/livez    whether the process answers\n\
                     /readyz   whether clients should be sent here, and why not; also /health\n\
                     /startupz whether the node has opened its data\n\
                     /metrics  for a scraper\n";

/// Whether clients should use this node, and why not: the body of `/readyz`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Readiness {
    /// Whether clients should use this node.
    pub ready: bool,
    /// Why not; empty if ready.
    pub reason: String,
    /// The node's id.
    pub node_id: u64,
    /// Whether it is the leader.
    pub leads: bool,
    /// The leader known to it; 0 is none.
    pub leader_id: u64,
    /// Its Raft term.
    pub term: u64,
    /// The highest log index that it knows to be committed.
    pub commit_index: u64,
    /// The highest log index that it has applied.
    pub applied_index: u64,
}

impl Readiness {
    fn of(status: &NodeStatus, report: &Report) -> Self {
        let mut checks =
            CHECKS.iter().map(|name| &report.checks[*name]).chain(report.checks.values());
        let reason = match checks.find(|check| check.critical && !check.state.is_up()) {
            _ if report.draining => "the node is shutting down",
            Some(check) if check.detail.is_empty() => check.state.name(),
            Some(check) => &check.detail,
            None => "",
        };
        Self {
            ready: report.ok,
            reason: reason.to_owned(),
            node_id: status.node_id,
            leads: status.role() == Role::Leader,
            leader_id: status.leader_id,
            term: status.term,
            commit_index: status.commit_index,
            applied_index: status.applied_index,
        }
    }
}

/// The pages: the registry's probes, with more fields in `/readyz`.
pub(crate) fn router(health: NodeHealth) -> Router {
    Router::new()
        .route("/", get(async || PAGES))
        .route("/readyz", get(readyz))
        .route("/health", get(readyz))
        .route("/metrics", get(metrics))
        .fallback_service(health.registry.router::<()>())
        .with_state(health)
}

async fn readyz(State(health): State<NodeHealth>) -> Response {
    #[derive(Serialize)]
    struct Page {
        #[serde(flatten)]
        readiness: Readiness,
        #[serde(flatten)]
        report: Report,
    }
    let (status, report) = health.refresh();
    let readiness = Readiness::of(&status, &report);
    let code = if readiness.ready { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    let body =
        serde_json::to_string(&Page { readiness, report }).expect("plain fields become JSON");
    (code, [(header::CONTENT_TYPE, "application/json")], body + "\n").into_response()
}

async fn metrics(State(health): State<NodeHealth>) -> Response {
    health.refresh();
    health.handle.measure();
    match health.handle.view().groups(&ListRequest::default()) {
        Ok(page) => health.handle.metrics().set_groups(page.groups.into_iter().map(|progress| {
            let behind = progress.last - progress.through;
            let name = progress.group.map(|group| group.name).unwrap_or_default();
            (name, behind + progress.open_count, progress.parked_count)
        })),
        // The node stops for the same reason.
        Err(error) => tracing::warn!(%error, "consumer groups are not measured"),
    }
    let text = health.registry.metrics() + &health.handle.metrics().encode();
    ([(header::CONTENT_TYPE, CONTENT_TYPE)], text).into_response()
}
