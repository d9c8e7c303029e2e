//! The state as a whole: snapshots, the hashes of a scrub, and the salvage of a damaged state.

pub(crate) mod census;
pub(crate) mod describe;
mod frames;
pub(crate) mod salvage;
pub(crate) mod scrub;
mod stream;

#[cfg(test)]
pub(crate) use stream::PlainWriter;
pub use stream::{SnapshotError, SnapshotLoader, SnapshotWriter};
