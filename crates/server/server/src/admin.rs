//! The admin listener: health checks and metrics over HTTP.
//!
//! `/livez` reports that the process responds, independent of a quorum, because restarting a node
//! that has lost its quorum makes things worse. `/readyz`, or `/health`, reports whether clients
//! should use this node.
//!
//! Anyone may reach this port, so a connection gets one request and a time limit. A new connection
//! replaces the oldest one: if idle ones could lock a supervisor out, it would restart the node.
//! While permissions are enforced, no page has a name that its caller may not read.

mod applications;

use std::{
    convert::Infallible,
    sync::{Arc, Mutex},
};

use axum::{
    Extension, Router,
    extract::State,
    http::{HeaderMap, HeaderValue, Request, StatusCode, Version, header},
    response::{IntoResponse, Response},
    routing::get,
};
use hyper::{body::Incoming, service::service_fn};
use hyper_util::{
    rt::{TokioExecutor, TokioIo, TokioTimer},
    server::conn::auto,
};
use serde::Serialize;
use tokio::{sync::Semaphore, task::JoinSet, time::timeout};
use tokio_stream::StreamExt as _;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tower::ServiceExt as _;

use self::applications::{TotalsMeter, add_names};
use crate::health::{CHECKS, NodeHealth};
use quorate_addresses::Readiness;
use quorate_api::{Api, Principal};
use quorate_health::{Health, Probe, Report};
use quorate_metrics::{CONTENT_TYPE, Named};
use quorate_net::{Caller, ListenOptions};
use quorate_proto::{
    cluster::v1::{ListProblemsResponse, NodeStatus, ProblemCode, ProblemScope, Role},
    command::v1::{Actor, Reason, Refusal},
};
use quorate_replica::Handle;
use quorate_runtime::{boxed, tcp::TcpListener};
use quorate_state_machine::{ApplyFailure, RequiredAccess, Rights, View};
use quorate_store::StoreError;
use quorate_types::{Duration, NodeId, lock};

/// The most sockets: those that are served, and those that are about to replace them.
pub(crate) const CONNECTIONS_MAX: usize = 128;

/// The most scrapes that are measured at once. Each uses a thread, even after its caller has left.
const SCRAPES_MAX: usize = 2;

/// The most bytes in the head of a request.
const HEAD_BYTES_MAX: u32 = 24 << 10;

/// The most concurrent calls of a gRPC client that has chosen the wrong port.
const STREAMS_MAX: u32 = 8;

/// The time limit of a connection.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(15);

/// The list of pages, for users who open the address.
const PAGES: &str = "/livez    whether the process answers\n\
                     /readyz   whether clients should be sent here, and why not; also /health\n\
                     /startupz whether the node has opened its data\n\
                     /metrics  for a scraper\n";

fn readiness_of(status: &NodeStatus, report: &Report) -> Readiness {
    let mut checks = CHECKS.iter().map(|name| &report.checks[*name]).chain(report.checks.values());
    let reason = match checks.find(|check| check.critical && !check.state.is_up()) {
        _ if report.draining => "the node is shutting down",
        Some(check) if check.detail.is_empty() => check.state.name(),
        Some(check) => &check.detail,
        None => "",
    };
    Readiness {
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

/// Serves the pages over HTTP/1.1 until the future is dropped. A gRPC client is told the right port.
pub(crate) async fn serve(
    listener: TcpListener,
    options: ListenOptions,
    health: NodeHealth,
    api: Arc<Api>,
) {
    let hint = format!("its port for clients is {}", health.handle.directory().client_address);
    let pages = router(health).layer(Extension(api));
    let mut incoming = quorate_net::incoming(listener, options.clone());
    serve_pages(&mut incoming, &options, pages, &hint).await;
}

/// Answers the probes of a node that copies a state, until `stop`. It then frees the address.
///
/// A copy can take longer than a liveness probe waits, and a restart would begin it again.
pub(crate) async fn serve_while_copying(
    listener: TcpListener,
    options: ListenOptions,
    node: NodeId,
    stop: CancellationToken,
) {
    const REASON: &str = "this node copies the state of another member";
    let readiness =
        Readiness { reason: REASON.to_owned(), node_id: node.value(), ..Readiness::default() };
    let body = serde_json::to_string(&readiness).expect("plain fields become JSON") + "\n";
    let unavailable =
        (StatusCode::SERVICE_UNAVAILABLE, [(header::CONTENT_TYPE, "application/json")], body);
    let pages = Router::new()
        .route("/livez", get(Health::new().report(Probe::Liveness)))
        .fallback(unavailable);
    let mut incoming = quorate_net::incoming(listener, options.clone());
    stop.run_until_cancelled(serve_pages(&mut incoming, &options, pages, REASON)).await;
    incoming.close().await;
}

/// Serves each connection. A gRPC client gets an error that ends with `hint`.
async fn serve_pages(
    incoming: &mut quorate_net::Incoming,
    options: &ListenOptions,
    pages: Router,
    hint: &str,
) {
    let mut server = auto::Builder::new(TokioExecutor::new());
    server
        .http1()
        .timer(TokioTimer::new())
        .header_read_timeout(options.handshake_timeout)
        .max_buf_size(HEAD_BYTES_MAX as usize)
        .keep_alive(false);
    server.http2().max_header_list_size(HEAD_BYTES_MAX).max_concurrent_streams(STREAMS_MAX);
    let wrong_port = Status::unimplemented(format!(
        "this is a node's admin port, which serves only HTTP/1.1; {hint}"
    ));
    let respond = move |mut request: Request<Incoming>, caller: Caller| {
        let pages = pages.clone();
        let wrong_port = wrong_port.clone();
        request.extensions_mut().insert(caller);
        async move {
            match request.version() {
                Version::HTTP_2 => Ok::<Response, Infallible>(wrong_port.into_http()),
                _ => pages.oneshot(request).await,
            }
        }
    };
    let mut served = JoinSet::new();
    while let Some(Ok(connection)) = incoming.next().await {
        while served.try_join_next().is_some() {}
        let respond = respond.clone();
        let caller = connection.caller().clone();
        let service = service_fn(move |request| respond(request, caller.clone()));
        let answered = server.serve_connection(TokioIo::new(connection), service);
        let answered = timeout(CONNECTION_TIMEOUT, answered.into_owned());
        served.spawn(boxed(async { drop(answered.await) }));
    }
}

/// The pages: the registry's probes, with more fields in `/readyz`.
fn router(health: NodeHealth) -> Router {
    let metrics = get(metrics)
        .layer::<_, Infallible>(Extension(Arc::new(Semaphore::new(SCRAPES_MAX))))
        .layer(Extension(Arc::new(Mutex::new(TotalsMeter::default()))));
    Router::new()
        .route("/", get(async || PAGES))
        .route("/readyz", get(readyz))
        .route("/health", get(readyz))
        .route("/metrics", metrics)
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
    let readiness = readiness_of(&status, &report);
    let code = if readiness.ready { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    let body =
        serde_json::to_string(&Page { readiness, report }).expect("plain fields become JSON");
    (code, [(header::CONTENT_TYPE, "application/json")], body + "\n").into_response()
}

async fn metrics(
    State(health): State<NodeHealth>,
    Extension(api): Extension<Arc<Api>>,
    Extension(caller): Extension<Caller>,
    Extension(scrapes): Extension<Arc<Semaphore>>,
    Extension(meter): Extension<Arc<Mutex<TotalsMeter>>>,
    headers: HeaderMap,
) -> Response {
    let scrape = scrapes.acquire_owned().await;
    health.refresh();
    health.handle.measure();
    let authorization = headers.get(header::AUTHORIZATION).map(HeaderValue::as_bytes);
    let has_credential = authorization.is_some() || caller.identities().is_some();
    let principal = has_credential.then(|| Principal::of(authorization, &caller));
    // The view comes first, so that the rights are not older than the names.
    let view = health.handle.view();
    let now = health.handle.time_of_day();
    health.handle.metrics().set_log_lines_dropped(crate::telemetry::dropped_lines());
    let failure = health.handle.apply_failure();
    let public = failure_series(failure.as_deref(), true);
    let node = health.handle.clone();
    let measure = move || {
        let _scrape = scrape;
        // A state that cannot be read also fails below, which is logged.
        if let Ok(counts) = view.counts() {
            api.metrics().set_counts(counts.keys, counts.sessions, counts.locks);
        }
        api.metrics().set_archive_lag(api.archive_lag().as_secs());
        if let Ok(running) = view.running_erasures() {
            api.metrics().set_erasures(running);
        }
        if let Ok(counts) = view.transaction_counts() {
            let [oldest, scan] =
                [counts.oldest_in_doubt, counts.oldest_scan].map(|at| now.since(at.unwrap_or(now)));
            api.metrics().set_decisions(counts.commits, counts.aborts);
            api.metrics().set_in_doubt(counts.in_doubt, oldest, scan);
        }
        // A scrape needs no permission: the check only authenticates, and returns the rights.
        let nothing = Vec::<RequiredAccess<'_>>::new();
        let check = |principal| api.check(&principal, &nothing, "metrics", caller.address());
        let rights = principal.map(check).transpose()?;
        let problems = problem_series(&api.last_problems(rights.as_ref()));
        Ok::<_, Refusal>((problems, named(&node, &view, &meter, rights, failure.as_deref())))
    };
    // Measuring counts the newest events, which takes too long for the thread of the connections.
    let mut problems = String::new();
    let named = match quorate_runtime::blocking(measure).await {
        Ok(Ok((series, named))) => {
            problems = series;
            named.map_err(|error| error.to_string())
        }
        Ok(Err(refusal)) if refusal.reason() == Reason::Unauthenticated => {
            let challenge = [(header::WWW_AUTHENTICATE, "Bearer")];
            return (StatusCode::UNAUTHORIZED, challenge, refusal.message + "\n").into_response();
        }
        Ok(Err(refusal)) if refusal.reason() == Reason::TokenNotChecked => {
            return (StatusCode::SERVICE_UNAVAILABLE, refusal.message + "\n").into_response();
        }
        Ok(Err(refusal)) => Err(refusal.message),
        Err(error) => Err(error.to_string()),
    };
    let named = named.unwrap_or_else(|error| {
        tracing::warn!(%error, "consumer groups and namespaces are not measured");
        public.encode()
    });
    let text = health.registry.metrics() + &problems + &named + &health.handle.metrics().encode();
    ([(header::CONTENT_TYPE, CONTENT_TYPE)], text).into_response()
}

/// The counts of the list of problems. Each code has a series, so that an alert sees its end.
fn problem_series(list: &ListProblemsResponse) -> String {
    let series = Named::default();
    let usual = |code: ProblemCode| [code.name(), code.severity().name(), code.scope().name()];
    ProblemCode::all().for_each(|code| series.add_problems(usual(code), 0));
    list.omitted.iter().for_each(|cut| series.add_problems(usual(cut.code()), cut.count));
    for found in &list.problems {
        series
            .add_problems([found.code().name(), found.severity().name(), found.scope().name()], 1);
    }
    for scope in [ProblemScope::Cluster, ProblemScope::Application] {
        series.add_unchecked(scope.name(), list.unchecked.iter().any(|part| part.scope() == scope));
    }
    series.encode()
}

/// The totals, and the series with names that a caller may read; `None` is a caller without a credential.
fn named(
    node: &Handle,
    view: &View,
    meter: &Mutex<TotalsMeter>,
    rights: Option<Arc<Rights>>,
    failure: Option<&ApplyFailure>,
) -> Result<String, StoreError> {
    let rights = match rights {
        Some(rights) => rights,
        None => Arc::new(view.rights_of(Actor::default())?),
    };
    let mut named = failure_series(failure, rights.is_restricted());
    named.add_totals(lock(meter).measure(node, view)?);
    let view = if rights.is_restricted() { view.clone().for_viewer(rights) } else { view.clone() };
    add_names(node, &view, &named)?;
    Ok(named.encode())
}

/// The series of the entry that this node cannot apply.
fn failure_series(failure: Option<&ApplyFailure>, is_restricted: bool) -> Named {
    let named = Named::default();
    match failure {
        None => named.add_apply_failure(0, ""),
        Some(ApplyFailure { index, work, .. }) if is_restricted => {
            named.add_apply_failure(index.value(), &ApplyFailure::without_user(work));
        }
        Some(ApplyFailure { index, work, .. }) => named.add_apply_failure(index.value(), work),
    }
    named
}
