//! Follows each call of a server to the end of its response: counts it for a drain, ends it when the
//! drain has no more time, and turns a panic into a status.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use futures_util::FutureExt as _;
use http::{HeaderMap, Request, Response};
use http_body::{Body as HttpBody, Frame};
use tokio_util::{sync::WaitForCancellationFutureOwned, task::task_tracker::TaskTrackerToken};
use tonic::{Status, body::Body};
use tower::{Service, util::BoxCloneService};

use crate::drain::Lifecycle;
use quorate_resilience::layers::{BoxFuture, HEALTH_PATH_PREFIX};

type Stack = BoxCloneService<Request<Body>, Response<Body>, Status>;

/// A service behind a [`ServerLayer`](crate::ServerLayer).
#[derive(Clone, Debug)]
pub struct ServerService {
    stack: Stack,
    lifecycle: Arc<Lifecycle>,
}

impl ServerService {
    pub(crate) const fn new(stack: Stack, lifecycle: Arc<Lifecycle>) -> Self {
        Self { stack, lifecycle }
    }
}

impl Service<Request<Body>> for ServerService {
    type Response = Response<Body>;
    type Error = Status;
    type Future = BoxFuture<Result<Response<Body>, Status>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Status>> {
        self.stack.poll_ready(context)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let lifecycle = Arc::clone(&self.lifecycle);
        let is_health = request.uri().path().starts_with(HEALTH_PATH_PREFIX);
        let counted = (!is_health).then(|| lifecycle.calls.token());
        let call = catch_unwind(AssertUnwindSafe(|| self.stack.call(request)));
        Box::pin(async move {
            let Ok(call) = call else { return Ok(lifecycle.faults.panicked().into_http()) };
            let answered = tokio::select! {
                biased;
                () = lifecycle.expired.cancelled(), if !is_health => return Ok(ended().into_http()),
                answered = AssertUnwindSafe(call).catch_unwind() => answered,
            };
            let Ok(answered) = answered else { return Ok(lifecycle.faults.panicked().into_http()) };
            Ok(answered?.map(|body| Body::new(Followed { body, lifecycle, counted, stop: None })))
        })
    }
}

fn ended() -> Status {
    Status::unavailable(
        "the server is shutting down and ended the call; the request may have taken effect: check \
         before you retry",
    )
}

/// The body of a response.
struct Followed {
    body: Body,
    lifecycle: Arc<Lifecycle>,
    /// `None` for the health service: a drain does not wait for its watches, which never end.
    counted: Option<TaskTrackerToken>,
    /// Created when the body has to wait, which that of a unary call never does.
    stop: Option<Pin<Box<WaitForCancellationFutureOwned>>>,
}

impl HttpBody for Followed {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let Self { body, lifecycle, counted, stop } = &mut *self;
        let status =
            if counted.is_some() && !body.is_end_stream() && lifecycle.expired.is_cancelled() {
                ended()
            } else {
                match catch_unwind(AssertUnwindSafe(|| Pin::new(&mut *body).poll_frame(context))) {
                    Ok(Poll::Ready(frame)) => return Poll::Ready(frame),
                    Ok(Poll::Pending) => {
                        let at =
                            if counted.is_some() { &lifecycle.expired } else { &lifecycle.closing };
                        let stop =
                            stop.get_or_insert_with(|| Box::pin(at.clone().cancelled_owned()));
                        ready!(stop.as_mut().poll(context));
                        ended()
                    }
                    Err(_) => lifecycle.faults.panicked(),
                }
            };
        *body = Body::empty();
        let mut trailers = HeaderMap::new();
        status.add_header(&mut trailers)?;
        Poll::Ready(Some(Ok(Frame::trailers(trailers))))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}
