//! Determines the result of a call from the headers of a response without a body, or from the
//! trailers after the body. The HTTP status alone does not show failures.

use std::{
    any::Any,
    error::Error,
    fmt,
    iter::successors,
    pin::Pin,
    task::{Context, Poll},
};

use bytes::Bytes;
use http::{HeaderMap, Response, StatusCode};
use http_body::{Body as HttpBody, Frame, SizeHint};
use tonic::{Code, Status, body::Body};

use super::BoxError;

/// The result of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// It ended with a status, which may be OK.
    Status(Code),
    /// It ended without a status: the connection or the stream broke.
    Broken,
    /// The caller cancelled it, which says nothing about the other side.
    Cancelled,
}

impl Outcome {
    /// Whether it counts as a failure of the other side; see [`is_failure`]. A cancellation counts
    /// neither as a failure nor as a success.
    #[must_use]
    pub const fn is_failure(self) -> bool {
        match self {
            Self::Status(code) => is_failure(code),
            Self::Broken => true,
            Self::Cancelled => false,
        }
    }

    /// The result if it is known before the body is read. `None` if the trailers have it.
    pub fn early<E>(answered: &Result<Response<Body>, E>) -> Option<Self> {
        match answered {
            Ok(response) => code_of(response).map(Self::Status),
            Err(_) => Some(Self::Broken),
        }
    }
}

/// The state of a response's body when its call ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reading {
    /// There is none, or its reader has not asked for data.
    NotBegun,
    /// Its reader waits for the first message.
    Waiting,
    /// Data has arrived.
    Received,
}

impl Reading {
    /// Records that the body had no data for its reader.
    pub fn wait(&mut self) {
        if *self == Self::NotBegun {
            *self = Self::Waiting;
        }
    }
}

/// Wraps the error of a call whose connection a server closed after a burst of cancelled calls.
/// Servers defend themselves in that way, so it is no failure of theirs.
#[derive(Debug)]
pub struct Provoked(pub BoxError);

impl Provoked {
    /// The outcome of a call that ended with this error of a service: [`Outcome::Cancelled`] if
    /// callers provoked it, else [`Outcome::Broken`].
    pub fn outcome_of(error: &dyn Any) -> Outcome {
        let error: Option<&(dyn Error + 'static)> =
            if let Some(status) = error.downcast_ref::<Status>() {
                Some(status)
            } else if let Some(boxed) = error.downcast_ref::<BoxError>() {
                Some(&**boxed)
            } else {
                error.downcast_ref::<tonic::transport::Error>().map(|error| error as _)
            };
        let is_calm = |error: &h2::Error| {
            error.is_go_away() && error.reason() == Some(h2::Reason::ENHANCE_YOUR_CALM)
        };
        let is_provoked = successors(error, |&error| error.source())
            .any(|cause| cause.is::<Self>() || cause.downcast_ref().is_some_and(is_calm));
        if is_provoked { Outcome::Cancelled } else { Outcome::Broken }
    }
}

impl fmt::Display for Provoked {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl Error for Provoked {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        Some(&*self.0)
    }
}

/// Whether a code counts as a failure of the endpoint: it, or a service that it depends on, does
/// not work. Refusals of a request do not count.
#[must_use]
pub const fn is_failure(code: Code) -> bool {
    matches!(
        code,
        Code::Unknown
            | Code::DeadlineExceeded
            | Code::ResourceExhausted
            | Code::Unimplemented
            | Code::Internal
            | Code::Unavailable
            | Code::DataLoss
    )
}

/// The code in headers or trailers, if there is one.
#[must_use]
pub fn code_in(headers: &HeaderMap) -> Option<Code> {
    headers.get(Status::GRPC_STATUS).map(|value| Code::from_bytes(value.as_bytes()))
}

/// The code of a response before its body is read: from its headers, or for an HTTP status that is
/// not from gRPC, such as a proxy's, the code that gRPC assigns to it. `None` if the trailers have
/// it.
#[must_use]
pub fn code_of<B>(response: &Response<B>) -> Option<Code> {
    code_in(response.headers()).or_else(|| match response.status() {
        StatusCode::OK => None,
        StatusCode::BAD_REQUEST => Some(Code::Internal),
        // gRPC has no code for these. The caller chooses the size, so they must not count as failures.
        StatusCode::PAYLOAD_TOO_LARGE
        | StatusCode::URI_TOO_LONG
        | StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE => Some(Code::InvalidArgument),
        StatusCode::UNAUTHORIZED => Some(Code::Unauthenticated),
        StatusCode::FORBIDDEN => Some(Code::PermissionDenied),
        StatusCode::NOT_FOUND => Some(Code::Unimplemented),
        StatusCode::TOO_MANY_REQUESTS
        | StatusCode::BAD_GATEWAY
        | StatusCode::SERVICE_UNAVAILABLE
        | StatusCode::GATEWAY_TIMEOUT => Some(Code::Unavailable),
        _ => Some(Code::Unknown),
    })
}

/// As [`code_of`], with all details in the headers.
pub(super) fn status_of<B>(response: &Response<B>) -> Option<Status> {
    let code = code_of(response)?;
    let reported = Status::from_header_map(response.headers());
    Some(reported.unwrap_or_else(|| {
        Status::new(code, format!("HTTP status {} instead of a gRPC status", response.status()))
    }))
}

/// Calls `ended` exactly once with the result of the call: immediately if the headers have it,
/// else at the end of the body, or with [`Outcome::Cancelled`] if the body is dropped before. The
/// closure can own resources that the call needs until its end, such as a permit.
pub fn observe(
    response: Response<Body>,
    ended: impl FnOnce(Outcome) + Send + Unpin + 'static,
) -> Response<Body> {
    observe_status(response, move |outcome, _, _| ended(outcome))
}

/// As [`observe`], with the headers or trailers that contain the status and its details; empty if
/// there is no status.
pub(super) fn observe_status(
    response: Response<Body>,
    ended: impl FnOnce(Outcome, &HeaderMap, Reading) + Send + Unpin + 'static,
) -> Response<Body> {
    observe_until(response, false, ended)
}

/// As [`observe_status`]; with `first_message`, that ends the call as a success.
pub(super) fn observe_until(
    response: Response<Body>,
    first_message: bool,
    ended: impl FnOnce(Outcome, &HeaderMap, Reading) + Send + Unpin + 'static,
) -> Response<Body> {
    if let Some(code) = code_of(&response) {
        ended(Outcome::Status(code), response.headers(), Reading::NotBegun);
        return response;
    }
    let reading = Reading::NotBegun;
    let ended = Some(ended);
    response.map(|body| Body::new(Observed { body, reading, first_message, ended }))
}

/// A body whose end is reported.
struct Observed<F: FnOnce(Outcome, &HeaderMap, Reading)> {
    body: Body,
    reading: Reading,
    first_message: bool,
    /// Taken when the end was reported.
    ended: Option<F>,
}

impl<F: FnOnce(Outcome, &HeaderMap, Reading)> Observed<F> {
    fn end(&mut self, outcome: Outcome, status: &HeaderMap) {
        if let Some(ended) = self.ended.take() {
            ended(outcome, status, self.reading);
        }
    }

    fn end_without_status(&mut self, outcome: Outcome) {
        self.end(outcome, &HeaderMap::new());
    }
}

impl<F: FnOnce(Outcome, &HeaderMap, Reading) + Unpin> HttpBody for Observed<F> {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(context) else {
            self.reading.wait();
            return Poll::Pending;
        };
        match &frame {
            Some(Ok(frame)) => match frame.trailers_ref() {
                Some(trailers) => {
                    let outcome = code_in(trailers).map_or(Outcome::Broken, Outcome::Status);
                    self.end(outcome, trailers);
                }
                None if self.first_message => self.end_without_status(Outcome::Status(Code::Ok)),
                None => self.reading = Reading::Received,
            },
            Some(Err(error)) => self.end_without_status(Provoked::outcome_of(error)),
            // Without trailers there is no status, so the stream broke.
            None => self.end_without_status(Outcome::Broken),
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        // Until the end was reported, the reader must poll again.
        self.ended.is_none() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl<F: FnOnce(Outcome, &HeaderMap, Reading)> Drop for Observed<F> {
    fn drop(&mut self) {
        self.end_without_status(Outcome::Cancelled);
    }
}

impl<F: FnOnce(Outcome, &HeaderMap, Reading)> fmt::Debug for Observed<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Observed").field("told", &self.ended.is_none()).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use http_body_util::{BodyExt as _, StreamBody};

    use super::*;

    type Reported = Arc<Mutex<Vec<Outcome>>>;

    fn watched(frames: Vec<Result<Frame<Bytes>, Status>>) -> (Response<Body>, Reported) {
        let reported = Reported::default();
        let body = Body::new(StreamBody::new(tokio_stream::iter(frames)));
        let notifier = Arc::clone(&reported);
        let notifier = move |outcome| notifier.lock().expect("not poisoned").push(outcome);
        (observe(Response::new(body), notifier), reported)
    }

    fn trailers(code: &str) -> Result<Frame<Bytes>, Status> {
        let mut trailers = HeaderMap::new();
        trailers.insert("grpc-status", code.parse().expect("a number"));
        Ok(Frame::trailers(trailers))
    }

    fn data() -> Result<Frame<Bytes>, Status> {
        Ok(Frame::data(Bytes::from_static(b"data")))
    }

    async fn outcome_of(frames: Vec<Result<Frame<Bytes>, Status>>) -> Vec<Outcome> {
        let (response, reported) = watched(frames);
        let _ = response.into_body().collect().await;
        reported.lock().expect("not poisoned").clone()
    }

    #[tokio::test]
    async fn the_end_is_reported_once_and_from_where_it_stands() {
        use Outcome::{Broken, Cancelled, Status as Ended};
        assert_eq!(outcome_of(vec![data(), trailers("0")]).await, [Ended(Code::Ok)]);
        assert_eq!(outcome_of(vec![data(), trailers("14")]).await, [Ended(Code::Unavailable)]);
        assert_eq!(outcome_of(vec![data()]).await, [Broken], "no status came");
        assert_eq!(outcome_of(vec![data(), Err(Status::internal("reset"))]).await, [Broken]);
        let (response, reported) = watched(vec![data(), trailers("0")]);
        drop(response);
        assert_eq!(*reported.lock().expect("not poisoned"), [Cancelled]);
    }

    #[tokio::test]
    async fn a_status_in_the_headers_is_reported_at_once() {
        let reported = Reported::default();
        let notifier = Arc::clone(&reported);
        let response = Status::resource_exhausted("full").into_http::<Body>();
        let response =
            observe(response, move |outcome| notifier.lock().expect("no panic").push(outcome));
        let expected = [Outcome::Status(Code::ResourceExhausted)];
        assert_eq!(*reported.lock().expect("no panic"), expected);
        drop(response);
        assert_eq!(*reported.lock().expect("no panic"), expected, "and not again");
    }

    #[test]
    fn an_answer_that_is_none_of_grpcs_has_the_code_that_grpc_gives_it() {
        let code = |status: u16| {
            code_of(&Response::builder().status(status).body(()).expect("a status of HTTP"))
        };
        assert_eq!(code(200), None, "the trailers will tell");
        for status in [429, 502, 503, 504] {
            assert_eq!(code(status), Some(Code::Unavailable), "{status}");
        }
        assert_eq!((code(400), code(401)), (Some(Code::Internal), Some(Code::Unauthenticated)));
        assert_eq!(
            (code(403), code(404)),
            (Some(Code::PermissionDenied), Some(Code::Unimplemented))
        );
        assert_eq!((code(302), code(500)), (Some(Code::Unknown), Some(Code::Unknown)));
        let both = Response::builder().status(503).header("grpc-status", "5").body(());
        assert_eq!(
            code_of(&both.expect("an answer")),
            Some(Code::NotFound),
            "gRPC's own goes first"
        );
    }

    #[test]
    fn a_refusal_of_what_was_asked_for_is_no_failure() {
        assert!(Outcome::Status(Code::Internal).is_failure() && Outcome::Broken.is_failure());
        for code in [Code::Ok, Code::NotFound, Code::Aborted, Code::InvalidArgument] {
            assert!(!Outcome::Status(code).is_failure(), "{code:?}");
        }
        assert!(!Outcome::Cancelled.is_failure());
    }
}
