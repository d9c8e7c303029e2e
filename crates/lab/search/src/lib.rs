//! A search for faults where features meet, and the recorded logs of releases; only used in tests.
//!
//! [`requests`] generates messages from the descriptors of the protos, all on the same few names.
//! [`explore`] makes a [`Log`] of such commands, [`check`] applies it and checks the invariants, and
//! [`shrink`] reduces a log that fails. [`attack`] makes a log in which tenants try to hurt another.
//! `docs/internals/search.md` explains how to run it.

mod archives;
mod check;
mod explore;
mod freeing;
mod isolation;
mod log;
mod member;
mod observe;
pub mod recording;
pub mod requests;
mod restores;
mod shrink;
mod store;
mod subjects;
mod tables;
mod views;

pub use check::check;
pub use explore::{Counts, Exploration, Options, explore};
pub use freeing::Freed;
pub use isolation::attack;
pub use log::Log;
pub use member::Failure;
pub use shrink::shrink;
pub use tables::Coverage;
