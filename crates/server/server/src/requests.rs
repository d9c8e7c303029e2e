//! Wraps every request: it is measured, and it ends when the node drains.
//!
//! A graceful shutdown of the listener alone would wait for open streams indefinitely. So streams
//! are ended here, with a status that makes the client continue at another node. Requests that may
//! have been proposed get time to complete; after that their outcome is reported as unknown. Calls
//! that wait for a lock are ended by the node itself (`replica/leaving.rs` of `quorate-replica`).

use std::{
    collections::BTreeMap,
    convert::Infallible,
    fmt,
    future::ready,
    pin::Pin,
    sync::Arc,
    task::{self, Context, Poll},
};

use bytes::Bytes;
use http::{HeaderMap, Request, Response};
use http_body::{Body as HttpBody, Frame, SizeHint};
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};
use tonic::{Code, Status, body::Body};
use tower::{Layer, Service};

use crate::{
    activity::Activity,
    buffers::{Buffers, Held, Outgoing},
    services::{Admission, Arrival, Kind, METHODS, Rpc},
    slow::{Ended, SlowLog},
    spans::Spans,
};
use quorate_metrics::{MethodMetrics, Metrics, Stage, Trace, traced};
use quorate_proto::{
    TRACEPARENT, TraceParent, UNSAMPLED_KEY, cluster::v1::ObservedRequest, command::v1::Reason,
    refusal, status,
};
use quorate_types::Duration;

/// The header that carries a request's outcome.
const GRPC_STATUS: &str = "grpc-status";

/// The signals that end running requests.
#[derive(Clone, Debug, Default)]
pub(crate) struct Ending {
    /// Ends streams; clients continue at another node.
    pub(crate) streams: CancellationToken,
    /// Ends everything else, with an unknown outcome.
    pub(crate) requests: CancellationToken,
}

/// Adds [`Requests`] to a service.
#[derive(Clone, Debug)]
pub(crate) struct RequestLayer {
    methods: Arc<BTreeMap<&'static str, Measured>>,
    reporters: Arc<Reporters>,
    ending: Ending,
    admission: Admission,
}

/// The receivers of completed requests.
#[derive(Debug)]
struct Reporters {
    metrics: Metrics,
    slow: SlowLog,
    spans: Spans,
    activity: Arc<Activity>,
}

/// An RPC with its counters.
#[derive(Clone, Debug)]
struct Measured {
    method: &'static Rpc,
    /// `None` for services that are not Quorate's own.
    metrics: Option<MethodMetrics>,
}

impl RequestLayer {
    /// Logs requests that take at least `slow` (zero disables it), and exports requests as spans.
    pub(crate) fn new(
        metrics: Metrics,
        ending: Ending,
        slow: Duration,
        spans: Spans,
        activity: Arc<Activity>,
    ) -> Self {
        let methods = Arc::new(methods(&metrics));
        let reporters = Arc::new(Reporters { metrics, slow: SlowLog::new(slow), spans, activity });
        Self { methods, reporters, ending, admission: Admission::default() }
    }

    /// The same, with a check of requests when they arrive.
    pub(crate) fn admission(self, admission: Admission) -> Self {
        Self { admission, ..self }
    }

    /// Changes the duration from which requests are logged.
    pub(crate) fn set_slow(&self, slow: Duration) {
        self.reporters.slow.set_threshold(slow);
    }

    /// The quotas of the clients.
    pub(crate) fn quotas(&self) -> Option<&Arc<crate::services::Quotas>> {
        self.admission.quotas()
    }

    /// Changes the limit of open streams.
    pub(crate) fn set_streams_max(&self, max: usize) {
        if let Some(quotas) = self.admission.quotas() {
            quotas.set_streams_max(max);
        }
    }
}

impl<S> Layer<S> for RequestLayer {
    type Service = Requests<S>;

    fn layer(&self, inner: S) -> Requests<S> {
        Requests { inner, layer: self.clone() }
    }
}

/// A service whose requests are measured and end when the node drains.
#[derive(Clone, Debug)]
pub(crate) struct Requests<S> {
    inner: S,
    layer: RequestLayer,
}

impl<S> Service<Request<Body>> for Requests<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible>
        + Clone
        + Send
        + 'static,
    S::Future: Send,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Infallible>> + Send>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let Some(measured) = self.layer.methods.get(request.uri().path()).cloned() else {
            // The gate responds that there is no such RPC.
            return Box::pin(self.inner.call(request));
        };
        let method = measured.method;
        let arrival = Arrival::record(&mut request, method);
        if let Some(refused) = self.layer.admission.reject(method, &mut request) {
            Open::new(&self.layer, measured, &request, None).note(refused.headers());
            return Box::pin(ready(Ok(refused)));
        }
        let quotas = self.layer.admission.quotas();
        let buffers = quotas.map(|quotas| Buffers::of(quotas, arrival, &request));
        let ending = &self.layer.ending;
        let (end, reason) = if method.completes {
            (ending.requests.clone(), Reason::OutcomeUnknown)
        } else {
            (ending.streams.clone(), Reason::Draining)
        };
        let parent =
            request.headers().get(TRACEPARENT).and_then(|text| text.to_str().ok()?.parse().ok());
        let mut open = Open::new(&self.layer, measured, &request, parent);
        let (request, held) = match &buffers {
            Some(buffers) => buffers.count_request(request),
            None => (request, Held::default()),
        };
        let answer = self.inner.call(request);
        Box::pin(async move {
            let answer = async {
                let answer = std::pin::pin!(answer);
                tokio::select! {
                    biased;
                    answer = quorate_runtime::may_step_aside(answer) => answer,
                    () = end.cancelled() => Ok(farewell(reason).into_http()),
                }
            };
            let mut response = traced(&mut open.trace, answer).await?;
            // A stream keeps parts of its request, such as a name.
            let _held = (method.kind == Kind::Stream).then_some(held);
            open.note(response.headers());
            let end = Box::pin(end.cancelled_owned());
            let body = Outgoing::of(buffers, &mut response);
            Ok(response.map(|_| Body::new(Scoped { body, end, reason, over: false, open, _held })))
        })
    }
}

/// The status of a request that was ended by draining.
fn farewell(reason: Reason) -> Status {
    let sentence = match reason {
        Reason::Draining => "this node is shutting down; continue with another node",
        _ => "this node shut down before the request completed; its outcome is unknown",
    };
    status::from_refusal(refusal(reason, sentence))
}

/// All RPCs by path.
fn methods(metrics: &Metrics) -> BTreeMap<&'static str, Measured> {
    let measure = |method: &'static Rpc| {
        let (service, name) = method.names();
        let is_ours = service.starts_with("quorate.");
        let metrics = is_ours.then(|| metrics.method(service, name));
        (method.path, Measured { method, metrics })
    };
    METHODS.iter().map(measure).collect()
}

/// A request in flight; recorded when dropped. Without a status it was cancelled.
struct Open {
    reporters: Arc<Reporters>,
    measured: Measured,
    started: Instant,
    code: Code,
    trace: Trace,
    parent: Option<TraceParent>,
    /// Whether it may be shown to an observer.
    may_sample: bool,
}

impl Open {
    fn new(
        layer: &RequestLayer,
        measured: Measured,
        request: &Request<Body>,
        parent: Option<TraceParent>,
    ) -> Self {
        if let Some(metrics) = &measured.metrics {
            metrics.opened();
        }
        Self {
            reporters: Arc::clone(&layer.reporters),
            measured,
            started: Instant::now(),
            code: Code::Cancelled,
            trace: Trace::default(),
            parent,
            may_sample: layer.reporters.activity.is_observed()
                && !request.headers().contains_key(UNSAMPLED_KEY),
        }
    }

    /// Records the request for an observer.
    fn observe(&self, total: Duration) {
        let Self { code, trace, measured: Measured { method, .. }, .. } = self;
        let is_timed = match method.kind {
            // Clients cancel the slower attempt of a hedged read.
            Kind::Read if *code == Code::Cancelled => return,
            Kind::Read | Kind::Change => true,
            Kind::Wait => !trace.waited && trace.settled.is_some(),
            // A cancellation is the normal end of a watch.
            Kind::Stream if *code != Code::Cancelled => false,
            Kind::Stream | Kind::Foreign | Kind::HealthWatch => return,
        };
        let is_open = matches!(code, Code::Cancelled | Code::DeadlineExceeded | Code::Unknown);
        let failed =
            is_open || matches!(code, Code::Unavailable | Code::ResourceExhausted | Code::Internal);
        self.reporters.activity.request(failed, is_timed.then_some(total), || {
            // Supervisors poll these, which would hide the requests of applications.
            let is_poll = matches!(method.names().1, "Status" | "ListMembers");
            (self.may_sample && !is_poll).then(|| {
                let call = format!("{} {}", method.names().1, trace.subject.to_text());
                let status = MethodMetrics::code_name(*code as usize);
                ObservedRequest {
                    duration_us: total.as_micros() as u64,
                    text: format!("{}: {status}", call.trim_end()),
                    ok: *code == Code::Ok,
                    unknown: is_open && matches!(method.kind, Kind::Change | Kind::Wait),
                    ..ObservedRequest::default()
                }
            })
        });
    }

    /// Reads the outcome from headers or trailers, if they have it.
    fn note(&mut self, headers: &HeaderMap) {
        if let Some(value) = headers.get(GRPC_STATUS) {
            self.code = Code::from_bytes(value.as_bytes());
        }
    }
}

impl Drop for Open {
    fn drop(&mut self) {
        let Measured { method, metrics: Some(metrics) } = &self.measured else { return };
        let reporters = &*self.reporters;
        let total = self.started.elapsed();
        metrics.closed(self.code as usize, total);
        self.observe(total);
        let ended = Ended {
            method: metrics,
            code: self.code,
            started: self.started,
            total,
            trace: &self.trace,
            parent: self.parent,
            kind: method.kind,
        };
        if let (Some(_), Some(answer)) = (self.trace.replicate, ended.answer()) {
            reporters.metrics.observe_stage(Stage::Answer, answer, 1);
        }
        reporters.slow.tell(&reporters.metrics, &ended);
        reporters.spans.export(&reporters.metrics, &ended);
    }
}

/// A response body that ends with a status when the node drains.
struct Scoped {
    body: Outgoing,
    end: Pin<Box<WaitForCancellationFutureOwned>>,
    reason: Reason,
    over: bool,
    open: Open,
    _held: Option<Held>,
}

impl HttpBody for Scoped {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if self.over {
            return Poll::Ready(None);
        }
        if let Poll::Ready(frame) = self.body.poll_frame(context) {
            if let Some(trailers) = frame.as_ref().and_then(|f| f.as_ref().ok()?.trailers_ref()) {
                let trailers = trailers.clone();
                self.open.note(&trailers);
            }
            return Poll::Ready(frame);
        }
        task::ready!(self.end.as_mut().poll(context));
        self.over = true;
        let mut trailers = HeaderMap::new();
        let written = farewell(self.reason).add_header(&mut trailers);
        self.open.note(&trailers);
        Poll::Ready(Some(written.map(|()| Frame::trailers(trailers))))
    }

    fn is_end_stream(&self) -> bool {
        self.over || self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl fmt::Debug for Scoped {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Scoped").field("over", &self.over).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::services::{Limits, leader::LeaderHint};
    use tower::ServiceExt as _;

    /// A service whose response body never ends, or that never responds.
    fn stuck(
        answers: bool,
    ) -> impl Service<
        Request<Body>,
        Response = Response<Body>,
        Error = Infallible,
        Future = impl Future<Output = Result<Response<Body>, Infallible>> + Send,
    > + Clone
    + Send
    + 'static {
        tower::service_fn(move |_: Request<Body>| async move {
            if !answers {
                std::future::pending::<()>().await;
            }
            Ok(Response::new(Body::new(Never)))
        })
    }

    fn layer(metrics: Metrics, ending: Ending) -> RequestLayer {
        RequestLayer::new(metrics, ending, Duration::ZERO, Spans::default(), Arc::default())
    }

    struct Never;

    impl HttpBody for Never {
        type Data = Bytes;
        type Error = Status;

        fn poll_frame(
            self: Pin<&mut Self>,
            _: &mut Context<'_>,
        ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
            Poll::Pending
        }
    }

    async fn next(body: &mut Pin<Box<Body>>) -> Option<Result<Frame<Bytes>, Status>> {
        std::future::poll_fn(|context| body.as_mut().poll_frame(context)).await
    }

    fn request(path: &str) -> Request<Body> {
        Request::builder().uri(path).body(Body::empty()).expect("a request")
    }

    #[tokio::test]
    async fn what_is_too_much_is_refused_before_anything_is_done_and_counted() {
        let (metrics, limits) = (Metrics::new(), Limits { calls_max: 1, ..Limits::default() });
        let (drain, leader) = (CancellationToken::new(), LeaderHint::default());
        let admission = Admission::new(&limits, drain, leader, &metrics);
        let layer = layer(metrics.clone(), Ending::default()).admission(admission);
        // Does not use the gate, so that only the layers before it can refuse.
        let mut service = layer.layer(tower::service_fn(async |request: Request<Body>| {
            std::future::pending::<()>().await;
            drop(request);
            Ok::<_, Infallible>(Response::new(Body::empty()))
        }));
        let put = "/quorate.kv.v1.KvService/Put";
        let open = service.call(request(put));
        let counted = || {
            let page = metrics.encode();
            let is_put = |line: &&str| line.contains("method=\"Put\"");
            let row = page.lines().filter(is_put).find(|line| line.contains("RESOURCE_EXHAUSTED"));
            row.and_then(|row| row.split(' ').next_back()).map(str::to_owned)
        };
        let refused = service.clone().oneshot(request(put));
        let refused = tokio::time::timeout(Duration::from_secs(10), refused).await;
        let refused = refused.expect("the only place is taken").expect("it is infallible");
        let status = Status::from_header_map(refused.headers()).expect("it has one");
        assert_eq!(status.code(), Code::ResourceExhausted);
        assert_eq!(counted().as_deref(), Some("1"));
        drop(open);
    }

    #[tokio::test]
    async fn a_drain_ends_an_open_stream_with_a_status_that_says_where_to_go() {
        let (metrics, ending) = (Metrics::new(), Ending::default());
        let service = layer(metrics.clone(), ending.clone()).layer(stuck(true));
        let path = "/quorate.kv.v1.KvService/Watch";
        let response = service.oneshot(request(path)).await.expect("it answers");
        let mut body = Box::pin(response.into_body());
        {
            let open =
                tokio::time::timeout(std::time::Duration::from_millis(20), next(&mut body)).await;
            assert!(open.is_err(), "the stream is open");
        }
        ending.streams.cancel();
        let frame = next(&mut body).await.expect("a frame").expect("no error");
        let trailers = frame.into_trailers().expect("trailers");
        let status = Status::from_header_map(&trailers).expect("a status");
        assert_eq!(status.code(), Code::Unavailable);
        assert_eq!(status::reason(&status), Some(Reason::Draining));
        assert!(next(&mut body).await.is_none(), "the body is over");
        drop(body);
        assert!(metrics.encode().contains("method=\"Watch\",code=\"UNAVAILABLE\"} 1"));
    }

    #[tokio::test]
    async fn a_request_that_may_be_proposed_outlives_the_streams_and_ends_as_unknown() {
        for path in ["/quorate.kv.v1.KvService/Put", "/quorate.lock.v1.LockService/Acquire"] {
            let ending = Ending::default();
            let service = layer(Metrics::new(), ending.clone()).layer(stuck(false));
            let mut answer = Box::pin(service.oneshot(request(path)));
            ending.streams.cancel();
            let early =
                tokio::time::timeout(std::time::Duration::from_millis(20), &mut answer).await;
            assert!(early.is_err(), "{path} is given time to finish");
            ending.requests.cancel();
            let response = answer.await.expect("it answers");
            let status = Status::from_header_map(response.headers()).expect("a status");
            assert_eq!(status::reason(&status), Some(Reason::OutcomeUnknown), "{path}");
        }
    }
}
