//! What an application calls on its member: entering a shard, and leaving the set.

use std::{ops::Deref, sync::Arc};

use quorate_balance::HashKey;
use quorate_types::{Duration, FencingToken};
use tokio::{sync::watch, time::timeout};
use tonic::Status;

use super::{
    error::Error,
    handler::Grant,
    membership::Order,
    shared::{Shared, State},
};
use crate::protocol::{Admission, Assignment, NOT_OWNER};

/// How long a call waits for a shard that is about to be served here.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// An instance that serves shards, from [`Member::builder`]. Cheap to clone.
///
/// A background task renews its session, follows the assignment and calls its
/// [`Handler`](crate::Handler). If the session is lost, it discards all shards and joins again.
/// Dropping the last clone is [`Member::suspend`] without waiting.
#[derive(Clone, Debug)]
#[must_use = "the member releases its shards when it is dropped"]
pub struct Member {
    pub(super) shared: Arc<Shared>,
    pub(super) instance_id: Arc<str>,
    pub(super) orders: watch::Sender<Order>,
    pub(super) result: watch::Receiver<Option<Result<(), Error>>>,
}

impl Member {
    /// The id of its instance.
    #[must_use]
    pub fn instance_id(&self) -> &str {
        &self.instance_id
    }

    /// Begins a call for a key. The key's shard is not released before the guard is dropped, so keep
    /// it for the whole call, and no longer than the set's `hand_over_timeout`.
    ///
    /// Waits for up to 1 s if the shard is being loaded or is about to move here. Cancel-safe.
    ///
    /// # Errors
    /// If the member does not serve the shard. Return that from a gRPC handler with `?` before the
    /// call has any effect: a [`Router`](crate::Router) then repeats the call at the owner.
    pub async fn enter(&self, key: impl AsRef<[u8]>) -> Result<ShardGuard, NotOwner> {
        let HashKey(hash) = HashKey::of(key);
        if let Some(decided) = self.admit(hash, true) {
            return decided;
        }
        let decided = self.shared.until(|state| self.decide(state, hash, true));
        match timeout(WAIT_MAX, decided).await {
            Ok(decided) => decided,
            Err(_) => self.admit(hash, false).expect("it may not wait"),
        }
    }

    fn admit(&self, hash: u64, may_wait: bool) -> Option<Result<ShardGuard, NotOwner>> {
        self.decide(&mut self.shared.lock(), hash, may_wait)
    }

    /// `None` if the call should wait.
    fn decide(
        &self,
        state: &mut State,
        hash: u64,
        may_wait: bool,
    ) -> Option<Result<ShardGuard, NotOwner>> {
        let Some(row) = state.assignment.locate(hash) else {
            return Some(Err(NotOwner { shard: 0, token: FencingToken::ZERO }));
        };
        let shard = row.number;
        match state.machine.enter(state.now, shard) {
            Admission::Serve(token) => {
                let grant = Grant { set: Arc::clone(&self.shared.set), shard, token };
                Some(Ok(ShardGuard { shared: Arc::clone(&self.shared), grant }))
            }
            Admission::Wait if may_wait => None,
            Admission::Wait | Admission::Refuse => {
                let token = FencingToken::new(row.fencing_token);
                Some(Err(NotOwner { shard, token }))
            }
        }
    }

    /// The shards that its handler has acquired and not yet released, in order.
    #[must_use]
    pub fn shards(&self) -> Vec<u32> {
        self.shared.lock().machine.loaded().map(|(shard, _)| shard).collect()
    }

    /// A copy of the newest assignment that it knows.
    #[must_use]
    pub fn assignment(&self) -> Assignment {
        self.shared.lock().assignment.clone()
    }

    /// Why it does not work now, for a health check: it has ended with an error, a shard's last callback
    /// has failed, or it cannot follow the assignment.
    #[must_use]
    pub fn error(&self) -> Option<Error> {
        let is_gone = self.result.has_changed().is_err();
        if let Some(ended) =
            self.result.borrow().clone().or(is_gone.then_some(Err(Error::ShutDown)))
        {
            return ended.err();
        }
        let state = self.shared.lock();
        state.failures.values().next().or(state.watch_error.as_ref()).cloned()
    }

    /// Hands its shards to other members and ends. It sets its instance to draining, and serves each
    /// shard until that moves. If no other member can take them, it flushes them. Keep the gRPC
    /// server running until this returns, and then shut that down gracefully.
    ///
    /// Cancel-safe: if dropped, it still leaves. [`Member::suspend`] ends the wait.
    ///
    /// # Errors
    /// As [`Member::ended`].
    pub async fn leave(&self) -> Result<(), Error> {
        self.end(Order::Leave).await
    }

    /// Flushes its shards and ends, without moving them. They are not served until a member with the
    /// same instance id joins, or the set's `restart_grace` ends.
    ///
    /// Cancel-safe: if dropped, it still ends.
    ///
    /// # Errors
    /// As [`Member::ended`].
    pub async fn suspend(&self) -> Result<(), Error> {
        self.end(Order::Suspend).await
    }

    async fn end(&self, order: Order) -> Result<(), Error> {
        self.orders.send_modify(|current| *current = order.max(*current));
        self.ended().await
    }

    /// Waits until the member has ended. Cancel-safe.
    ///
    /// # Errors
    /// [`Error::NotFlushed`] if it lost shards while it was leaving. [`Error::Cluster`] if it ended
    /// by itself: another process has taken its id, its set was deleted, or its permission revoked.
    pub async fn ended(&self) -> Result<(), Error> {
        let mut result = self.result.clone();
        let ended = result.wait_for(Option::is_some).await.ok().and_then(|ended| (*ended).clone());
        ended.unwrap_or(Err(Error::ShutDown))
    }
}

/// A call in a shard, from [`Member::enter`]. It dereferences to the shard's [`Grant`].
///
/// The grant can still end during the call, for example if the process is paused. So pass
/// [`Grant::proof`] or [`Grant::fencing_token`] with each write.
#[derive(Debug)]
#[must_use = "the shard can move as soon as the guard is dropped"]
pub struct ShardGuard {
    shared: Arc<Shared>,
    grant: Grant,
}

impl Deref for ShardGuard {
    type Target = Grant;

    fn deref(&self) -> &Grant {
        &self.grant
    }
}

impl Drop for ShardGuard {
    fn drop(&mut self) {
        let was_awaited = self.shared.lock().machine.exit(self.grant.shard);
        if was_awaited {
            self.shared.changed.send_replace(());
        }
    }
}

/// The member does not serve the shard of a key. It converts to the status UNAVAILABLE with the
/// metadata [`NOT_OWNER`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this member does not serve shard {shard}; call its owner")]
pub struct NotOwner {
    /// The key's shard; 0 if the set was deleted.
    pub shard: u32,
    /// The newest token of the shard that the member knows.
    pub token: FencingToken,
}

impl From<NotOwner> for Status {
    fn from(refusal: NotOwner) -> Self {
        let mut status = Self::unavailable(refusal.to_string());
        status.metadata_mut().insert(NOT_OWNER, refusal.token.value().into());
        status
    }
}
