//! The errors of transactions, resources and resolvers. None contains a database's URL.

use crate::driver::DatabaseError;

/// What has failed.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The transaction has not committed and never will. A new one may try again.
    #[error("transaction {id} was aborted: {reason}")]
    Aborted {
        /// The transaction's id.
        id: String,
        /// Why, for programs: `BRANCH_FAILED`, `COMPARISON_FAILED`, `SESSION_ENDED`, or the reason of
        /// a refusal, such as `WRONG_EXPECTED_VERSION`.
        cause: String,
        /// Why, as text.
        reason: String,
    },
    /// The transaction commits everywhere or nowhere, but this client does not know which. Do not
    /// repeat it before you know.
    #[error(
        "the outcome of transaction {id} is unknown: {reason}; ask with `quorate transactions describe {id}`"
    )]
    Unknown {
        /// The transaction's id.
        id: String,
        /// Why the outcome is unknown.
        reason: String,
    },
    /// A database is not set up for transactions, or is not the registered one.
    #[error("resource {resource:?}: {message}")]
    Setup {
        /// The resource's name.
        resource: String,
        /// What is wrong, and what to change.
        message: String,
    },
    /// A database has refused a statement of this library, or has not responded.
    #[error("resource {resource:?}: {error}")]
    Database {
        /// The resource's name.
        resource: String,
        /// The failure.
        error: DatabaseError,
    },
    /// A call to the cluster has failed.
    #[error(transparent)]
    Cluster(#[from] quorate_client::Error),
    /// A coordinator's background task has panicked, in a hook for example, or its runtime was shut down.
    #[error("the coordinator's background task {0}")]
    Background(String),
    /// The request cannot be carried out; the text says why.
    #[error("{0}")]
    Invalid(String),
}

impl Error {
    pub(crate) fn setup(resource: &str, message: impl Into<String>) -> Self {
        Self::Setup { resource: resource.to_owned(), message: message.into() }
    }

    pub(crate) fn database(resource: &str, error: DatabaseError) -> Self {
        Self::Database { resource: resource.to_owned(), error }
    }
}
