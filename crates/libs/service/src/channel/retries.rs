//! Decides which calls of a channel are sent again (gRPC proposal A6).
//!
//! A call is repeated if it was certainly not executed, or if it is repeatable and its service was
//! unavailable. A response that has begun is final. So is a refusal by the channel's own breaker
//! or limit. The details of a server's status prove nothing, because the server may have passed
//! them on from another service.

use std::time::Duration;

use http::{HeaderMap, HeaderValue, Request};
use tokio::time::sleep;
use tonic::{Code, Status, body::Body};
use tonic_types::StatusExt as _;

use super::{Answer, Call, Shared};
use quorate_resilience::{
    Deadline,
    grpc::{CIRCUIT_OPEN, NotSent, Repeatable, Replay, code_of, is_refused_stream},
};

/// The header with the number of previous attempts.
const PREVIOUS_ATTEMPTS: &str = "grpc-previous-rpc-attempts";

/// The header with which a server requests a pause before the next attempt, or no further attempts.
const PUSHBACK: &str = "grpc-retry-pushback-ms";

/// A larger request is sent once, as in gRPC. So is a stream.
const BODY_BYTES_MAX: usize = 256 << 10;

/// A failure that another attempt may avoid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Transient {
    NotExecuted,
    /// It may have been executed. The server may have requested a pause.
    InDoubt(Option<Duration>),
}

impl Shared {
    pub(super) async fn send_with_retries(&self, call: &Call, request: Request<Body>) -> Answer {
        self.retry.record_call();
        let is_repeatable = match request.extensions().get() {
            Some(Repeatable(is_repeatable)) => *is_repeatable,
            None => (self.settings.repeatable)(request.uri().path()),
        };
        let (mut head, body) = request.into_parts();
        let replay = match Replay::keep(body, BODY_BYTES_MAX) {
            Ok(replay) => replay,
            Err(body) => return self.attempt(call, Request::from_parts(head, body)).await?,
        };
        // It is reported in place of a later failure that says that nothing was executed.
        let mut in_doubt = None;
        let mut attempts = 0;
        loop {
            attempts += 1;
            let request = Request::from_parts(head.clone(), replay.body());
            let answer = match self.attempt(call, request).await {
                Ok(answer) => answer,
                Err(refused) => return in_doubt.unwrap_or_else(|| Err(refused.into())),
            };
            let (requested, is_in_doubt) = match transient(&answer) {
                Some(Transient::NotExecuted) => (None, false),
                Some(Transient::InDoubt(requested)) if is_repeatable => (requested, true),
                Some(Transient::InDoubt(_)) | None => return answer,
            };
            let left = call.response_deadline.map_or(Duration::MAX, Deadline::left);
            let Some(pause) = self.retry.next_pause(attempts, requested, left) else {
                return if is_in_doubt { answer } else { in_doubt.unwrap_or(answer) };
            };
            if is_in_doubt {
                in_doubt = Some(answer);
            }
            tracing::debug!(path = head.uri.path(), attempts, ?pause, "retrying call");
            head.headers.insert(PREVIOUS_ATTEMPTS, HeaderValue::from(attempts));
            sleep(pause).await;
        }
    }
}

/// `None` if the answer is final.
fn transient(answer: &Answer) -> Option<Transient> {
    let response = match answer {
        Ok(response) => response,
        Err(error) if NotSent::is_in(error) || is_refused_stream(error) => {
            return Some(Transient::NotExecuted);
        }
        Err(error) if error.code() == Code::DeadlineExceeded => return None,
        Err(_) => return Some(Transient::InDoubt(None)),
    };
    match code_of(response)? {
        Code::Unavailable => Some(Transient::InDoubt(requested_pause(response.headers()))),
        // Without a request to retry, the error is permanent, for example a message that is too large.
        Code::ResourceExhausted => {
            Some(Transient::InDoubt(Some(requested_pause(response.headers())?)))
        }
        _ => None,
    }
}

/// The pause that a status requests: by push-back, else by `RetryInfo`.
fn requested_pause(headers: &HeaderMap) -> Option<Duration> {
    if let Some(value) = headers.get(PUSHBACK) {
        // A negative or malformed value forbids a retry.
        let millis = value.to_str().ok().and_then(|text| text.parse().ok());
        return Some(millis.map_or(Duration::MAX, Duration::from_millis));
    }
    let status = Status::from_header_map(headers)?;
    // The open breaker of one instance says nothing about the others.
    if status.get_details_error_info().is_some_and(|info| info.reason == CIRCUIT_OPEN) {
        return None;
    }
    status.get_details_retry_info()?.retry_delay
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_resilience::Error;

    fn of_status(status: impl Into<Status>) -> Option<Transient> {
        transient(&Ok(status.into().into_http()))
    }

    #[test]
    fn only_this_process_knows_that_a_call_was_not_executed() {
        let not_sent = NotSent::status("no endpoint".into(), None);
        assert_eq!(transient(&Err(not_sent.clone())), Some(Transient::NotExecuted));
        assert_eq!(of_status(not_sent), Some(Transient::InDoubt(None)));
        assert_eq!(transient(&Err(Status::unknown("reset"))), Some(Transient::InDoubt(None)));
        let full = Error::Full { service: "stock".into(), limit: 5 };
        assert_eq!(of_status(full.clone()), Some(Transient::InDoubt(full.retry_after())));
        let open = Error::Open { service: "stock".into(), retry_after: Duration::from_secs(1) };
        assert_eq!(of_status(open), Some(Transient::InDoubt(None)));
    }

    #[test]
    fn other_errors_and_a_response_that_has_begun_are_final() {
        for code in [Code::Ok, Code::NotFound, Code::Internal, Code::ResourceExhausted] {
            assert_eq!(of_status(Status::new(code, "")), None, "{code:?}");
        }
        assert_eq!(transient(&Ok(http::Response::new(Body::empty()))), None);
        assert_eq!(transient(&Err(Status::deadline_exceeded(""))), None);
    }

    #[test]
    fn a_push_back_sets_the_pause_and_a_negative_one_forbids_a_retry() {
        for (value, pause) in [("300", Duration::from_millis(300)), ("-1", Duration::MAX)] {
            let mut status = Status::unavailable("");
            status.metadata_mut().insert(PUSHBACK, value.parse().unwrap());
            assert_eq!(of_status(status), Some(Transient::InDoubt(Some(pause))));
        }
    }
}
