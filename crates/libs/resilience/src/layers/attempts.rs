//! Shared code for repeating calls: the headers of later attempts, and reporting the end of
//! responses to the budget.

use std::sync::Arc;

use http::{HeaderValue, Response, request::Parts};
use tonic::body::Body;

use super::{BoxError, Due, Outcome, observe};
use crate::retry_budget::RetryBudget;

/// The header with the number of previous attempts (gRPC A6).
pub(super) const PREVIOUS_ATTEMPTS: &str = "grpc-previous-rpc-attempts";

/// The default maximum size of a stored body: the same as in gRPC.
pub(super) const BODY_BYTES_MAX: usize = 256 << 10;

/// A response, or the error instead of one.
pub(super) type Answered = Result<Response<Body>, BoxError>;

/// The headers of an attempt after `before` others, in addition to those of outer layers. The
/// first attempt uses the original headers, which have capacity for additions.
pub(super) fn head(first: &Parts, before: u32, due: Option<Due>) -> Parts {
    let mut parts = first.clone();
    let reported = parts.headers.get(PREVIOUS_ATTEMPTS).and_then(|reported| reported.to_str().ok());
    let further_out = reported.and_then(|reported| reported.parse().ok()).unwrap_or(0);
    let before = before.saturating_add(further_out);
    parts.headers.insert(PREVIOUS_ATTEMPTS, HeaderValue::from(before));
    if let Some(due) = due {
        due.write_timeout(&mut parts.headers);
    }
    parts
}

/// Adds the mark of the successful attempt to a response, and reports its end to the budget.
pub(super) fn settle<M: Clone + Send + Sync + 'static>(
    answered: Answered,
    mark: M,
    fed: Option<Arc<RetryBudget>>,
) -> Answered {
    let mut response = match answered {
        Ok(response) => response,
        Err(error) => {
            fed.iter().for_each(|budget| budget.failed());
            return Err(error);
        }
    };
    response.extensions_mut().insert(mark);
    let Some(budget) = fed.filter(|budget| budget.counts_ends()) else { return Ok(response) };
    Ok(observe(response, move |outcome| match outcome {
        Outcome::Cancelled => {}
        outcome if outcome.is_failure() => budget.failed(),
        _ => budget.succeeded(),
    }))
}
