//! What is particular to each area: its reads and watches, its renewals, and the checks of its
//! changes that need more than the state machine.

mod archive;
mod auth;
mod backup;
pub(crate) mod cluster;
pub(crate) mod config;
mod discovery;
mod election;
mod event;
mod group;
pub mod kafka;
pub(crate) mod key_watches;
mod kv;
pub(crate) mod lease;
mod lock;
mod problems;
mod put_stream;
pub(crate) mod range_stream;
mod session;
mod shard;
pub(crate) mod stored;
pub(crate) mod subscriber;
mod transaction;
