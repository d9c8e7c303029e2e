//! Keeps this node registered as an instance of the service `quorate`.
//!
//! The instance's id is derived from the node's id, so a node that comes back, even at another
//! address or while its old registration still exists, replaces its old data. A node that is about
//! to stop first reports that it is draining, and removes its registration last. This is not a
//! cleanup of a task, because a node that is dropped should end like a crash, which the others
//! must detect themselves.
//!
//! The node behaves like any service: it registers with a TTL and renews. It registers again if
//! the registration is lost. During an outage it lets the registration expire, so that the other
//! nodes stop naming it to clients. Failures never affect serving; they are retried.
//! The URL of etcd's API is also stored with the member, because etcd lists members that are down.

use tokio::{
    sync::watch,
    time::{Instant, timeout},
};

use quorate_proto::{
    NODE_SERVICE,
    command::v1::{Reason, Refusal, RegisterMember, command::Op, outcome},
    discovery::v1::{DeregisterRequest, InstanceState, RegisterRequest, SetInstanceStateRequest},
    refusal,
};
use quorate_replica::{Handle, Needs};
use quorate_types::{Duration, SessionId};

const SERVICE: &str = NODE_SERVICE;

/// Whether this build has no optimisation, like that of `cargo run`.
pub const IS_UNOPTIMIZED: bool = matches!(env!("OPT_LEVEL").as_bytes(), b"0");

/// The key that a node of such a build adds to the metadata of its own instance.
pub const UNOPTIMIZED_KEY: &str = "unoptimized";

/// The key of the metadata with the URL of etcd's API.
pub(crate) const ETCD_URL_KEY: &str = "etcd_url";

/// How long a crashed node stays registered.
const TTL: Duration = Duration::from_secs(15);

/// The renewal interval.
const RENEW_INTERVAL: Duration = Duration::from_secs(5);

/// The delay after a failure.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The time limit of an attempt.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(4);

/// This node's registration.
#[derive(Clone, Debug)]
pub(crate) struct Registration {
    handle: Handle,
    instance: watch::Sender<RegisterRequest>,
}

impl Registration {
    /// Registers the node with the data in `instance`: address, zone, weight and metadata.
    pub(crate) fn new(handle: Handle, mut instance: RegisterRequest) -> Self {
        if IS_UNOPTIMIZED {
            instance.metadata.insert(UNOPTIMIZED_KEY.to_owned(), "true".to_owned());
        }
        let instance = RegisterRequest {
            service: SERVICE.to_owned(),
            instance_id: format!("node-{}", handle.directory().node_id),
            ttl: Some(prost_types::Duration { seconds: TTL.as_secs().cast_signed(), nanos: 0 }),
            ..instance
        };
        Self { handle, instance: watch::Sender::new(instance) }
    }

    /// Registers the node again with this zone and weight.
    pub(crate) fn set_zone_and_weight(&self, zone: &str, weight: u32) {
        self.instance.send_modify(|own| {
            zone.clone_into(&mut own.zone);
            own.weight = weight;
        });
    }

    /// Registers and renews as long as it is polled.
    pub(crate) async fn keep_registered(self) -> ! {
        let mut session = None;
        let mut instance = self.instance.subscribe();
        loop {
            let outage = self.handle.outages().current(Needs::CurrentState);
            let kept = match (outage, session) {
                (Some(refused), _) => Err(refused),
                (None, Some(session)) => self.renew(session).await.map(|()| session),
                (None, None) => self.register().await,
            };
            let pause = match kept {
                Ok(kept) => {
                    session = Some(kept);
                    RENEW_INTERVAL
                }
                Err(refused) if refused.reason() == Reason::SessionNotFound => {
                    session = None;
                    Duration::ZERO
                }
                Err(refused) => {
                    tracing::debug!(error = refused.message, "registration not possible yet");
                    RETRY_INTERVAL
                }
            };
            // A new zone or weight needs a new registration.
            if timeout(pause, instance.changed()).await.is_ok() {
                session = None;
            }
        }
    }

    /// Keeps the URL of etcd's API in the list of members current, as long as it is polled.
    pub(crate) async fn keep_etcd_url(self) -> ! {
        let mut members = self.handle.directory().watch();
        loop {
            if let Some(member) = self.outdated_member() {
                self.change(Op::RegisterMember(member), ATTEMPT_TIMEOUT).await;
            }
            // The timeout repeats a change that has failed.
            let _changed = timeout(RETRY_INTERVAL, members.changed()).await;
        }
    }

    /// This member's registration with its current URL, if the stored one has another.
    fn outdated_member(&self) -> Option<RegisterMember> {
        let directory = self.handle.directory();
        let etcd_url = self.metadata(ETCD_URL_KEY);
        let is_outdated = directory.roster().get(directory.node_id)?.etcd_url != etcd_url;
        // The replica registers the disk, because it stops the node if that is refused.
        let is_due = is_outdated && directory.is_registered();
        is_due.then(|| RegisterMember {
            node_id: directory.node_id.value(),
            incarnation: directory.incarnation.to_string(),
            peer_address: directory.peer_address.clone(),
            client_address: directory.client_address.clone(),
            etcd_url,
        })
    }

    async fn register(&self) -> Result<SessionId, Refusal> {
        let request = self.instance.borrow().clone();
        let deadline = Instant::now() + ATTEMPT_TIMEOUT;
        let outcome = self.handle.propose(Op::Register(request), Some(deadline)).await?;
        match outcome.result {
            Some(outcome::Result::Register(done)) => {
                tracing::info!(service = SERVICE, instance = self.instance_id(), "registered");
                Ok(SessionId::new(done.session_id))
            }
            Some(outcome::Result::Refusal(refused)) => Err(refused),
            _ => Err(refusal(Reason::OutcomeUnknown, "unexpected result of a registration")),
        }
    }

    async fn renew(&self, session: SessionId) -> Result<(), Refusal> {
        self.handle.renew(session, Some(Instant::now() + ATTEMPT_TIMEOUT)).await?;
        Ok(())
    }

    /// Reports that this node accepts no new calls, so that clients use other nodes. Stops trying
    /// after `limit`.
    pub(crate) async fn drain(&self, limit: Duration) {
        let request = SetInstanceStateRequest {
            service: SERVICE.to_owned(),
            instance_id: self.instance_id(),
            state: InstanceState::Draining.into(),
            ..SetInstanceStateRequest::default()
        };
        if !self.change(Op::SetInstanceState(request), limit).await {
            tracing::debug!("could not report this node as draining");
        }
    }

    /// Removes the registration, so that clients no longer find this node. Stops trying after
    /// `limit`.
    pub(crate) async fn remove(&self, limit: Duration) {
        let request = DeregisterRequest {
            service: SERVICE.to_owned(),
            instance_id: self.instance_id(),
            ..DeregisterRequest::default()
        };
        if !self.change(Op::Deregister(request), limit).await {
            tracing::debug!(
                "could not deregister this node, the registration expires after its TTL"
            );
        }
    }

    /// Proposes a command once, and returns whether it was applied in time and not refused.
    async fn change(&self, op: Op, limit: Duration) -> bool {
        let done = self.handle.propose(op, Some(Instant::now() + limit));
        let Ok(Ok(outcome)) = timeout(limit, done).await else { return false };
        if let Some(outcome::Result::Refusal(refused)) = outcome.result {
            tracing::debug!(error = refused.message, "change of the registration refused");
            return false;
        }
        true
    }

    /// A value of the node's metadata; empty if it has none.
    pub(crate) fn metadata(&self, key: &str) -> String {
        self.instance.borrow().metadata.get(key).cloned().unwrap_or_default()
    }

    pub(crate) fn instance_id(&self) -> String {
        self.instance.borrow().instance_id.clone()
    }
}
