//! When a node refuses work: a slow or full disk, or a long lag.

pub mod disk;
pub mod disk_space;
pub mod event_space;
pub(crate) mod full_namespaces;
pub(crate) mod lag;
