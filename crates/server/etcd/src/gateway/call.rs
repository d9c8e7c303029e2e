//! Turns an HTTP request into a gRPC call.
//!
//! A browser sends requests for any site that its user visits, also to loopback, and under the site's
//! own name after DNS rebinding. It adds `Origin` to each POST, which no script can prevent. Only a POST
//! reaches the state, so refusing that header keeps all pages out, whatever host they name.

use std::future::ready;

use http::{HeaderMap, HeaderName, Method, Request, Uri, header::ORIGIN};
use tonic::{Status, body::Body};

use super::{
    requests::messages,
    responses::{error, respond},
    routes::{describe, rpc_at},
};
use crate::protocol::{Calls, ETCD};
use quorate_listener::ResponseFuture;
use quorate_net::Caller;
use quorate_proto::{TRACEPARENT, command::v1::Reason, refusal};

/// The headers that are metadata without the prefix `Grpc-Metadata-`.
const METADATA: [&str; 3] = ["authorization", "grpc-timeout", TRACEPARENT];

/// Answers a request for a path of the gateway.
pub(crate) fn call(calls: &Calls, connection: Caller, request: Request<Body>) -> ResponseFuture {
    start(calls, connection, request).unwrap_or_else(|status| Box::pin(ready(Ok(error(&status)))))
}

fn start(
    calls: &Calls,
    connection: Caller,
    request: Request<Body>,
) -> Result<ResponseFuture, Status> {
    let (head, body) = request.into_parts();
    if head.headers.contains_key(ORIGIN) {
        let denial = refusal(Reason::PermissionDenied, "requests from web pages are refused");
        return Err(Status::permission_denied(calls.api.deny("etcd", &connection, denial).message));
    }
    let path = rpc_at(head.uri.path()).ok_or_else(|| Status::not_found("Not Found"))?;
    if head.method != Method::POST {
        return Err(Status::unimplemented("Method Not Allowed"));
    }
    let served = calls.requests.operation(path).zip(describe(path));
    let (operation, rpc) = served.ok_or_else(|| (ETCD.unknown)(path))?;
    let memory = calls.api.admission().memory(operation, &connection);
    let mut call = Request::new(messages(body, &rpc, memory.clone()));
    *call.uri_mut() = Uri::from_static(path);
    *call.headers_mut() = metadata(&head.headers);
    let response = calls.call(connection, call);
    Ok(Box::pin(async move {
        let Ok(response) = response.await;
        Ok(respond(response, rpc, memory).await)
    }))
}

/// The metadata in the headers of a request.
pub(super) fn metadata(headers: &HeaderMap) -> HeaderMap {
    let entries = headers.iter().filter_map(|(name, value)| {
        let plain = METADATA.into_iter().find(|known| name == known);
        let name = name.as_str().strip_prefix("grpc-metadata-").or(plain)?;
        Some((HeaderName::try_from(name).ok()?, value.clone()))
    });
    entries.collect()
}
