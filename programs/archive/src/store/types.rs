//! What both kinds of store return, and their limits.

/// No object is this large, so a larger one is not read into memory.
pub(crate) const OBJECT_BYTES_MAX: u64 = 256 << 20;

/// The most names that one listing returns.
pub(crate) const PAGE_NAMES: usize = 1_000;

/// A request failed. After a write, the object may exist.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub(crate) struct StoreError {
    pub(super) message: String,
    /// The credentials or the location are wrong, so that waiting is unlikely to help.
    pub(crate) is_denied: bool,
    /// The volume has no space.
    pub(crate) is_full: bool,
}

/// An object in a listing.
pub(crate) struct Listed {
    pub(crate) name: String,
    pub(crate) bytes: u64,
}
