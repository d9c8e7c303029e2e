//! Evaluates failed attempts for layers that may repeat a call.
//!
//! Reads the headers of responses without a body, and errors; a response whose body has begun is
//! final, as in gRPC's proposal A6. UNAVAILABLE and RESOURCE_EXHAUSTED prove that a call had no
//! effect if a layer of this process returned them. Details from the network may have been copied
//! from another server, so they only count if the caller trusts the server not to do that. A
//! requested pause says when to retry, not that the call had no effect.

use std::{error::Error, fmt};

use http::{HeaderMap, Response};
use tonic::{Code, ConnectError, Status, TimeoutExpired, body::Body};
use tonic_types::StatusExt as _;

use super::{
    BoxError, NotSent, REFUSAL_DOMAIN,
    circuit_breaker::CIRCUIT_OPEN,
    marks::{FailFast, RefusedHere},
    outcome::status_of,
};
use crate::retry::Pushback;
use quorate_types::Duration;

/// The header with which a server requests a pause before the next attempt, or no further attempts.
const PUSHBACK: &str = "grpc-retry-pushback-ms";

/// The domain of refusals by Quorate servers, which are definite except for these reasons.
const QUORATE_DOMAIN: &str = "quorate";
const OUTCOME_UNKNOWN: &str = "OUTCOME_UNKNOWN";
const MAYBE_DONE: [&str; 2] = [OUTCOME_UNKNOWN, "DEADLINE_EXCEEDED"];

/// A failed attempt that might be repeated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Failure {
    pub(super) code: Code,
    /// Whether it certainly had no effect.
    pub(super) not_done: bool,
    /// Whether it claims to have had no effect, even without proof.
    pub(super) claims_not_done: bool,
    pub(super) pushback: Pushback,
}

impl Failure {
    /// Evaluates an attempt; `None` if its result is final: it succeeded, its response has begun,
    /// or it failed in a way that another attempt would not fix.
    pub(super) fn of(
        answered: &Result<Response<Body>, BoxError>,
        trusts_details: bool,
    ) -> Option<Self> {
        match answered {
            Ok(response) => Self::in_answer(response, trusts_details),
            Err(error) => Self::in_error(&**error),
        }
    }

    fn in_answer(response: &Response<Body>, trusts_details: bool) -> Option<Self> {
        let headers = response.headers();
        let status = status_of(response)?;
        let code = status.code();
        if !matches!(code, Code::Unavailable | Code::ResourceExhausted | Code::Unknown) {
            return None;
        }
        let refusal = status.get_details_error_info();
        let refusal = refusal.as_ref().map(|info| (info.domain.as_str(), info.reason.as_str()));
        let here = response.extensions().get::<RefusedHere>().is_some();
        let pushback = match pushback(headers, &status) {
            _ if response.extensions().get::<FailFast>().is_some() => Pushback::Never,
            // The breaker of one server says nothing about the others, so do not wait for it.
            Pushback::After(_) if !here && refusal == Some((REFUSAL_DOMAIN, CIRCUIT_OPEN)) => {
                Pushback::None
            }
            pushback => pushback,
        };
        let claims_not_done = here
            || match refusal {
                Some((QUORATE_DOMAIN, reason)) => !MAYBE_DONE.contains(&reason),
                Some((domain, _)) => domain == REFUSAL_DOMAIN,
                None => false,
            };
        let not_done = here || (trusts_details && claims_not_done);
        let failure = Self { code, not_done, claims_not_done, pushback };
        let may_pass = match code {
            Code::Unavailable => true,
            // Without a request to retry, the error is permanent, for example if a message is too
            // large.
            Code::ResourceExhausted => failure.not_done || pushback != Pushback::None,
            _ => refusal == Some((QUORATE_DOMAIN, OUTCOME_UNKNOWN)),
        };
        may_pass.then_some(failure)
    }

    fn in_error(error: &(dyn Error + 'static)) -> Option<Self> {
        let failure = |not_done| {
            let code = Code::Unavailable;
            let pushback = Pushback::None;
            Some(Self { code, not_done, claims_not_done: not_done, pushback })
        };
        if NotSent::is_in(error) || causes(error).any(is_refused) {
            return failure(true);
        }
        let is_final = causes(error).any(|cause| {
            let status = cause.downcast_ref::<Status>();
            cause.is::<TimeoutExpired>()
                || status.is_some_and(|status| {
                    matches!(status.code(), Code::DeadlineExceeded | Code::Cancelled)
                        || (status.source().is_none() && status.code() != Code::Unavailable)
                })
        });
        if is_final { None } else { failure(false) }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let done = if self.not_done { "certainly not done" } else { "perhaps done" };
        write!(f, "{:?}, {done}", self.code)
    }
}

/// Whether the connection was never opened, or the other side rejected the stream unread.
fn is_refused(cause: &(dyn Error + 'static)) -> bool {
    let refused = |error: &h2::Error| error.reason() == Some(h2::Reason::REFUSED_STREAM);
    cause.is::<ConnectError>() || cause.downcast_ref().is_some_and(refused)
}

/// An error and its causes.
fn causes<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(Some(error), |&error| error.source())
}

/// What a status says about further attempts: by push-back, else by `RetryInfo`. A negative or
/// malformed push-back means none.
fn pushback(headers: &HeaderMap, status: &Status) -> Pushback {
    if let Some(value) = headers.get(PUSHBACK) {
        let millis = value.to_str().ok().and_then(|text| text.parse().ok());
        return millis
            .map_or(Pushback::Never, |millis| Pushback::After(Duration::from_millis(millis)));
    }
    let delay = status.get_details_retry_info().and_then(|info| info.retry_delay);
    delay.map_or(Pushback::None, Pushback::After)
}

#[cfg(test)]
mod tests {
    use tonic_types::ErrorDetails;

    use super::*;
    use crate::layers::refusal::Refusal;
    use quorate_proto::{command::v1::Reason, refusal, status::from_refusal};

    fn of(status: Status) -> Option<Failure> {
        Failure::of(&Ok(status.into_http()), true)
    }

    fn failure(code: Code, not_done: bool, pushback: Pushback) -> Failure {
        Failure { code, not_done, claims_not_done: not_done, pushback }
    }

    fn of_error(error: impl Into<BoxError>) -> Option<Failure> {
        Failure::of(&Err(error.into()), false)
    }

    fn pushed_back(code: Code, text: &'static str) -> Option<Failure> {
        let mut status = Status::new(code, "busy");
        status.metadata_mut().insert(PUSHBACK, text.parse().expect("ASCII"));
        of(status)
    }

    #[test]
    fn our_own_refusals_say_that_nothing_was_done() {
        for reason in [Reason::NotLeader, Reason::Draining, Reason::Overloaded] {
            let failure = of(from_refusal(refusal(reason, "no"))).expect("it passes");
            assert!(
                failure.not_done && matches!(failure.pushback, Pushback::After(_)),
                "{reason:?}"
            );
        }
        let lost = of(from_refusal(refusal(Reason::OutcomeUnknown, "lost"))).expect("it passes");
        assert!(!lost.not_done);
        for reason in [Reason::LockHeld, Reason::DeadlineExceeded, Reason::InvalidArgument] {
            assert_eq!(of(from_refusal(refusal(reason, "no"))), None, "{reason:?}");
        }
    }

    #[test]
    fn what_came_over_the_wire_is_believed_only_where_the_caller_allows_it() {
        let reported = from_refusal(refusal(Reason::NotLeader, "of a service further on"));
        let doubted = Failure::of(&Ok(reported.into_http()), false).expect("it passes");
        assert!(!doubted.not_done && matches!(doubted.pushback, Pushback::After(_)), "{doubted:?}");
        assert!(doubted.claims_not_done, "the layers above may rely on it");
        let here = Refusal {
            code: Code::Unavailable,
            reason: "FULL",
            message: "no place is free".to_owned(),
            retry_after: None,
            facts: Default::default(),
        };
        let refused = Failure::of(&Ok(here.into_response()), false).expect("it passes");
        assert!(refused.not_done, "nothing left this process");
    }

    #[test]
    fn what_a_layer_refused_was_not_done() {
        for code in [Code::Unavailable, Code::ResourceExhausted] {
            let details = ErrorDetails::with_error_info("FULL", REFUSAL_DOMAIN, []);
            let status = Status::with_error_details(code, "no place is free", details);
            let expected = failure(code, true, Pushback::None);
            assert_eq!(of(status), Some(expected));
        }
    }

    #[test]
    fn what_others_answer_is_doubtful_even_if_it_invites_back() {
        let plain = of(Status::unavailable("a proxy")).expect("it passes");
        assert!(!plain.not_done && plain.pushback == Pushback::None);
        assert_eq!(of(Status::resource_exhausted("too large")), None);
        assert_eq!(of(Status::unknown("a bug")), None);
        assert_eq!(of(Status::ok("")), None);
        let delay = Duration::from_millis(70);
        let details = ErrorDetails::with_retry_info(Some(delay));
        let status = Status::with_error_details(Code::ResourceExhausted, "busy", details);
        let expected = failure(Code::ResourceExhausted, false, Pushback::After(delay));
        assert_eq!(of(status), Some(expected));
    }

    #[test]
    fn a_proxy_that_answers_for_the_service_may_be_asked_again() {
        let answer = |status: u16| {
            let answer = Response::builder().status(status).body(Body::new("<html>".to_owned()));
            Failure::of(&Ok(answer.expect("a status of HTTP")), true)
        };
        let expected = failure(Code::Unavailable, false, Pushback::None);
        assert_eq!((answer(502), answer(503)), (Some(expected), Some(expected)));
        assert_eq!((answer(404), answer(500)), (None, None));
    }

    #[test]
    fn a_push_back_is_obeyed_and_a_negative_one_says_never() {
        let after = Pushback::After(Duration::from_millis(250));
        let failure = pushed_back(Code::Unavailable, "250").expect("it passes");
        assert_eq!((failure.pushback, failure.not_done), (after, false));
        for never in ["-1", "soon", "", "99999999999999999999999"] {
            let failure = pushed_back(Code::Unavailable, never).expect("it is reported");
            assert_eq!((failure.pushback, failure.not_done), (Pushback::Never, false), "{never:?}");
        }
        assert_eq!(pushed_back(Code::NotFound, "250"), None, "final is final");
    }

    #[test]
    fn an_answer_that_has_begun_is_committed() {
        assert_eq!(Failure::of(&Ok(Response::new(Body::empty())), true), None);
    }

    #[test]
    fn errors_report_whether_the_request_left() {
        let not_done = |failure: Option<Failure>| failure.expect("it passes").not_done;
        assert!(not_done(of_error(NotSent::status("nowhere".into(), None))));
        let refused = h2::Error::from(h2::Reason::REFUSED_STREAM);
        assert!(not_done(of_error(Status::from_error(refused.into()))));
        let reset = h2::Error::from(h2::Reason::INTERNAL_ERROR);
        assert!(!not_done(of_error(reset)));
        assert!(!not_done(of_error(std::io::Error::from(std::io::ErrorKind::ConnectionReset))));
        assert_eq!(of_error(Status::deadline_exceeded("late")), None);
        assert_eq!(of_error(Status::invalid_argument("refused on this side")), None);
    }
}
