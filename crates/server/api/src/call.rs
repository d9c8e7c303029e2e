//! A call: who makes it, until when, and what it holds of the node's resources.
//!
//! It is an [`AdmittedCall`] before its caller is authenticated, and a [`Call`] afterwards.
//!
//! Callers without a valid credential share a separate budget, so that they cannot use up the limits
//! of the tenants. [`Call::assign_tenant`] moves a call from that budget to its tenant's share.

use std::{
    net::IpAddr,
    sync::{Arc, Mutex},
};

use tokio::time::Instant;

use crate::{
    auth::{denials::Label, guard::CallGuard, principal::Principal},
    limits::{
        budgets::Budgets,
        overload::{Demand, is_rejection},
    },
    operation::{Class, Kind, Operation, Permission},
};
use quorate_metrics::Subject;
use quorate_net::{Caller, Permit, Share, Tenant};
use quorate_proto::command::v1::Refusal;
use quorate_state_machine::{Rights, View};

/// The longest list of clusters that a request may name.
const ORIGINS_BYTES_MAX: usize = 1024;

/// Receives the state right after a write. Empty until this node has applied the write.
pub(crate) type ViewSlot = Arc<Mutex<Option<View>>>;

/// A call that [`Admission`](crate::Admission) has admitted. The request layer does nothing for it
/// until [`Api::authenticate`](crate::Api::authenticate) has made a [`Call`] of it:
///
/// ```
/// # use {quorate_api::*, quorate_proto::kv::v1::PutRequest};
/// # async fn put(api: &Api, admitted: AdmittedCall) -> Result<(), Refusal> {
/// api.change(PutRequest::default(), api.authenticate(admitted).await?).await?;
/// # Ok(()) }
/// ```
///
/// ```compile_fail,E0308
/// # use {quorate_api::*, quorate_proto::kv::v1::PutRequest};
/// # async fn put(api: &Api, admitted: AdmittedCall) -> Result<(), Refusal> {
/// api.change(PutRequest::default(), admitted).await?;
/// # Ok(()) }
/// ```
#[derive(Debug)]
pub struct AdmittedCall(pub(crate) Call);

impl AdmittedCall {
    /// The operation that is called.
    #[must_use]
    pub const fn operation(&self) -> &'static Operation {
        self.0.operation
    }

    /// Authenticates the call without a node, which is possible only if its operation is public.
    #[must_use]
    pub fn authenticate_public(self) -> Option<Call> {
        (self.0.operation.permission == Permission::Public).then_some(self.0)
    }
}

/// An authenticated call. A front end cannot change its caller or its operation.
#[derive(Clone, Debug)]
pub struct Call {
    /// The operation that is called.
    pub(crate) operation: &'static Operation,
    /// The caller's credential.
    pub(crate) principal: Principal,
    /// The deadline of the response; `None` is unlimited.
    pub(crate) deadline: Option<Instant>,
    /// Counts the call as open; a stream holds it until it ends.
    pub(crate) permit: Option<Arc<Permit>>,
    /// Whether the call counts against the budget of unauthenticated callers, and not against a
    /// tenant's share.
    pub(crate) is_unproven: bool,
    /// Whether the call has time to wait for a slot or for memory.
    pub(crate) is_patient: bool,
    /// The client's connection, which has budgets of its own.
    pub(crate) connection: Option<Caller>,
    pub(crate) budgets: Arc<Budgets>,
    /// The caller's rights when it was authenticated.
    pub(crate) rights: Option<Arc<Rights>>,
    /// Whose share of the node's limits the call uses.
    pub(crate) tenant: Tenant,
    /// For a watch, the guard that ends it when its caller loses permission.
    pub(crate) guard: Option<Arc<CallGuard>>,
    /// Set for a write that may return many keys. A large result comes as an outline without its
    /// keys. They are read from this view, because the next entry may compact them.
    pub(crate) outline_view: Option<ViewSlot>,
    /// For a login, the name that the client has sent.
    pub(crate) login: Option<Arc<str>>,
    /// The ids of the clusters that issued the request's versions and positions, separated by
    /// commas. They reveal numbers that a restore has discarded (`read/restored.rs`).
    pub(crate) origins: Option<Arc<str>>,
    /// Whether the requested backup is the base snapshot of a log archive, as marked by
    /// [`quorate_proto::BASE_KEY`]. An erasure aborts such a backup, but waits for any other.
    pub is_base: bool,
    /// Whether SQL is refused unless it only reads and its result ends.
    pub only_queries: bool,
    /// Shortens the wait for materialized views, if the call has no deadline.
    pub view_wait: Option<core::time::Duration>,
}

impl Call {
    /// The deadline of the response; `None` is unlimited.
    #[must_use]
    pub const fn deadline(&self) -> Option<Instant> {
        self.deadline
    }

    /// Changes the deadline of the call's further steps. That of its [`Ticket`](crate::Ticket) stays.
    pub const fn set_deadline(&mut self, deadline: Option<Instant>) {
        self.deadline = deadline;
    }

    /// Sets the clusters from which the request has its versions and positions, as its header names them.
    /// A header that is too long or no text stands for an unknown cluster.
    pub fn set_origins(&mut self, header: &[u8]) {
        let text = str::from_utf8(header).ok().filter(|text| text.len() <= ORIGINS_BYTES_MAX);
        self.origins =
            if header.is_empty() { None } else { Some(text.unwrap_or("unknown").into()) };
    }

    /// Whether others cannot read the call: it uses TLS, or comes from this machine.
    #[must_use]
    pub fn is_confidential(&self) -> bool {
        self.connection.as_ref().is_some_and(Caller::is_confidential)
    }

    /// The name of the caller's user; empty if it has none.
    #[must_use]
    pub fn user(&self) -> &str {
        self.rights.as_ref().map_or("", |rights| rights.user())
    }

    pub(crate) fn label(&self) -> Label {
        let login = self.login.as_ref().map(|name| Subject::new(name.as_bytes()));
        Label { login, ..Label::new(self.operation.name, self.address()) }
    }

    /// The client's address; `None` for a read that another node forwards.
    pub(crate) fn address(&self) -> Option<IpAddr> {
        Some(self.connection.as_ref()?.address()?.to_canonical())
    }

    /// Counts an authenticated call against the share of its tenant.
    pub(crate) fn assign_tenant(&mut self, tenant: Tenant) -> Result<(), Refusal> {
        self.tenant = tenant;
        let connection = self.connection.as_ref();
        if connection.is_some_and(Caller::is_budgeted) {
            // The connection has shown no credential of its own, so no tenant pays for its calls.
            return Ok(());
        }
        if let Some(connection) = connection {
            connection.set_tenant(tenant);
        }
        if self.is_unproven {
            self.permit = Some(self.another_permit()?);
            self.is_unproven = false;
        }
        if self.permit.as_ref().is_some_and(|permit| permit.assign(tenant).is_err()) {
            // This fails too, unless the call may use the reserve.
            self.permit = Some(self.another_permit()?);
        }
        Ok(())
    }

    /// A permit for one more call of this kind.
    pub(crate) fn another_permit(&self) -> Result<Arc<Permit>, Refusal> {
        self.budgets.admit(self.operation, self.connection.as_ref(), self.tenant)
    }

    /// A permit for the call while it waits.
    pub(crate) fn waiting_permit(&self) -> Result<Arc<Permit>, Refusal> {
        self.budgets.admit_streams(1, self.operation.class, self.connection.as_ref(), self.tenant)
    }

    /// Runs a call of a kind that may wait. One that does not wait takes a slot, like any change.
    pub(crate) async fn run_waiting<T, F: Future<Output = Result<T, Refusal>>>(
        mut self,
        waits: bool,
        run: impl FnOnce(Self) -> F,
    ) -> Result<T, Refusal> {
        if waits {
            return run(self.into_waiting()?).await;
        }
        let demand = Demand {
            kind: Kind::Change,
            class: self.operation.class,
            tenant: self.tenant,
            is_reserved: false,
            is_patient: self.is_patient,
            deadline: self.deadline,
        };
        let slot = self.budgets.slot(demand).await?;
        self.permit = None;
        let result = run(self).await;
        if is_rejection(&result) {
            slot.ignore();
        }
        result
    }

    /// Converts a call that waits, also by means of several reads and watches. It counts as open, and
    /// overload refuses none of its steps.
    ///
    /// # Errors
    /// `OVERLOADED` if too many calls are open.
    pub fn into_waiting(mut self) -> Result<Self, Refusal> {
        if !self.permit.as_ref().is_some_and(|permit| self.budgets.open.has_issued(permit)) {
            self.permit = Some(self.waiting_permit()?);
        }
        Ok(Self { is_patient: true, ..self })
    }

    /// The memory budget for data that this call's stream reads ahead of its reader.
    pub(crate) fn queued_bytes(&self) -> Share {
        self.budgets.memory.queued(self.connection.as_ref()).for_tenant(self.tenant)
    }

    /// Refuses a call that turns out to read much data, if it cannot wait and the node is busy.
    pub(crate) fn admit_list(&self) -> Result<(), Refusal> {
        if self.is_patient || self.budgets.overload.has_space_for_list(self.tenant) {
            return Ok(());
        }
        Err(self.budgets.refuse_call(Class::Lists))
    }
}
