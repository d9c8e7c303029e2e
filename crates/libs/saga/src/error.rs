//! The error of this crate.

use crate::protocol::Invalid;

/// Why a call of [`Sagas`](crate::Sagas) or a [`Runner`](crate::Runner) failed.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// An argument, or the content of a saga's key, is not valid.
    #[error(transparent)]
    Invalid(#[from] Invalid),
    /// A saga with this id was started with another definition.
    #[error("saga {0:?} was started before with another definition; use a new id")]
    Conflict(String),
    /// No saga with this id is open, and the stream retains none that has ended.
    #[error("saga {0:?} not found")]
    NotFound(String),
    /// The saga with this id cannot be retried, cancelled or abandoned, because it has ended.
    #[error("saga {0:?} has ended; start a new one with another id")]
    Ended(String),
    /// The saga with this id cannot be cancelled, because all its actions have succeeded.
    #[error("saga {0:?} cannot be cancelled: all its actions have succeeded")]
    TooLate(String),
    /// The key of the saga with this id was deleted, and events that it needs were removed or redacted.
    #[error(
        "saga {0:?} was deleted, and its history is incomplete; settle it by hand and abandon it"
    )]
    Unrecoverable(String),
    /// The cluster refused a call or did not answer.
    #[error(transparent)]
    Cluster(#[from] quorate_client::Error),
}
