//! The state of an endpoint in the balancer's task.

use std::sync::Arc;

use tokio_util::sync::{CancellationToken, DropGuard};

use crate::{
    BoxError, Connection, Connectivity, Endpoint, Load, policy::Backend, snapshot::MemberStatus,
    subchannel::Subchannel,
};
use quorate_types::Instant;

/// The known health of an endpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Health {
    /// The health check has not returned yet.
    Unknown,
    /// It is serving, or there is no health check.
    Serving,
    /// It reports that it is not serving.
    NotServing,
}

pub(crate) struct Member {
    /// Never reused: an endpoint that comes back at another address is a new member.
    pub(crate) number: u64,
    pub(crate) endpoint: Endpoint,
    pub(crate) load: Arc<Load>,
    pub(crate) subchannel: Subchannel,
    /// The number of the current attempt to connect; events of earlier attempts are ignored.
    pub(crate) attempt: u64,
    pub(crate) connection: Option<Arc<dyn Connection>>,
    pub(crate) health: Health,
    pub(crate) ready_since: Instant,
    /// Why the last attempt to connect failed, or the connection broke.
    pub(crate) error: Option<Arc<str>>,
    pub(crate) cause: Option<Arc<BoxError>>,
    /// Whether it has failed since it was last connected, so that callers do not wait for it.
    pub(crate) has_failed: bool,
    pub(crate) ejections: u64,
    /// Cancels its tasks: connecting and the health watch.
    tasks: Option<DropGuard>,
    backend: Option<Arc<Backend>>,
}

impl Member {
    pub(crate) const fn new(
        number: u64,
        endpoint: Endpoint,
        load: Arc<Load>,
        subchannel: Subchannel,
    ) -> Self {
        Self {
            number,
            endpoint,
            load,
            subchannel,
            attempt: 0,
            connection: None,
            health: Health::Unknown,
            ready_since: Instant::ZERO,
            error: None,
            cause: None,
            has_failed: false,
            ejections: 0,
            tasks: None,
            backend: None,
        }
    }

    /// A token for the tasks of a new attempt; cancels those of the previous one.
    pub(crate) fn begin(&mut self) -> (u64, CancellationToken) {
        self.attempt += 1;
        let token = CancellationToken::new();
        self.tasks = Some(token.clone().drop_guard());
        (self.attempt, token)
    }

    /// Updates the weight, zone or state of the same endpoint.
    pub(crate) fn update(&mut self, endpoint: Endpoint) {
        self.endpoint = endpoint;
        self.backend = None;
    }

    pub(crate) fn connected(
        &mut self,
        connection: Arc<dyn Connection>,
        health: Health,
        now: Instant,
    ) {
        self.subchannel.connected(now);
        self.connection = Some(connection);
        self.health = health;
        self.has_failed = false;
        self.ready_since = now;
        // The statistics belong to a process that may be gone.
        self.load.forget(now);
        self.error = None;
        self.cause = None;
        self.backend = None;
    }

    /// Records that the connection was closed or could not be opened.
    pub(crate) fn disconnected(&mut self, error: Arc<str>, cause: Option<Arc<BoxError>>) {
        self.error = Some(error);
        self.cause = cause;
        // A closed connection is opened again, and callers may wait for that.
        self.has_failed = self.subchannel.state() == Connectivity::TransientFailure;
        self.connection = None;
        // The next connection may reach another process.
        self.health = Health::Unknown;
        self.tasks = None;
        self.backend = None;
    }

    /// Whether it is connected and its health is known.
    pub(crate) fn is_ready(&self) -> bool {
        self.connection.is_some() && self.health != Health::Unknown
    }

    /// gRPC's state; an endpoint whose health is not known yet counts as connecting.
    pub(crate) fn state(&self) -> Connectivity {
        match self.subchannel.state() {
            Connectivity::Ready if self.health == Health::Unknown => Connectivity::Connecting,
            state => state,
        }
    }

    /// The endpoint as policies see it; the same object as long as nothing changes.
    pub(crate) fn backend(&mut self) -> Arc<Backend> {
        let make = || {
            let backend =
                Backend::new(self.endpoint.clone(), Arc::clone(&self.load), self.ready_since);
            Arc::new(backend)
        };
        Arc::clone(self.backend.get_or_insert_with(make))
    }

    pub(crate) fn status(&self, ejected: bool) -> MemberStatus {
        MemberStatus {
            endpoint: self.endpoint.clone(),
            load: Arc::clone(&self.load),
            state: self.state(),
            healthy: self.health != Health::NotServing,
            ejected,
            ejections: self.ejections,
            error: self.error.clone(),
        }
    }
}
