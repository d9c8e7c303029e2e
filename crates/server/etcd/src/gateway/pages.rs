//! `/version`, `/health`, `/livez` and `/readyz` in etcd's forms. They need no credential, and show
//! what the node's admin port shows.

use std::fmt::Write as _;

use bytes::Bytes;
use http::{
    HeaderValue, Method, Request, Response, StatusCode,
    header::{ALLOW, CONTENT_TYPE},
};
use http_body_util::Full;
use serde_json::json;
use tonic::body::Body;

use super::responses::ok;
use crate::VERSION;
use quorate_health::{Health, Probe, Report};

/// What the pages ask about the node, apart from its health checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fact {
    KnowsLeader,
    IsVoter,
    IsIntact,
}

/// The response to a request for a page; `None` if there is none at its path.
pub(crate) fn page(
    request: &Request<Body>,
    health: &Health,
    holds: impl Fn(Fact) -> bool,
) -> Option<Response<Body>> {
    let has = |parameter: &str| {
        request.uri().query().unwrap_or("").split('&').any(|part| part == parameter)
    };
    let is_verbose = has("verbose") || has("verbose=true");
    let check = |passes| single_check(request.uri().path(), passes, is_verbose);
    let page = match request.uri().path() {
        "/version" => {
            let versions =
                json!({ "etcdserver": VERSION, "etcdcluster": VERSION, "storage": VERSION });
            ok(versions.to_string().into())
        }
        // Supervisors ask so for liveness, which must not depend on a quorum.
        "/health" if has("serializable=true") => summary(&health.report(Probe::Liveness), true),
        "/health" => summary(&health.report(Probe::Readiness), holds(Fact::KnowsLeader)),
        "/livez" => checks(&health.report(Probe::Liveness), is_verbose),
        "/readyz" if has("exclude=linearizable_read") => {
            checks(&health.report(Probe::Liveness), is_verbose)
        }
        "/readyz" => checks(&health.report(Probe::Readiness), is_verbose),
        "/livez/serializable_read" | "/readyz/serializable_read" => {
            check(health.report(Probe::Liveness).ok)
        }
        "/readyz/linearizable_read" => check(health.report(Probe::Readiness).ok),
        "/readyz/data_corruption" => check(holds(Fact::IsIntact)),
        "/readyz/non_learner" => check(holds(Fact::IsVoter)),
        _ => return None,
    };
    if request.method() == Method::GET {
        return Some(page);
    }
    let mut refused = text(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed\n".to_owned());
    refused.headers_mut().insert(ALLOW, HeaderValue::from_static("GET"));
    Some(refused)
}

fn summary(report: &Report, knows_leader: bool) -> Response<Body> {
    let reason = match (knows_leader, report.ok) {
        (true, true) => "",
        (true, false) => "NOT READY",
        (false, _) => "RAFT NO LEADER",
    };
    let is_healthy = reason.is_empty();
    let json = json!({ "health": is_healthy.to_string(), "reason": reason });
    let mut page = ok(json.to_string().into());
    *page.status_mut() = code(is_healthy);
    page
}

fn checks(report: &Report, is_verbose: bool) -> Response<Body> {
    let mut lines = String::new();
    if is_verbose || !report.ok {
        for (name, check) in &report.checks {
            let written = if check.state.is_up() {
                writeln!(lines, "[+]{name} ok")
            } else {
                writeln!(lines, "[-]{name} failed: {}", check.detail)
            };
            written.expect("a string takes any text");
        }
    }
    if report.ok {
        lines += "ok\n";
    } else if report.draining {
        lines += "[-]shutdown failed: the node is shutting down\n";
    }
    text(code(report.ok), lines)
}

/// The page of one of etcd's checks.
fn single_check(path: &str, passes: bool, is_verbose: bool) -> Response<Body> {
    let name = path.rsplit('/').next().unwrap_or(path);
    let lines = match (passes, is_verbose) {
        (true, false) => "ok\n".to_owned(),
        (true, true) => format!("[+]{name} ok\nok\n"),
        (false, _) => format!("[-]{name} failed: see `quorate status`\n"),
    };
    text(code(passes), lines)
}

const fn code(is_healthy: bool) -> StatusCode {
    if is_healthy { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE }
}

pub(super) fn text(code: StatusCode, text: String) -> Response<Body> {
    let mut page = Response::new(Body::new(Full::new(Bytes::from(text))));
    *page.status_mut() = code;
    page.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    page
}
