//! Why a view or a projection fails.

use crate::{
    BoxError, Gap, Panic, Restored, StoreError, UnknownField, UnknownType, error::is_final,
};

/// Why a transaction was not saved.
#[derive(Debug, thiserror::Error)]
pub enum ViewError {
    /// Another process has changed the view in the meantime.
    #[error("another process has changed the view")]
    Superseded,
    /// These changes can never be saved, for example because they are too large.
    #[error("the changes were refused: {0}")]
    Refused(BoxError),
    /// Anything else.
    #[error(transparent)]
    Other(#[from] BoxError),
}

/// Why a projection stopped.
#[derive(Debug, thiserror::Error)]
pub enum ProjectionError {
    /// The projection failed or panicked on an event. The view includes all events before it.
    #[error("event at position {position}, of type \"{kind}\": {source}")]
    Event {
        /// The position of the event.
        position: u64,
        /// The type of the event.
        kind: String,
        /// The error of the projection.
        source: BoxError,
    },
    /// An event has a type that this program does not know. The view includes all events before it.
    #[error(transparent)]
    UnknownType(#[from] UnknownType),
    /// An event has a field that this program does not know. The view includes all events before it.
    #[error(transparent)]
    UnknownField(#[from] UnknownField),
    /// Events were removed before the view got them. See [`crate::Projector::accept_gaps`] and
    /// [`crate::Selection::allow_gaps`].
    #[error(
        "{0}; the view would be incomplete; to accept that, call `accept_gaps`, or `allow_gaps` on the selection"
    )]
    Gap(#[from] Gap),
    /// The view has events that the store may not have. Build it again with another
    /// [`crate::Projection::VERSION`], or see [`crate::Projector::accept_restore`].
    #[error("{0}; build the view again")]
    Restored(#[from] Restored),
    /// The view was built from other streams or filters than this program selects.
    #[error(
        "the view was built from another selection of events; increase the projection's VERSION"
    )]
    OtherSelection,
    /// The projection or its view panicked outside [`crate::Projection::apply`].
    #[error(transparent)]
    Panic(#[from] Panic),
    /// The view could not be read or changed.
    #[error("the view failed: {0}")]
    View(BoxError),
    /// The events could not be read.
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl ProjectionError {
    /// Whether waiting does not help.
    pub(super) fn is_final(&self) -> bool {
        match self {
            Self::View(error) => error.downcast_ref().is_some_and(is_final),
            Self::Store(error) => error.of_cluster().is_some_and(is_final),
            _ => true,
        }
    }
}
