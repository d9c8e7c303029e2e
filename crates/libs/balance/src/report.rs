//! Determines the result of a call from the headers of a response without a body, or from the
//! trailers after the body. The HTTP status alone does not show failures.
//!
//! Also counts a call as in flight while its response is being read, and ends it at its deadline.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use http_body::{Body as HttpBody, Frame, SizeHint};
use tokio::time::Sleep;
use tonic::{Code, Status, body::Body};

use crate::load::Call;
use quorate_resilience::grpc::{Outcome, code_in};

/// The status of a response that ended without one: the request may have been processed.
fn truncated() -> Status {
    let mut status = Status::unavailable("the response ended without a status");
    status.set_source(Arc::new(std::io::Error::from(std::io::ErrorKind::UnexpectedEof)));
    status
}

/// A response body whose end is reported to the endpoint's statistics.
pub(crate) struct Reported {
    body: Body,
    /// Taken when the end is reported.
    call: Option<Call>,
    deadline: Option<Pin<Box<Sleep>>>,
}

impl Reported {
    pub(crate) const fn new(body: Body, call: Call, deadline: Option<Pin<Box<Sleep>>>) -> Self {
        Self { body, call: Some(call), deadline }
    }

    fn end(&mut self, outcome: Outcome) {
        if let Some(call) = self.call.take() {
            call.ended(outcome);
        }
    }
}

impl HttpBody for Reported {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = &mut *self;
        let Poll::Ready(frame) = Pin::new(&mut this.body).poll_frame(context) else {
            if let Some(deadline) = &mut this.deadline {
                ready!(deadline.as_mut().poll(context));
                this.deadline = None;
                this.body = Body::empty();
                this.call = None;
                return Poll::Ready(Some(Err(super::deadline_exceeded())));
            }
            return Poll::Pending;
        };
        match &frame {
            Some(Ok(frame)) => {
                if let Some(trailers) = frame.trailers_ref() {
                    let code = code_in(trailers).unwrap_or(Code::Unknown);
                    this.end(Outcome::Status(code));
                } else if let Some(call) = &mut this.call {
                    call.received();
                }
            }
            Some(Err(status)) => this.end(Outcome::of_error(status)),
            None if this.call.is_some() => {
                // Without trailers there is no status, so the stream broke.
                this.end(Outcome::Broken);
                this.body = Body::empty();
                return Poll::Ready(Some(Err(truncated())));
            }
            None => {}
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        // Until there is a status, either the status or an error is still to come.
        self.call.is_none() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
