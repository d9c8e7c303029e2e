//! The response of a layer that rejects a call: a status with details according to AIP-193, so
//! that outer layers and callers can read it like any other response.

use std::{collections::HashMap, time::Duration};

use http::Response;
use tonic::{Code, Status, body::Body};
use tonic_types::{ErrorDetails, StatusExt as _};

use super::marks::RefusedHere;

/// The `ErrorInfo` domain of rejections by layers. Different from the servers' domain, whose set
/// of reasons is fixed.
pub const REFUSAL_DOMAIN: &str = "quorate.layers";

/// A rejection.
#[derive(Debug)]
pub(super) struct Refusal {
    pub(super) code: Code,
    /// The `ErrorInfo` reason.
    pub(super) reason: &'static str,
    /// What rejected the call, why, and what to do next.
    pub(super) message: String,
    /// When to retry; `None` if that makes no sense.
    pub(super) retry_after: Option<Duration>,
    /// The `ErrorInfo` metadata.
    pub(super) facts: HashMap<String, String>,
}

impl Refusal {
    /// Creates the response.
    pub(super) fn into_response(self) -> Response<Body> {
        let mut details = ErrorDetails::with_error_info(self.reason, REFUSAL_DOMAIN, self.facts);
        if let Some(delay) = self.retry_after {
            details.set_retry_info(Some(delay));
        }
        let status = Status::with_error_details(self.code, self.message, details);
        let mut response = status.into_http();
        response.extensions_mut().insert(RefusedHere);
        response
    }
}
