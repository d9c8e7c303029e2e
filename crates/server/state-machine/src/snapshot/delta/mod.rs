//! Incremental snapshots: the rows in which a member's state differs from the sender's.
//!
//! The member [summarizes](summarize) its rows as hashes of buckets. [`DeltaWriter`] narrows down the
//! buckets that differ, and writes the rows to replace or delete. The member verifies the [`Delta`]
//! against the hash of the sender's whole state before it changes anything. No code here knows what
//! a table means, so a new table needs no change (decision 25).

mod format;
mod read;
mod resume;
mod summary;
#[cfg(test)]
mod tests;
mod write;

pub use format::is_delta;
pub use read::{Chunks, Delta};
pub use resume::{ChunkIter, ReceivedRows};
pub use summary::summarize;
pub use write::{DeltaStep, DeltaWriter};
