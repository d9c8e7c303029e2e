//! Why there are no endpoints, no connection to one, or no response.

use http::Request;
use tonic::body::Body;

use quorate_resilience::BoxError;
use quorate_types::Duration;

/// Why a request got no response.
#[derive(Debug)]
pub enum CallError {
    /// It was not sent; contains the request.
    NotSent(Box<Request<Body>>, BoxError),
    /// It was sent, and may have been processed.
    Broken(BoxError),
}

/// An error of an endpoint or a resolver.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// An address is malformed.
    #[error("{0}")]
    InvalidEndpoint(String),
    /// A resolver knows no endpoints at the moment.
    #[error("{0}")]
    Unresolved(String),
}

/// The time limit for connecting was reached: the endpoint neither refused nor completed the
/// connection. It is among the sources of a call's status.
#[derive(Debug, thiserror::Error)]
#[error("connection not established within {0:?}")]
pub struct NotConnected(pub Duration);
