//! The calls of a listener. Each passes `entry`, which has it admitted and authenticated, and is measured until its end.
//! This file serves gRPC, `plain` serves plain HTTP, and `message` the calls of a batch.
//!
//! Every native response names the leader and the cluster. A response that is still being sent when the node drains
//! ends with a status that makes the client continue at another node.

use std::{
    collections::BTreeMap,
    fmt,
    future::ready,
    pin::Pin,
    sync::{Arc, OnceLock},
    task::{self, Context, Poll},
};

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response};
use http_body::{Body as HttpBody, Frame, SizeHint};
use tokio::time::Instant;
use tonic::{Code, Status, body::Body};

use self::head::{CallHead, CallOptions};
use crate::{
    buffers::{Buffers, Outgoing, RequestMemory},
    exceeded::ExceededLog,
    leader::LeaderHint,
    protocol::Protocol,
    responses,
    router::{ResponseFuture, Services},
    rows::names,
    slow::{FinishedRequest, SlowLog},
    spans::Spans,
};
use quorate_api::{
    Activity, Admission, Api, Class, Kind, Operation, Principal, Refusal, Rejection,
};
use quorate_metrics::{MethodMetrics, Metrics, Stage, Trace, traced};
use quorate_net::{Caller, Permit};
use quorate_proto::{
    CLUSTER_ID_KEY, TraceParent, batch::v1::ExchangeRequest, cluster::v1::ObservedRequest,
};
use quorate_resilience::{
    BoxFuture,
    grpc::{code_in, timeout_in},
};
use quorate_types::Duration;

/// The header that carries a request's outcome.
const GRPC_STATUS: &str = "grpc-status";

const CLUSTER_ID: HeaderName = HeaderName::from_static(CLUSTER_ID_KEY);

/// The services, and what happens to each call before and after them.
#[derive(Debug)]
pub struct Requests {
    protocol: &'static Protocol,
    methods: BTreeMap<&'static str, MeasuredMethod>,
    admission: Admission,
    /// Authenticates calls; `None` in tests without a node.
    api: Option<Arc<Api>>,
    services: Services,
    /// The prepared headers of each rejection by overload control, by class.
    rejections: [HeaderMap; 4],
    /// The address that responses name as the leader's. They name none until it is set.
    pub leader: LeaderHint,
    cluster_id: OnceLock<HeaderValue>,
    reporters: Arc<Reporters>,
}

/// The receivers of completed requests. All protocols of a node share them.
#[derive(Debug)]
pub struct Reporters {
    metrics: Metrics,
    slow: SlowLog,
    exceeded: ExceededLog,
    spans: Spans,
    activity: Arc<Activity>,
}

impl Reporters {
    /// Reports to the metrics and observers of `api` and to `spans`, and logs requests that take at
    /// least `slow_request`; zero logs none.
    #[must_use]
    pub fn new(api: &Api, slow_request: Duration, spans: Spans) -> Arc<Self> {
        let metrics = api.metrics().clone();
        let activity = Arc::clone(api.activity());
        Arc::new(Self {
            metrics,
            slow: SlowLog::new(slow_request),
            exceeded: ExceededLog::default(),
            spans,
            activity,
        })
    }

    /// Changes the duration from which requests are logged.
    pub fn set_slow_request(&self, slow_request: Duration) {
        self.slow.set_threshold(slow_request);
    }
}

/// An RPC with its counters.
#[derive(Clone, Debug)]
struct MeasuredMethod {
    method: &'static Operation,
    /// `None` for health checks and reflection.
    metrics: Option<MethodMetrics>,
}

impl Requests {
    /// Passes the calls of `protocol` to `services`, once `api` has admitted and authenticated them.
    #[must_use]
    pub fn new(
        protocol: &'static Protocol,
        api: &Arc<Api>,
        services: Services,
        reporters: Arc<Reporters>,
    ) -> Arc<Self> {
        let admission = api.admission().clone();
        Arc::new(Self::with(protocol, admission, Some(Arc::clone(api)), services, reporters))
    }

    fn with(
        protocol: &'static Protocol,
        admission: Admission,
        api: Option<Arc<Api>>,
        services: Services,
        reporters: Arc<Reporters>,
    ) -> Self {
        let headers =
            |class| refuse(protocol, Rejection::Overloaded(class).into()).into_parts().0.headers;
        Self {
            protocol,
            methods: methods(protocol, &reporters.metrics),
            admission,
            api,
            services,
            rejections: Class::ALL.map(headers),
            leader: LeaderHint::default(),
            cluster_id: OnceLock::new(),
            reporters,
        }
    }

    /// Answers a call. Call it where hyper calls the service: the deadline counts from here. A
    /// [`Principal`] in the request's extensions stands for a caller without a credential.
    pub fn call(self: &Arc<Self>, connection: Caller, request: Request<Body>) -> ResponseFuture {
        let protocol = self.protocol;
        let Some(measured) = self.methods.get(request.uri().path()).cloned() else {
            return Box::pin(ready(Ok(protocol.unimplemented(request.uri().path()).into_http())));
        };
        let operation = measured.method;
        let principal = self.principal(request.headers(), &connection);
        if let Some(api) = &self.api {
            // Recognize the caller before admission, so that a user's first calls count as that
            // user's, and a token also counts on a public call.
            api.recognize(&principal, &connection);
        }
        let principal = match request.extensions().get::<Principal>() {
            Some(guest) if principal == Principal::Anonymous => guest.clone(),
            _ => principal,
        };
        let timeout = timeout_in(request.headers());
        let options = CallOptions::of(request.headers());
        let (mut open, entered) =
            self.enter(measured, CallHead { principal, connection, timeout, options });
        let entered = match entered {
            Ok(entered) => entered,
            Err(rejection) => {
                let response = self.reject(rejection);
                open.record_status(response.headers());
                return Box::pin(ready(Ok(response)));
            }
        };
        let buffers = Buffers::of(protocol, &entered.admitted, &entered.ticket);
        let (mut request, held) = buffers.count_request(request);
        // No task of the request layer holds the permit of such a stream, so the response does.
        let permit = if operation.kind.is_exempt() { entered.ticket.permit() } else { None };
        let this = Arc::clone(self);
        Box::pin(async move {
            let serve = async {
                let (call, mut ticket) =
                    entered.authenticate(this.api.as_deref()).await.map_err(protocol.status)?;
                if matches!(operation.kind, Kind::Read | Kind::Change) {
                    let received = ticket.receive(&call, request.body_mut().receive());
                    received.await.map_err(protocol.status)??;
                }
                request.extensions_mut().insert(call);
                let answer = this.services.call(request.map(Body::new));
                let run = ticket.run(answer, |response| response.as_ref().is_ok_and(is_rejection));
                let Ok(mut response) = run.await.map_err(protocol.status)?;
                responses::restore(&mut response);
                if operation.name.starts_with("/quorate.")
                    && let Some(id) = this.cluster_id()
                {
                    response.headers_mut().insert(CLUSTER_ID, id.clone());
                }
                Ok(response)
            };
            // Boxed, because each function that passes it on would keep a copy of its kilobytes.
            let served = traced(&mut open.trace, Box::pin(serve)).await;
            let mut response = served.unwrap_or_else(Status::into_http);
            if !operation.kind.is_exempt() {
                this.leader.annotate(response.headers_mut());
            }
            // A stream keeps parts of its request, such as a name.
            let held = (operation.kind == Kind::Stream).then_some(held);
            open.record_status(response.headers());
            let buffers = buffers.paced(response.extensions().get());
            Ok(response.map(|body| this.outgoing(open, buffers, body, permit, held)))
        })
    }

    /// The body of a response as it is sent: it is counted, ends at a drain, and closes `open`.
    fn outgoing(
        &self,
        open: OpenRequest,
        buffers: Buffers,
        body: Body,
        permit: Option<Arc<Permit>>,
        held: Option<RequestMemory>,
    ) -> Body {
        let end = Box::pin(self.admission.drain().ends(open.measured.method));
        let body = Outgoing::of(buffers, body, permit);
        Body::new(DrainingBody {
            protocol: self.protocol,
            body,
            end,
            is_finished: false,
            open,
            _held: held,
        })
    }

    /// The cluster's id, by which a client notices a restore.
    fn cluster_id(&self) -> Option<&HeaderValue> {
        self.cluster_id.get().or_else(|| {
            let id = self.api.as_ref()?.cluster_id()?.to_string().try_into().ok()?;
            Some(self.cluster_id.get_or_init(|| id))
        })
    }

    /// The credential of a call with these headers.
    #[must_use]
    pub fn principal(&self, headers: &HeaderMap, connection: &Caller) -> Principal {
        let credential = (self.protocol.credential)(headers).map(HeaderValue::as_bytes);
        let api = if self.protocol.has_passwords { self.api.as_ref() } else { None };
        let login = api.and_then(|api| api.login_principal(credential?, connection));
        login.unwrap_or_else(|| Principal::of(credential, connection))
    }

    /// The row of the RPC with this path.
    #[must_use]
    pub fn operation(&self, path: &str) -> Option<&'static Operation> {
        self.methods.get(path).map(|measured| measured.method)
    }

    /// Answers a call that its protocol refuses before admission, and counts it.
    pub fn refuse(&self, request: &Request<Body>, refusal: Refusal) -> ResponseFuture {
        let response = self.reject(Rejection::Refused(refusal));
        if let Some(measured) = self.methods.get(request.uri().path()).cloned() {
            let mut options = CallOptions::of(request.headers());
            options.parent = None;
            OpenRequest::new(&self.reporters, measured, &options).record_status(response.headers());
        }
        Box::pin(ready(Ok(response)))
    }

    fn reject(&self, rejection: Rejection) -> Response<Body> {
        let mut response = match rejection {
            Rejection::Overloaded(class) => {
                let mut response = Response::new(Body::empty());
                *response.headers_mut() = self.rejections[class as usize].clone();
                response
            }
            Rejection::Refused(refusal) => refuse(self.protocol, refusal),
        };
        self.leader.annotate(response.headers_mut());
        response
    }
}

fn refuse(protocol: &Protocol, refusal: Refusal) -> Response<Body> {
    (protocol.status)(refusal).into_http()
}

fn is_rejection(response: &Response<Body>) -> bool {
    matches!(code_in(response.headers()), Some(Code::Unavailable | Code::ResourceExhausted))
}

/// All RPCs by path.
fn methods(protocol: &Protocol, metrics: &Metrics) -> BTreeMap<&'static str, MeasuredMethod> {
    let measure = |method: &'static Operation| {
        let (service, name) = names(method);
        let metrics = (!service.starts_with("grpc.")).then(|| metrics.method(service, name));
        (method.name, MeasuredMethod { method, metrics })
    };
    protocol.operations.iter().map(measure).collect()
}

/// A request in flight; recorded when dropped. Without a status it was cancelled.
struct OpenRequest {
    reporters: Arc<Reporters>,
    measured: MeasuredMethod,
    started: Instant,
    code: Code,
    trace: Trace,
    parent: Option<TraceParent>,
    /// Whether the request may be shown to an observer.
    may_sample: bool,
}

impl OpenRequest {
    fn new(reporters: &Arc<Reporters>, measured: MeasuredMethod, options: &CallOptions) -> Self {
        if let Some(metrics) = &measured.metrics {
            metrics.opened();
        }
        Self {
            reporters: Arc::clone(reporters),
            measured,
            started: Instant::now(),
            code: Code::Cancelled,
            trace: Trace::default(),
            parent: options.parent,
            may_sample: reporters.activity.is_observed() && !options.is_unsampled,
        }
    }

    /// Records the request for an observer.
    fn observe(&self, total: Duration) {
        let Self { code, trace, measured: MeasuredMethod { method, .. }, .. } = self;
        let is_timed = match method.kind {
            // Clients cancel the slower attempt of a hedged read.
            Kind::Read if *code == Code::Cancelled => return,
            Kind::Read | Kind::Change => true,
            Kind::Wait => !trace.waited && trace.settled.is_some(),
            // Each call of a batch is observed by itself.
            Kind::Stream if method.name == ExchangeRequest::METHOD.path => return,
            // A cancellation is the normal end of a watch.
            Kind::Stream if *code != Code::Cancelled => false,
            Kind::Stream | Kind::Exempt | Kind::HealthWatch => return,
        };
        let is_outcome_unknown =
            matches!(code, Code::Cancelled | Code::DeadlineExceeded | Code::Unknown);
        let failed = is_outcome_unknown
            || matches!(code, Code::Unavailable | Code::ResourceExhausted | Code::Internal);
        self.reporters.activity.request(failed, is_timed.then_some(total), || {
            // Supervisors poll these, which would hide the requests of applications.
            let is_poll = matches!(names(method).1, "Status" | "ListMembers");
            (self.may_sample && !is_poll).then(|| {
                let call = format!("{} {}", names(method).1, trace.subject.to_text());
                let status = MethodMetrics::code_name(*code as usize);
                ObservedRequest {
                    duration_us: total.as_micros() as u64,
                    text: format!("{}: {status}", call.trim_end()),
                    ok: *code == Code::Ok,
                    unknown: is_outcome_unknown && matches!(method.kind, Kind::Change | Kind::Wait),
                    ..ObservedRequest::default()
                }
            })
        });
    }

    fn close(mut self, code: Code) {
        self.code = code;
        drop(self);
    }

    fn record_failure(&mut self, status: &Status) {
        self.code = status.code();
        self.reporters.exceeded.log_status_if_exceeded(self.measured.method.name, status);
    }

    /// Reads the outcome from headers or trailers, if they have it.
    fn record_status(&mut self, headers: &HeaderMap) {
        if let Some(value) = headers.get(GRPC_STATUS) {
            self.code = Code::from_bytes(value.as_bytes());
            if self.code != Code::Ok {
                let method = self.measured.method.name;
                self.reporters.exceeded.log_if_exceeded(method, self.code, headers);
            }
        }
    }
}

impl Drop for OpenRequest {
    fn drop(&mut self) {
        let MeasuredMethod { method, metrics: Some(metrics) } = &self.measured else { return };
        let reporters = &*self.reporters;
        let total = self.started.elapsed();
        metrics.closed(self.code as usize, total);
        self.observe(total);
        let ended = FinishedRequest {
            method: metrics,
            code: self.code,
            started: self.started,
            total,
            trace: &self.trace,
            parent: self.parent,
            kind: method.kind,
        };
        if let (Some(_), Some(response)) = (self.trace.replicate, ended.answer()) {
            reporters.metrics.observe_stage(Stage::Answer, response, 1);
        }
        reporters.slow.log_if_slow(&reporters.metrics, &ended);
        reporters.spans.export(&reporters.metrics, &ended);
    }
}

/// A response body that ends with a status when the node drains.
struct DrainingBody {
    protocol: &'static Protocol,
    body: Outgoing,
    end: BoxFuture<Refusal>,
    is_finished: bool,
    open: OpenRequest,
    _held: Option<RequestMemory>,
}

impl HttpBody for DrainingBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if self.is_finished {
            return Poll::Ready(None);
        }
        if let Poll::Ready(frame) = self.body.poll_frame(context) {
            if let Some(trailers) = frame.as_ref().and_then(|f| f.as_ref().ok()?.trailers_ref()) {
                let trailers = trailers.clone();
                self.open.record_status(&trailers);
            }
            return Poll::Ready(frame);
        }
        let refusal = task::ready!(self.end.as_mut().poll(context));
        self.is_finished = true;
        let mut trailers = HeaderMap::new();
        let written = (self.protocol.status)(refusal).add_header(&mut trailers);
        self.open.record_status(&trailers);
        Poll::Ready(Some(written.map(|()| Frame::trailers(trailers))))
    }

    fn is_end_stream(&self) -> bool {
        self.is_finished || self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl fmt::Debug for DrainingBody {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Scoped").field("over", &self.is_finished).finish_non_exhaustive()
    }
}

mod entry;
pub(crate) mod head;
pub(crate) mod message;
pub(crate) mod plain;
#[cfg(test)]
mod tests;
