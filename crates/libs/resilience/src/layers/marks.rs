//! The marks that layers and their users add to requests, responses and errors, so that other
//! layers of the same process can read them.

use std::{
    error::Error,
    fmt,
    sync::{Arc, Mutex, PoisonError},
};

use http::{Extensions, request::Parts};
use tonic::Status;

use super::BoxError;
use crate::retry_budget::RetryBudget;

/// Whether a request can safely be executed twice: it only reads, or it has an id by which the
/// server recognises it. Add it to the extensions of a request; it overrides a layer's setting for
/// the path.
///
/// ```
/// use quorate_resilience::layers::Repeatable;
///
/// let mut request = tonic::Request::new(());
/// request.extensions_mut().insert(Repeatable(true));
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Repeatable(pub bool);

/// Returns whether the call with this path, such as `/quorate.kv.v1.KvService/Range`, is
/// repeatable.
pub(super) type ByPath = dyn Fn(&str) -> bool + Send + Sync;

/// Whether a request is repeatable: according to its mark, else to its path, else not.
pub(super) fn is_repeatable(parts: &Parts, by_path: Option<&ByPath>) -> bool {
    match parts.extensions.get() {
        Some(Repeatable(said)) => *said,
        None => by_path.is_some_and(|by_path| by_path(parts.uri.path())),
    }
}

/// The addresses to which a call's attempts were sent, so that the next attempt uses another one.
/// Layers that repeat calls add it to the extensions of each attempt, and a balancer records its
/// choice. Clones share the addresses.
#[derive(Clone, Debug, Default)]
pub struct Tried(Arc<Mutex<Vec<Arc<str>>>>);

impl Tried {
    /// Records an attempt.
    pub fn note(&self, address: Arc<str>) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).push(address);
    }

    /// The addresses of all attempts so far.
    #[must_use]
    pub fn addresses(&self) -> Vec<Arc<str>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// In the extensions of a request: an outer layer reports the call to this budget. Inner layers
/// with the same budget only report the failures that they do not pass on.
#[derive(Clone, Debug)]
struct ReportedTo(Arc<RetryBudget>);

/// Whether this layer must report a call to the budget, because no outer layer does; marks the
/// request.
pub(super) fn must_report(budget: &Arc<RetryBudget>, extensions: &mut Extensions) -> bool {
    let reported = extensions.get::<ReportedTo>().is_some_and(|mark| Arc::ptr_eq(&mark.0, budget));
    if !reported {
        extensions.insert(ReportedTo(Arc::clone(budget)));
    }
    !reported
}

/// In the extensions of a response: a layer of this process created it before anything was sent.
/// Details from the network may have been copied from another server.
#[derive(Clone, Copy, Debug)]
pub struct RefusedHere;

/// In the extensions of a response: an open breaker of this process rejected the call, so an outer
/// retry layer must return it instead of waiting for the breaker.
#[derive(Clone, Copy, Debug)]
pub(super) struct FailFast;

/// The source of a status: the request was certainly not sent, so outer layers can repeat it,
/// whatever its effect.
#[derive(Clone, Debug)]
pub struct NotSent {
    message: Arc<str>,
    cause: Option<Arc<BoxError>>,
}

impl NotSent {
    /// UNAVAILABLE, with this mark as its source.
    #[must_use]
    pub fn status(message: Arc<str>, cause: Option<Arc<BoxError>>) -> Status {
        let mut status = Status::unavailable(message.to_string());
        status.set_source(Arc::new(Self { message, cause }));
        status
    }

    /// Whether an error or one of its causes has the mark.
    #[must_use]
    pub fn is_in(error: &(dyn Error + 'static)) -> bool {
        std::iter::successors(Some(error), |&error| error.source()).any(|error| error.is::<Self>())
    }
}

impl fmt::Display for NotSent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl Error for NotSent {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        self.cause.as_ref().map(|cause| &***cause as &(dyn Error + 'static))
    }
}
