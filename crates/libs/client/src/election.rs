//! Elections: campaign, proclaim, resign and observe. A leadership is the guard of the election's lock.

use std::ops::Deref;

use crate::{
    Client, Error, LockGuard, LockRequest, Resuming,
    call::{
        reconcile::is_compacted,
        resume::{Disposition, Opened, Resume},
    },
    lease::renewal::awaited,
};
use quorate_balance::Picked;
use quorate_proto::{
    election::v1::{
        LeaderRequest, LeaderResponse, ObserveRequest, ObserveResponse, ProclaimRequest,
        ProclaimResponse, ResignRequest, ResignResponse,
        election_service_client::ElectionServiceClient,
    },
    election_lock,
};
use quorate_types::{Duration, Revision, SessionId};

/// The states of an election, from [`Elections::observe`].
pub type ElectionWatch = Resuming<Observing>;

/// The elections of a cluster.
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), quorate_client::Error> {
/// # let cluster = quorate::testing::Cluster::start(1).await;
/// # let client = cluster.client();
/// use quorate_client::Put;
///
/// let leadership = client.elections().campaign("scheduler", "starting").await?;
/// leadership.proclaim("10.0.0.5:8080").await?;
/// client.kv().put(Put::new("plan", "a").require_lock(leadership.proof())).await?;
///
/// let leader = client.elections().leader("scheduler").await?.leader;
/// assert_eq!(leader.expect("it was elected").value, "10.0.0.5:8080");
/// leadership.resign().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Elections {
    client: Client,
}

impl Client {
    /// Leader elections with fencing tokens.
    #[must_use]
    pub fn elections(&self) -> Elections {
        Elections { client: self.clone() }
    }
}

impl Elections {
    /// Creates a campaign; await it to become the leader. The name has 1 to 503 bytes. Observers
    /// see `value`, of at most 1,024 bytes, while this candidate leads.
    pub fn campaign(&self, name: impl Into<String>, value: impl Into<String>) -> Campaign {
        let name = name.into();
        let lock = self.client.locks().lock(election_lock(&name)).value(value);
        Campaign { elections: self.clone(), name, lock }
    }

    /// The current leader, if there is one. Linearizable and cancel-safe.
    ///
    /// # Errors
    /// UNAVAILABLE or DEADLINE_EXCEEDED if no node responded.
    pub async fn leader(&self, name: impl Into<String>) -> Result<LeaderResponse, Error> {
        self.client.call(LeaderRequest { name: name.into(), stale: false }).await
    }

    /// Streams the current state, then each change of the leader or its value. After an
    /// interruption it continues with the current state, and omits those in between.
    pub fn observe(&self, name: impl Into<String>) -> ElectionWatch {
        let request = ObserveRequest { name: name.into() };
        Resuming::new(self.client.clone(), Observing { request, last: None })
    }

    /// Changes the value of the leader with a token; see [`Leadership::proclaim`].
    ///
    /// Not cancel-safe: if dropped, the change may or may not take effect, but never twice.
    ///
    /// # Errors
    /// FAILED_PRECONDITION (WRONG_FENCING_TOKEN) if the token is not the leader's.
    pub async fn proclaim(&self, request: ProclaimRequest) -> Result<ProclaimResponse, Error> {
        self.client.call(request).await
    }

    /// Ends the leadership with a token; see [`Leadership::resign`]. Not cancel-safe, as
    /// [`Elections::proclaim`].
    ///
    /// # Errors
    /// As [`Elections::proclaim`].
    pub async fn resign(&self, request: ResignRequest) -> Result<ResignResponse, Error> {
        self.client.call(request).await
    }
}

/// A candidacy, from [`Elections::campaign`]; await it to become the leader.
#[derive(Clone, Debug)]
#[must_use = "nothing is asked for before it is awaited"]
pub struct Campaign {
    elections: Elections,
    name: String,
    lock: LockRequest,
}

impl Campaign {
    /// How long the leadership outlives a crashed leader; see [`LockRequest::ttl`].
    pub fn ttl(self, ttl: Duration) -> Self {
        Self { lock: self.lock.ttl(ttl), ..self }
    }

    /// How long to wait for the leadership; see [`LockRequest::wait`].
    pub fn wait(self, wait: Duration) -> Self {
        Self { lock: self.lock.wait(wait), ..self }
    }

    /// A label for people; see [`LockRequest::owner`].
    pub fn owner(self, owner: impl Into<String>) -> Self {
        Self { lock: self.lock.owner(owner), ..self }
    }

    /// Binds the leadership to a session; see [`LockRequest::session`].
    pub fn session(self, session: SessionId) -> Self {
        Self { lock: self.lock.session(session), ..self }
    }

    /// How long there is no leader after this one has crashed; see [`LockRequest::lock_delay`].
    pub fn lock_delay(self, lock_delay: Duration) -> Self {
        Self { lock: self.lock.lock_delay(lock_delay), ..self }
    }

    /// Waits for the leadership; the same as awaiting the campaign. If dropped, the campaign is
    /// [withdrawn](crate#dropping-a-future).
    ///
    /// # Errors
    /// As [`LockRequest::acquire`].
    pub async fn win(self) -> Result<Leadership, Error> {
        let Self { elections, name, lock } = self;
        if name.is_empty() {
            return Err(Error::invalid("the election's name is empty"));
        }
        Ok(Leadership { elections, name, guard: lock.await? })
    }
}

awaited!(Campaign, win -> Leadership);

/// A leadership that renews itself, and resigns when it is dropped. It dereferences to the
/// [`LockGuard`] of the election's lock, for `fencing_token`, `proof`, `lost` and `while_held`.
/// With a [`Campaign::lock_delay`], a drop counts as a crash: call [`Leadership::resign`].
#[derive(Debug)]
#[must_use = "the leader resigns when this is dropped"]
pub struct Leadership {
    elections: Elections,
    name: String,
    guard: LockGuard,
}

impl Leadership {
    /// Publishes another value of at most 1,024 bytes; the token stays. Returns the revision of the
    /// change. Not cancel-safe, as [`Elections::proclaim`].
    ///
    /// # Errors
    /// FAILED_PRECONDITION (WRONG_FENCING_TOKEN) if the leadership was lost.
    pub async fn proclaim(&self, value: impl Into<String>) -> Result<Revision, Error> {
        let request = ProclaimRequest {
            name: self.name.clone(),
            fencing_token: self.fencing_token().value(),
            value: value.into(),
            ..Default::default()
        };
        Ok(Revision::new(self.elections.proclaim(request).await?.revision))
    }

    /// Passes the leadership to the next candidate. Cancel-safe: if dropped, it still resigns.
    ///
    /// # Errors
    /// As [`LockGuard::release`].
    pub async fn resign(self) -> Result<Revision, Error> {
        self.guard.release().await
    }
}

impl Deref for Leadership {
    type Target = LockGuard;

    fn deref(&self) -> &LockGuard {
        &self.guard
    }
}

/// A request to observe an election, and the last state that its reader received.
#[derive(Clone, Debug)]
pub struct Observing {
    request: ObserveRequest,
    last: Option<ObserveResponse>,
}

impl Resume for Observing {
    type Response = ObserveResponse;

    async fn open(self, node: Picked) -> Opened<ObserveResponse> {
        ElectionServiceClient::new(node).observe(self.request).await
    }

    fn begins_anew(&self, error: &Error) -> bool {
        is_compacted(error)
    }

    fn advance(&mut self, response: &mut ObserveResponse) -> Disposition {
        match self.last.replace(response.clone()) {
            Some(last) if last.leader == response.leader => Disposition::Skip,
            _ => Disposition::Deliver,
        }
    }
}
