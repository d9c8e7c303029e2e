//! An event with its circumstances: who recorded it, when, and where.

use std::time::SystemTime;

use quorate_proto::event::v1::RecordedEvent;

use crate::{Aggregate, DecodeError, aggregate};

/// The metadata with the name of the user or program that caused an event.
pub(crate) const ACTOR: &str = "actor";

/// A time of the store; the earliest one if it is not set.
pub(crate) fn time_of(time: Option<prost_types::Timestamp>) -> SystemTime {
    time.and_then(|time| time.try_into().ok()).unwrap_or(SystemTime::UNIX_EPOCH)
}

/// A recorded event.
#[derive(Clone, Debug)]
pub struct Recorded {
    event: RecordedEvent,
    replayed: bool,
}

impl Recorded {
    pub(crate) const fn new(event: RecordedEvent, replayed: bool) -> Self {
        Self { event, replayed }
    }

    /// The event as events of this aggregate, old ones converted; empty if it belongs to another one.
    ///
    /// # Errors
    /// If it cannot be read, or has [an unknown field](Aggregate::IGNORES_UNKNOWN_FIELDS).
    pub fn of<A: Aggregate>(&self) -> Result<Vec<A::Event>, DecodeError> {
        if self.id_of::<A>().is_none() {
            return Ok(Vec::new());
        }
        match aggregate::decode::<A>(&self.event) {
            Ok(current) => Ok(current.events),
            Err(error) => Err(DecodeError::new(&self.event, error)),
        }
    }

    /// The id of the aggregate to which the event belongs; `None` if it is of another kind.
    #[must_use]
    pub fn id_of<A: Aggregate>(&self) -> Option<&str> {
        self.event.stream.strip_prefix(A::NAME)?.strip_prefix('-')
    }

    /// The event as it is stored, with its metadata and tags.
    #[must_use]
    pub const fn record(&self) -> &RecordedEvent {
        &self.event
    }

    /// The position in the order of all events.
    #[must_use]
    pub const fn position(&self) -> u64 {
        self.event.position
    }

    /// The number in its stream.
    #[must_use]
    pub const fn version(&self) -> u64 {
        self.event.version
    }

    /// When it was recorded.
    #[must_use]
    pub fn time(&self) -> SystemTime {
        time_of(self.event.record_time)
    }

    /// Who caused it: see [`Repository::by`](crate::Repository::by).
    #[must_use]
    pub fn actor(&self) -> Option<&str> {
        self.event.metadata.get(ACTOR).map(String::as_str)
    }

    /// Whether the projection or process manager may have processed this event before, also in an
    /// earlier version of it. Omit side effects then, such as an e-mail.
    #[must_use]
    pub const fn is_replayed(&self) -> bool {
        self.replayed
    }
}
