//! The gRPC status for a state that cannot be read.

use quorate_state_machine::store::StoreError;
use tonic::Status;

/// The status of an answer if the state cannot be read. The node raises its alarm, and
/// continues until applying or persisting meets the damage too.
#[must_use]
pub fn from_store_error(error: &StoreError) -> Status {
    tracing::error!(%error, "a read of the state failed");
    Status::internal(error.to_string())
}
