//! Returns an alternative response if a call fails: cached data, a default, or another service's
//! response.
//!
//! Put this layer outside of retries, breakers and limits, so that it sees their final result. A
//! response that has begun is not replaced. The alternative looks like a normal response, with a
//! mark in its extensions.

use std::{
    fmt,
    future::Future,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    task::{Context, Poll},
};

use bytes::{BufMut as _, Bytes, BytesMut};
use http::{Extensions, HeaderMap, HeaderValue, Request, Response, Uri, header::CONTENT_TYPE};
use http_body::{Body as HttpBody, Frame};
use prost::Message;
use tonic::{Code, Status, body::Body};

use super::{BoxError, BoxFuture, is_failure, outcome::status_of};

/// In the extensions of a response: it replaces a failure with this code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InsteadOf(pub Code);

/// A failed call, as input of a fallback.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Failed {
    /// The URI of the call; its path is the method.
    pub uri: Uri,
    /// The extensions of the request: add the data that your fallback needs.
    pub extensions: Extensions,
    /// The error. A broken connection is UNAVAILABLE or UNKNOWN, as in tonic.
    pub status: Status,
}

/// The statistics of a fallback since it was created, including its clones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// Calls.
    pub calls: u64,
    /// Calls that failed.
    pub failed: u64,
    /// Failed calls with an alternative response.
    pub replaced: u64,
}

type Give = dyn Fn(Failed) -> BoxFuture<Option<Response<Body>>> + Send + Sync;
type When = dyn Fn(&Status) -> bool + Send + Sync;

/// Returns an alternative response if a call fails.
///
/// Applies to all failures according to [`super::is_failure`], or to those selected by
/// [`GrpcFallbackLayer::when`]. If there is no alternative, the failure is returned.
///
/// ```
/// use std::future::ready;
///
/// use quorate_resilience::layers::{GrpcFallbackLayer, fallback};
/// use quorate_proto::kv::v1::RangeResponse;
/// use tonic::{Status, body::Body};
/// use tower::{Layer as _, Service as _, ServiceExt as _};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
/// let layer = GrpcFallbackLayer::new(|failed| {
///     let is_read = failed.uri.path().ends_with("/Range");
///     ready(is_read.then(|| fallback::unary(&RangeResponse::default())))
/// });
/// // Instead of a channel, a service that always fails.
/// let mut stack = layer.layer(tower::service_fn(|_: http::Request<Body>| async {
///     Err::<http::Response<Body>, _>(Status::unavailable("down"))
/// }));
/// let mut request = http::Request::new(Body::empty());
/// *request.uri_mut() = "/quorate.kv.v1.KvService/Range".parse()?;
/// let answer = stack.ready().await?.call(request).await?;
/// assert!(answer.extensions().get::<fallback::InsteadOf>().is_some());
/// assert_eq!(layer.stats().replaced, 1);
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct GrpcFallbackLayer {
    give: Arc<Give>,
    when: Option<Arc<When>>,
    counters: Arc<Counters>,
}

#[derive(Debug, Default)]
struct Counters {
    calls: AtomicU64,
    failed: AtomicU64,
    replaced: AtomicU64,
}

impl GrpcFallbackLayer {
    /// Creates the layer with a function that returns an alternative response or `None`.
    #[must_use]
    pub fn new<F>(give: impl Fn(Failed) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Option<Response<Body>>> + Send + 'static,
    {
        let give = Arc::new(move |failed| -> BoxFuture<_> { Box::pin(give(failed)) });
        Self { give, when: None, counters: Arc::default() }
    }

    /// Selects the failures by their status.
    #[must_use]
    pub fn when(self, when: impl Fn(&Status) -> bool + Send + Sync + 'static) -> Self {
        Self { when: Some(Arc::new(when)), ..self }
    }

    /// The statistics.
    #[must_use]
    pub fn stats(&self) -> Stats {
        let Counters { calls, failed, replaced } = &*self.counters;
        Stats {
            calls: calls.load(Relaxed),
            failed: failed.load(Relaxed),
            replaced: replaced.load(Relaxed),
        }
    }

    /// The status of a failed call, if the fallback applies to it.
    fn failure(&self, answered: &Result<Response<Body>, BoxError>) -> Option<Status> {
        let status = match answered {
            Ok(response) => status_of(response).filter(|status| status.code() != Code::Ok)?,
            Err(error) => {
                // The error itself is kept, in case there is no alternative.
                let status = error.downcast_ref::<Status>().cloned();
                status.unwrap_or_else(|| Status::unavailable(error.to_string()))
            }
        };
        let asks = match &self.when {
            Some(when) => when(&status),
            None => is_failure(status.code()),
        };
        asks.then_some(status)
    }
}

impl fmt::Debug for GrpcFallbackLayer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GrpcFallbackLayer").field("stats", &self.stats()).finish_non_exhaustive()
    }
}

layer! {
    /// A service with a fallback, from [`GrpcFallbackLayer`].
    GrpcFallback from GrpcFallbackLayer
}

service!(
    GrpcFallback<S>,
    BoxError,
    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let layer = self.layer.clone();
        layer.counters.calls.fetch_add(1, Relaxed);
        let uri = request.uri().clone();
        let extensions = request.extensions().clone();
        let call = self.inner.call(request);
        Box::pin(async move {
            let answered = call.await.map_err(Into::into);
            let Some(status) = layer.failure(&answered) else { return answered };
            layer.counters.failed.fetch_add(1, Relaxed);
            let code = status.code();
            let path = uri.path().to_owned();
            match (layer.give)(Failed { uri, extensions, status }).await {
                None => answered,
                Some(mut given) => {
                    layer.counters.replaced.fetch_add(1, Relaxed);
                    tracing::debug!(path, ?code, "call failed, using the fallback response");
                    given.extensions_mut().insert(InsteadOf(code));
                    Ok(given)
                }
            }
        })
    }
);

/// A response to a unary call: this message with the status OK.
#[must_use]
pub fn unary(message: &impl Message) -> Response<Body> {
    let length = message.encoded_len();
    let mut data = BytesMut::with_capacity(5 + length);
    data.put_u8(0);
    data.put_u32(u32::try_from(length).expect("a message is far below 4 GiB"));
    message.encode(&mut data).expect("there is room for it");
    let mut trailers = HeaderMap::new();
    trailers.insert(Status::GRPC_STATUS, HeaderValue::from_static("0"));
    let whole = Whole { data: Some(data.freeze()), trailers: Some(trailers) };
    let mut response = Response::new(Body::new(whole));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    response
}

/// The body of a unary response.
struct Whole {
    data: Option<Bytes>,
    trailers: Option<HeaderMap>,
}

impl HttpBody for Whole {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let data = self.data.take().map(Frame::data);
        Poll::Ready(data.or_else(|| self.trailers.take().map(Frame::trailers)).map(Ok))
    }

    fn is_end_stream(&self) -> bool {
        self.trailers.is_none()
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use proptest::prelude::*;
    use tonic::client::Grpc;
    use tonic_prost::ProstCodec;
    use tower::{Layer as _, service_fn};

    use super::*;
    use quorate_proto::kv::v1::{RangeRequest, RangeResponse};

    fn known() -> RangeResponse {
        RangeResponse { count: 7, ..RangeResponse::default() }
    }

    fn layer() -> GrpcFallbackLayer {
        GrpcFallbackLayer::new(|_| ready(Some(unary(&known()))))
    }

    /// Makes a call like a client generated by tonic.
    async fn ask(
        layer: &GrpcFallbackLayer,
        answer: impl Fn() -> Result<Response<Body>, Status> + Clone + Send + 'static,
    ) -> Result<tonic::Response<RangeResponse>, Status> {
        let service = service_fn(move |_: Request<Body>| ready(answer()));
        let mut client = Grpc::new(layer.layer(service));
        client.ready().await.map_err(Status::from_error)?;
        let codec = ProstCodec::<RangeRequest, RangeResponse>::default();
        let path = http::uri::PathAndQuery::from_static("/quorate.kv.v1.KvService/Range");
        client.unary(tonic::Request::new(RangeRequest::default()), path, codec).await
    }

    fn broken() -> Result<Response<Body>, Status> {
        Err(Status::unavailable("reset"))
    }

    #[tokio::test]
    async fn a_failure_is_replaced_and_marked() {
        let layer = layer();
        let given = ask(&layer, || Ok(Status::internal("a bug").into_http())).await;
        let given = given.expect("there is another answer");
        assert_eq!(given.extensions().get(), Some(&InsteadOf(Code::Internal)));
        assert_eq!(given.into_inner(), known());
        let given = ask(&layer, broken).await.expect("there is another answer");
        assert_eq!(given.extensions().get(), Some(&InsteadOf(Code::Unavailable)));
        let of_a_proxy = || Ok(Response::builder().status(503).body(Body::empty()).expect("well"));
        let given = ask(&layer, of_a_proxy).await.expect("there is another answer");
        assert_eq!(given.extensions().get(), Some(&InsteadOf(Code::Unavailable)));
        assert_eq!(layer.stats(), Stats { calls: 3, failed: 3, replaced: 3 });
    }

    #[tokio::test]
    async fn success_and_refusals_of_what_was_asked_for_stand() {
        let layer = layer();
        let fine = ask(&layer, || Ok(unary(&RangeResponse::default()))).await;
        assert_eq!(fine.expect("it is answered").into_inner(), RangeResponse::default());
        let refused = ask(&layer, || Ok(Status::not_found("no such key").into_http())).await;
        assert_eq!(refused.expect_err("it stands").code(), Code::NotFound);
        assert_eq!(layer.stats(), Stats { calls: 2, ..Stats::default() });
    }

    #[tokio::test]
    async fn where_there_is_nothing_to_give_the_failure_stands() {
        let layer = GrpcFallbackLayer::new(|failed| {
            assert_eq!(failed.uri.path(), "/quorate.kv.v1.KvService/Range");
            ready(None)
        });
        assert_eq!(ask(&layer, broken).await.expect_err("it stands").message(), "reset");
        assert_eq!(layer.stats(), Stats { calls: 1, failed: 1, replaced: 0 });
    }

    #[tokio::test]
    async fn the_caller_chooses_what_it_is_for() {
        let layer = layer().when(|status| status.code() == Code::NotFound);
        let given = ask(&layer, || Ok(Status::not_found("").into_http())).await;
        assert_eq!(given.expect("there is another answer").into_inner(), known());
        assert!(ask(&layer, broken).await.is_err());
    }

    proptest! {
        #[test]
        fn what_is_replaced_is_never_a_success(codes in proptest::collection::vec(0_i32..17, 1..50)) {
            let runtime = tokio::runtime::Builder::new_current_thread().build().expect("it starts");
            let layer = layer();
            let mut failed = 0;
            for code in codes {
                let code = Code::from_i32(code);
                let answer = move || Ok(Status::new(code, "").into_http());
                let given = runtime.block_on(ask(&layer, answer));
                let replaced = given.is_ok_and(|given| given.into_inner() == known());
                prop_assert_eq!(replaced, is_failure(code));
                failed += u64::from(is_failure(code));
            }
            prop_assert_eq!((layer.stats().failed, layer.stats().replaced), (failed, failed));
        }
    }
}
