//! The probes over HTTP.

use axum::{
    Router,
    response::{IntoResponse, Response},
    routing::get,
};
use http::{StatusCode, header};

use crate::{Health, Probe, Report};

impl Health {
    /// `/livez`, `/readyz` and `/startupz`: 200 or 503, with a [`Report`] as JSON.
    pub fn router<S: Clone + Send + Sync + 'static>(&self) -> Router<S> {
        let page = |probe| {
            let health = self.clone();
            get(move || std::future::ready(health.report(probe)))
        };
        Router::new()
            .route("/livez", page(Probe::Liveness))
            .route("/readyz", page(Probe::Readiness))
            .route("/startupz", page(Probe::Startup))
    }
}

impl IntoResponse for Report {
    fn into_response(self) -> Response {
        let code = if self.ok { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
        let headers =
            [(header::CONTENT_TYPE, "application/json"), (header::CACHE_CONTROL, "no-store")];
        let body = serde_json::to_string(&self).expect("plain fields become JSON");
        (code, headers, body + "\n").into_response()
    }
}
