//! Event sourcing and CQRS on Quorate's event store.
//!
//! An [`Aggregate`] decides commands and evolves with events. A [`Repository`] executes commands. A
//! [`Projection`] builds a view from events, and a [`Process`] reacts to them with commands and timers.
//! `docs/guides/eventsourcing.md` is an introduction.

mod aggregate;
mod clock;
mod codec;
pub mod conformance;
mod error;
mod gaps;
mod load;
mod memory;
mod once;
mod prefixed;
mod process;
mod projection;
mod queue;
mod recorded;
mod records;
mod repository;
mod scenario;
mod scope;
mod selection;
mod snapshot;
mod status;
mod store;
#[cfg(test)]
mod tests;

pub use aggregate::{Aggregate, without_fields};
pub use error::{
    BoxError, CommandError, DecodeError, Error, Gap, Restored, StoreError, UnknownField,
    UnknownType,
};
pub use load::At;
pub use memory::MemoryStore;
pub use prefixed::Prefixed;
pub use process::{Process, ProcessError, ProcessManager, Steps, Timer};
/// How events are applied, for the simulator. Not part of the API.
#[doc(hidden)]
pub use projection::{Applier, Batch};
pub use projection::{
    Checkpoint, Keys, KeysView, MemoryView, Origin, Progress, Projection, ProjectionError,
    Projector, ReadError, ViewError, Views,
};
pub use recorded::Recorded;
pub use records::Parked;
pub use repository::{Committed, Repository};
pub use scenario::{Outcome, Scenario};
pub use scope::Scope;
pub use selection::Selection;
pub use snapshot::Loaded;
pub use status::{RunStatus, Unhealthy};
pub use store::{Batches, Store};

/// For implementations of [`Store`] and [`Views`].
pub use async_trait::async_trait;
pub use bytes::Bytes;
pub use quorate_client::{self as client, Client, Filter};
/// The messages of [`Store`].
pub use quorate_proto::event::v1 as pb;
pub use quorate_proto::event::v1::RecordedEvent;
pub use quorate_runtime::Panic;
