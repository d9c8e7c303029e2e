//! Sagas and TCC: steps in several services that all take effect, or are compensated.
//!
//! A [`Definition`] lists the steps. [`Sagas`] starts and inspects sagas, a [`Runner`] calls their
//! participants, and the [`barrier`] protects a participant against repeated and reordered calls.
//! `docs/guides/saga.md` is an introduction.

pub mod barrier;
mod protocol;
mod runner;
mod sagas;
mod transport;

pub use protocol::{
    Call, Definition, Entry, EventType, Invalid, Operation, Outcome, Queue, Request, Saga, Scheme,
    State, Step, Target,
};
/// The runner's decisions, for the simulator. Not part of the API.
#[doc(hidden)]
pub use protocol::{Input, Machine, Output};
pub use runner::{Counts, Runner};
pub use sagas::{Description, Error, Listed, Page, Sagas, Started};
pub use transport::Participant;

pub use quorate_client as client;
