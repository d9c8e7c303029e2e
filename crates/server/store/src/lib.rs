//! Ordered rows with atomic batches and consistent snapshots: what the state machine is built on.
//!
//! [`Store`] is the interface. [`Engine`] implements it in one file (decision 30), and
//! [`MemoryStore`] in memory. This crate knows nothing of what the rows mean.

pub mod changes;
#[cfg(any(test, feature = "simulated"))]
pub mod conformance;
mod engine;
mod error;
pub mod files;
mod memory;
mod store;

pub use engine::{Engine, EngineOptions};
pub use error::StoreError;
pub use memory::MemoryStore;
pub use store::{Batch, INDEX_TABLE, Reader, Row, Rows, Store};
