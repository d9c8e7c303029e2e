//! Passes on a call's deadline: in the header, in the extensions of a request, and with the task
//! that serves it.
//!
//! Uses tokio's clock, because layers have clocks with different starts.

use std::future::Future;

use http::{HeaderMap, HeaderName, HeaderValue, Request};
use tokio::{task_local, time::Instant};
use tonic::body::Body;

use crate::deadline::Timeout;
use quorate_types::Duration;

/// The header with the remaining time.
const GRPC_TIMEOUT: HeaderName = HeaderName::from_static("grpc-timeout");

task_local! {
    static CURRENT: Due;
}

/// The deadline of the call that a request or a task belongs to.
///
/// [`super::GrpcServerDeadlineLayer`] adds it to the extensions of a request, for handlers, and to
/// the task of the handler and its stream, so that [`super::GrpcDeadlineLayer`] finds it in all
/// calls that the handler makes. Spawned tasks do not inherit it: spawn `due.scope(future)`, or add
/// the `Due` to the extensions of each request.
///
/// ```
/// use quorate_resilience::layers::Due;
/// use tokio::time::{Duration, Instant};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() {
/// let due = Due::at(Instant::now() + Duration::from_secs(5));
/// assert_eq!(Due::current(), None);
/// let spawned = tokio::spawn(due.scope(async { Due::current() }));
/// assert_eq!(spawned.await.expect("it ran"), Some(due));
/// # }
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Due(Instant);

/// Marks a request, in its extensions, that will be ended at its deadline, including the response
/// stream.
#[derive(Clone, Copy, Debug)]
pub(super) struct EndsWhenDue;

impl Due {
    /// At this time.
    #[must_use]
    pub const fn at(instant: Instant) -> Self {
        Self(instant)
    }

    /// The deadline of a request: from an outer layer if there is one, else from `grpc-timeout`,
    /// counted from now. `None` if there is no deadline.
    #[must_use]
    pub fn of<B>(request: &Request<B>) -> Option<Self> {
        let marked = request.extensions().get::<Self>().copied();
        marked.or_else(|| Some(Self(Instant::now().checked_add(timeout_in(request.headers())?)?)))
    }

    /// The deadline of a request that an outer layer enforces by dropping it, so that inner layers
    /// need no timer.
    pub fn kept_outside<B>(request: &Request<B>) -> Option<Self> {
        request.extensions().get::<EndsWhenDue>()?;
        request.extensions().get::<Self>().copied()
    }

    /// The deadline of a request whose `grpc-timeout` has the remaining time, which must be
    /// updated after waiting.
    pub(in crate::layers) fn from_timeout_header<B>(request: &Request<B>) -> Option<Self> {
        timeout_in(request.headers())?;
        Self::of(request)
    }

    /// Updates the remaining time in the headers.
    pub fn write_timeout(self, headers: &mut HeaderMap) {
        set_timeout(headers, self.left());
    }

    /// The deadline of the call that the current task serves.
    #[must_use]
    pub fn current() -> Option<Self> {
        CURRENT.try_with(|due| *due).ok()
    }

    /// Runs a future as a part of the call with this deadline.
    pub fn scope<F: Future>(self, future: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(self, future)
    }

    /// Runs a closure as a part of the call with this deadline.
    pub(in crate::layers) fn sync_scope<R>(self, part: impl FnOnce() -> R) -> R {
        CURRENT.sync_scope(self, part)
    }

    /// The time.
    #[must_use]
    pub const fn instant(self) -> Instant {
        self.0
    }

    /// The remaining time; zero once it has expired.
    #[must_use]
    pub fn left(self) -> Duration {
        self.0.saturating_duration_since(Instant::now())
    }
}

/// The duration in `grpc-timeout`. A malformed value is ignored, as in tonic.
#[must_use]
pub fn timeout_in(headers: &HeaderMap) -> Option<Duration> {
    let timeout: Timeout = headers.get(GRPC_TIMEOUT)?.to_str().ok()?.parse().ok()?;
    Some(timeout.span())
}

/// Writes the remaining time to the headers.
pub(super) fn set_timeout(headers: &mut HeaderMap, left: Duration) {
    let value = HeaderValue::try_from(Timeout::of(left).to_string());
    headers.insert(GRPC_TIMEOUT, value.expect("digits and a letter"));
}

/// In the extensions of a request: the time that the owner of this process gives to a call,
/// whatever its caller asks for. The deadline layers add their default, or else their maximum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimeLimit {
    /// The time.
    pub limit: Duration,
    /// Whether the owner has chosen the call's deadline too, so that it limits the whole response.
    pub is_deadline: bool,
}

impl TimeLimit {
    /// Adds it to a request, unless that has a shorter one. Zero is no limit.
    pub(in crate::layers) fn add_to(self, request: &mut Request<Body>) {
        let is_shorter = |other: &Self| self.limit <= other.limit;
        if !self.limit.is_zero() && request.extensions().get().is_none_or(is_shorter) {
            request.extensions_mut().insert(self);
        }
    }
}
