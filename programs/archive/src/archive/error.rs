//! Why an archive cannot be read or written. Each fault names its object.

use super::moment::Moment;
use crate::{failure::Failure, store::StoreError};

#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub(crate) enum Error {
    #[error("the object {name} is missing")]
    Missing { name: String },
    #[error("the object {name} is damaged: {why}")]
    Damaged { name: String, why: String },
    #[error("the object {name} is out of order: {why}")]
    Reordered { name: String, why: String },
    #[error("the object {name} is foreign: {why}")]
    Foreign { name: String, why: String },
    /// No archiver received these entries in time.
    #[error("the archive lacks the entries after {after} up to {until}")]
    Gap { after: Moment, until: Moment },
    #[error("the retention or a purge has deleted entry {index}")]
    Purged { index: u64 },
    #[error("there is no archive at {url}; give the URL that `quorate archive run` has as --to")]
    Absent { url: String },
    /// No secret key fits, or the public keys differ.
    #[error("{0}")]
    Key(String),
    /// The store failed; try again.
    #[error("{0}")]
    Store(String),
    /// The failure needs an operator.
    #[error("{0}")]
    Refused(String),
}

impl Error {
    pub(super) fn damaged(name: &str, why: impl ToString) -> Self {
        Self::Damaged { name: name.to_owned(), why: why.to_string() }
    }

    /// Whether an object is at fault, and not the store, the key or the program.
    pub(crate) const fn is_fault(&self) -> bool {
        self.object().is_some()
    }

    /// The name of the object that is at fault.
    pub(super) const fn object(&self) -> Option<&String> {
        match self {
            Self::Missing { name }
            | Self::Damaged { name, .. }
            | Self::Reordered { name, .. }
            | Self::Foreign { name, .. } => Some(name),
            _ => None,
        }
    }

    /// For the writes of a base. Waiting for space would delay the retention, which frees it.
    pub(super) fn of_base(error: StoreError) -> Self {
        if error.is_full { Self::Refused(error.to_string()) } else { error.into() }
    }

    /// For a program's first requests, where a denial is most likely a wrong setting.
    pub(super) fn at_start(error: StoreError) -> Self {
        if error.is_denied { Self::Refused(error.to_string()) } else { error.into() }
    }
}

impl From<StoreError> for Error {
    fn from(error: StoreError) -> Self {
        Self::Store(error.to_string())
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::failed(error)
    }
}
