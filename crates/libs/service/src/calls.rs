//! Serves each call behind a [`ServerLayer`]: admits it, and follows it to the end of its response.
//! Its deadline, a drain that has no more time, and a panic end it early.
//!
//! tonic enforces `grpc-timeout` too, outside of all layers and with the status CANCELLED. The
//! deadline here is earlier by a margin, so it wins.

use std::{
    mem,
    pin::Pin,
    sync::atomic::Ordering::Relaxed,
    task::{Context, Poll},
};

use bytes::Bytes;
use http::{
    HeaderMap, HeaderValue, Request, Response, StatusCode,
    header::{CONTENT_TYPE, RETRY_AFTER},
};
use http_body::{Body as HttpBody, Frame, SizeHint};
use tokio::time::{Sleep, sleep_until};
use tokio_util::{sync::WaitForCancellationFutureOwned, task::task_tracker::TaskTrackerToken};
use tonic::{Code, Status, body::Body};
use tower::{Layer, Service};

use crate::ServerLayer;
use quorate_resilience::{
    BoxError, BoxFuture, Deadline,
    grpc::{HEALTH_PATH_PREFIX, Held, code_in, timeout_in},
};
use quorate_runtime::{catch_panic, catch_panic_async};

/// The pages of `quorate-health`, and the older name that many programs use.
const HEALTH_PAGES: [&str; 4] = ["/livez", "/readyz", "/startupz", "/healthz"];

/// Up to this many bytes of a response fit into the buffers of a connection. After more, a reader
/// that stalls keeps the transport from polling the body.
const BUFFERED_BYTES_MAX: usize = 16 << 10;

type NextFrame = Poll<Option<Result<Frame<Bytes>, Status>>>;

/// A service behind a [`ServerLayer`], which has an example.
#[derive(Clone, Debug)]
pub struct ServerService<S> {
    inner: S,
    layer: ServerLayer,
}

impl<S> Layer<S> for ServerLayer {
    type Service = ServerService<S>;

    fn layer(&self, inner: S) -> ServerService<S> {
        ServerService { inner, layer: self.clone() }
    }
}

impl<S, B, R> Service<Request<B>> for ServerService<S>
where
    S: Service<Request<B>, Response = Response<R>> + Clone + Send + 'static,
    S::Error: Send,
    S::Future: Send,
    B: Send + 'static,
    R: HttpBody<Data = Bytes> + Send + 'static,
    R::Error: Into<BoxError>,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = BoxFuture<Result<Response<Body>, S::Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, mut request: Request<B>) -> Self::Future {
        let call = Call::begin(self.layer.clone(), &mut request);
        // The service that is ready serves the call, and a clone takes its place.
        let clone = self.inner.clone();
        let inner = mem::replace(&mut self.inner, clone);
        Box::pin(async move {
            let lifecycle = &call.layer.0.lifecycle;
            let handled = tokio::select! {
                biased;
                () = lifecycle.expired.cancelled(), if !call.is_health => Err(call.drained()),
                handled = catch_panic_async(call.handle_in_time(inner, request)) => {
                    handled.unwrap_or_else(|_| Err(call.panicked()))
                }
            };
            match handled {
                Ok(Ok(response)) if !call.is_grpc && is_unknown_method(&response) => {
                    Ok(call.response(call.not_found()))
                }
                Ok(response) => Ok(response?.map(|body| Body::new(Followed::new(body, call)))),
                Err(status) => Ok(call.response(status)),
            }
        })
    }
}

/// Whether this is tonic's answer to a path that it does not serve. Its HTTP status is 200.
fn is_unknown_method<B>(response: &Response<B>) -> bool {
    response.status() == StatusCode::OK && code_in(response.headers()) == Some(Code::Unimplemented)
}

/// A call in flight.
struct Call {
    layer: ServerLayer,
    is_grpc: bool,
    is_health: bool,
    deadline: Option<Deadline>,
    /// A drain waits for it, but not for health watches, which never end.
    _counted: Option<TaskTrackerToken>,
}

impl Call {
    fn begin<B>(layer: ServerLayer, request: &mut Request<B>) -> Self {
        let path = request.uri().path();
        let is_health = path.starts_with(HEALTH_PATH_PREFIX) || HEALTH_PAGES.contains(&path);
        let content_type = request.headers().get(CONTENT_TYPE);
        let is_grpc =
            content_type.is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"));
        let requested = timeout_in(request.headers())
            .map(|left| Deadline::inherited(Deadline::after(left).with_margin().instant()));
        let own = layer.0.settings.deadline.map(Deadline::after);
        let deadline = requested.into_iter().chain(own).reduce(Deadline::earlier);
        if let Some(deadline) = deadline {
            request.extensions_mut().insert(deadline);
        }
        let _counted = (!is_health).then(|| layer.0.lifecycle.calls.token());
        Self { layer, is_grpc, is_health, deadline, _counted }
    }

    /// Returns the result of the handler, or the layer's status in its place.
    async fn handle_in_time<S: Service<Request<B>>, B>(
        &self,
        inner: S,
        request: Request<B>,
    ) -> Result<Result<S::Response, S::Error>, Status> {
        let handling = self.handle(inner, request);
        let Some(deadline) = self.deadline else { return handling.await };
        deadline.run(deadline.scope(handling)).await.unwrap_or_else(|| Err(self.expired()))
    }

    async fn handle<S: Service<Request<B>>, B>(
        &self,
        mut inner: S,
        request: Request<B>,
    ) -> Result<Result<S::Response, S::Error>, Status> {
        let shared = &self.layer.0;
        let is_exempt = self.is_health || (shared.settings.exempt)(request.uri().path());
        let _permit = if is_exempt { None } else { Some(shared.limiter.acquire().await?) };
        if self.deadline.is_some_and(|deadline| deadline.left().is_zero()) {
            return Err(self.expired());
        }
        Ok(inner.call(request).await)
    }

    fn expired(&self) -> Status {
        self.layer.0.expired.fetch_add(1, Relaxed);
        Status::deadline_exceeded(format!(
            "{} ended the call at its deadline; it may have taken effect: check before you retry",
            self.layer.service()
        ))
    }

    fn drained(&self) -> Status {
        Status::unavailable(format!(
            "{} is shutting down and ended the call; it may have taken effect: check before you \
             retry",
            self.layer.service()
        ))
    }

    fn not_found(&self) -> Status {
        Status::not_found(format!("{} has no such page", self.layer.service()))
    }

    fn panicked(&self) -> Status {
        self.layer.0.lifecycle.faults.record_panic();
        let service = self.layer.service();
        Status::internal(format!("{service} panicked while it handled the call; see its log"))
    }

    /// A status of the layer, in the protocol of the request.
    fn response(&self, status: Status) -> Response<Body> {
        if self.is_grpc {
            return status.into_http();
        }
        let mut response = Response::new(Body::new(format!("{}\n", status.message())));
        *response.status_mut() = match status.code() {
            Code::NotFound => StatusCode::NOT_FOUND,
            Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
            Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
            Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        };
        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
        if status.code() == Code::ResourceExhausted {
            headers.insert(RETRY_AFTER, HeaderValue::from(1));
        }
        response
    }
}

/// The body of a response.
struct Followed {
    body: Held,
    call: Call,
    sent_bytes: usize,
    /// Both are created when the body has to wait, which that of a unary call never does.
    timer: Option<Pin<Box<Sleep>>>,
    stop: Option<Pin<Box<WaitForCancellationFutureOwned>>>,
}

impl Followed {
    fn new<R>(body: R, call: Call) -> Self
    where
        R: HttpBody<Data = Bytes> + Send + 'static,
        R::Error: Into<BoxError>,
    {
        Self { body: Held::Here(Body::new(body)), call, sent_bytes: 0, timer: None, stop: None }
    }

    /// The next frame of the handler, or the status that ends the response early.
    fn poll_inner(&mut self, context: &mut Context<'_>) -> Result<NextFrame, Status> {
        let Self { body, call, timer, stop, .. } = self;
        let lifecycle = &call.layer.0.lifecycle;
        // A body that always has more data must end too.
        if !call.is_health && lifecycle.expired.is_cancelled() {
            return Err(call.drained());
        }
        if call.deadline.is_some_and(|deadline| deadline.left().is_zero()) {
            return Err(call.expired());
        }
        let polled = catch_panic(|| match call.deadline {
            Some(deadline) => deadline.sync_scope(|| body.poll_frame(context)),
            None => body.poll_frame(context),
        });
        if let ready @ Poll::Ready(_) = polled.map_err(|_| call.panicked())? {
            return Ok(ready);
        }
        if let Some(deadline) = call.deadline {
            let timer = timer.get_or_insert_with(|| Box::pin(sleep_until(deadline.instant())));
            if timer.as_mut().poll(context).is_ready() {
                return Err(call.expired());
            }
        }
        let token = if call.is_health { &lifecycle.closing } else { &lifecycle.expired };
        let stop = stop.get_or_insert_with(|| Box::pin(token.clone().cancelled_owned()));
        if stop.as_mut().poll(context).is_ready() {
            return Err(call.drained());
        }
        Ok(Poll::Pending)
    }

    fn count(&mut self, frame: &Frame<Bytes>) {
        self.sent_bytes += frame.data_ref().map_or(0, Bytes::len);
        if let Some(deadline) = self.call.deadline
            && self.sent_bytes > BUFFERED_BYTES_MAX
        {
            self.body.watch(deadline.instant());
        }
    }
}

impl HttpBody for Followed {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> NextFrame {
        if self.is_end_stream() {
            return Poll::Ready(None);
        }
        let status = match self.poll_inner(context) {
            Ok(Poll::Ready(Some(Ok(frame)))) if frame.is_data() => {
                self.count(&frame);
                return Poll::Ready(Some(Ok(frame)));
            }
            Ok(Poll::Ready(last)) => {
                self.body = Held::Here(Body::empty());
                return Poll::Ready(last);
            }
            Ok(Poll::Pending) => return Poll::Pending,
            Err(status) => status,
        };
        self.body = Held::Here(Body::empty());
        // HTTP has no status after the headers, so only an abort shows that the body is incomplete.
        if !self.call.is_grpc {
            return Poll::Ready(Some(Err(status)));
        }
        let mut trailers = HeaderMap::new();
        status.add_header(&mut trailers)?;
        Poll::Ready(Some(Ok(Frame::trailers(trailers))))
    }

    fn is_end_stream(&self) -> bool {
        matches!(&self.body, Held::Here(body) if body.is_end_stream())
    }

    fn size_hint(&self) -> SizeHint {
        match &self.body {
            Held::Here(body) => body.size_hint(),
            Held::Watched(_) => SizeHint::new(),
        }
    }
}
