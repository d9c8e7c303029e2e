//! Everything that a node keeps on its disk.
//!
//! The [data directory](DataDir) contains the node's identity, the consensus [log](Wal), and the file of the
//! [state store](quorate_store). Every format has a version, and an
//! unknown version is rejected. Errors name the file.

pub mod backup;
mod data_dir;
mod disks;
mod draft;
mod error;
#[cfg(test)]
mod fuzz;
mod history;
mod identity;
mod incoming;
mod inspect;
mod joined;
mod known_members;
mod peer_addresses;
mod probe;
mod repair;
pub mod saved_rows;
mod sealed;
mod space;
mod steps;
mod wal;

pub use data_dir::{Bootstrap, DataDir, PendingState, WeakDataDir, with_advice};
pub use disks::Disks;
pub use draft::record_draft;
pub use error::{Error, LOST_MEMBER, lost_member};
pub use history::{forget_starts, recent_repairs, recent_restarts, record_repair, record_start};
pub use identity::Identity;
pub use incoming::{IncomingState, LoadError, LoadedState, space_floor};
pub use inspect::check_owner;
pub use known_members::KnownMembers;
pub use probe::{StorageProbe, StorageProblem};
pub use space::free_bytes;
#[cfg(any(test, feature = "simulated"))]
pub use steps::KILL_AT;
pub use steps::{Step, reached};
pub use wal::{Loaded, LogReader, RecoveredLog, Wal, WalOptions};
