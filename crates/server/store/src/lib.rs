//! Ordered rows with atomic batches and consistent snapshots: what the state machine is built on.
//!
//! [`Store`] is the interface. [`Engine`] implements it in one file (decision 30), and
//! [`MemoryStore`] in memory. This crate knows nothing of what the rows mean.
//!
//! Events are compressed below the rows, so hashes, quotas and budgets count uncompressed bytes (decision 66).
//! Damage is confined to a range of keys, and ends no process (decision 59).

pub mod changes;
pub mod conformance;
mod damage;
mod engine;
mod error;
pub mod files;
mod frames;
mod memory;
mod overlay;
mod store;

pub use damage::{Found, scan_readable};
pub use engine::{Engine, EngineOptions, limit_memory, owner_of, read_only};
pub use error::{Damage, StoreError};
pub use frames::{compress_frame, compressed_blocks, decompress_frame};
pub use memory::MemoryStore;
pub use overlay::Overlay;
pub use store::{
    Batch, Checkpoint, EVENT_TABLE, HEAD_TABLE, INDEX_TABLE, Reader, Replacement, Row, Rows, Store,
};
