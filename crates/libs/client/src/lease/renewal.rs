//! Keeps a lease alive in the background: one task per handle renews it, and releases it when the
//! handle is dropped.
//!
//! Whether the lease is held depends only on the lease and the clock, not on whether the task has
//! run. The task uses the runtime on which the handle was created; if that ends, the lease is lost,
//! and expires after its TTL. After a panic in a renewal, the lease is lost too, but it is still released.

use std::future::Future;

use tokio::{
    sync::{oneshot, watch},
    time::{self, sleep_until, timeout_at},
};

use crate::{
    Error,
    lease::{Lease, LeaseAction, LostReason},
};
use quorate_runtime::{Panic, catch_panic_async};
use quorate_types::{Duration, Instant, Rng};

/// The maximum delay for detecting a suspension of the machine.
const SUSPEND_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The maximum duration of a timer: a year.
const TIMER_MAX: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// Lets a request be awaited, which is the same as calling this method.
macro_rules! awaited {
    ($request:ty, $method:ident -> $guard:ty) => {
        impl std::future::IntoFuture for $request {
            type Output = Result<$guard, crate::Error>;
            type IntoFuture = quorate_resilience::BoxFuture<Self::Output>;

            fn into_future(self) -> Self::IntoFuture {
                Box::pin(self.$method())
            }
        }
    };
}
pub(crate) use awaited;

/// Something that can be renewed and released.
pub(crate) trait Renewable: Send + Sync + 'static {
    /// The response to the release.
    type Ended: Send + 'static;

    /// Renews the resource once, which should take at most `within`. Returns the confirmed TTL; `None` is
    /// unlimited.
    fn renew(
        &self,
        within: Duration,
    ) -> impl Future<Output = Result<Option<Duration>, Error>> + Send;

    /// Whether the error of a renewal means that the resource no longer exists.
    fn is_gone(error: &Error) -> bool;

    /// Releases the resource. `is_awaited` is whether a caller waits for the result.
    fn end(&self, is_awaited: bool) -> impl Future<Output = Result<Self::Ended, Error>> + Send;
}

/// The claim to a lease according to the clock of this process.
#[derive(Clone, Debug)]
pub(crate) struct Claim {
    lease: watch::Sender<Lease>,
    clock: Clock,
}

/// The clock of a claim: tokio's clock, counted from the start, plus the time for which the
/// machine was suspended.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock {
    origin: time::Instant,
    /// Returns the total time for which the machine was suspended, and its value at the start.
    suspended: fn() -> Duration,
    suspended_before: Duration,
}

/// The random numbers of a lease.
pub(crate) fn new_rng() -> Rng {
    Rng::new(quorate_runtime::seed())
}

impl Clock {
    pub(crate) fn start() -> Self {
        Self::with(quorate_runtime::suspended)
    }

    fn with(suspended: fn() -> Duration) -> Self {
        Self { origin: time::Instant::now(), suspended, suspended_before: suspended() }
    }

    fn suspended_since_start(self) -> Duration {
        (self.suspended)().saturating_sub(self.suspended_before)
    }

    pub(crate) fn now(self) -> Instant {
        Instant::ZERO.after(self.origin.elapsed() + self.suspended_since_start())
    }

    fn at(self, instant: Instant) -> time::Instant {
        let awake = instant.since(Instant::ZERO).saturating_sub(self.suspended_since_start());
        self.origin + awake.min(self.origin.elapsed() + TIMER_MAX)
    }

    /// When to check the clock in order to notice `instant`: tokio's timers do not advance while
    /// the machine is suspended.
    fn next_check(self, instant: Instant) -> time::Instant {
        self.at(instant).min(time::Instant::now() + SUSPEND_CHECK_INTERVAL)
    }
}

impl Claim {
    pub(crate) fn is_valid(&self) -> bool {
        // The clock is read under the lock of the lease. So if one caller sees the lease as lost,
        // all later ones do, even if a confirmation arrives late.
        self.lease.borrow().is_valid(self.clock.now())
    }

    pub(crate) fn valid_until(&self) -> time::Instant {
        self.clock.at(self.lease.borrow().valid_until(self.clock.now()))
    }

    pub(crate) fn renewal_error(&self) -> Option<Error> {
        self.lease.borrow().renewal_error()
    }

    pub(crate) fn loss(&self) -> Option<LostReason> {
        self.lease.borrow().loss(self.clock.now())
    }

    /// Resolves when the lease is lost. Checks the clock itself.
    pub(crate) fn lost(&self) -> impl Future<Output = LostReason> + Send + use<> {
        let changes = self.lease.subscribe();
        let clock = self.clock;
        lost(changes, clock)
    }

    /// Waits for the first confirmation.
    pub(crate) async fn confirmed(&self) -> Result<(), LostReason> {
        let mut changes = self.lease.subscribe();
        let known = async {
            // The sender lives as long as `self`.
            let _ = changes.wait_for(|lease| !lease.is_unconfirmed()).await;
        };
        tokio::select! {
            biased;
            () = known => {}
            _ = self.lost() => {}
        }
        self.loss().map_or(Ok(()), Err)
    }

    fn change(&self, change: impl FnOnce(&mut Lease, Instant)) {
        self.lease.send_modify(|lease| change(lease, self.clock.now()));
    }
}

async fn lost(mut changes: watch::Receiver<Lease>, clock: Clock) -> LostReason {
    loop {
        let ends_at = {
            let lease = changes.borrow_and_update();
            if let Some(loss) = lease.loss(clock.now()) {
                return loss;
            }
            clock.next_check(lease.ends_at())
        };
        // If the handle and its task are gone, only the expiry remains.
        let _ = timeout_at(ends_at, async {
            if changes.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        })
        .await;
    }
}

/// A request to the task to release the lease and report the result, if a caller waits for it.
type ReleaseOrder<T> = Option<oneshot::Sender<Result<T, Error>>>;

/// A lease that is kept alive. Dropping it releases the lease in the background.
#[derive(Debug)]
pub(crate) struct KeptAlive<R: Renewable> {
    claim: Claim,
    order: Option<oneshot::Sender<ReleaseOrder<R::Ended>>>,
    /// Whether a drop leaves the lease to expire.
    pub(crate) expires_if_dropped: bool,
}

impl<R: Renewable> KeptAlive<R> {
    /// Keeps `resource` alive according to `lease` and `clock`. Must be called within a tokio
    /// runtime.
    pub(crate) fn start(resource: R, lease: Lease, clock: Clock) -> Self {
        let claim = Claim { lease: watch::Sender::new(lease), clock };
        let (order, ordered) = oneshot::channel();
        tokio::spawn(run(resource, Renewer(claim.clone()), ordered));
        Self { claim, order: Some(order), expires_if_dropped: false }
    }

    pub(crate) const fn claim(&self) -> &Claim {
        &self.claim
    }

    /// Releases the lease and waits for the result. It is released even if this future is dropped.
    ///
    /// # Errors
    /// The error of the release, or of an earlier renewal.
    pub(crate) async fn end(mut self) -> Result<R::Ended, Error> {
        let (reply, response) = oneshot::channel();
        let order = self.order.take().expect("it is ended once");
        // If the task is gone, so is its end of `reply`.
        let _ = order.send(Some(reply));
        self.claim.change(|lease, _| lease.end(LostReason::Released));
        response.await.unwrap_or_else(|_| Err(Error::stopped("the release", None)))
    }
}

impl<R: Renewable> Drop for KeptAlive<R> {
    fn drop(&mut self) {
        self.claim.change(|lease, _| lease.end(LostReason::Released));
        if let Some(order) = self.order.take()
            && !self.expires_if_dropped
        {
            // The task may be gone.
            let _ = order.send(None);
        }
    }
}

/// The task's side of a claim. However the task ends, the lease is not claimed afterwards.
struct Renewer(Claim);

impl Renewer {
    fn stop(&self, panic: Option<&Panic>) {
        let error = Error::stopped("the renewal", panic);
        self.0.change(|lease, _| lease.end(LostReason::Stopped(error)));
    }
}

impl Drop for Renewer {
    fn drop(&mut self) {
        self.stop(None);
    }
}

async fn run<R: Renewable>(
    resource: R,
    renewer: Renewer,
    mut ordered: oneshot::Receiver<ReleaseOrder<R::Ended>>,
) {
    let order = tokio::select! {
        biased;
        order = &mut ordered => order,
        renewed = catch_panic_async(renewals(&resource, &renewer.0)) => {
            if let Err(panic) = renewed {
                renewer.stop(Some(&panic));
            }
            ordered.await
        }
    };
    let Ok(reply) = order else { return };
    let ended = match renewer.0.loss() {
        Some(LostReason::Refused(error)) => Err(error),
        _ => catch_panic_async(resource.end(reply.is_some()))
            .await
            .unwrap_or_else(|panic| Err(Error::stopped("the release", Some(&panic)))),
    };
    match (reply, ended) {
        // The caller may have left in the meantime.
        (Some(reply), ended) => drop(reply.send(ended)),
        (None, Err(error)) => tracing::debug!(%error, "release failed, it expires after its TTL"),
        (None, Ok(_)) => {}
    }
}

/// Renews until the lease is lost.
async fn renewals<R: Renewable>(resource: &R, claim: &Claim) {
    let clock = claim.clock;
    loop {
        let next = claim.lease.borrow().next(clock.now());
        match next {
            LeaseAction::Over => break,
            LeaseAction::Wait(until) => sleep_until(clock.next_check(until)).await,
            LeaseAction::Renew { within } => {
                let ends_at = clock.at(claim.lease.borrow().ends_at());
                let sent = clock.now();
                let Ok(response) = timeout_at(ends_at, resource.renew(within)).await else {
                    continue;
                };
                claim.change(|lease, now| match response {
                    Ok(ttl) => lease.confirmed(now, sent, ttl),
                    Err(error) if R::is_gone(&error) || error.is_denied_permanently() => {
                        lease.refused(error)
                    }
                    Err(error) => lease.failed(now, sent, error),
                });
            }
        }
    }
    claim.change(Lease::settle);
}

#[cfg(test)]
mod tests;
