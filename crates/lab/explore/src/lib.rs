//! A model checker for the consensus core: it runs the real `Raft::step` through every order of
//! events within the bounds of a [`Configuration`] (`docs/internals/exploration.md`).
//!
//! It contains no second description of Raft, only a driver, a disk and a network. It has no seed:
//! each run visits the same states, and reports the same shortest failure.

mod bounds;
mod bugs;
mod checks;
mod configurations;
mod disk;
mod member;
pub mod notation;
mod scene;
mod search;
mod table;
mod world;

pub use bounds::Configuration;
pub use bugs::{BUGS, Detection};
pub use configurations::{LARGE, LOST_END_UNREACHABLE, SMALL, find};
pub use disk::{Disk, Snapshot};
pub use scene::Failure;
pub use search::{Report, explore};
