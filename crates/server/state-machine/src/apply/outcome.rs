//! Refusals. They are outcomes, not errors; `quorate-proto` maps all of them to gRPC statuses.

use quorate_proto::{
    command::v1::{Reason, Refusal},
    refusal,
};
use quorate_store::StoreError;
use quorate_types::SessionId;

/// The result of a command or read: a response or a refusal, unless the store fails.
pub type Decision<T> = Result<Result<T, Refusal>, StoreError>;

/// Returns the refusal of a step, or continues with its value.
macro_rules! or_refuse {
    ($step:expr) => {
        match $step {
            Ok(value) => value,
            Err(refusal) => return Ok(Err(refusal)),
        }
    };
}
pub(crate) use or_refuse;

/// The refusal for a malformed request.
pub(crate) fn invalid(message: impl Into<String>) -> Refusal {
    refusal(Reason::InvalidArgument, message)
}

/// The refusal for a session that does not exist.
#[must_use]
pub fn session_not_found(session: SessionId) -> Refusal {
    let message = format!("session {session} has ended or never existed: open a new one");
    refusal(Reason::SessionNotFound, message).with("session_id", session)
}

/// The refusal for a retry if what its first attempt was granted has ended since. `what` describes
/// the grant.
pub(crate) fn grant_ended(what: &str) -> Refusal {
    let message = format!(
        "an earlier attempt of this request {what}, which has ended since: retry with a new \
         request id"
    );
    refusal(Reason::GrantEnded, message)
}
