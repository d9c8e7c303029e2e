//! The state as a whole: full and incremental snapshots, and the hashes of a scrub.

pub(crate) mod census;
pub(crate) mod delta;
mod full;
pub(crate) mod scrub;

pub(crate) use full::CHUNK_BYTES_MAX;
pub use full::{SnapshotError, SnapshotLoader, SnapshotWriter};
