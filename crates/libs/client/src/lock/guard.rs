//! A lock that renews itself while it is held, and is released when the guard is dropped.
//!
//! The guard never claims the lock for longer than the cluster grants it, as long as clocks differ
//! in speed by less than a twentieth. If the process is paused between checking the lock and using
//! the resource, only the fencing token protects the resource.

use std::{fmt, future::Future};

use tokio::time::Instant;
use tonic::Code;

use crate::{
    Client, Error, Locks,
    client::{DURATION_MAX, request_ids::to_proto},
    lease::{
        Lease, LostReason,
        renewal::{Clock, KeptAlive, Renewable, awaited, new_rng},
    },
};
use quorate_proto::{
    TTL_DEFAULT,
    command::v1::Reason,
    kv::v1::HeldLock,
    lock::v1::{AcquireRequest, AcquireResponse, ReleaseRequest, ReleaseResponse, RenewRequest},
    session::v1::KeepAliveRequest,
};
use quorate_types::{Duration, FencingToken, Revision, SessionId};

impl Locks {
    /// Creates a request for a lock that is held until its guard is dropped. Await it, or first
    /// set a mode, a TTL, a time limit for waiting, an owner or a session.
    pub fn lock(&self, name: impl Into<String>) -> LockRequest {
        LockRequest::new(self.clone(), name.into())
    }

    /// Acquires a lock like [`Locks::acquire`], and renews it until its guard is dropped. Must be
    /// called within a tokio runtime.
    ///
    /// If dropped, the request is [withdrawn](crate#dropping-a-future).
    ///
    /// # Errors
    /// As [`Locks::acquire`].
    pub async fn acquire_guard(&self, request: AcquireRequest) -> Result<LockGuard, Error> {
        LockGuard::acquire(self.client.clone(), request).await
    }
}

/// A request for a lock, from [`Locks::lock`]; await it to acquire the lock.
#[derive(Clone, Debug)]
#[must_use = "nothing is asked for before it is awaited"]
pub struct LockRequest {
    locks: Locks,
    name: String,
    ttl: Duration,
    wait: Option<Duration>,
    owner: String,
    session_id: u64,
    shared: bool,
    permits: Option<u32>,
    lock_delay: Option<Duration>,
    value: String,
}

impl LockRequest {
    pub(crate) const fn new(locks: Locks, name: String) -> Self {
        Self {
            locks,
            name,
            ttl: TTL_DEFAULT,
            wait: None,
            owner: String::new(),
            session_id: 0,
            shared: false,
            permits: None,
            lock_delay: None,
            value: String::new(),
        }
    }

    /// Holds the lock together with other shared holders, as a reader. Default: exclusive.
    pub const fn shared(mut self) -> Self {
        self.shared = true;
        self
    }

    /// Takes one permit of a semaphore with this many; 1 to 1,000. The request fails with
    /// PERMITS_DIFFER if a holder or waiter has asked for another number.
    pub const fn permits(mut self, permits: u32) -> Self {
        self.permits = Some(permits);
        self
    }

    /// If the grant expires or is broken, keeps others out for this much longer; at most 60 s,
    /// default 0. For resources that cannot check tokens (Burrows, *Chubby*, §2.4).
    ///
    /// End such a lock with [`LockGuard::release`]. Dropping its guard, as a panic does, counts as a
    /// crash: the lock expires, and the delay follows.
    pub const fn lock_delay(mut self, delay: Duration) -> Self {
        self.lock_delay = Some(delay);
        self
    }

    /// A text that others see while the lock is held, at most 1,024 bytes.
    pub fn value(mut self, value: impl Into<String>) -> Self {
        self.value = value.into();
        self
    }

    /// The lock expires this long after its last renewal; 1 s to 24 h, default 30 s. Ignored with
    /// [`LockRequest::session`].
    pub const fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = ttl;
        self
    }

    /// Waits for the lock for at most this long; zero tries once. Default, and from 100 years on:
    /// as long as the future lives.
    pub const fn wait(mut self, wait: Duration) -> Self {
        self.wait = if wait.as_secs() < DURATION_MAX.as_secs() { Some(wait) } else { None };
        self
    }

    /// A human-readable label, at most 256 bytes.
    pub fn owner(mut self, owner: impl Into<String>) -> Self {
        self.owner = owner.into();
        self
    }

    /// Binds the lock to this session, so that it is released when the session ends. Renewing the
    /// lock renews the session; releasing it does not close the session. A release that fails is repeated in
    /// the background.
    pub const fn session(mut self, session: SessionId) -> Self {
        self.session_id = session.value();
        self
    }

    /// Waits for the lock; the same as awaiting the request.
    ///
    /// If dropped, the request is [withdrawn](crate#dropping-a-future).
    ///
    /// # Errors
    /// As [`Locks::acquire_guard`].
    pub async fn acquire(self) -> Result<LockGuard, Error> {
        if self.permits == Some(0) {
            return Err(Error::invalid("permits must be at least 1"));
        }
        let request = AcquireRequest {
            shared: self.shared,
            permits: self.permits.unwrap_or(0),
            value: self.value,
            lock_delay: self.lock_delay.map(|delay| to_proto(delay, "lock_delay")).transpose()?,
            ttl: Some(to_proto(self.ttl, "ttl")?),
            wait: self.wait.map(|wait| to_proto(wait, "wait")).transpose()?,
            name: self.name,
            owner: self.owner,
            session_id: self.session_id,
            ..Default::default()
        };
        self.locks.acquire_guard(request).await
    }

    /// Tries once: `None` if the request would have to wait. If dropped, it is withdrawn too.
    ///
    /// # Errors
    /// As [`Locks::acquire_guard`], except for LOCK_HELD.
    pub async fn try_acquire(self) -> Result<Option<LockGuard>, Error> {
        match self.wait(Duration::ZERO).acquire().await {
            Ok(guard) => Ok(Some(guard)),
            Err(error) if error.reason() == Some(Reason::LockHeld) => Ok(None),
            Err(error) => Err(error),
        }
    }
}

awaited!(LockRequest, acquire -> LockGuard);

/// A held lock that renews itself, from [`Locks::lock`] or [`Locks::acquire_guard`].
///
/// A background task renews it after each third of its TTL. Each confirmation counts from when the
/// renewal was sent, minus a twentieth for clocks that differ in speed: see
/// [`LockGuard::valid_until`]. On Linux, the time for which the machine was suspended counts too;
/// on other systems the clock may stop in the meantime. Pass [`LockGuard::fencing_token`] to the
/// resource that the lock protects.
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), quorate_client::Error> {
/// # let cluster = quorate::testing::Cluster::start(1).await;
/// # let client = cluster.client();
/// let guard = client.locks().lock("jobs").owner("a worker").await?;
/// println!("leading with token {}", guard.fencing_token());
/// tokio::select! {
///     loss = guard.lost() => eprintln!("{} was lost: {loss}", guard.name()),
///     () = work() => guard.release().await.map(drop)?,
/// }
/// # Ok(())
/// # }
/// # async fn work() {}
/// ```
///
/// Dropping the guard releases the lock without waiting: the background task tries for the
/// client's reconnect timeout. If the runtime has ended by then, as at the end of `main`,
/// or no node is reachable, the lock expires after its TTL. To wait for the release, use
/// [`LockGuard::release`]. A lock with a [`LockRequest::lock_delay`] is not released by a drop.
#[must_use = "the lock is released when its guard is dropped"]
pub struct LockGuard {
    grant: AcquireResponse,
    kept: KeptAlive<HeldGrant>,
}

impl LockGuard {
    /// Acquires a lock and keeps it alive.
    pub(crate) async fn acquire(client: Client, request: AcquireRequest) -> Result<Self, Error> {
        let in_session = request.session_id != 0;
        let has_delay = request.lock_delay.is_some_and(|delay| delay != Default::default());
        let clock = Clock::start();
        // If the request id was used before, the grant may be old.
        let fresh = request.request_id.is_empty();
        let asked = clock.now();
        let grant = client.locks().acquire(request).await?;
        let granted = clock.now();
        let ttl = grant.ttl.and_then(|ttl| Duration::try_from(ttl).ok()).unwrap_or(TTL_DEFAULT);
        let held = HeldGrant {
            name: grant.name.clone(),
            fencing_token: grant.fencing_token,
            in_session,
            client: client.clone(),
        };
        // After waiting in the queue, the time of the grant is unknown, and a session counts from
        // its own last renewal. Then only a renewal determines how long the lock is held.
        let lease = if fresh && !in_session && granted.since(asked) < ttl / 3 {
            Lease::confirmed_since(new_rng(), asked, Some(ttl))
        } else {
            Lease::unconfirmed(new_rng(), granted, ttl, granted.after(client.timeout()))
        };
        let mut guard = Self { grant, kept: KeptAlive::start(held, lease, clock) };
        match guard.kept.claim().confirmed().await {
            Ok(()) => {
                // From here on a drop may cut off work, which is what the lock delay is for.
                guard.kept.expires_if_dropped = has_delay;
                Ok(guard)
            }
            Err(
                LostReason::Refused(error)
                | LostReason::Stopped(error)
                | LostReason::Lapsed { last: Some(error) },
            ) => Err(error),
            Err(_) => Err(Error::deadline(client.timeout(), true, None)),
        }
    }

    /// The name of the lock.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.grant.name
    }

    /// The fencing token of this grant, larger than the tokens of all earlier grants of this lock.
    /// A resource that remembers the largest token can reject smaller ones.
    #[must_use]
    pub const fn fencing_token(&self) -> FencingToken {
        FencingToken::new(self.grant.fencing_token)
    }

    /// The session that holds the lock: the given one, or a separate one for this lock.
    #[must_use]
    pub const fn session_id(&self) -> SessionId {
        SessionId::new(self.grant.session_id)
    }

    /// The coordination revision of the grant; keys cannot be read at it.
    #[must_use]
    pub const fn revision(&self) -> Revision {
        Revision::new(self.grant.revision)
    }

    /// The lock as a condition for writes: with it in `require_lock`, the cluster rejects the
    /// write if the lock is no longer held with this token.
    #[must_use]
    pub fn proof(&self) -> HeldLock {
        HeldLock { name: self.grant.name.clone(), fencing_token: self.grant.fencing_token }
    }

    /// Whether the lock can be claimed now. Once `false`, always `false`.
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.kept.claim().is_valid()
    }

    /// The time until which the guard claims the lock. Each confirmed renewal extends it. If the
    /// lock is lost, returns the current time.
    #[must_use]
    pub fn valid_until(&self) -> Instant {
        self.kept.claim().valid_until()
    }

    /// The error of the last renewal, unless that was confirmed. The lock may still be held.
    #[must_use]
    pub fn renewal_error(&self) -> Option<Error> {
        self.kept.claim().renewal_error()
    }

    /// Resolves with the reason when the lock can no longer be claimed: a renewal was refused,
    /// none was confirmed until [`LockGuard::valid_until`], or the guard was released or dropped.
    ///
    /// Cancel-safe. The future borrows nothing. If the lock is already lost, it resolves
    /// immediately.
    #[must_use = "futures do nothing unless polled"]
    pub fn lost(&self) -> impl Future<Output = LostReason> + Send + use<> {
        self.kept.claim().lost()
    }

    /// Runs `work` as long as the lock is held. If the lock is lost, drops `work` at its next
    /// await point. If this future is dropped, `work` is dropped too, and the lock stays held.
    ///
    /// # Errors
    /// Why the lock was lost before `work` completed.
    pub async fn while_held<F: Future>(&self, work: F) -> Result<F::Output, LostReason> {
        tokio::select! {
            biased;
            loss = self.lost() => Err(loss),
            done = work => Ok(done),
        }
    }

    /// Releases the lock, waits for the response, and returns the coordination revision. From
    /// now on the lock is not claimed. Cancel-safe: if dropped, the lock is still released.
    ///
    /// # Errors
    /// FAILED_PRECONDITION (WRONG_FENCING_TOKEN) if the lock had been lost before; other errors of
    /// [`Locks::release`], after which the lock expires after its TTL.
    pub async fn release(self) -> Result<Revision, Error> {
        self.kept.end().await.map(|response| Revision::new(response.revision))
    }
}

impl fmt::Debug for LockGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LockGuard")
            .field("name", &self.grant.name)
            .field("fencing_token", &self.grant.fencing_token)
            .field("session_id", &self.grant.session_id)
            .field("is_held", &self.is_held())
            .finish_non_exhaustive()
    }
}

/// A grant, as needed for renewals and the release.
struct HeldGrant {
    client: Client,
    name: String,
    fencing_token: u64,
    /// Whether its session is the caller's.
    in_session: bool,
}

impl Renewable for HeldGrant {
    type Ended = ReleaseResponse;

    async fn renew(&self, within: Duration) -> Result<Option<Duration>, Error> {
        let request = RenewRequest { name: self.name.clone(), fencing_token: self.fencing_token };
        self.client
            .renew(KeepAliveRequest { lock: Some(request), ..Default::default() }, within)
            .await
    }

    fn is_gone(error: &Error) -> bool {
        matches!(error.code(), Code::FailedPrecondition | Code::NotFound)
    }

    async fn end(&self, is_awaited: bool) -> Result<ReleaseResponse, Error> {
        let client = self.client.for_release(is_awaited);
        let name = self.name.clone();
        let fencing_token = self.fencing_token;
        let request = ReleaseRequest { name, fencing_token, ..Default::default() };
        client.release(request, self.in_session).await
    }
}
