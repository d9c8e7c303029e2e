//! Begins the response of a call that waits for a lock before its result is known.
//!
//! nginx counts a call that times out without headers as a failure of its node, and then avoids that node. A few
//! waiters would so take all nodes out of service.

use futures_util::{StreamExt as _, stream};
use http::{Response, header::CONTENT_TYPE};
use http_body_util::{BodyExt as _, BodyStream, Empty, StreamBody};
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;
use tonic::{Status, body::Body, metadata::GRPC_CONTENT_TYPE};

use quorate_listener::ResponseFuture;
use quorate_resilience::grpc::code_in;
use quorate_types::Duration;

/// A call that ends sooner has its usual headers.
const DELAY: Duration = Duration::from_secs(1);

pub(crate) fn with_early_headers(mut call: ResponseFuture) -> ResponseFuture {
    Box::pin(async move {
        if let Ok(response) = timeout(DELAY, &mut call).await {
            return response;
        }
        // A task, because a body is not polled while its client has no window.
        let call = AbortOnDropHandle::new(tokio::spawn(call));
        let frames = stream::once(call).flat_map(|ended| {
            let failed = |_| Ok(Status::internal("the call has failed").into_http());
            let Ok(response) = ended.unwrap_or_else(failed);
            BodyStream::new(rest_of(response))
        });
        let mut response = Response::new(Body::new(StreamBody::new(frames)));
        response.headers_mut().insert(CONTENT_TYPE, GRPC_CONTENT_TYPE);
        Ok(response)
    })
}

/// What follows the early headers. A refusal has its status in its headers, which become trailers.
fn rest_of(response: Response<Body>) -> Body {
    let (mut head, body) = response.into_parts();
    if code_in(&head.headers).is_none() {
        return body;
    }
    head.headers.remove(CONTENT_TYPE);
    Body::new(Empty::new().with_trailers(async { Some(Ok(head.headers)) }))
}
