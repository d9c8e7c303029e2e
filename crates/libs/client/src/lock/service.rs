//! Locks: acquire, renew, release and watch.

use bytes::Bytes;

use crate::{
    Client, Error, Resuming,
    call::{
        Limit, Wait,
        reconcile::{Entry, Reconciling, is_compacted},
        resume::{Disposition, Opened, Resume},
        withdraw::Withdraw,
    },
    client::bounded,
};
use quorate_balance::Picked;
use quorate_proto::lock::v1::{
    AcquireRequest, AcquireResponse, BreakRequest, BreakResponse, DescribeRequest,
    DescribeResponse, Holder, ListRequest, ListResponse, Lock, LockEvent, ReleaseRequest,
    ReleaseResponse, RenewRequest, RenewResponse, WatchRequest, WatchResponse, lock_event::Kind,
    lock_service_client::LockServiceClient,
};
use quorate_types::Duration;

/// A watch that delivers missed changes after an interruption.
pub type LockWatch = Resuming<Reconciling<WatchRequest>>;

/// The locks of a cluster.
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), quorate_client::Error> {
/// # let cluster = quorate::testing::Cluster::start(1).await;
/// # let client = cluster.client();
/// use std::time::Duration;
///
/// use quorate_client::Put;
///
/// let guard = client.locks().lock("jobs").ttl(Duration::from_secs(10)).await?;
/// // The cluster rejects the write if the lock has another holder by then.
/// let write = Put::new("job", "done").require_lock(guard.proof());
/// guard.while_held(client.kv().put(write)).await.expect("the lock is held")?;
/// assert!(client.locks().lock("jobs").try_acquire().await?.is_none());
/// guard.release().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Locks {
    pub(super) client: Client,
}

impl Client {
    /// Locks with fencing tokens.
    #[must_use]
    pub fn locks(&self) -> Locks {
        Locks { client: self.clone() }
    }
}

impl Locks {
    /// Acquires a lock, waiting for it for `wait`, or as long as the future lives if `wait` is
    /// absent; the client's timeout is added. If the lock was granted and lost before a response
    /// arrived, the request is repeated, unless it has its own id. A request without its own id
    /// keeps its place in the queue when a proxy cuts its call.
    ///
    /// If dropped, the request is [withdrawn](crate#dropping-a-future).
    ///
    /// # Errors
    /// FAILED_PRECONDITION (LOCK_HELD) if `wait` elapsed, or (GRANT_ENDED) if the request's own id
    /// was used before and that grant has ended; DEADLINE_EXCEEDED with an unknown outcome;
    /// UNAVAILABLE if no node accepted the request.
    pub async fn acquire(&self, mut request: AcquireRequest) -> Result<AcquireResponse, Error> {
        let may_wait = request.wait != Some(prost_types::Duration::default());
        request.keep_place |= may_wait && request.request_id.is_empty();
        let Client { timeout, reconnect_timeout, .. } = self.client;
        let limit = match &request.wait {
            None => Limit::Outage { first: timeout, established: reconnect_timeout.max(timeout) },
            Some(wait) => {
                let wait = Duration::try_from(*wait)
                    .map_err(|_| Error::invalid("wait must not be negative"))?;
                Limit::Waiting(bounded(timeout.saturating_add(wait)))
            }
        };
        self.client.change_or_withdraw(limit, request).await
    }

    /// Waits until the dropped requests of this client for a lock are [withdrawn](crate#dropping-a-future), or
    /// that has failed. Call it before a program exits: otherwise such a request keeps its place for up to 10 s,
    /// and a grant for as long again. Cancel-safe.
    pub async fn withdrawn(&self, name: &str) {
        self.client.withdrawals.ended(&subject(name)).await;
    }

    /// Extends a held lock by its TTL. Count the response's `ttl` from before the call.
    ///
    /// Not cancel-safe: if dropped, the renewal may or may not take effect; renewing again is
    /// harmless.
    ///
    /// # Errors
    /// FAILED_PRECONDITION if the lock is not held with this token.
    pub async fn renew(&self, request: RenewRequest) -> Result<RenewResponse, Error> {
        self.client.call(request).await
    }

    /// Releases a held lock.
    ///
    /// Not cancel-safe: if dropped, the change may or may not take effect, but never twice.
    ///
    /// # Errors
    /// FAILED_PRECONDITION if the lock is not held with this token.
    pub async fn release(&self, request: ReleaseRequest) -> Result<ReleaseResponse, Error> {
        self.client.call(request).await
    }

    /// Takes a lock from one holder or from all; every node logs it. The holders notice at their
    /// next renewal, but their tokens are void at once.
    ///
    /// Not cancel-safe: if dropped, the change may or may not take effect, but never twice.
    ///
    /// # Errors
    /// FAILED_PRECONDITION if the lock has no holder, or is not held with the given token.
    pub async fn break_lock(&self, request: BreakRequest) -> Result<BreakResponse, Error> {
        self.client.call(request).await
    }

    /// Describes one lock.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// UNAVAILABLE or DEADLINE_EXCEEDED if no node responded.
    pub async fn describe(&self, request: DescribeRequest) -> Result<DescribeResponse, Error> {
        self.client.call(request).await
    }

    /// Lists one page of the held locks.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// As [`Locks::describe`].
    pub async fn list(&self, request: ListRequest) -> Result<ListResponse, Error> {
        self.client.call(request).await
    }

    /// Streams changes of holders: first the current holders, then each change. After an
    /// interruption, or if the reader is so slow that its history was compacted, changes that
    /// cancelled each other out are omitted.
    pub fn watch(&self, request: WatchRequest) -> LockWatch {
        Resuming::new(self.client.clone(), Reconciling::new(request))
    }
}

impl Withdraw for AcquireRequest {
    const WAIT: Wait<Self> = |request| request.wait.as_mut();

    fn subject(&self) -> Option<String> {
        Some(subject(&self.name))
    }

    /// A place that a refused call has kept would stay as long as its session.
    fn may_hold_after(&self, error: &Error) -> bool {
        error.outcome_unknown() || (self.keep_place && self.session_id != 0)
    }

    async fn withdraw(self, client: &Client) -> Result<(), Error> {
        let Self { name, request_id: acquire_request_id, session_id, .. } = self;
        let request = ReleaseRequest { name, acquire_request_id, ..Default::default() };
        client.release(request, session_id != 0).await.map(drop)
    }
}

fn subject(name: &str) -> String {
    format!("lock {name}")
}

fn stub(node: Picked) -> LockServiceClient<Picked> {
    LockServiceClient::new(node)
}

impl Resume for Reconciling<WatchRequest> {
    type Response = WatchResponse;

    async fn open(self, node: Picked) -> Opened<WatchResponse> {
        stub(node).watch(self.request).await
    }

    fn reopened(&mut self) {
        self.begin();
    }

    fn begins_anew(&self, error: &Error) -> bool {
        is_compacted(error)
    }

    fn advance(&mut self, response: &mut WatchResponse) -> Disposition {
        self.reconcile(&mut response.events, response.caught_up, response.revision)
    }
}

/// The token that an event is about, unless the grant is exclusive.
fn shared_token(event: &LockEvent) -> Option<u64> {
    let holder = event.lock.as_ref()?.holder.as_ref()?;
    (holder.shared || holder.permits > 0 || event.kind() == Kind::Left)
        .then_some(holder.fencing_token)
}

impl Entry for LockEvent {
    fn name(&self) -> Bytes {
        let name = self.lock.as_ref().map_or("", |lock| &lock.name);
        format!("{name}\0{}", shared_token(self).unwrap_or(0)).into()
    }

    fn identity(&self) -> u64 {
        self.revision
    }

    fn predecessors(&self) -> Option<Bytes> {
        self.lock.as_ref().map(|lock| format!("{}\0", lock.name).into())
    }

    fn is_gone(&self) -> bool {
        matches!(self.kind(), Kind::Freed | Kind::Left)
    }

    fn gone(self, revision: u64) -> Self {
        let token = shared_token(&self);
        let holder = token.map(|fencing_token| Holder { fencing_token, ..Holder::default() });
        let name = self.lock.map(|lock| lock.name).unwrap_or_default();
        let lock = Some(Lock { name, holder, ..Default::default() });
        let kind = if token.is_some() { Kind::Left } else { Kind::Freed };
        Self { kind: kind.into(), lock, revision }
    }
}
