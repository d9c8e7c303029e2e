//! An admitted call: who makes it, until when, and what it holds of the node's resources.

use std::sync::Arc;

use tokio::time::Instant;

use crate::{
    admission::{
        overload::{Overload, is_rejection},
        quotas::Quotas,
    },
    auth::{denials::Label, guard::CallGuard, principal::Principal},
    operation::{Kind, Operation},
};
use quorate_net::{Caller, Permit, Share};
use quorate_proto::command::v1::Refusal;
use quorate_resilience::layers::concurrency_limit::Permit as Slot;
use quorate_state_machine::Rights;

/// A call that [`Admission`](crate::Admission) has admitted.
#[derive(Clone, Debug)]
pub struct Call {
    /// What is called.
    pub operation: &'static Operation,
    /// Who calls.
    pub principal: Principal,
    /// The deadline of the response; `None` is unlimited.
    pub deadline: Option<Instant>,
    /// The permit for this kind of call; a stream holds it until it ends.
    pub(crate) permit: Option<Arc<Permit>>,
    /// The client's connection, which has quotas of its own.
    pub(crate) connection: Option<Caller>,
    /// `None` without overload control.
    pub(crate) overload: Option<Arc<Overload>>,
    pub(crate) quotas: Arc<Quotas>,
    /// The caller's rights when it was authenticated.
    pub(crate) rights: Option<Arc<Rights>>,
    /// For a call that stays open, its part of its namespace's share.
    pub(crate) share: Option<Arc<Permit>>,
    /// For a watch, what ends it.
    pub(crate) guard: Option<Arc<CallGuard>>,
}

impl Call {
    /// Whether others cannot read the call: it uses TLS, or comes from this machine.
    #[must_use]
    pub fn is_confidential(&self) -> bool {
        self.connection.as_ref().is_some_and(Caller::is_confidential)
    }

    pub(crate) fn label(&self) -> Label {
        Label {
            call: self.operation.name,
            from: self.connection.as_ref().and_then(Caller::address),
        }
    }

    /// Runs a call of a kind that may wait. One that does not wait must not use a permit for waiting
    /// calls, and counts for overload control like any change.
    pub(crate) async fn run_waiting<T, F: Future<Output = Result<T, Refusal>>>(
        mut self,
        waits: bool,
        run: impl FnOnce(Self) -> F,
    ) -> Result<T, Refusal> {
        let slot = self.classify(waits)?.zip(self.overload.clone());
        let allowed = self.deadline.map(|at| at.saturating_duration_since(Instant::now()));
        let result = run(self).await;
        if let Some((slot, overload)) = slot {
            overload.leave(slot, Kind::Change, is_rejection(&result), allowed);
        }
        result
    }

    /// For a call that waits by means of several reads and watches. It takes the permit for a call
    /// that waits, and its steps are not shed.
    ///
    /// # Errors
    /// `OVERLOADED` if too many calls wait.
    pub fn into_waiting(mut self) -> Result<Self, Refusal> {
        self.classify(true)?;
        Ok(Self { overload: None, ..self })
    }

    /// For a call of a kind that may wait, once its request has been read: takes the permit for a
    /// call that waits, or for one that returns immediately. The latter gets a slot in the adaptive
    /// limit if there is one.
    fn classify(&mut self, waits: bool) -> Result<Option<Slot>, Refusal> {
        if waits {
            self.permit = Some(self.quotas.wait(self.connection.as_ref())?);
            return Ok(None);
        }
        let class = self.operation.class;
        if let Some(overload) = &self.overload {
            let slot = overload.acquire_slot(class).map_err(|why| why.refusal(class))?;
            self.permit = None;
            return Ok(Some(slot));
        }
        self.permit = Some(self.quotas.admit(Kind::Change, class, None)?);
        Ok(None)
    }

    /// The memory quota for data that this call's stream reads ahead of its reader.
    pub(crate) fn queued_bytes(&self) -> Share {
        self.quotas.queued_bytes(self.connection.as_ref())
    }

    /// For a call that turns out to read much: sheds it like other lists, or admits it.
    pub(crate) fn admit_list(&self) -> Result<(), Refusal> {
        self.overload.as_deref().map_or(Ok(()), Overload::admit_list)
    }
}
