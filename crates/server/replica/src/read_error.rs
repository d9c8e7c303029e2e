//! The refusal for a state that cannot be read.

use quorate_proto::{
    command::v1::{Reason, Refusal},
    refusal,
};
use quorate_state_machine::Error;
use quorate_store::StoreError;

/// The refusal of a call if the state cannot be read. The node raises its alarm, and continues
/// until applying or persisting reads the damaged data too.
#[must_use]
pub fn from_store_error(error: &StoreError) -> Refusal {
    tracing::error!(%error, "a read of the state failed");
    refusal(Reason::Internal, error.to_string())
}

/// The refusal that the caller of a failed read receives.
#[must_use]
pub fn to_refusal(error: impl Into<Error>) -> Refusal {
    match error.into() {
        Error::Refused(refusal) => refusal,
        Error::Store(error) => from_store_error(&error),
    }
}
