//! Decides for each call whether it joins the stream of its connection.
//!
//! A stream takes calls for one period. So it does not keep a connection open that its node or a
//! proxy wants to end, and a new token is used soon. A client that makes few calls opens none.

use std::{
    any::Any,
    sync::{Arc, Mutex},
};

use bytes::Bytes;
use http::{
    HeaderMap, HeaderName, HeaderValue, Request, Response, Uri, Version,
    header::{CONTENT_TYPE, TE},
};
use tokio::{runtime::Handle, time::Instant};
use tonic::{body::Body, metadata::GRPC_CONTENT_TYPE};

use super::stream::{BatchStream, Outcome, Ticket};
use quorate_balance::{CallError, Connect, Connection, Endpoint, Http2Connector};
use quorate_proto::{
    Method,
    batch::v1::{Call, ExchangeRequest},
    batching::{CREDENTIAL_KEYS, allows_metadata},
    group::v1::ExtendRequest,
    kv::v1::{DeleteRangeRequest, RangeRequest},
};
use quorate_resilience::{
    BoxError, BoxFuture,
    grpc::{set_timeout, timeout_in},
};
use quorate_types::{Duration, lock};

/// How long a stream takes calls.
const PERIOD: Duration = Duration::from_secs(1);

/// So many calls of each period are unary. For fewer, a stream would cost more than it saves.
const UNARY_CALLS: usize = 8;

/// How long a node gets no stream if it has none, or none for this caller.
const REFUSED_PAUSE: Duration = Duration::from_secs(30);

/// The size of the largest request in a batch, in bytes.
const MESSAGE_BYTES_MAX: usize = 16 << 10;

/// In the extensions of a request that may be sent in a batch.
#[derive(Clone, Debug)]
pub(crate) struct Batchable {
    pub(crate) path: &'static str,
    /// The message in the request's body.
    pub(crate) message: Bytes,
    pub(crate) response_bytes_max: usize,
}

/// In the extensions of a response from a batch: its message. The headers have the status.
#[derive(Clone, Debug)]
pub(crate) struct Answered(pub(crate) Bytes);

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
    /// The stream, with the headers that have its credential.
    stream: Option<(Arc<BatchStream>, HeaderMap)>,
}

impl BatchingConnection {
    /// The stream for a call with these headers, if the connection is busy.
    fn stream(&self, headers: &HeaderMap, now: Instant) -> Option<Arc<BatchStream>> {
        let period = &mut *lock(&self.period);
        let age = now.saturating_duration_since(period.start);
        if age >= PERIOD {
            let is_refused = period.stream.as_ref().is_some_and(|(stream, credential)| {
                stream.is_refused() && credentials(headers).eq(credentials(credential))
            });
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
        let (stream, credential) = period.stream.get_or_insert_with(|| {
            let credential = credentials(headers).map(|(key, value)| (key.clone(), value.clone()));
            let credential = HeaderMap::from_iter(credential);
            let inner = Arc::clone(&self.inner);
            let headers = credential.clone();
            let open = move |body| inner.call(post(ExchangeRequest::METHOD, body, headers));
            (BatchStream::open(open, period.start + PERIOD, &self.runtime), credential)
        });
        period.is_proven |= stream.is_accepted();
        let joins = period.is_proven && credentials(headers).eq(credentials(credential));
        joins.then(|| Arc::clone(stream))
    }

    /// Adds a call to the stream, if it suits one. Returns its deadline too.
    fn join(&self, request: &Request<Body>) -> Option<(Ticket, Option<Instant>)> {
        let Batchable { path, message, response_bytes_max } = request.extensions().get()?;
        let headers = request.headers();
        let metadata = || headers.iter().filter(|(key, _)| !is_translated(key));
        let entries = metadata().map(|(key, value)| (key.as_str(), value.as_bytes()));
        if message.len() > MESSAGE_BYTES_MAX || !allows_metadata(entries) {
            return None;
        }
        let now = Instant::now();
        let stream = self.stream(headers, now)?;
        let text = |value: &HeaderValue| String::from_utf8_lossy(value.as_bytes()).into_owned();
        let call = Call {
            method: (*path).to_owned(),
            request: message.clone(),
            metadata: metadata().map(|(key, value)| (key.to_string(), text(value))).collect(),
            ..Call::default()
        };
        let deadline = timeout_in(headers).and_then(|timeout| now.checked_add(timeout));
        Some((stream.add(call, deadline, *response_bytes_max)?, deadline))
    }
}

impl Connection for BatchingConnection {
    fn call(&self, mut request: Request<Body>) -> BoxFuture<Result<Response<Body>, CallError>> {
        let Some((ticket, deadline)) = self.join(&request) else { return self.inner.call(request) };
        let inner = Arc::clone(&self.inner);
        Box::pin(async move {
            match ticket.outcome().await {
                Outcome::Response(message, headers) => {
                    let mut response = Response::new(Body::empty());
                    *response.headers_mut() = HeaderMap::clone(&headers);
                    response.extensions_mut().insert(Answered(message));
                    Ok(response)
                }
                Outcome::Status(status) => Ok(status.into_http()),
                Outcome::Unknown(status) => Err(CallError::Broken(Box::new(status))),
                Outcome::NotBegun => {
                    if let Some(deadline) = deadline {
                        let left = deadline.saturating_duration_since(Instant::now());
                        set_timeout(request.headers_mut(), left);
                    }
                    inner.call(request).await
                }
            }
        })
    }

    fn concurrency_max(&self) -> usize {
        self.inner.concurrency_max()
    }

    fn closed(&self) -> BoxFuture<Option<BoxError>> {
        self.inner.closed()
    }
}

fn credentials(headers: &HeaderMap) -> impl Iterator<Item = (&HeaderName, &HeaderValue)> {
    headers.iter().filter(|(key, _)| CREDENTIAL_KEYS.contains(&key.as_str()))
}

/// Whether the stream or a field of the call takes the place of this header.
fn is_translated(key: &HeaderName) -> bool {
    *key == TE
        || *key == CONTENT_TYPE
        || key == "grpc-timeout"
        || CREDENTIAL_KEYS.contains(&key.as_str())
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
