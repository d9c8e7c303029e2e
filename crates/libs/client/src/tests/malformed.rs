//! A node whose responses cannot be decoded.

use std::{
    convert::Infallible,
    future::{Ready, ready},
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    task::{Context, Poll},
};

use bytes::Bytes;
use http::{HeaderMap, HeaderValue};
use http_body_util::{BodyExt as _, Full};
use tokio_stream::wrappers::TcpListenerStream;
use tonic::{body::Body, codegen::Service, server::NamedService, transport::Server};

use super::{LIMIT, Node, client, free_port, put};

/// A message of one byte that is no protobuf message.
const MALFORMED: &[u8] = b"\0\0\0\0\x01\xff";

/// Counts its calls, and responds to all of them with OK and a malformed message.
#[derive(Clone, Debug, Default)]
struct Malformed(Arc<AtomicU32>);

impl NamedService for Malformed {
    const NAME: &'static str = "quorate.kv.v1.KvService";
}

impl Service<http::Request<Body>> for Malformed {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = Ready<Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: http::Request<Body>) -> Self::Future {
        self.0.fetch_add(1, Ordering::Relaxed);
        let ok = HeaderMap::from_iter([("grpc-status".parse().unwrap(), HeaderValue::from(0))]);
        let body = Full::new(Bytes::from_static(MALFORMED)).with_trailers(ready(Some(Ok(ok))));
        let mut response = http::Response::new(Body::new(body));
        let headers = response.headers_mut();
        headers.insert("content-type", HeaderValue::from_static("application/grpc"));
        ready(Ok(response))
    }
}

#[tokio::test]
async fn a_malformed_response_is_a_fault_of_its_node_and_another_is_asked() {
    let (listener, malformed) = (free_port().await, Malformed::default());
    let endpoint = listener.local_addr().unwrap().to_string();
    let server = Server::builder().add_service(malformed.clone());
    tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
    let node = Node::start([]).await;

    let client = client(&[endpoint, node.endpoint()], LIMIT);
    for _ in 0..20 {
        put(&client).await.expect("the other node answers");
    }
    assert!(malformed.0.load(Ordering::Relaxed) > 0, "it was never asked");
}
