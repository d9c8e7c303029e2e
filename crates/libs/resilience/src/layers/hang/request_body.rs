//! Notices when a backend must wait for the request, because that time is the caller's.

use std::{
    mem,
    panic::{AssertUnwindSafe, catch_unwind},
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    task::{Context, Poll},
};

use bytes::Bytes;
use http::Request;
use http_body::{Body as HttpBody, Frame, SizeHint};
use tonic::{Status, body::Body};

use quorate_runtime::Clock;
use quorate_types::Instant;

const PAUSED: u64 = u64::MAX;
const FAILED: u64 = u64::MAX - 1;

/// The end of a body's last pause in nanoseconds, or [`PAUSED`] or [`FAILED`]. `None` if it is empty.
#[derive(Clone, Debug)]
pub(super) struct Pauses(Option<Arc<AtomicU64>>);

impl Pauses {
    /// Follows the body of a request while others read it.
    pub(super) fn of(request: &mut Request<Body>, clock: Clock) -> Self {
        if request.body().is_end_stream() {
            return Self(None);
        }
        let state = Arc::<AtomicU64>::default();
        let body = mem::take(request.body_mut());
        *request.body_mut() = Body::new(Followed { body, clock, state: Arc::clone(&state) });
        Self(Some(state))
    }

    fn state(&self) -> u64 {
        self.0.as_ref().map_or(0, |state| state.load(Relaxed))
    }

    /// Since when the body has not paused; `None` if it does now, or has failed.
    pub(super) fn ended(&self) -> Option<Instant> {
        Some(self.state()).filter(|state| *state < FAILED).map(Instant::from_nanos)
    }

    pub(super) fn has_failed(&self) -> bool {
        self.state() == FAILED
    }
}

struct Followed {
    body: Body,
    clock: Clock,
    state: Arc<AtomicU64>,
}

impl HttpBody for Followed {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        // A transport may read the body in a task whose panic would leave the call waiting.
        let poll = AssertUnwindSafe(|| Pin::new(&mut self.body).poll_frame(context));
        let polled = catch_unwind(poll).unwrap_or_else(|_| {
            self.body = Body::empty();
            Poll::Ready(Some(Err(Status::internal("the stream of the request panicked"))))
        });
        match &polled {
            Poll::Pending => self.state.store(PAUSED, Relaxed),
            Poll::Ready(Some(Err(_))) => self.state.store(FAILED, Relaxed),
            Poll::Ready(_) if self.state.load(Relaxed) == PAUSED => {
                self.state.store(self.clock.now().as_nanos(), Relaxed);
            }
            Poll::Ready(_) => {}
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
