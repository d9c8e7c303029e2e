//! The admin listener: health checks and metrics over plain HTTP.
//!
//! `/livez` reports that the process responds, independent of a quorum, because restarting a node
//! that has lost its quorum makes things worse. `/readyz`, or `/health`, reports whether clients
//! should use this node.
//!
//! Anyone may reach this port, so a connection gets one request and a time limit. A new connection
//! replaces the oldest one: if idle ones could lock a supervisor out, it would restart the node.

use std::{collections::VecDeque, convert::Infallible};

use axum::{
    Router,
    extract::State,
    http::{Request, StatusCode, Version, header},
    response::{IntoResponse, Response},
    routing::get,
};
use hyper::{body::Incoming, service::service_fn};
use hyper_util::{
    rt::{TokioExecutor, TokioIo, TokioTimer},
    server::conn::auto,
};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;
use tokio_stream::StreamExt as _;
use tokio_util::task::AbortOnDropHandle;
use tonic::Status;
use tower::ServiceExt as _;

use crate::health::{CHECKS, NodeHealth};
use quorate_health::Report;
use quorate_metrics::{CONTENT_TYPE, GroupCounts};
use quorate_net::ListenOptions;
use quorate_proto::{
    cluster::v1::{NodeStatus, Role},
    group::v1::ListRequest,
};
use quorate_runtime::tcp::TcpListener;
use quorate_types::Duration;

/// The most connections that are served.
const SERVED_MAX: usize = 64;

/// The most sockets: those that are served, and those that are about to replace them.
pub(crate) const CONNECTIONS_MAX: usize = 2 * SERVED_MAX;

/// The most bytes in the head of a request.
const HEAD_BYTES_MAX: u32 = 16 << 10;

/// The most concurrent calls of a gRPC client that has chosen the wrong port.
const STREAMS_MAX: u32 = 8;

/// The time limit of a connection.
const CONNECTION_LIMIT: Duration = Duration::from_secs(15);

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

/// Serves the pages until it is dropped.
pub(crate) async fn serve(listener: TcpListener, options: ListenOptions, health: NodeHealth) {
    let mut server = auto::Builder::new(TokioExecutor::new());
    server
        .http1()
        .timer(TokioTimer::new())
        .header_read_timeout(options.handshake_timeout)
        .max_buf_size(HEAD_BYTES_MAX as usize)
        .keep_alive(false);
    server.http2().max_header_list_size(HEAD_BYTES_MAX).max_concurrent_streams(STREAMS_MAX);
    let wrong_port = Status::unimplemented(format!(
        "this is a node's admin port, which serves only HTTP/1.1; its port for clients is {}",
        health.handle.directory().client_address
    ));
    let pages = router(health);
    let service = service_fn(move |request: Request<Incoming>| {
        let (pages, wrong_port) = (pages.clone(), wrong_port.clone());
        async move {
            match request.version() {
                Version::HTTP_2 => Ok::<Response, Infallible>(wrong_port.into_http()),
                _ => pages.oneshot(request).await,
            }
        }
    });
    let mut incoming = quorate_net::incoming(listener, options);
    let mut served = VecDeque::<AbortOnDropHandle<()>>::new();
    while let Some(Ok(connection)) = incoming.next().await {
        served.retain(|task| !task.is_finished());
        if served.len() == SERVED_MAX {
            served.pop_front();
        }
        let answered = server.serve_connection(TokioIo::new(connection), service.clone());
        let answered = timeout(CONNECTION_LIMIT, answered.into_owned());
        served.push_back(AbortOnDropHandle::new(tokio::spawn(async { drop(answered.await) })));
    }
}

/// The pages: the registry's probes, with more fields in `/readyz`.
fn router(health: NodeHealth) -> Router {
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
    let view = health.handle.view();
    // It counts the newest events, which takes too long for the thread of the connections.
    match quorate_runtime::blocking(move || view.groups(&ListRequest::default())).await {
        Ok(Ok(page)) => health.handle.metrics().set_groups(page.groups.into_iter().map(|it| {
            let name = it.group.map(|group| group.name).unwrap_or_default();
            (name, GroupCounts { lag: it.lag, parked: it.parked_count, missed: it.missed_count })
        })),
        // The node stops for the same reason.
        Ok(Err(error)) => tracing::warn!(%error, "consumer groups are not measured"),
        Err(error) => tracing::warn!(%error, "consumer groups are not measured"),
    }
    let text = health.registry.metrics() + &health.handle.metrics().encode();
    ([(header::CONTENT_TYPE, CONTENT_TYPE)], text).into_response()
}
