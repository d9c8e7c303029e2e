//! Ends late calls on the client and the server: before the response, and in the middle of a
//! stream.
//!
//! A late stream ends with DEADLINE_EXCEEDED in its trailers, so that readers get a normal status.
//! The inner body is dropped, which cancels it.

use std::{
    future::Future,
    mem,
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError, atomic::Ordering::Relaxed},
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use http::{HeaderMap, Response};
use http_body::{Body as HttpBody, Frame, SizeHint};
use tokio::{
    task::AbortHandle,
    time::{Duration, Sleep, sleep_until},
};
use tonic::{Code, Status, body::Body};
use tonic_types::{ErrorDetails, StatusExt as _};

use super::{Due, stats::Counters};
use crate::layers::{REFUSAL_DOMAIN, code_in, marks::RefusedHere};

/// A transport may consider a call late by this much earlier, because `grpc-timeout` and timers
/// have a resolution of milliseconds.
const TIMEOUT_RESOLUTION: Duration = Duration::from_millis(1);

/// A response with one message up to this size needs no timer: it is sent as a whole, unless other
/// streams have filled the connection's window. In that case it waits for their end, or for
/// HTTP/2's keep-alive.
const UNWATCHED_MAX: usize = 16 << 10;

/// Whether a layer is on the client or on the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Side {
    Client,
    Server,
}

/// The status of a call whose deadline expired before any work was done.
pub(super) fn refused<E>(side: Side, counters: &Counters) -> Result<Response<Body>, E> {
    counters.refused.fetch_add(1, Relaxed);
    tracing::debug!(?side, "deadline expired before the call began");
    let sentence = match side {
        Side::Client => "the deadline expired before the call was sent; nothing was done",
        Side::Server => "the deadline expired before processing began; nothing was done",
    };
    let mut response = status(sentence).into_http();
    response.extensions_mut().insert(RefusedHere);
    Ok(response)
}

/// Runs a call and its stream until the deadline. On the server, everything that the call does
/// inherits the deadline.
pub(super) async fn run<E>(
    side: Side,
    due: Due,
    counters: Arc<Counters>,
    call: impl Future<Output = Result<Response<Body>, E>>,
) -> Result<Response<Body>, E> {
    let mut timer = Box::pin(sleep_until(due.instant()));
    let response = tokio::select! {
        biased;
        answered = call => match answered {
            // tonic enforces the same deadline, but with the status CANCELLED.
            Err(_) if side == Side::Client && due.left() < TIMEOUT_RESOLUTION => {
                counters.expired.fetch_add(1, Relaxed);
                return Ok(late(side).into_http());
            }
            answered => answered?,
        },
        () = &mut timer => {
            counters.expired.fetch_add(1, Relaxed);
            tracing::debug!(?side, "call exceeded its deadline");
            return Ok(late(side).into_http());
        }
    };
    if code_in(response.headers()).is_some() {
        return Ok(response);
    }
    let scope = (side == Side::Server).then_some(due);
    Ok(response.map(|body| {
        Body::new({
            let body = Held::Here(body);
            Ended { body, handed: 0, timer: Some(timer), side, scope, counters }
        })
    }))
}

/// As [`run`] on a client, for a layer that keeps no statistics of deadlines.
pub(in crate::layers) async fn end_at<E>(
    due: Due,
    call: impl Future<Output = Result<Response<Body>, E>>,
) -> Result<Response<Body>, E> {
    run(Side::Client, due, Arc::default(), call).await
}

pub(super) fn status(sentence: &str) -> Status {
    let details = ErrorDetails::with_error_info("DEADLINE_EXCEEDED", REFUSAL_DOMAIN, []);
    Status::with_error_details(Code::DeadlineExceeded, sentence, details)
}

fn late(side: Side) -> Status {
    status(match side {
        Side::Client => {
            "the deadline expired before the response was complete, and the client ended the call; the \
             request may have taken effect: check before you retry"
        }
        Side::Server => {
            "the deadline expired before the response was complete, and the server ended the call; the \
             request may have taken effect: check before you retry"
        }
    })
}

/// A body that a server may have to end although it is not being read: if the reader stalls, the
/// transport does not request more data.
#[derive(Debug)]
pub enum Held {
    /// It is read directly.
    Here(Body),
    /// A task drops it at the deadline.
    Watched(Watched),
}

/// A body that a task drops at the deadline.
#[derive(Debug)]
pub struct Watched {
    /// `None` after it was dropped.
    body: Arc<Mutex<Option<Body>>>,
    watch: AbortHandle,
}

impl Held {
    /// Polls the body for its next frame; pending once it was dropped at the deadline.
    pub fn poll_frame(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        match self {
            Self::Here(body) => Pin::new(body).poll_frame(context),
            Self::Watched(watched) => match &mut *watched.body() {
                Some(body) => Pin::new(body).poll_frame(context),
                None => Poll::Pending,
            },
        }
    }

    /// Drops the body at the deadline, whether it is being read or not.
    pub fn watch(&mut self, due: Due) {
        let Self::Here(body) = self else { return };
        let shared = Arc::new(Mutex::new(Some(mem::take(body))));
        let body = Arc::clone(&shared);
        let watch = tokio::spawn(async move {
            sleep_until(due.instant()).await;
            let late = shared.lock().unwrap_or_else(PoisonError::into_inner).take();
            drop(late);
        });
        *self = Self::Watched(Watched { body, watch: watch.abort_handle() });
    }
}

impl Watched {
    fn body(&self) -> MutexGuard<'_, Option<Body>> {
        self.body.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Watched {
    fn drop(&mut self) {
        self.watch.abort();
        // Dropped here, not when the task has ended.
        let body = self.body().take();
        drop(body);
    }
}

/// A body that ends at the deadline of its call.
struct Ended {
    body: Held,
    /// The number of messages, or parts of messages, that were passed on.
    handed: u32,
    /// `None` once the body has ended.
    timer: Option<Pin<Box<Sleep>>>,
    side: Side,
    scope: Option<Due>,
    counters: Arc<Counters>,
}

impl HttpBody for Ended {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = &mut *self;
        let Some(timer) = &mut this.timer else { return Poll::Ready(None) };
        let polled = match this.scope {
            Some(due) => due.sync_scope(|| this.body.poll_frame(context)),
            None => this.body.poll_frame(context),
        };
        match polled {
            Poll::Ready(Some(Ok(frame))) if frame.is_data() => {
                // A body that always has more data must end at its deadline too.
                if timer.as_mut().poll(context).is_pending() {
                    this.handed = this.handed.saturating_add(1);
                    let large = frame.data_ref().is_some_and(|data| data.len() > UNWATCHED_MAX);
                    if let Some(due) = this.scope
                        && (this.handed > 1 || large)
                    {
                        this.body.watch(due);
                    }
                    return Poll::Ready(Some(Ok(frame)));
                }
            }
            Poll::Ready(last) => {
                this.timer = None;
                return Poll::Ready(last);
            }
            Poll::Pending => ready!(timer.as_mut().poll(context)),
        }
        this.timer = None;
        this.body = Held::Here(Body::empty());
        this.counters.expired_streams.fetch_add(1, Relaxed);
        tracing::debug!(side = ?this.side, "stream exceeded its deadline");
        let mut trailers = HeaderMap::new();
        late(this.side).add_header(&mut trailers)?;
        Poll::Ready(Some(Ok(Frame::trailers(trailers))))
    }

    fn is_end_stream(&self) -> bool {
        self.timer.is_none() || matches!(&self.body, Held::Here(body) if body.is_end_stream())
    }

    fn size_hint(&self) -> SizeHint {
        // The body may end earlier than its own size hint.
        SizeHint::new()
    }
}
