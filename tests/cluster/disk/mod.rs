//! Data directories that are damaged, full, old or restored.

pub(crate) mod backup;
pub(crate) mod damage;
pub(crate) mod directories;
pub(crate) mod disk_full;
pub(crate) mod erasure;
pub(crate) mod low_space;
pub(crate) mod old_data;
pub(crate) mod reads;
pub(crate) mod repair;
pub(crate) mod rot;
pub(crate) mod salvage;
pub(crate) mod scrub;
pub(crate) mod start;
pub(crate) mod stopped_member;
