//! Sagas and TCC: steps in several services that all take effect, or are compensated.
//!
//! A [`Definition`] lists the steps. [`Sagas`] starts, inspects and cancels sagas, a [`Runner`] calls their
//! participants, and the [`barrier`] protects a participant against repeated and reordered calls.
//! `docs/guides/saga.md` is an introduction.

pub mod barrier;
mod cancellations;
mod credentials;
mod error;
mod lists;
mod protocol;
mod route;
mod runner;
mod sagas;
mod transport;

pub use credentials::Credentials;
pub use error::Error;
pub use lists::{Ended, EndedPage, Listed, Page};
pub use protocol::{
    Call, Definition, Entry, EventType, Invalid, Operation, Outcome, Queue, Request, Saga, Scheme,
    State, Step, Target,
};
/// The decisions of runners and operators, for the simulator. Not part of the API.
#[doc(hidden)]
pub use protocol::{Cancellation, Found, Input, Machine, Output};
pub use runner::{Counts, Runner};
pub use sagas::{Cancelled, Description, Sagas, Started};
pub use transport::Participant;

pub use quorate_client as client;
