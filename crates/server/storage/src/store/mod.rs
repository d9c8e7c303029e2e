//! The state store behind [`machine::store::Store`](quorate_state_machine::store::Store), on disk and in
//! memory.
//!
//! The tests in [`conformance`] run on both.

pub mod conformance;
mod engine;
mod memory;

pub use engine::{Engine, EngineOptions};
pub use memory::MemoryStore;
