//! Refusals. They are outcomes, not errors; `quorate-proto` maps all of them to gRPC statuses.

use quorate_proto::{
    command::v1::{Reason, Refusal},
    refusal,
};
use quorate_store::StoreError;
use quorate_types::SessionId;

/// Why a command or a read has no response.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum Error {
    /// The request is refused. A refused command changes nothing, equally on every node.
    #[error("{}", .0.message)]
    Refused(Refusal),
    /// This node's store failed, so it cannot tell what the other nodes decide.
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

/// Separates a refusal from a failure of the store, for code that continues after a refusal.
///
/// # Errors
/// The failure of the store, which must never become the outcome of a command.
pub fn catch_refusal<T>(result: Result<T, Error>) -> Result<Result<T, Refusal>, StoreError> {
    match result {
        Ok(value) => Ok(Ok(value)),
        Err(Error::Refused(refusal)) => Ok(Err(refusal)),
        Err(Error::Store(error)) => Err(error),
    }
}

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
