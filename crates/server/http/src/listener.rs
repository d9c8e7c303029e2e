//! The routes, which lead from a request to its handler.

use std::{future::ready, sync::Arc};

use bytes::Bytes;
use http::{HeaderValue, Request, Response, StatusCode, header};
use http_body_util::Full;
use serde_json::json;
use tonic::{Status, body::Body};

use crate::{
    access::{self, AllowedHosts},
    cloudevents,
    messages::{invalid, json, refused},
    spring, sql,
};
use quorate_api::{Api, Class, Operation, Permission::OfRequest};
use quorate_health::{Health, Probe};
use quorate_listener::{
    Handler, Protocol, Protos, Reporters, Requests, ResponseFuture, Serve, Services,
    rows::{change, finite_stream, read},
};
use quorate_net::Caller;
use quorate_proto::status::from_refusal;

/// The names of the operations, which metrics show as service and method.
const GET_CONFIG: &str = "/http.Spring/GetEnvironment";
const POST_EVENTS: &str = "/http.CloudEvents/Post";
const QUERY: &str = "/http.Sql/Query";

static OPERATIONS: &[Operation] = &[
    read(GET_CONFIG, Class::Keys, OfRequest),
    change(POST_EVENTS, Class::Keys, OfRequest),
    // A query has the limits of gRPC's Execute, and its duration is no sign of overload.
    finite_stream(QUERY, Class::Lists, OfRequest),
];

/// No request is a protobuf message.
static PROTOS: Protos = Protos::new(&[]);

static HTTP: Protocol = Protocol {
    listen_flag: "--http-listen",
    operations: OPERATIONS,
    protos: &PROTOS,
    credential: |headers| headers.get(header::AUTHORIZATION),
    has_passwords: false,
    status: from_refusal,
    unknown: |_| Status::unimplemented(""),
};

/// The HTTP APIs of a node.
#[derive(Debug)]
pub struct Frontend {
    api: Arc<Api>,
    requests: Arc<Requests>,
    health: Health,
    hosts: AllowedHosts,
}

impl Frontend {
    /// All routes over a request layer. `health` answers `/readyz`.
    #[must_use]
    pub fn new(
        api: Arc<Api>,
        reporters: Arc<Reporters>,
        health: Health,
        hosts: AllowedHosts,
    ) -> Self {
        let requests = Requests::new(&HTTP, &api, Services::default(), reporters);
        Self { api, requests, health, hosts }
    }

    /// For a load balancer in front of this port. It needs no credential.
    fn readiness(&self) -> Response<Bytes> {
        let is_ready = self.health.report(Probe::Readiness).ok;
        let status = if is_ready { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
        json(status, &json!({ "ready": is_ready }))
    }
}

impl Handler for Frontend {
    fn has_http1(&self) -> bool {
        true
    }

    fn call(&self, connection: Caller, mut request: Request<Body>) -> ResponseFuture {
        let now =
            |response| -> ResponseFuture { Box::pin(ready(Ok(with_security_headers(response)))) };
        if let Err(refusal) = access::refuse_browsers(&request, connection.has_tls(), &self.hosts) {
            return now(refused(&self.api.deny("http", &connection, refusal)));
        }
        let path = request.uri().path();
        let (methods, name, serve): (&str, &str, Serve) = if path.starts_with(spring::PATH) {
            ("GET", GET_CONFIG, |api, call, request| Box::pin(spring::get(api, call, request)))
        } else if path.starts_with("/events/") {
            ("POST", POST_EVENTS, |api, call, request| {
                Box::pin(cloudevents::post(api, call, request))
            })
        } else if path == "/sql" {
            ("GET, POST", QUERY, |api, call, request| Box::pin(sql::query(api, call, request)))
        } else if path == "/readyz" {
            return now(self.readiness());
        } else if let Some(status) = quorate_listener::wrong_port(HTTP.listen_flag, path) {
            return now(status.into_http());
        } else {
            let mut response = refused(&invalid(format!(
                "there is nothing at {path:.200}; use /config/APPLICATION/PROFILES, /events/STREAM or /sql"
            )));
            *response.status_mut() = StatusCode::NOT_FOUND;
            return now(response);
        };
        if !methods.split(", ").any(|method| request.method() == method) {
            let mut response = refused(&invalid(format!("this path takes only {methods}")));
            *response.status_mut() = StatusCode::METHOD_NOT_ALLOWED;
            response.headers_mut().insert(header::ALLOW, HeaderValue::from_static(methods));
            return now(response);
        }
        access::basic_as_bearer(request.headers_mut());
        let answer = self.requests.call_plain(name, connection, request, serve);
        Box::pin(async move {
            Ok(with_security_headers(answer.await.unwrap_or_else(|refusal| refused(&refusal))))
        })
    }
}

/// Keeps a response out of caches, and keeps browsers from running it.
fn with_security_headers(mut response: Response<Bytes>) -> Response<Body> {
    let headers = response.headers_mut();
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response.map(|body| Body::new(Full::new(body)))
}
