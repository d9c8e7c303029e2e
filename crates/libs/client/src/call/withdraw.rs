//! Withdraws requests whose caller has left, so that a dropped future leaves nothing held.
//!
//! A node revokes what it could not deliver, but not a grant whose response is already in flight. So
//! the client releases it: a lock by its request's id, anything else after repeating the request. A request
//! with the caller's own id is never withdrawn: the caller may repeat it too, and then owns the grant.

use std::{
    pin::Pin,
    task::{Context, Poll},
};

use tokio::{
    runtime::Handle,
    time::{Instant, sleep, timeout},
};

use crate::{
    Client, Error,
    call::{Limit, Wait},
};
use quorate_proto::Unary;
use quorate_resilience::BoxFuture;
use quorate_types::Duration;

/// The pause before a failed release is repeated.
const RELEASE_PAUSE: Duration = Duration::from_millis(250);

/// A request whose response is something that the caller must release.
pub(crate) trait Withdraw: Unary + Clone + Send + Sync + 'static {
    /// The field that limits the request's wait.
    const WAIT: Wait<Self> = |_| None;

    /// What a second request of this client would conflict on while this one is withdrawn.
    fn subject(&self) -> Option<String>;

    /// Whether the request may hold something after this error.
    fn may_hold_after(&self, error: &Error) -> bool {
        error.outcome_unknown()
    }

    /// Releases what the request was granted, or may still be.
    fn withdraw(self, client: &Client) -> impl Future<Output = Result<(), Error>> + Send;
}

impl Client {
    /// As [`Client::call_within`]. The request is withdrawn if this future is dropped, or if its
    /// outcome is unknown.
    pub(crate) async fn change_or_withdraw<Q: Withdraw>(
        &self,
        mut limit: Limit,
        mut request: Q,
    ) -> Result<Q::Response, Error> {
        if let Some(subject) = request.subject() {
            let began = Instant::now();
            // During an outage, the request fails in the usual way.
            let _ = timeout(self.timeout / 2, self.withdrawals.ended(&subject)).await;
            limit = limit.after(began.elapsed());
        }
        let has_own_id = request.request_id_mut().is_some_and(|id| !id.is_empty());
        let mut call = InFlight { client: self, runtime: Handle::current(), sent: None };
        let mut note = |request: &Q| {
            if !has_own_id {
                call.sent = Some(request.clone());
            }
        };
        let result = self.call_within(limit, request, Q::WAIT, &mut note).await;
        call.sent.take_if(|sent| !result.as_ref().is_err_and(|error| sent.may_hold_after(error)));
        result
    }

    /// Repeats a request with its id, which returns its grant.
    pub(crate) async fn repeat<Q: Withdraw>(&self, request: &Q) -> Result<Q::Response, Error> {
        self.call_method(Q::METHOD, Limit::Waiting(self.timeout), request).await
    }

    /// Sends a release. What is `in_session` does not expire by itself, so after a failure a background task
    /// repeats the release until the cluster answers.
    pub(crate) async fn release<Q: Unary + Clone + Sync>(
        &self,
        request: Q,
        in_session: bool,
    ) -> Result<Q::Response, Error> {
        let result = self.call(request.clone()).await;
        if in_session && result.as_ref().is_err_and(Error::may_pass) {
            let client = self.for_cleanup();
            tokio::spawn(async move {
                while client.call(request.clone()).await.is_err_and(|error| error.may_pass()) {
                    sleep(RELEASE_PAUSE).await;
                }
            });
        }
        result
    }

    /// The client for a release. One that no caller waits for outlasts an outage.
    pub(crate) fn for_release(&self, is_awaited: bool) -> Self {
        if is_awaited { self.clone() } else { self.for_cleanup() }
    }
}

/// Withdraws a request when it is dropped.
struct InFlight<'a, Q: Withdraw> {
    client: &'a Client,
    runtime: Handle,
    /// The last attempt, while it may hold something that the caller does not know.
    sent: Option<Q>,
}

impl<Q: Withdraw> Drop for InFlight<'_, Q> {
    fn drop(&mut self) {
        let Some(request) = self.sent.take() else { return };
        let client = self.client.for_cleanup();
        let begun = request.subject().map(|subject| client.withdrawals.begin(subject));
        self.runtime.spawn(async move {
            let withdrawn = request.withdraw(&client).await;
            drop(begun);
            // A refusal means that nothing is held.
            if let Some(error) = withdrawn.err().filter(Error::is_outage) {
                let method = Q::METHOD.name;
                tracing::warn!(method, %error, "cannot withdraw an abandoned request");
            }
        });
    }
}

/// A future that a background task continues if it is dropped, for requests that cannot be repeated.
pub(crate) struct DetachOnDrop<T: Send + 'static> {
    work: Option<BoxFuture<T>>,
    limit: Duration,
    undo: Option<Box<dyn FnOnce(T) -> BoxFuture<()> + Send>>,
    runtime: Handle,
}

impl<T: Send + 'static> DetachOnDrop<T> {
    /// The task continues `work` for at most `limit`, and passes its result to `undo`.
    pub(crate) fn new<Undone: Future<Output = ()> + Send + 'static>(
        work: impl Future<Output = T> + Send + 'static,
        limit: Duration,
        undo: impl FnOnce(T) -> Undone + Send + 'static,
    ) -> Self {
        Self {
            work: Some(Box::pin(work)),
            limit,
            undo: Some(Box::new(|result| Box::pin(undo(result)))),
            runtime: Handle::current(),
        }
    }
}

impl<T: Send + 'static> Future for DetachOnDrop<T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        // Work that panics is not put back.
        let mut work = self.work.take().expect("it is not polled after its end");
        let polled = work.as_mut().poll(context);
        self.work = polled.is_pending().then_some(work);
        polled
    }
}

impl<T: Send + 'static> Drop for DetachOnDrop<T> {
    fn drop(&mut self) {
        let Some((work, undo)) = self.work.take().zip(self.undo.take()) else { return };
        let limit = self.limit;
        self.runtime.spawn(async move {
            if let Ok(result) = timeout(limit, work).await {
                undo(result).await;
            }
        });
    }
}
