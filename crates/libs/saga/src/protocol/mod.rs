//! What sagas are and what follows from each outcome, without I/O or clocks.
//!
//! The simulator runs this code against the replicated state machine (rules G1 to G3).

mod call;
mod decision;
mod definition;
mod machine;
mod queue;
mod state;
mod steer;
mod target;
#[cfg(test)]
mod tests;
mod text;

pub use call::{Call, Operation, Outcome, Request};
pub use decision::{Decision, Mark, decide};
pub use definition::{Definition, Step};
pub use machine::{Input, Machine, Output};
pub(crate) use queue::Guard;
pub use queue::Queue;
pub use state::{Entry, EventType, Saga, State};
pub use steer::{Cancellation, Found};
pub use target::{Scheme, Target};
pub use text::Invalid;
