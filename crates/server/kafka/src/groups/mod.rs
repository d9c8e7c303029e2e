//! Consumer groups of Kafka's classic protocol.
//!
//! `coordinator/` decides without I/O, and `driver.rs` runs one for each group that has members.
//! The other files translate requests. Offsets need no coordinator: the state machine fences them.

pub mod coordinator;
pub(crate) mod directory;
mod driver;
pub(crate) mod membership;
pub(crate) mod offset_commit;
pub(crate) mod offset_delete;
pub(crate) mod offset_fetch;
mod topics;

pub(crate) use driver::Groups;
