//! When a node refuses work: a slow or full disk, a large index, a long lag, or no leader.

pub mod disk;
pub mod disk_space;
pub(crate) mod index_limit;
pub(crate) mod lag;
pub(crate) mod outages;
pub(crate) mod snapshot_space;
