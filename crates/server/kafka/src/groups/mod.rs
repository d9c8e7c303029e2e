//! Consumer groups of Kafka's classic protocol.
//!
//! `coordinator/` decides without I/O, and `driver.rs` runs one for each group that has members.
//! The other files translate requests. Offsets need no coordinator: the state machine fences them.

pub mod coordinator;
pub(crate) mod directory;
mod driver;
pub(crate) mod membership;
pub(crate) mod offsets;

pub(crate) use driver::Groups;
