//! The state as a whole: full and incremental snapshots, the hashes of a scrub, and the salvage of
//! a damaged state.

pub(crate) mod census;
pub(crate) mod delta;
pub(crate) mod describe;
mod full;
pub(crate) mod salvage;
pub(crate) mod scrub;

pub(crate) use full::CHUNK_BYTES_MAX;
pub use full::{SnapshotError, SnapshotLoader, SnapshotWriter};
