//! How a gRPC call ended, and what that says about its service.
//!
//! The status is in the headers of a response without a body, or in the trailers after the body.
//! The HTTP status alone does not show failures.

use std::{error::Error, iter::successors, time::Duration};

use http::{HeaderMap, Response, StatusCode};
use tonic::{Code, Status};

use super::NotSent;
use crate::{Deadline, breaker::Verdict, deadline::RESOLUTION, is_timing_out};

/// Each hop ends a call a little before its deadline. An earlier DEADLINE_EXCEEDED comes from a limit
/// of the server, and is an error like any other.
const EXPIRY_MARGIN_MAX: Duration = Duration::from_millis(100);

/// How a call ended.
///
/// ```
/// use quorate_resilience::{breaker::Verdict, grpc::Outcome};
/// use tonic::Code;
///
/// assert_eq!(Outcome::TimedOut.verdict(), Verdict::Failure);
/// assert_eq!(Outcome::Status(Code::Internal).verdict(), Verdict::Success);
/// assert_eq!(Outcome::NotSent.verdict(), Verdict::Neutral);
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// With a status from the service, which may be OK.
    Status(Code),
    /// Without a status: the connection or the stream broke.
    Broken,
    /// At a time limit that this process has set.
    TimedOut,
    /// Because its caller left, or at an inherited deadline.
    Cancelled,
    /// Before it was sent.
    NotSent,
}

impl Outcome {
    /// The outcome of a call that is being dropped.
    #[must_use]
    pub fn of_drop() -> Self {
        if is_timing_out() { Self::TimedOut } else { Self::Cancelled }
    }

    /// The outcome of a call that ended with an error of its transport.
    #[must_use]
    pub fn of_error(error: &(dyn Error + 'static)) -> Self {
        // This side resets a stream if the caller's request body fails.
        let is_own_reset =
            |error: &h2::Error| error.is_reset() && !error.is_remote() && !error.is_library();
        if NotSent::is_in(error) {
            Self::NotSent
        } else if h2_error_in(error).is_some_and(is_own_reset) {
            Self::Cancelled
        } else {
            Self::Broken
        }
    }

    /// Recognises the expiry of the call's deadline, whichever side has noticed it first.
    #[must_use]
    pub fn with_deadline(self, deadline: Option<Deadline>) -> Self {
        let Some(deadline) = deadline else { return self };
        let has_expired = match self {
            Self::Status(Code::DeadlineExceeded) => deadline.left() < EXPIRY_MARGIN_MAX,
            // tonic's server reports an expiry as CANCELLED, and others reset the stream.
            Self::Status(Code::Cancelled) | Self::Broken | Self::Cancelled => {
                deadline.left() < RESOLUTION
            }
            Self::Status(_) | Self::TimedOut | Self::NotSent => false,
        };
        match (has_expired, deadline.is_own()) {
            (false, _) => self,
            (true, true) => Self::TimedOut,
            (true, false) => Self::Cancelled,
        }
    }

    /// The default for a breaker: UNAVAILABLE, a broken call and a timeout are failures. Other
    /// errors are not, because the input of one caller may cause them.
    #[must_use]
    pub const fn verdict(self) -> Verdict {
        match self {
            Self::Status(Code::Unavailable) | Self::Broken | Self::TimedOut => Verdict::Failure,
            Self::Status(Code::Cancelled) | Self::Cancelled | Self::NotSent => Verdict::Neutral,
            Self::Status(_) => Verdict::Success,
        }
    }
}

/// Whether the server has refused the stream without reading it (RFC 9113, section 8.7).
#[must_use]
pub fn is_refused_stream(error: &(dyn Error + 'static)) -> bool {
    h2_error_in(error).is_some_and(|error| error.reason() == Some(h2::Reason::REFUSED_STREAM))
}

fn h2_error_in<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a h2::Error> {
    successors(Some(error), |&error| error.source()).find_map(|cause| cause.downcast_ref())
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

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_expiry_counts_by_who_has_set_the_deadline() {
        let second = Duration::from_secs(1);
        let own = Some(Deadline::after(second));
        let inherited = Some(Deadline::inherited(Instant::now() + second));
        let forms = [
            Outcome::Status(Code::DeadlineExceeded),
            Outcome::Status(Code::Cancelled),
            Outcome::Broken,
            Outcome::Cancelled,
        ];
        for outcome in forms {
            assert_eq!(outcome.with_deadline(own), outcome, "it is too early for an expiry");
        }
        tokio::time::advance(second).await;
        for outcome in forms {
            assert_eq!(outcome.with_deadline(own), Outcome::TimedOut);
            assert_eq!(outcome.with_deadline(inherited), Outcome::Cancelled);
            assert_eq!(outcome.with_deadline(None), outcome);
        }
        for outcome in [Outcome::Status(Code::Ok), Outcome::NotSent] {
            assert_eq!(outcome.with_deadline(own), outcome);
        }
    }

    #[test]
    fn the_response_of_a_proxy_has_the_code_that_grpc_gives_it() {
        let code = |status| code_of(&Response::builder().status(status).body(()).unwrap());
        assert_eq!(code(200), None);
        assert_eq!(code(503), Some(Code::Unavailable));
        assert_eq!(code(404), Some(Code::Unimplemented));
        assert_eq!(code(413), Some(Code::InvalidArgument));
        assert_eq!(code(418), Some(Code::Unknown));
    }
}
