//! etcd's conventions for each gRPC call: its credential, and its demand for a leader.
//!
//! etcd's clients give up a stream at the error `etcdserver: no leader`, and expect it only if they
//! sent the metadata `hasleader`. At any other UNAVAILABLE they silently reconnect. The Go
//! client repeats a write at its next endpoint only after the text for one that was never sent.

use std::sync::Arc;

use http::{HeaderMap, HeaderValue, Request, header::AUTHORIZATION};
use http_body_util::BodyExt as _;
use tonic::{Status, body::Body};

use crate::{methods::METHODS, status};
use quorate_api::{Api, Kind};
use quorate_listener::{Protocol, Protos, Requests, ResponseFuture};
use quorate_net::Caller;

/// The texts, as they are encoded in the header `grpc-message`.
const NO_LEADER: &str = "etcdserver:%20no%20leader";
const USE_ANOTHER: &str = "this%20member%20cannot%20reach%20a%20leader;%20use%20another";
const NOT_SENT: &str = "there%20is%20no%20connection%20available";

static PROTOS: Protos = Protos::new(quorate_etcd_proto::DESCRIPTORS);

pub(crate) static ETCD: Protocol = Protocol {
    listen_flag: "--etcd-listen",
    operations: METHODS,
    protos: &PROTOS,
    credential,
    has_passwords: true,
    status: status::status,
    unknown: |path| status::unsupported(path).unwrap_or_else(|| Status::unimplemented("")),
};

fn credential(headers: &HeaderMap) -> Option<&HeaderValue> {
    headers.get("token").or_else(|| headers.get(AUTHORIZATION))
}

/// Whether a call with this metadata must fail on a node without a leader.
pub(crate) fn requires_leader(metadata: &HeaderMap) -> bool {
    metadata.get("hasleader").is_some_and(|value| value == "true")
}

/// Answers gRPC calls, those of clients and those of the gateway.
#[derive(Clone, Debug)]
pub(crate) struct Calls {
    pub(crate) api: Arc<Api>,
    pub(crate) requests: Arc<Requests>,
}

impl Calls {
    pub(crate) fn call(&self, connection: Caller, request: Request<Body>) -> ResponseFuture {
        if requires_leader(request.headers()) {
            // During an election the call waits: a refusal would end a watch that reconnects after a
            // failover.
            return match self.api.leader_outage() {
                None => self.requests.call(connection, request),
                Some(refusal) => self.requests.refuse(&request, refusal),
            };
        }
        let operation = self.requests.operation(request.uri().path());
        let kind = operation.map(|operation| operation.kind);
        let streams = kind == Some(Kind::Stream);
        // A change gets `NO_LEADER` only if none of its attempts can take effect.
        let text = if kind == Some(Kind::Change) { NOT_SENT } else { USE_ANOTHER };
        let answer = self.requests.call(connection, request);
        Box::pin(async move {
            let Ok(mut response) = answer.await;
            allow_reconnect(response.headers_mut(), text);
            // Other calls are refused in their headers.
            Ok(if streams { response.map(allow_reconnect_at_end) } else { response })
        })
    }
}

/// Replaces the text that would make a client give up.
fn allow_reconnect(headers: &mut HeaderMap, replacement: &'static str) {
    if let Some(text) = headers.get_mut(Status::GRPC_MESSAGE)
        && *text == NO_LEADER
    {
        *text = HeaderValue::from_static(replacement);
    }
}

fn allow_reconnect_at_end(body: Body) -> Body {
    Body::new(body.map_frame(|mut frame| {
        if let Some(trailers) = frame.trailers_mut() {
            allow_reconnect(trailers, USE_ANOTHER);
        }
        frame
    }))
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use bytes::Bytes;
    use http_body_util::Full;
    use tonic::Code;

    use super::*;
    use quorate_proto::{command::v1::Reason, refusal};

    #[tokio::test]
    async fn a_stream_that_ends_without_a_leader_gets_a_text_at_which_clients_reconnect() {
        for (reason, is_replaced) in [(Reason::NoQuorum, true), (Reason::Draining, false)] {
            let (sent, mut trailers) = (status::status(refusal(reason, "")), HeaderMap::new());
            sent.add_header(&mut trailers).unwrap();
            let body = Full::new(Bytes::from("event")).with_trailers(ready(Some(Ok(trailers))));
            let body = allow_reconnect_at_end(Body::new(body)).collect().await.unwrap();
            let received = Status::from_header_map(body.trailers().unwrap()).unwrap();
            assert_eq!(received.code(), Code::Unavailable);
            assert_ne!(received.message(), "etcdserver: no leader");
            assert_eq!(received.message() != sent.message(), is_replaced, "{reason:?}");
        }
    }
}
