//! What a replicated command is: checked, applied once, and answered again when it is retried.
//!
//! Each command is implemented beside the rows that it changes. A new one needs a message in
//! `command.proto` and an implementation of [`Command`].

use prost::Message as _;
use xxhash_rust::xxh3::xxh3_64;

use crate::core::{
    error::Error,
    limits::{COMMAND_BYTES_MAX, too_large},
    request_id::RequestId,
    rows::write_buffer::WriteBuffer,
};
use quorate_proto::command::v1::{self, Origin, Outcome, Refusal, command::Op};

/// The version of the command format.
pub const COMMAND_VERSION: u32 = 1;

/// Why a field of an applied command can be read without an error.
pub(crate) const CHECKED: &str = "the command was checked before";

/// What a command says about itself without the state.
#[derive(Clone, Copy, Debug)]
pub struct Properties<'a> {
    /// The request id; empty if the client gave none.
    pub request_id: &'a str,
    /// Whether it may make the state larger, so that it is rejected while a disk is nearly full.
    /// Commands that delete, end or renew something are accepted: they need a little space in the
    /// log, but the log is cut after the state is durable, and the disk guard reserves space for
    /// that.
    pub needs_space: bool,
    /// The first key or name that it concerns; empty if it has none.
    pub subject: &'a [u8],
}

impl Properties<'_> {
    /// Those of a command that nodes propose themselves and that needs no space.
    pub(crate) const INTERNAL: Self = Self { request_id: "", needs_space: false, subject: &[] };
}

/// A command of the replicated log.
pub(crate) trait Command {
    /// What is known of it without the state.
    fn properties(&self) -> Properties<'_>;

    /// The command as all its retries have it: without the request id, and without fields that may
    /// differ.
    fn retried(&self) -> Op {
        unreachable!("only a command with a request id is retried")
    }

    /// A hash that is equal for all its retries. It is part of the state.
    fn fingerprint(&self) -> u64 {
        xxh3_64(&v1::Command { op: Some(self.retried()), ..v1::Command::default() }.encode_to_vec())
    }

    /// Checks the request itself. Whether a session exists or a lock is held depends on the state,
    /// which is up to [`Command::apply`].
    fn check(&self) -> Result<(), Refusal>;

    /// Changes the state; [`Command::check`] has passed. Returns no outcome if the caller has to
    /// wait: a later command completes the call.
    fn apply(&self, buffer: &mut WriteBuffer<'_>, call: &Origin) -> Result<Option<Outcome>, Error>;

    /// Confirms a remembered answer to a retry. Refuses it if what was granted has ended since.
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
    fn recognizes_itself(&self) -> bool {
        false
    }

    /// Whether it is accepted in a shortage although repeating it can make the state larger without
    /// end. It is rejected once a quarter of the reserve is used.
    fn uses_reserve(&self) -> bool {
        false
    }

    /// Whether its caller is willing to wait for a later command.
    fn may_wait(&self) -> bool {
        false
    }

    /// The command that ends the wait of `call`, or takes back what it was granted, once its caller
    /// is gone. Required of commands whose caller may have to wait.
    fn cancellation(&self, _call: Origin) -> Option<Op> {
        None
    }
}

/// Implements [`Command::properties`] and [`Command::retried`] for a request that all its retries
/// repeat. Its subject is the field with the first key or name.
macro_rules! client_request {
    ($op:ident, needs_space: $needs_space:literal $(, subject: $subject:ident)?) => {
        fn properties(&self) -> $crate::Properties<'_> {
            let subject: &[&[u8]] = &[$(self.$subject.as_ref())?];
            $crate::Properties {
                request_id: &self.request_id,
                needs_space: $needs_space,
                subject: subject.first().copied().unwrap_or_default(),
            }
        }

        fn retried(&self) -> quorate_proto::command::v1::command::Op {
            let request = Self { request_id: String::new(), ..self.clone() };
            quorate_proto::command::v1::command::Op::$op(request)
        }
    };
}
pub(crate) use client_request;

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
    let bytes = op.encoded_len();
    if bytes > COMMAND_BYTES_MAX {
        return Err(too_large("the request", bytes, COMMAND_BYTES_MAX));
    }
    let command = of(op);
    let request_id = command.properties().request_id;
    if !request_id.is_empty() {
        RequestId::parse(request_id)?;
    }
    command.check()
}

/// What a command says about itself without the state.
#[must_use]
pub fn properties(op: &Op) -> Properties<'_> {
    of(op).properties()
}

/// Whether a command needs no [space](Properties::needs_space) to be accepted, but adds rows or
/// history each time, so that it must stop before a disk is really full.
#[must_use]
pub fn uses_reserve(op: &Op) -> bool {
    of(op).uses_reserve()
}

/// Whether a command's caller is willing to wait for a later command, as for a lock that is held.
#[must_use]
pub fn may_wait(op: &Op) -> bool {
    of(op).may_wait()
}

/// The command to propose if the caller of a command is gone before it received the outcome; `None`
/// if nothing has to be taken back.
#[must_use]
pub fn cancellation(op: &Op, call: Origin) -> Option<Op> {
    of(op).cancellation(call)
}

#[cfg(test)]
mod tests;
