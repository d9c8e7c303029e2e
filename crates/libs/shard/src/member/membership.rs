//! A member's session and instance: joining, joining again after a loss, and leaving.

use std::sync::Arc;

use quorate_client::{Reason, SessionGuard};
use quorate_proto::{
    discovery::v1::{InstanceState, RegisterRequest, SetInstanceStateRequest},
    shard::v1::JoinRequest,
};
use quorate_types::{Duration, SessionId};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

use super::{
    error::Error,
    shared::{Shared, State},
};

/// The pause after a failed call, and how long the assignment may omit the member before it joins
/// again.
const PAUSE: Duration = Duration::from_millis(500);

/// What the application wants. A later one overrides an earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Order {
    Stay,
    Leave,
    Suspend,
}

pub(super) struct Membership {
    pub(super) shared: Arc<Shared>,
    pub(super) instance: RegisterRequest,
    pub(super) ttl: Duration,
}

impl Membership {
    /// Opens a session, registers the instance and joins.
    pub(super) async fn open(&mut self) -> Result<(), quorate_client::Error> {
        let sessions = self.shared.client.sessions();
        let session = sessions.start().ttl(self.ttl).owner("a member of a shard set").await?;
        self.instance.session_id = session.id().value();
        self.join().await?;
        let until = self.shared.clock.of(session.valid_until());
        self.shared.change(|state| {
            state.machine.opened(&self.instance.instance_id, session.id(), until);
            state.machine.observe(&state.assignment);
            state.session = Some(session);
        });
        Ok(())
    }

    /// After the first time, this repeats the registration, and so replaces no other process.
    async fn join(&mut self) -> Result<(), quorate_client::Error> {
        let client = &self.shared.client;
        let registered = client.discovery().register_instance(self.instance.clone()).await?;
        self.instance.instance_id = registered.instance_id;
        self.instance.registration_id = registered.registration_id;
        let request = JoinRequest {
            name: self.shared.set.to_string(),
            instance_id: self.instance.instance_id.clone(),
            session_id: self.instance.session_id,
            request_id: String::new(),
            reports_loads: true,
        };
        client.shards().join(request).await.map(drop)
    }

    /// Stays a member until the order to end or a permanent refusal, and then flushes all shards and
    /// closes the session. Dropping the sender of `orders` means [`Order::Suspend`].
    pub(super) async fn run(mut self, mut orders: watch::Receiver<Order>) -> Result<(), Error> {
        let refusal = tokio::select! {
            refusal = self.stay() => Some(refusal),
            () = ordered(&mut orders, Order::Leave) => None,
        };
        // Only the shards that are discarded from now on count as not flushed.
        let discarded = self.shared.lock().machine.discarded();
        if refusal.is_none() {
            tokio::select! {
                biased;
                () = ordered(&mut orders, Order::Suspend) => {}
                () = self.lost() => {}
                () = self.drain() => {}
            }
        }
        let limit = self.shared.change(|state| {
            state.machine.stop();
            state.hand_over_timeout()
        });
        self.idle(limit).await;
        let (session, dropped) = self.shared.change(|state| {
            let dropped = state.machine.discarded() - discarded + state.machine.loaded().count();
            (state.session.take(), dropped)
        });
        if let Some(session) = session
            && let Err(error) = session.close().await
        {
            tracing::warn!(set = &*self.shared.set, %error, "closing a member's session failed");
        }
        match refusal {
            Some(refusal) => Err(refusal.into()),
            None if dropped > 0 => Err(Error::NotFlushed(dropped)),
            None => Ok(()),
        }
    }

    /// Joins again whenever the session or the instance is lost, until that is refused permanently.
    async fn stay(&mut self) -> quorate_client::Error {
        loop {
            let is_lost = tokio::select! {
                biased;
                () = self.lost() => true,
                () = self.absent() => false,
            };
            let joined = if is_lost { self.reopen().await } else { self.join().await };
            let Err(error) = joined else { continue };
            let is_permanent = error.is_denied()
                || matches!(
                    error.reason(),
                    Some(Reason::InstanceReplaced | Reason::ShardSetNotFound)
                );
            if is_permanent {
                tracing::error!(set = &*self.shared.set, %error, "member ends");
                return error;
            }
            if error.reason() == Some(Reason::SessionNotFound) {
                self.shared.change(|state| state.machine.lose());
            }
            tracing::warn!(set = &*self.shared.set, %error, "joining again failed");
            sleep(PAUSE).await;
        }
    }

    async fn reopen(&mut self) -> Result<(), quorate_client::Error> {
        if self.shared.change(|state| state.session.is_some()) {
            tracing::warn!(set = &*self.shared.set, "member lost its session");
            // Closing the session ends its locks without their delay, so running calls end first.
            self.idle(self.ttl).await;
            self.shared.change(|state| state.session = None);
        }
        self.open().await
    }

    /// Resolves when the member has no session.
    async fn lost(&self) {
        let lost = self.shared.lock().session.as_ref().map(SessionGuard::lost);
        let Some(lost) = lost else { return };
        tokio::select! {
            _ = lost => {}
            () = self.shared.until(|state| state.machine.session().is_none().then_some(())) => {}
        }
    }

    /// Resolves when the assignment has not shown the member as present for a while.
    async fn absent(&self) {
        let id = &self.instance.instance_id;
        let session = SessionId::new(self.instance.session_id);
        let until_presence_is = |present: bool| {
            self.shared.until(move |state: &mut State| {
                (state.assignment.is_present(id, session) == present).then_some(())
            })
        };
        loop {
            until_presence_is(false).await;
            if timeout(PAUSE, until_presence_is(true)).await.is_err() {
                return;
            }
        }
    }

    /// Waits until the application holds nothing, or for `limit`.
    async fn idle(&self, limit: Duration) {
        let idle = self.shared.until(|state| state.machine.is_idle().then_some(()));
        // The callers continue in both cases.
        let _ = timeout(limit, idle).await;
    }

    /// Sets the instance to draining, and waits until other members have its shards.
    async fn drain(&self) {
        let request = SetInstanceStateRequest {
            service: self.instance.service.clone(),
            instance_id: self.instance.instance_id.clone(),
            registration_id: self.instance.registration_id,
            state: InstanceState::Draining.into(),
            ..Default::default()
        };
        let discovery = self.shared.client.discovery();
        while let Err(error) = discovery.set_instance_state(request.clone()).await {
            tracing::warn!(set = &*self.shared.set, %error, "draining a member failed");
            if !error.is_outage() {
                return;
            }
            sleep(PAUSE).await;
        }
        let session = SessionId::new(self.instance.session_id);
        tokio::select! {
            () = self.shared.until(|state| state.assignment.has_drained(session).then_some(())) => {}
            // The shards of an absent member wait for it instead of moving.
            () = self.absent() => {}
        }
    }
}

/// Resolves once the order is at least `least`.
async fn ordered(orders: &mut watch::Receiver<Order>, least: Order) {
    // An error means that all handles were dropped.
    let _ = orders.wait_for(|order| *order >= least).await;
}
