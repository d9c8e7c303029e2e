//! What a replicated command is: checked, applied once, and deduplicated when it is retried.
//!
//! Each command has one [`Command`], beside the rows that it changes. Nothing else lists the commands by
//! hand: every layer asks the command, and no answer that protects the cluster has a default.

use core::net::IpAddr;

use bytes::Bytes;
use prost::Message as _;
use xxhash_rust::xxh3::xxh3_64;

use crate::core::{
    access::requirement::{Require, Requires},
    audit::Record,
    error::Error,
    limits::{BATCH_COMMAND_BYTES_MAX, COMMAND_BYTES_MAX, check_size},
    policy::Policy,
    request_id::RequestId,
    rows::write_buffer::WriteBuffer,
};
use quorate_proto::command::v1::{
    self, Origin, Outcome, Refusal, command::Op, outcome::Result as Answer,
};

/// The version of the command format.
pub const COMMAND_VERSION: u32 = 1;

/// Why a field of an applied command can be read without an error.
pub(crate) const CHECKED: &str = "the command was checked before";

/// A command of the replicated log.
pub(crate) trait Command: ToOp {
    /// How it is limited, retried and erased.
    fn policy(&self) -> Policy<'_>;

    /// Reports what it requires of its caller. `write` does not include `read`: a command that returns
    /// stored data, or whose result depends on data of other names, needs `read` on them. Take a request
    /// with several names apart field by field, so that a new field does not compile until it is considered.
    fn grants<'a>(&'a self, require: Require<'_, 'a>);

    /// Its records for the audit log, after it has succeeded with this answer. Ordinary work has none.
    fn audit(&self, buffer: &WriteBuffer<'_>, response: &Answer) -> Vec<Record>;

    /// Whether [`Command::audit`] may return a record. Frequent commands that never have one say so,
    /// and their entries then lack the caller's address.
    fn may_audit(&self) -> bool {
        true
    }

    /// The command in the form that all its retries share: without the request id, and without
    /// fields that may differ.
    fn retried(&self) -> Op {
        let mut op = self.to_op();
        op.request_id_mut().into_iter().for_each(String::clear);
        op
    }

    /// A hash that is equal for all the command's retries. The hash is part of the state.
    fn fingerprint(&self) -> u64 {
        xxh3_64(&v1::Command { op: Some(self.retried()), ..v1::Command::default() }.encode_to_vec())
    }

    /// Checks the request itself. Whether a session exists or a lock is held depends on the state,
    /// which is up to [`Command::apply`].
    fn check(&self) -> Result<(), Refusal>;

    /// Changes the state; [`Command::check`] has passed. Returns no outcome if the caller has to
    /// wait: a later command completes the call.
    fn apply(&self, buffer: &mut WriteBuffer<'_>, call: &Origin) -> Result<Option<Outcome>, Error>;

    /// Confirms a recorded response for a retry. Refuses it if what was granted has ended since.
    fn confirm(
        &self,
        _: &mut WriteBuffer<'_>,
        _call: &Origin,
        _answer: &Outcome,
    ) -> Result<(), Error> {
        Ok(())
    }

    /// Whether the state shows that the command was applied, even if its request id is forgotten.
    /// Any other command is rejected then.
    fn is_self_deduplicating(&self) -> bool {
        false
    }

    /// Whether it would free something; `None` if a trial run decides that.
    fn frees(&self, _: &WriteBuffer<'_>) -> Result<Option<bool>, Error> {
        Ok(None)
    }

    /// Whether the command's caller is willing to wait for a later command.
    fn may_wait(&self) -> bool {
        false
    }

    /// The command that ends the wait of `call`, or revokes what it was granted, once its caller is
    /// gone. Required of commands whose caller may have to wait.
    fn cancellation(&self, _call: Origin) -> Option<Op> {
        None
    }
}

/// A copy of a command as the log has it.
pub(crate) trait ToOp {
    fn to_op(&self) -> Op;
}

impl<C: Clone + Into<Op>> ToOp for C {
    fn to_op(&self) -> Op {
        self.clone().into()
    }
}

impl<C: Command> Requires for C {
    fn requires<'a>(&'a self, require: Require<'_, 'a>) {
        self.grants(require);
    }
}

impl Requires for Op {
    fn requires<'a>(&'a self, require: Require<'_, 'a>) {
        of(self).grants(require);
    }
}

/// The command in an operation.
pub(crate) fn of(op: &Op) -> &dyn Command {
    quorate_proto::match_op!(op, command => command)
}

/// The outcome of a command that has succeeded.
pub(crate) fn done(response: impl Into<Outcome>) -> Result<Option<Outcome>, Error> {
    Ok(Some(response.into()))
}

/// Checks a command against the limits in the proto files, before it is proposed and again when it
/// is applied.
///
/// # Errors
/// The refusal of the request.
pub fn validate(op: &Op) -> Result<(), Refusal> {
    validated_id(op).map(drop)
}

/// As [`validate`], and returns the command's request id if it has one.
pub(crate) fn validated_id(op: &Op) -> Result<Option<RequestId>, Refusal> {
    let is_batch = matches!(op, Op::Produce(_));
    let bytes_max = if is_batch { BATCH_COMMAND_BYTES_MAX } else { COMMAND_BYTES_MAX };
    check_size("the request", op.encoded_len(), bytes_max)?;
    let command = of(op);
    let text = command.policy().request_id();
    let id = if text.is_empty() { None } else { Some(RequestId::parse(text)?) };
    command.check()?;
    Ok(id)
}

/// The field `caller_address` of a command. Only commands that may be audited carry one.
#[must_use]
pub fn encode_caller_address(op: &Op, address: Option<IpAddr>) -> Bytes {
    let Some(address) = address else { return Bytes::new() };
    if !of(op).may_audit() {
        return Bytes::new();
    }
    match address {
        IpAddr::V4(address) => Bytes::copy_from_slice(&address.octets()),
        IpAddr::V6(address) => Bytes::copy_from_slice(&address.octets()),
    }
}

/// The address in a command's field `caller_address`, if it has one.
pub(crate) fn decode_caller_address(field: &[u8]) -> Option<IpAddr> {
    let v4 = <[u8; 4]>::try_from(field).map(IpAddr::from);
    v4.or_else(|_| <[u8; 16]>::try_from(field).map(IpAddr::from)).ok()
}

/// What a command says about itself without the state.
#[must_use]
pub fn policy(op: &Op) -> Policy<'_> {
    of(op).policy()
}

/// Whether a command's caller is willing to wait for a later command, as for a lock that is held.
#[must_use]
pub fn may_wait(op: &Op) -> bool {
    of(op).may_wait()
}

/// The command to propose if the caller of a command is gone before it received the outcome; `None`
/// if nothing has to be revoked.
#[must_use]
pub fn cancellation(op: &Op, call: Origin) -> Option<Op> {
    of(op).cancellation(call)
}

#[cfg(test)]
mod tests;
