//! The marks that callers, the channel and the balancer add to requests and errors for each other.

use std::{
    error::Error,
    fmt,
    sync::{Arc, Mutex, PoisonError},
};

use tonic::Status;

use crate::BoxError;

/// Whether a request can safely be executed twice: it only reads, or it has an id by which the
/// server recognises it. Add it to the extensions of a request; it overrides a channel's setting for
/// the path.
///
/// ```
/// use quorate_resilience::grpc::Repeatable;
///
/// let mut request = tonic::Request::new(());
/// request.extensions_mut().insert(Repeatable(true));
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Repeatable(pub bool);

/// The addresses to which a call's attempts were sent, so that the next attempt uses another one.
/// A channel adds it to the extensions of each attempt, and a balancer records its choice. Clones
/// share the addresses.
///
/// ```
/// use quorate_resilience::grpc::Tried;
///
/// let tried = Tried::default();
/// tried.clone().note("10.0.0.1:80".into());
/// assert_eq!(tried.count(), 1);
/// ```
#[derive(Clone, Debug, Default)]
pub struct Tried(Arc<Mutex<Vec<Arc<str>>>>);

impl Tried {
    /// Records an attempt.
    pub fn note(&self, address: Arc<str>) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).push(address);
    }

    /// The number of attempts so far.
    #[must_use]
    pub fn count(&self) -> usize {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).len()
    }

    /// The addresses of all attempts so far.
    #[must_use]
    pub fn addresses(&self) -> Vec<Arc<str>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// The source of a status: the request was certainly not sent, so it can be repeated, whatever its
/// effect.
///
/// ```
/// use quorate_resilience::grpc::NotSent;
///
/// assert!(NotSent::is_in(&NotSent::status("no endpoint is available".into(), None)));
/// assert!(!NotSent::is_in(&tonic::Status::unavailable("connection reset")));
/// ```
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
