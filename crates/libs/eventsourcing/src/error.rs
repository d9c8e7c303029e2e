//! What can fail: the store, a conversion, or a command that is rejected.

use std::{error::Error as StdError, fmt};

use quorate_proto::event::v1::RecordedEvent;

/// Any error, as applications return it.
pub type BoxError = Box<dyn StdError + Send + Sync>;

/// An error of a [`Store`](crate::Store).
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// A condition of the append does not hold, and nothing was appended.
    #[error("{0}")]
    Conflict(String),
    /// The outcome is unknown: the events may have been appended.
    #[error("it is unknown whether the events were appended: {0}")]
    Unknown(BoxError),
    /// Anything else. Nothing was appended.
    #[error(transparent)]
    Other(BoxError),
}

impl From<quorate_client::Error> for StoreError {
    fn from(error: quorate_client::Error) -> Self {
        use quorate_client::Reason;
        match error.reason() {
            Some(Reason::WrongExpectedVersion | Reason::EventMatches) => {
                Self::Conflict(error.message().to_owned())
            }
            _ if error.outcome_unknown() => Self::Unknown(error.into()),
            _ => Self::Other(error.into()),
        }
    }
}

/// A failure that has nothing to do with the decision about a command.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// Other commands were faster in each attempt; nothing was appended.
    #[error("{attempts} attempts failed because of other commands; the last one: {last}")]
    Contention {
        /// The number of attempts.
        attempts: u32,
        /// The last conflict.
        last: String,
    },
    /// An event cannot be written.
    #[error("an event cannot be serialized: {0}")]
    Encode(#[from] serde_json::Error),
    /// An event cannot be read.
    #[error(transparent)]
    Decode(#[from] DecodeError),
}

impl Error {
    /// The error if the outcome of an earlier attempt is `unknown`.
    pub(crate) fn after(self, unknown: bool) -> Self {
        match self {
            Self::Store(StoreError::Other(error)) if unknown => StoreError::Unknown(error).into(),
            error => error,
        }
    }
}

/// An event that cannot be read.
#[derive(Debug)]
pub struct DecodeError {
    /// The event's stream.
    pub stream: String,
    /// The event's version.
    pub version: u64,
    /// The event's position.
    pub position: u64,
    /// The event's type.
    pub kind: String,
    /// Why.
    pub source: BoxError,
}

impl DecodeError {
    pub(crate) fn new(event: &RecordedEvent, source: BoxError) -> Self {
        Self {
            stream: event.stream.clone(),
            version: event.version,
            position: event.position,
            kind: event.r#type.clone(),
            source,
        }
    }
}

impl fmt::Display for DecodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { stream, version, kind, source, .. } = self;
        write!(f, "event {version} of stream \"{stream}\", of type \"{kind}\": {source}")
    }
}

impl StdError for DecodeError {
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        Some(&*self.source)
    }
}

/// Why a command had no effect.
#[derive(Debug, thiserror::Error)]
pub enum CommandError<R: fmt::Debug + fmt::Display> {
    /// The aggregate rejected it.
    #[error("{0}")]
    Rejected(R),
    /// It could not be carried out.
    #[error(transparent)]
    Failed(#[from] Error),
}

impl<R: fmt::Debug + fmt::Display> CommandError<R> {
    /// The rejection.
    ///
    /// # Errors
    /// Any other failure.
    pub fn rejection(self) -> Result<R, Error> {
        match self {
            Self::Rejected(rejection) => Ok(rejection),
            Self::Failed(error) => Err(error),
        }
    }
}

impl<R: fmt::Debug + fmt::Display> From<StoreError> for CommandError<R> {
    fn from(error: StoreError) -> Self {
        Self::Failed(error.into())
    }
}
