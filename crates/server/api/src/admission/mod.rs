//! Decides whether a call is served, and holds it to its deadline and its share of memory.

pub(crate) mod deadline;
mod drain;
mod gate;
mod memory;
mod release;

pub use deadline::deadline_exceeded;
pub use drain::Drain;
pub use gate::{Admission, Arrival, Rejection, Ticket};
pub use memory::Memory;
pub(crate) use release::release_slot;
