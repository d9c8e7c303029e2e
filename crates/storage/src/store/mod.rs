//! The state store behind [`machine::store::Store`](quorate_machine::store::Store), on disk and in
//! memory.
//!
//! The tests in [`conformance`] run on both.

#[cfg(feature = "simulated")]
mod backend;
mod buffer;
pub mod conformance;
mod engine;
mod memory;
mod redb;

pub use engine::{Engine, EngineOptions};
pub use memory::MemoryStore;
pub use redb::RedbStore;
