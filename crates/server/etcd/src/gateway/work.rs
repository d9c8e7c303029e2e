//! Keeps long conversions off the threads that serve connections.

use quorate_api::Refusal;
use quorate_proto::{command::v1::Reason, refusal};

/// A larger message is converted on a blocking thread.
const INLINE_BYTES_MAX: usize = 8 << 10;

/// Converts a message of this size.
pub(super) async fn convert<T: Send + 'static>(
    bytes: usize,
    work: impl FnOnce() -> Result<T, Refusal> + Send + 'static,
) -> Result<T, Refusal> {
    if bytes <= INLINE_BYTES_MAX {
        return work();
    }
    let done = quorate_runtime::blocking(work).await;
    done.unwrap_or_else(|error| Err(refusal(Reason::Internal, error.to_string())))
}
