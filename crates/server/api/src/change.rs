//! Changes: every command that a caller asks for passes [`Api::execute`].
//!
//! A command is internal. It contains a public request, and may have further fields: what this node
//! has determined about the request, or options that only another protocol offers (decision 2).

use std::sync::Arc;

use crate::{
    auth::guard::required_accesses,
    call::Call,
    node::{Api, invalid},
    operation::Kind,
};
use quorate_proto::{
    Unary,
    command::v1::{Reason, Refusal, command::Op, outcome},
    kv::v1::TxnRequest,
    refusal,
};
use quorate_replica::to_refusal;
use quorate_runtime::boxed;
use quorate_state_machine::{
    Limits, Precheck, Rights, Scans, View, may_wait, only_reads, policy, validate,
};
use quorate_types::{InvalidAddress, check_address, check_advertised};

/// The work of a write is estimated on a thread for reads from this many keys on.
const INLINE_WORK_MAX: u64 = 256;
/// The estimate ends at this many keys.
const PACED_WORK_MAX: u32 = 1 << 23;

/// A public request that is executed by one command.
pub trait Change: Unary {
    /// The request's command.
    fn into_command(self) -> Op;

    /// The request's response, if the command has returned a result of that type.
    fn response(result: outcome::Result) -> Option<Self::Response>;
}

macro_rules! changes {
    ($($request:ty => $command:ident,)*) => {
        $(impl Change for $request {
            fn into_command(self) -> Op {
                Op::$command(self.into())
            }

            fn response(result: outcome::Result) -> Option<Self::Response> {
                let outcome::Result::$command(response) = result else { return None };
                Some(response)
            }
        })*
    };
}

include!("../generated/changes.rs");

/// The response to a request whose command has returned this result.
pub(crate) fn response_to<C: Change>(result: outcome::Result) -> Result<C::Response, Refusal> {
    if matches!(result, outcome::Result::Outline(_)) {
        return Err(result_lost(&refusal(Reason::TooLarge, "it is too large for this call")));
    }
    C::response(result).ok_or_else(|| {
        refusal(Reason::Internal, "the state machine returned a result of another kind")
    })
}

/// The refusal for a write that has taken effect, but whose keys cannot be returned.
pub(crate) fn result_lost(cause: &Refusal) -> Refusal {
    let message = format!("the request was carried out, but its result is lost: {}", cause.message);
    refusal(Reason::ResultNotKept, message)
}

/// Refuses addresses that can never work. [`validate`] cannot: it also decides how old entries apply.
fn check_addresses(op: &Op) -> Result<(), Refusal> {
    // `validate` has refused an empty address where one is required.
    let check =
        |field: &str, address: &str, rule: fn(&str) -> Result<(), InvalidAddress>| match address {
            "" => Ok(()),
            _ => rule(address).map_err(|fault| invalid(format!("`{field}`: {fault}"))),
        };
    match op {
        Op::Register(request) => {
            let probed = request.probe.as_ref().map_or("", |probe| &probe.address);
            check("address", &request.address, check_address)?;
            check("probe.address", probed, check_address)
        }
        Op::AddMember(request) => check("peer_address", &request.peer_address, check_advertised),
        Op::ReplaceMember(request) => {
            check("peer_address", &request.peer_address, check_advertised)
        }
        _ => Ok(()),
    }
}

impl Api {
    /// Executes a public request.
    ///
    /// # Errors
    /// As [`Api::execute`].
    pub async fn change<C: Change>(&self, request: C, call: Call) -> Result<C::Response, Refusal> {
        response_to::<C>(self.execute(request.into_command(), call).await?)
    }

    /// Checks and authorizes a command, proposes it, and waits until this node has applied it. If
    /// the future is dropped, a command that waits for a lock leaves the queue.
    ///
    /// # Errors
    /// The refusal of the node or of the state machine; its reason shows whether the outcome is
    /// unknown.
    pub fn execute(
        &self,
        op: Op,
        call: Call,
    ) -> impl Future<Output = Result<outcome::Result, Refusal>> {
        // Each future on the way would keep two copies of the command's 456 bytes.
        self.execute_boxed(Box::new(op), call)
    }

    async fn execute_boxed(&self, op: Box<Op>, call: Call) -> Result<outcome::Result, Refusal> {
        let precheck = policy(&op).precheck;
        self.check_command(&op, precheck)?;

        // The rare cases are boxed, so that the future of a put stays small.
        if self.may_be_lost(&*op, &call) {
            boxed(self.check_history(&*op, &call)).await?;
        }
        if matches!(&*op, Op::Txn(txn) if only_reads(txn)) {
            return boxed(self.read_txn(*op, &call)).await;
        }

        let rights = self.authorize(&call, &*op).await?;
        if let Some(scans) = Scans::of(&op) {
            boxed(self.pace_scans(scans, &rights, &call)).await?;
        }
        match precheck {
            Precheck::Document => return boxed(self.propose_document(*op, &rights, &call)).await,
            Precheck::Issuer => return boxed(self.propose_issuer(*op, &rights, &call)).await,
            Precheck::Majority { without, successor } => {
                boxed(self.check_majority_without(without, successor, &call)).await?;
            }
            Precheck::Registration(request) => self.check_probe(request)?,
            // The replica checks new keys, also for its own commands.
            Precheck::None | Precheck::Instance { .. } | Precheck::NewKeys(_) => {}
        }

        if call.operation.kind == Kind::Wait {
            boxed(self.propose_waiting(op, &rights, call)).await
        } else {
            self.propose_allowed(op, &rights, &call).await
        }
    }

    /// Refuses a command that is invalid in any state, or too long for this cluster.
    fn check_command(&self, op: &Op, precheck: Precheck<'_>) -> Result<(), Refusal> {
        self.check_instance(precheck)?;
        validate(op)?;
        let keys = match op {
            Op::Txn(request) => Some(request),
            Op::Write(request) => request.keys.as_deref(),
            Op::CommitTransaction(request) => request.keys.as_deref(),
            _ => None,
        };
        keys.map_or(Ok(()), |keys| self.check_operations(keys))?;
        check_addresses(op)
    }

    /// Refuses a transaction with more operations than the cluster allows.
    pub(crate) fn check_operations(&self, txn: &TxnRequest) -> Result<(), Refusal> {
        self.node.view().check_operations(txn).map_err(to_refusal)
    }

    /// The longest list of a transaction that the cluster allows.
    ///
    /// # Errors
    /// If the state cannot be read.
    pub async fn operations_max(&self, call: &Call) -> Result<usize, Refusal> {
        let read = |view: &View| view.write_limits().map_err(to_refusal);
        let limits = self.node.read(call.deadline, read).await?.limits;
        Ok(limits.unwrap_or_default().operations as usize)
    }

    /// Proposes the command of an operation that may wait, such as for a lock. The wait ends if the
    /// caller loses its permission.
    async fn propose_waiting(
        &self,
        op: Box<Op>,
        rights: &Arc<Rights>,
        call: Call,
    ) -> Result<outcome::Result, Refusal> {
        let waits = may_wait(&op);
        let guard = if waits {
            Some(self.guard(&call, Some(Arc::clone(rights)), required_accesses(&*op)))
        } else {
            None
        };
        let propose = |call: Call| async move {
            let proposal = self.propose_allowed(op, rights, &call);
            match guard {
                Some(guard) => guard.run(proposal).await,
                None => proposal.await,
            }
        };
        call.run_waiting(waits, propose).await
    }

    /// Delays a write that visits more keys than an ordinary entry. Damaged rows make no delay: the
    /// applier waits for their repair.
    async fn pace_scans(&self, scans: Scans, rights: &Rights, call: &Call) -> Result<(), Refusal> {
        // The count stops at its limit, so a smaller result means a small write.
        if !scans.work(&self.node.view(), INLINE_WORK_MAX).is_ok_and(|work| work == INLINE_WORK_MAX)
        {
            return Ok(());
        }
        let estimate = move |view: &View| Ok(scans.work(view, PACED_WORK_MAX.into()).unwrap_or(0));
        let work = self.scan(call.tenant, call.deadline, estimate).await?;
        if work <= Limits::default().keys {
            return Ok(());
        }
        let tenant = self.tenants.of_user(rights)?;
        let work = u32::try_from(work).unwrap_or(PACED_WORK_MAX);
        self.large_writes.wait(tenant, work, call.deadline).await
    }
}
