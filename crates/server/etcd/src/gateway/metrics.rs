//! `/metrics`, with etcd's names.
//!
//! As on the admin port, a scrape needs no credential, and one that it has must be valid. No series has a
//! name that a user chose.

use std::sync::Arc;

use bytes::Bytes;
use http::{
    HeaderValue, Request, Response, StatusCode,
    header::{AUTHORIZATION, CONTENT_TYPE, WWW_AUTHENTICATE},
};
use http_body_util::Full;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::body::Body;

use super::{pages::text, routes::describe};
use crate::{
    convert::{quota_bytes, signed},
    methods::METHODS,
};
use quorate_api::{Api, Kind, Operation, Principal, RequiredAccess};
use quorate_listener::{ResponseFuture, rows::names};
use quorate_metrics::{EtcdMethod, EtcdReading};
use quorate_net::Caller;
use quorate_proto::command::v1::Reason;

/// The most scrapes that are being measured or sent.
const SCRAPES_MAX: usize = 32;

/// Answers scrapes.
#[derive(Clone, Debug)]
pub(crate) struct Scrapes {
    api: Arc<Api>,
    methods: Arc<[EtcdMethod]>,
    permits: Arc<Semaphore>,
}

/// The text of a response, which keeps its permit until it is sent.
struct Scraped {
    text: String,
    _permit: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for Scraped {
    fn as_ref(&self) -> &[u8] {
        self.text.as_bytes()
    }
}

impl Scrapes {
    pub(crate) fn new(api: Arc<Api>) -> Self {
        let method = |operation: &Operation| {
            let rpc = describe(operation.name)?;
            let (service, name) = names(operation);
            let grpc_type = match (rpc.is_client_streaming(), rpc.is_server_streaming()) {
                (true, _) => "bidi_stream",
                (false, true) => "server_stream",
                (false, false) => "unary",
            };
            let is_timed = matches!(operation.kind, Kind::Read | Kind::Change);
            Some(EtcdMethod { metrics: api.metrics().method(service, name), grpc_type, is_timed })
        };
        let methods = METHODS.iter().filter_map(method).collect();
        Self { api, methods, permits: Arc::new(Semaphore::new(SCRAPES_MAX)) }
    }

    pub(crate) fn call(&self, caller: &Caller, request: &Request<Body>) -> ResponseFuture {
        let authorization = request.headers().get(AUTHORIZATION).map(HeaderValue::as_bytes);
        let has_credential = authorization.is_some() || caller.identities().is_some();
        let principal = has_credential.then(|| Principal::of(authorization, caller));
        let scrapes = self.clone();
        let caller = caller.clone();
        Box::pin(async move {
            let Ok(permit) = Arc::clone(&scrapes.permits).try_acquire_owned() else {
                return Ok(unavailable("too many scrapes are in flight"));
            };
            let scrape = move || scrapes.respond(principal.as_ref(), &caller, permit);
            let scraped = quorate_runtime::blocking(scrape).await;
            Ok(scraped.unwrap_or_else(|error| unavailable(&error.to_string())))
        })
    }

    /// Blocks, because it reads the state and the system's files.
    fn respond(
        &self,
        principal: Option<&Principal>,
        caller: &Caller,
        permit: OwnedSemaphorePermit,
    ) -> Response<Body> {
        // A scrape needs no permission, so the check only authenticates.
        let nothing = Vec::<RequiredAccess<'_>>::new();
        let from = caller.address();
        match principal.map(|principal| self.api.check(principal, &nothing, "metrics", from)) {
            Some(Err(refusal)) if refusal.reason() == Reason::Unauthenticated => {
                let mut page = text(StatusCode::UNAUTHORIZED, refusal.message + "\n");
                page.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
                return page;
            }
            Some(Err(refusal)) if refusal.reason() == Reason::TokenNotChecked => {
                return unavailable(&refusal.message);
            }
            // A node with a damaged state still reports what anyone may read.
            _ => {}
        }
        let node = self.api.own_status();
        let reading = EtcdReading {
            has_leader: node.leader_id != 0,
            is_leader: node.leader_id == node.node_id,
            commit_index: signed(node.commit_index),
            applied_index: signed(node.applied_index),
            state_bytes: signed(node.state_bytes),
            quota_bytes: quota_bytes(&node),
        };
        let text = self.api.metrics().encode_as_etcd(reading, &self.methods);
        let body = Bytes::from_owner(Scraped { text, _permit: permit });
        let mut page = Response::new(Body::new(Full::new(body)));
        let content_type = HeaderValue::from_static(quorate_metrics::CONTENT_TYPE);
        page.headers_mut().insert(CONTENT_TYPE, content_type);
        page
    }
}

fn unavailable(reason: &str) -> Response<Body> {
    text(StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n"))
}
