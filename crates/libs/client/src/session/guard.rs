//! A session that renews itself, and is closed when its guard is dropped.
//!
//! Everything bound to the session (locks, instances and keys) is released with it. The validity
//! is calculated as for a lock: see `lease/state.rs`.

use std::{fmt, future::Future};

use tokio::time::Instant;
use tonic::Code;

use crate::{
    Client, Error, Sessions,
    client::request_ids::to_proto,
    lease::{
        Lease, LostReason,
        renewal::{Clock, KeptAlive, Renewable, awaited, new_rng},
    },
};
use quorate_proto::{
    TTL_DEFAULT,
    session::v1::{
        CloseSessionRequest, CloseSessionResponse, KeepAliveRequest, OpenSessionRequest,
    },
};
use quorate_types::{Duration, Revision, SessionId};

impl Sessions {
    /// Creates a request for a session that is renewed until its guard is dropped. Await it, or
    /// first set a TTL or an owner.
    pub fn start(&self) -> SessionRequest {
        SessionRequest::new(self.clone())
    }

    /// Opens a session like [`Sessions::open`], and renews it until its guard is dropped. Must be
    /// called within a tokio runtime.
    ///
    /// If dropped, the request is [withdrawn](crate#dropping-a-future).
    ///
    /// # Errors
    /// As [`Sessions::open`].
    pub async fn open_guard(&self, request: OpenSessionRequest) -> Result<SessionGuard, Error> {
        SessionGuard::open(self.client.clone(), request).await
    }

    /// Renews an open session until its guard is dropped, which closes it. Must be called within a
    /// tokio runtime. Not cancel-safe, as [`Sessions::keep_alive`].
    ///
    /// # Errors
    /// As [`Sessions::keep_alive`].
    pub async fn keep(&self, session: SessionId) -> Result<SessionGuard, Error> {
        SessionGuard::keep(self.client.clone(), session).await
    }
}

/// A request for a session, from [`Sessions::start`]; await it to open the session.
#[derive(Clone, Debug)]
#[must_use = "nothing is asked for before it is awaited"]
pub struct SessionRequest {
    sessions: Sessions,
    ttl: Duration,
    owner: String,
}

impl SessionRequest {
    pub(crate) const fn new(sessions: Sessions) -> Self {
        Self { sessions, ttl: TTL_DEFAULT, owner: String::new() }
    }

    /// The session expires this long after its last renewal; 1 s to 24 h, default 30 s.
    pub const fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = ttl;
        self
    }

    /// A human-readable label, at most 256 bytes.
    pub fn owner(mut self, owner: impl Into<String>) -> Self {
        self.owner = owner.into();
        self
    }

    /// Opens the session; the same as awaiting the request.
    ///
    /// If dropped, the request is [withdrawn](crate#dropping-a-future).
    ///
    /// # Errors
    /// As [`Sessions::open`].
    pub async fn open(self) -> Result<SessionGuard, Error> {
        let ttl = Some(to_proto(self.ttl, "ttl")?);
        let request = OpenSessionRequest { ttl, owner: self.owner, ..Default::default() };
        self.sessions.open_guard(request).await
    }
}

awaited!(SessionRequest, open -> SessionGuard);

/// A session that renews itself, from [`Sessions::start`] or [`Sessions::open_guard`].
///
/// A background task renews it after each third of its TTL. Dropping the guard closes the session
/// without waiting, as a [`LockGuard`](crate::LockGuard) releases its lock, and everything bound
/// to the session is released.
#[must_use = "the session is closed when its guard is dropped"]
pub struct SessionGuard {
    id: SessionId,
    kept: KeptAlive<OpenSession>,
}

impl SessionGuard {
    /// Opens a session and keeps it alive.
    pub(crate) async fn open(client: Client, request: OpenSessionRequest) -> Result<Self, Error> {
        if !request.request_id.is_empty() {
            // If the request id was used before, the session may be old.
            let id = SessionId::new(client.sessions().open(request).await?.session_id);
            return Self::keep(client, id).await;
        }
        let sessions = client.sessions();
        Self::start(client, async move {
            let opened = sessions.open(request).await?;
            Ok((SessionId::new(opened.session_id), opened.ttl))
        })
        .await
    }

    /// Keeps an open session alive.
    pub(crate) async fn keep(client: Client, id: SessionId) -> Result<Self, Error> {
        let sessions = client.sessions();
        Self::start(client, async move { Ok((id, sessions.keep_alive(id).await?.ttl)) }).await
    }

    /// `confirm` returns a session and its TTL, which counts from before that call.
    async fn start(
        client: Client,
        confirm: impl Future<Output = Result<(SessionId, Option<prost_types::Duration>), Error>>,
    ) -> Result<Self, Error> {
        let clock = Clock::start();
        let sent = clock.now();
        let (id, ttl) = confirm.await?;
        let ttl = ttl.and_then(|ttl| Duration::try_from(ttl).ok()).unwrap_or(TTL_DEFAULT);
        let lease = Lease::confirmed_since(new_rng(), sent, Some(ttl));
        Ok(Self { id, kept: KeptAlive::start(OpenSession { client, id }, lease, clock) })
    }

    /// The session's id, for binding something to it.
    #[must_use]
    pub const fn id(&self) -> SessionId {
        self.id
    }

    /// Whether the session is open now, according to the last confirmation. Once `false`, always
    /// `false`.
    #[must_use]
    pub fn is_alive(&self) -> bool {
        self.kept.claim().is_valid()
    }

    /// The time until which the session counts as open. Each confirmed renewal extends it. If the
    /// session is lost, returns the current time.
    #[must_use]
    pub fn valid_until(&self) -> Instant {
        self.kept.claim().valid_until()
    }

    /// Resolves with the reason when the session can no longer be used: it has ended, no renewal
    /// was confirmed until [`SessionGuard::valid_until`], or the guard was closed or dropped.
    ///
    /// Cancel-safe. The future borrows nothing.
    #[must_use = "futures do nothing unless polled"]
    pub fn lost(&self) -> impl Future<Output = LostReason> + Send + use<> {
        self.kept.claim().lost()
    }

    /// Closes the session, waits for the response, and returns the revision of keys after
    /// everything bound to it was released. Cancel-safe: if dropped, the session is still closed.
    ///
    /// # Errors
    /// NOT_FOUND if the session had been lost before; other errors of [`Sessions::close`], after
    /// which the session expires after its TTL.
    pub async fn close(self) -> Result<Revision, Error> {
        self.kept.end().await.map(|response| Revision::new(response.revision))
    }
}

impl fmt::Debug for SessionGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SessionGuard")
            .field("id", &self.id)
            .field("is_alive", &self.is_alive())
            .finish_non_exhaustive()
    }
}

/// A session, as needed for renewals and closing it.
struct OpenSession {
    client: Client,
    id: SessionId,
}

impl Renewable for OpenSession {
    type Ended = CloseSessionResponse;

    async fn renew(&self, within: Duration) -> Result<Option<Duration>, Error> {
        let request = KeepAliveRequest { session_id: self.id.value(), ..Default::default() };
        self.client.renew(request, within).await
    }

    fn is_gone(error: &Error) -> bool {
        error.code() == Code::NotFound
    }

    async fn end(&self, is_awaited: bool) -> Result<CloseSessionResponse, Error> {
        let client = self.client.for_release(is_awaited);
        let request = CloseSessionRequest { session_id: self.id.value(), ..Default::default() };
        client.sessions().close(request).await
    }
}
