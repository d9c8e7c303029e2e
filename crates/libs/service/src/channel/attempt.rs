//! One attempt of a call: passes the breaker and the limit, and reports its outcome to the breaker.
//!
//! The outcome is the first message of the response, or else the end of the attempt.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use http::Request;
use http_body::{Body as HttpBody, Frame, SizeHint};
use tokio::time::{Duration, Instant};
use tonic::{Code, Status, body::Body};
use tower::ServiceExt as _;

use super::{Answer, Call, Shared};
use quorate_resilience::{
    Deadline, Error,
    breaker::{Permit, Verdict},
    grpc::{HEALTH_PATH_PREFIX, Outcome, Tried, code_in, code_of, set_timeout},
};

impl Shared {
    /// # Errors
    /// If the breaker or the limit has refused the attempt.
    pub(super) async fn attempt(
        &self,
        call: &Call,
        mut request: Request<Body>,
    ) -> Result<Answer, Error> {
        let mut report = Report {
            permit: Some(self.breaker.try_acquire()?),
            verdict: self.settings.verdict,
            deadline: call.deadline,
            tried: call.tried.clone(),
            tried_before: call.tried.count(),
            leaves_window_at: None,
        };
        let needs_permit = !call.is_exempt && !request.uri().path().starts_with(HEALTH_PATH_PREFIX);
        // A timeout counts against the service, so the queue leaves it at least half of the time.
        let own_limit = call.response_deadline.filter(|deadline| deadline.is_own());
        let wait_max = own_limit.map_or(Duration::MAX, |deadline| deadline.left() / 2);
        let _permit =
            if needs_permit { Some(self.limiter.acquire_within(wait_max).await?) } else { None };
        if let Some(deadline) = call.deadline {
            set_timeout(request.headers_mut(), deadline.left());
        }
        let mut response = match self.balancer.clone().oneshot(request).await {
            Ok(response) => response,
            Err(error) => {
                report.record(Outcome::of_error(&error));
                return Ok(Err(named(&self.service, error)));
            }
        };
        if let Some(code) = code_of(&response) {
            report.record(Outcome::Status(code));
            if !response.status().is_success() {
                let message = format!("{} answered with HTTP {}", self.service, response.status());
                Status::new(code, message)
                    .add_header(response.headers_mut())
                    .expect("it has no details");
            }
            return Ok(Ok(response));
        }
        report.responded(Duration::from_secs(self.settings.breaker.window_seconds.into()));
        let service = Arc::clone(&self.service);
        Ok(Ok(response.map(|body| Body::new(Reported { body, report, service }))))
    }
}

/// An error of the transport, with the name of the service in its message.
fn named(service: &str, error: Status) -> Status {
    let mut named = Status::new(error.code(), format!("{service}: {}", error.message()));
    named.set_source(Arc::new(error));
    named
}

/// Reports the outcome of an attempt once, at the latest when it is dropped.
struct Report {
    permit: Option<Permit>,
    verdict: fn(Outcome) -> Verdict,
    deadline: Option<Deadline>,
    /// The balancer adds to it when it sends the attempt.
    tried: Tried,
    tried_before: usize,
    /// When the start of the response is too old for the breaker's window.
    leaves_window_at: Option<Instant>,
}

impl Report {
    fn responded(&mut self, window: Duration) {
        self.permit.iter().for_each(Permit::responded);
        self.leaves_window_at = Some(Instant::now() + window);
    }

    fn record(&mut self, outcome: Outcome) {
        let Some(permit) = self.permit.take() else { return };
        let was_sent = self.tried.count() > self.tried_before;
        let outcome =
            if was_sent { outcome.with_deadline(self.deadline) } else { Outcome::NotSent };
        // The quiet streams of one instance end together when it stops, however old they are.
        let is_old = self.leaves_window_at.is_some_and(|at| Instant::now() >= at);
        if is_old && outcome != Outcome::TimedOut {
            return permit.record(Verdict::Neutral);
        }
        permit.record((self.verdict)(outcome));
    }
}

impl Drop for Report {
    fn drop(&mut self) {
        self.record(Outcome::of_drop());
    }
}

/// A response body whose first frame is reported.
struct Reported {
    body: Body,
    report: Report,
    service: Arc<str>,
}

impl HttpBody for Reported {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        let outcome = match &frame {
            Some(Ok(frame)) => match frame.trailers_ref() {
                Some(trailers) => code_in(trailers).map_or(Outcome::Broken, Outcome::Status),
                None => Outcome::Status(Code::Ok),
            },
            Some(Err(error)) => Outcome::of_error(error),
            None => Outcome::Broken,
        };
        self.report.record(outcome);
        Poll::Ready(frame.map(|frame| frame.map_err(|error| named(&self.service, error))))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
