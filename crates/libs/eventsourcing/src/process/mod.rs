//! Process managers: programs that react to events with commands and timers.
//!
//! A process manager is a consumer group, so several processes share its work, and events that fail
//! repeatedly are parked. Each command has an id that follows from the event, and its outcome is
//! recorded, so an event that is delivered again leads to the same steps.

mod manager;
mod steps;

pub use manager::{ProcessError, ProcessManager};
pub use steps::{Process, Steps, Timer};
