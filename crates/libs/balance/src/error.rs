//! Why there are no endpoints, or no connection to one.

use quorate_types::Duration;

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
