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
mod memory;
mod prefixed;
mod process;
mod projection;
mod recorded;
mod repository;
mod scenario;
mod snapshot;
mod store;
#[cfg(test)]
mod tests;

pub use aggregate::{Aggregate, Selection};
pub use error::{BoxError, CommandError, DecodeError, Error, StoreError};
pub use memory::MemoryStore;
pub use prefixed::Prefixed;
pub use process::{Process, ProcessManager, Steps, Timer};
/// How events are applied, for the simulator. Not part of the API.
#[doc(hidden)]
pub use projection::{Applier, Batch};
pub use projection::{
    Keys, KeysView, MemoryView, Progress, Projection, ProjectionError, Projector, ViewError, Views,
};
pub use recorded::Recorded;
pub use repository::{At, Committed, Repository, Scope};
pub use scenario::{Outcome, Scenario};
pub use snapshot::Loaded;
pub use store::{Batches, Store};

pub use quorate_client::{Client, Filter};
pub use quorate_proto::event::v1::RecordedEvent;
