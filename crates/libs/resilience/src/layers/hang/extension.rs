//! An extended call: the backend gets the whole time limit, and the caller keeps its own deadline.
//!
//! The call runs in its caller's task. Only if the caller leaves does a task continue it, until the
//! limit at most. Nothing is sent twice.

use std::{
    future::poll_fn,
    pin::{Pin, pin},
    sync::Arc,
    task::{Context, Poll},
};

use http::{Request, Response};
use http_body::Body as _;
use tokio::{runtime::Handle, time::timeout_at};
use tonic::{Code, body::Body};

use super::{Monitor, Role, Sent, Suspecting, request_body::Pauses};
use crate::{
    hang::{Method, is_whole},
    layers::{
        BoxFuture, Due, code_of, deadline::end_at, is_failure, marks::RefusedHere, timeout_in,
    },
};
use quorate_types::{Duration, Instant};

/// How many frames of an abandoned response are read: a message and its status.
const FRAMES_MAX: usize = 2;

type Answer<E> = Result<Response<Body>, E>;

impl Monitor {
    /// Begins a call. If it is extended, the request has a later deadline now, and the call must
    /// go through [`Extension::run`].
    pub fn begin(
        self: &Arc<Self>,
        request: &mut Request<Body>,
        role: Role,
        now: Instant,
    ) -> (Sent, Option<Extension>) {
        let mut sent = Sent::new(request, self.clock, now);
        sent.may_extend = role != Role::Bounded && self.detector.extends();
        if role == Role::Probe {
            self.detector.forget();
        }
        if !sent.may_extend || !self.detector.has_unanswered() {
            return (sent, None);
        }
        let is_suspect = self.detector.is_suspect(sent.own, now);
        let extension = is_suspect.then(|| Extension::try_new(self, &mut sent, request)).flatten();
        // A probe must get the answer itself, so other answers must not end the suspicion.
        if role != Role::Probe {
            request.extensions_mut().insert(Suspecting(Arc::clone(self)));
        }
        (sent, extension)
    }
}

/// The right to extend one call; see [`Monitor::begin`].
#[derive(Debug)]
#[must_use = "the caller's deadline holds only inside `run`"]
pub struct Extension(Arc<Extended>);

#[derive(Debug)]
struct Extended {
    monitor: Arc<Monitor>,
    outer: Option<Suspecting>,
    method: Method,
    pauses: Pauses,
    began: Instant,
    limit: Duration,
    /// The caller's deadline, if it is before the end of the limit.
    due: Option<Due>,
}

impl Extension {
    pub(super) fn try_new(
        monitor: &Arc<Monitor>,
        sent: &mut Sent,
        request: &mut Request<Body>,
    ) -> Option<Self> {
        let began = sent.began;
        let limit = monitor.limit(sent);
        let clock = monitor.clock;
        if !monitor.detector.try_extend(began.after(limit), began) {
            return None;
        }
        let short = sent.allowed.filter(|allowed| *allowed < limit);
        let extended = Extended {
            monitor: Arc::clone(monitor),
            outer: request.extensions().get().cloned(),
            method: sent.method,
            pauses: sent.pauses.clone(),
            began,
            limit,
            due: short.map(|allowed| Due::at(clock.at(began.after(allowed)))),
        };
        sent.is_extended = true;
        if short.is_some() {
            sent.allowed = Some(limit);
            let until = extended.until();
            if timeout_in(request.headers()).is_some() {
                until.write_timeout(request.headers_mut());
            }
            if let Some(due) = request.extensions_mut().get_mut::<Due>() {
                *due = until;
            }
        }
        tracing::debug!(path = request.uri().path(), ?limit, "backend silent, extending a call");
        Some(Self(Arc::new(extended)))
    }

    /// The end of the time limit.
    #[must_use]
    pub fn until(&self) -> Due {
        self.0.until()
    }

    /// Runs the call that `send` makes, which includes the accounting of its result. The caller
    /// gets DEADLINE_EXCEEDED at its own deadline.
    pub fn run<E, F>(self, send: impl FnOnce() -> F) -> BoxFuture<Answer<E>>
    where
        E: Send + 'static,
        F: Future<Output = Answer<E>> + Send + 'static,
    {
        let Self(extended) = self;
        let due = extended.due;
        let until = extended.until();
        // Inner layers must not inherit the caller's deadline from its task either.
        let call: BoxFuture<_> = match due {
            Some(_) => {
                Box::pin(until.scope(Arc::clone(&extended).monitor_call(until.sync_scope(send))))
            }
            None => Box::pin(Arc::clone(&extended).monitor_call(send())),
        };
        let call = Continued { call: Some(call), extended };
        match due {
            Some(due) => Box::pin(end_at(due, call)),
            None => Box::pin(call),
        }
    }
}

impl Extended {
    fn until(&self) -> Due {
        Due::at(self.monitor.clock.at(self.began.after(self.limit)))
    }

    /// Reports whether the response begins within the limit. The caller may wait longer.
    async fn monitor_call<E>(self: Arc<Self>, call: impl Future<Output = Answer<E>>) -> Answer<E> {
        let mut call = pin!(call);
        let Ok(answer) = timeout_at(self.until().instant(), &mut call).await else {
            let now = self.monitor.clock.now();
            let since = self.pauses.ended().map_or(now, |ended| ended.max(self.began));
            if is_whole(now.since(since), self.limit) {
                self.monitor.detector.overdue(since, self.limit, now);
            }
            return call.await;
        };
        let works = |response: &Response<Body>| {
            response.extensions().get::<RefusedHere>().is_none()
                && code_of(response).is_none_or(|code| !is_failure(code) && code != Code::Cancelled)
        };
        if let Some(Suspecting(outer)) = self.outer.as_ref()
            && answer.as_ref().is_ok_and(works)
        {
            let took = self.monitor.clock.now().since(self.began);
            let now = outer.clock.now();
            outer.detector.answered(self.method, now.before(took), now);
        }
        answer
    }
}

impl Drop for Extended {
    fn drop(&mut self) {
        self.monitor.detector.end_extension(self.began.after(self.limit));
    }
}

/// A call that a task continues if it is dropped.
struct Continued<E: Send + 'static> {
    /// `None` once it has ended, and while it is polled, so that it is not continued after a panic.
    call: Option<BoxFuture<Answer<E>>>,
    extended: Arc<Extended>,
}

impl<E: Send + 'static> Future for Continued<E> {
    type Output = Answer<E>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Answer<E>> {
        let mut call = self.call.take().expect("it is not polled after its end");
        let polled = call.as_mut().poll(context);
        self.call = polled.is_pending().then_some(call);
        polled
    }
}

impl<E: Send + 'static> Drop for Continued<E> {
    fn drop(&mut self) {
        let (Some(call), Ok(runtime)) = (self.call.take(), Handle::try_current()) else { return };
        let extended = Arc::clone(&self.extended);
        runtime.spawn(async move {
            let read = async {
                let Ok(mut body) = call.await.map(Response::into_body).map_err(drop) else {
                    return;
                };
                for _ in 0..FRAMES_MAX {
                    let frame = poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await;
                    if !frame.is_some_and(|frame| frame.is_ok_and(|frame| frame.is_data())) {
                        break;
                    }
                }
            };
            // The call is polled first, so it reports the end of the limit before it is dropped.
            let _ = timeout_at(extended.until().instant(), read).await;
        });
    }
}
