//! The refusal for a state that cannot be read.

use quorate_proto::{
    command::v1::{Reason, Refusal},
    refusal,
};
use quorate_state_machine::Error;

/// The refusal that the caller of a failed read receives. If the state cannot be read, the node
/// raises its alarm, and continues until applying or persisting reads the damaged data too.
#[must_use]
pub fn to_refusal(error: impl Into<Error>) -> Refusal {
    match error.into() {
        Error::Refused(refusal) => refusal,
        Error::Store(error) => {
            tracing::error!(%error, "a read of the state failed");
            refusal(Reason::Internal, error.to_string())
        }
    }
}
