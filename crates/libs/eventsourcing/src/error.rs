//! What can fail: the store, a conversion, or a command that is rejected.

use std::{error::Error as StdError, fmt, time::Duration};

use quorate_client::Reason;
use quorate_proto::event::v1::RecordedEvent;
use quorate_runtime::Panic;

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
    /// What was asked for is no longer retained.
    #[error(transparent)]
    Trimmed(BoxError),
    /// Anything else. Nothing was appended.
    #[error(transparent)]
    Other(BoxError),
}

impl StoreError {
    /// The cluster's error, if it is one and has no variant of its own.
    pub(crate) fn of_cluster(&self) -> Option<&quorate_client::Error> {
        if let Self::Other(error) = self { error.downcast_ref() } else { None }
    }
}

impl From<quorate_client::Error> for StoreError {
    fn from(error: quorate_client::Error) -> Self {
        match error.reason() {
            Some(Reason::WrongExpectedVersion | Reason::EventMatches) => {
                Self::Conflict(error.message().to_owned())
            }
            Some(Reason::Trimmed) => Self::Trimmed(error.into()),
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
    /// An event, a rejection or a state cannot be written, or reading it would not give the same.
    #[error("nothing was stored: {0}")]
    Encode(BoxError),
    /// An event cannot be read.
    #[error(transparent)]
    Decode(#[from] DecodeError),
    /// The aggregate or the query has an event of a type that this program does not know.
    #[error(transparent)]
    UnknownType(#[from] UnknownType),
    /// An event has a field that this program would drop.
    #[error(transparent)]
    UnknownField(#[from] UnknownField),
    /// The earlier commands of this process on the aggregate have taken this long; nothing was appended.
    #[error("the command has waited {0:?} for earlier ones on its aggregate, and was not executed")]
    QueueTimeout(Duration),
    /// The state may depend on events that were removed.
    #[error(transparent)]
    Gap(#[from] Gap),
    /// The event to which a process manager reacts is from before a restore.
    #[error(transparent)]
    Restored(#[from] Restored),
    /// A filter of a query has neither a tag nor a type.
    #[error("a filter of the query has neither a tag nor a type; add one")]
    OpenQuery,
    /// The id of a command is empty or too long; it has so many bytes.
    #[error("the command id has {0} bytes; use 1 to 240")]
    CommandId(usize),
    /// The id of a command was used for another aggregate; nothing was appended.
    #[error(
        "the command id \"{id}\" was used in stream \"{stream}\"; give each command its own id"
    )]
    CommandIdReused {
        /// The id.
        id: String,
        /// The stream that has the outcome of the earlier command.
        stream: String,
    },
    /// A function of the aggregate panicked; this attempt appended nothing.
    #[error(transparent)]
    Panic(#[from] Panic),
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

/// An event with a type for which this program has neither a variant nor a conversion.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[error(
    "event {version} of stream \"{stream}\", at position {position}, has the unknown type \
     \"{kind}\"; run a program that knows or ignores this type"
)]
pub struct UnknownType {
    /// The event's stream.
    pub stream: String,
    /// The event's version.
    pub version: u64,
    /// The event's position.
    pub position: u64,
    /// The event's type.
    pub kind: String,
}

impl UnknownType {
    pub(crate) fn of(event: &RecordedEvent) -> Self {
        let RecordedEvent { stream, version, position, r#type: kind, .. } = event;
        Self { stream: stream.clone(), version: *version, position: *position, kind: kind.clone() }
    }
}

/// An event with a field for which this program's type has no place. Newer code has probably written it.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[error(
    "event {version} of stream \"{stream}\", at position {position} and of type \"{kind}\", has the \
     unknown field \"{field}\"; run a program that knows this field, or retire it in `upcast`"
)]
pub struct UnknownField {
    /// The event's stream.
    pub stream: String,
    /// The event's version.
    pub version: u64,
    /// The event's position.
    pub position: u64,
    /// The event's type.
    pub kind: String,
    /// The first such field. Dots separate the names of nested fields, as in `items.note`.
    pub field: String,
}

impl UnknownField {
    pub(crate) fn of(event: &RecordedEvent, field: String) -> Self {
        let UnknownType { stream, version, position, kind } = UnknownType::of(event);
        Self { stream, version, position, kind, field }
    }
}

/// What this program does not know about an event. No further attempt can succeed.
#[derive(Clone, Debug)]
pub(crate) enum Unknown {
    Type(UnknownType),
    Field(UnknownField),
}

impl Unknown {
    /// The same as an error of a repository, a projector or a process manager.
    pub(crate) fn into_error<E: From<UnknownType> + From<UnknownField>>(self) -> E {
        match self {
            Self::Type(unknown) => unknown.into(),
            Self::Field(unknown) => unknown.into(),
        }
    }
}

/// Events that were removed before they were read: by a trim, retention, compaction, a deletion or
/// an erasure.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum Gap {
    /// An event of a stream is missing, and perhaps earlier ones.
    #[error(
        "stream \"{stream}\" has a gap that ends at version {version}: events were removed before they were read"
    )]
    Stream {
        /// The stream.
        stream: String,
        /// The last version of the gap.
        version: u64,
    },
    /// A deleted stream may have had selected events. The store no longer has its name, because it was
    /// erased or because 100,000 deletions and redactions have followed.
    #[error(
        "there may be a gap: a stream was deleted, and its name was erased or is no longer kept"
    )]
    Unnamed,
    /// The consumer group of a process manager has missed so many events since it was created.
    #[error("the consumer group has a gap: {0} events were removed before they were handled")]
    Missed(u64),
}

/// The store does not continue the history that a reader has followed.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[error(
    "the store was restored or replaced: {store} does not continue the history that was read, and \
     its positions can belong to other events"
)]
pub struct Restored {
    /// The [identity](crate::Store::identity) that the store has now.
    pub store: String,
}

impl Restored {
    pub(crate) fn new(store: &str) -> Self {
        Self { store: store.to_owned() }
    }
}

/// Whether a call of the cluster would fail again after waiting.
pub(crate) fn is_final(error: &quorate_client::Error) -> bool {
    error.is_denied() || matches!(error.reason(), Some(Reason::InvalidArgument | Reason::TooLarge))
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
        write!(
            f,
            "event {version} of stream \"{stream}\", of type \"{kind}\": {source}; convert it in `upcast`"
        )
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
