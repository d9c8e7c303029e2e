//! Decides for each call whether it joins the stream of its connection.
//!
//! A stream takes calls for one period. So it does not keep a connection open that its node or a
//! proxy wants to end, and a new token is used soon. A client that makes few calls opens none.

use std::{
    any::Any,
    sync::{Arc, Mutex},
};

use http::{
    HeaderMap, HeaderName, HeaderValue, Request, Response, Uri, Version,
    header::{CONTENT_TYPE, TE},
};
use tokio::{runtime::Handle, time::Instant};
use tonic::{body::Body, metadata::GRPC_CONTENT_TYPE};

use super::stream::BatchStream;
use quorate_balance::{
    CallError, Connect, Connection, Endpoint, Http2Connector, MessageCall, MessageOutcome,
};
use quorate_proto::{
    Method,
    batch::v1::{Call, ExchangeRequest},
    batching::allows_metadata,
    group::v1::ExtendRequest,
    kv::v1::{DeleteRangeRequest, RangeRequest},
};
use quorate_resilience::{BoxError, BoxFuture};
use quorate_types::{Duration, lock};

/// How long a stream takes calls.
const PERIOD: Duration = Duration::from_secs(1);

/// So many calls of each period are unary. For fewer, a stream would cost more than it saves.
const UNARY_CALLS: usize = 8;

/// How long a node gets no stream if it has none, or none for this caller.
const REFUSED_PAUSE: Duration = Duration::from_secs(30);

/// The size of the largest request in a batch, in bytes.
const MESSAGE_BYTES_MAX: usize = 16 << 10;

/// Whether a request of a small method needs a stream of its own. A response with many keys needs
/// flow control and cancellation, and a consumer's renewal must not wait behind a batch.
pub(crate) fn needs_stream(request: &dyn Any) -> bool {
    request.downcast_ref().is_some_and(|read: &RangeRequest| !read.range_end.is_empty())
        || request.downcast_ref().is_some_and(|all: &DeleteRangeRequest| !all.range_end.is_empty())
        || request.is::<ExtendRequest>()
}

/// Opens connections that batch.
#[derive(Debug)]
pub(crate) struct Batching(pub(crate) Http2Connector);

impl Connect for Batching {
    fn connect(&self, endpoint: &Endpoint) -> BoxFuture<Result<Arc<dyn Connection>, BoxError>> {
        let connecting = self.0.connect(endpoint);
        Box::pin(async move {
            let inner = connecting.await?;
            let runtime = Handle::current();
            let period = Mutex::new(Period {
                start: Instant::now(),
                calls: 0,
                is_proven: false,
                stream: None,
            });
            Ok(Arc::new(BatchingConnection { inner, runtime, period }) as Arc<dyn Connection>)
        })
    }
}

struct BatchingConnection {
    inner: Arc<dyn Connection>,
    /// The runtime that drives the connection. A caller's runtime may end earlier.
    runtime: Handle,
    period: Mutex<Period>,
}

struct Period {
    start: Instant,
    calls: usize,
    /// Whether the last stream was accepted. Only then do calls join one before its response begins.
    is_proven: bool,
    /// The stream, with its credential.
    stream: Option<(Arc<BatchStream>, Credential)>,
}

/// The header that shows a token, if there is one.
type Credential = Option<(HeaderName, HeaderValue)>;

impl BatchingConnection {
    /// The stream for a call with this credential, if the connection is busy.
    fn stream(&self, credential: &Credential) -> Option<Arc<BatchStream>> {
        let now = Instant::now();
        let period = &mut *lock(&self.period);
        let age = now.saturating_duration_since(period.start);
        if age >= PERIOD {
            let is_refused = period
                .stream
                .as_ref()
                .is_some_and(|(stream, shown)| stream.is_refused() && shown == credential);
            if is_refused && age < REFUSED_PAUSE {
                return None;
            }
            let last = period.stream.take();
            let is_proven = last.map_or(period.is_proven, |(stream, _)| stream.is_accepted());
            *period = Period { start: now, calls: 0, is_proven, stream: None };
        }
        period.stream.take_if(|(stream, _)| stream.is_full());
        period.calls += 1;
        if period.calls <= UNARY_CALLS {
            return None;
        }
        let (stream, shown) = period.stream.get_or_insert_with(|| {
            let inner = Arc::clone(&self.inner);
            let headers = HeaderMap::from_iter(credential.clone());
            let open = move |body| inner.call(post(ExchangeRequest::METHOD, body, headers));
            (BatchStream::open(open, period.start + PERIOD, &self.runtime), credential.clone())
        });
        period.is_proven |= stream.is_accepted();
        let joins = period.is_proven && shown == credential;
        joins.then(|| Arc::clone(stream))
    }
}

impl Connection for BatchingConnection {
    fn call(&self, request: Request<Body>) -> BoxFuture<Result<Response<Body>, CallError>> {
        self.inner.call(request)
    }

    fn offer(&self, call: &mut MessageCall) -> Option<BoxFuture<MessageOutcome>> {
        let headers: &HeaderMap = call.metadata.as_ref();
        let entries = headers.iter().map(|(key, value)| (key.as_str(), value.as_bytes()));
        if call.request.len() > MESSAGE_BYTES_MAX || !allows_metadata(entries) {
            return None;
        }
        let stream = self.stream(&call.credential)?;
        let text = |value: &HeaderValue| String::from_utf8_lossy(value.as_bytes()).into_owned();
        let batched = Call {
            method: call.path.to_owned(),
            request: call.request.clone(),
            metadata: headers.iter().map(|(key, value)| (key.to_string(), text(value))).collect(),
            ..Call::default()
        };
        let ticket = stream.add(batched, call.deadline, call.response_bytes_max)?;
        Some(Box::pin(ticket.outcome()))
    }

    fn concurrency_max(&self) -> usize {
        self.inner.concurrency_max()
    }

    fn closed(&self) -> BoxFuture<Option<BoxError>> {
        self.inner.closed()
    }
}

/// The HTTP request of a call.
pub(crate) fn post(method: Method, body: Body, mut headers: HeaderMap) -> Request<Body> {
    headers.insert(TE, HeaderValue::from_static("trailers"));
    headers.insert(CONTENT_TYPE, GRPC_CONTENT_TYPE);
    let mut request = Request::new(body);
    *request.method_mut() = http::Method::POST;
    *request.version_mut() = Version::HTTP_2;
    *request.uri_mut() = Uri::from_static(method.path);
    *request.headers_mut() = headers;
    request
}
