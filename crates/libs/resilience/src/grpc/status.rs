//! An [`Error`] as a gRPC status.

use std::collections::HashMap;

use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt as _};

use crate::Error;

/// The `ErrorInfo` domain of a status that was made from an [`Error`].
pub const REFUSAL_DOMAIN: &str = "quorate.layers";

/// The `ErrorInfo` reason of a call that a breaker has refused.
pub const CIRCUIT_OPEN: &str = "CIRCUIT_OPEN";

/// The status has an `ErrorInfo` with a reason and the service, and a `RetryInfo` (AIP-193).
impl From<Error> for Status {
    fn from(error: Error) -> Self {
        let (code, reason, service) = match &error {
            Error::Open { service, .. } => (Code::Unavailable, CIRCUIT_OPEN, service),
            Error::Full { service, .. } => (Code::ResourceExhausted, "LIMIT_REACHED", service),
            Error::RateLimited { service, .. } => {
                (Code::ResourceExhausted, "RATE_LIMITED", service)
            }
            Error::TimedOut { service, .. } => {
                (Code::DeadlineExceeded, "DEADLINE_EXCEEDED", service)
            }
        };
        let facts = HashMap::from([("service".to_owned(), service.to_string())]);
        let mut details = ErrorDetails::with_error_info(reason, REFUSAL_DOMAIN, facts);
        if let Some(delay) = error.retry_after() {
            details.set_retry_info(Some(delay));
        }
        Self::with_error_details(code, error.to_string(), details)
    }
}
