//! What is particular to each area: its reads and watches, its renewals, and the checks of its
//! changes that need more than the state machine.

mod auth;
mod backup;
mod cluster;
mod config;
mod discovery;
mod election;
mod event;
pub(crate) mod fetch_turns;
mod group;
mod kv;
mod lock;
mod put_stream;
mod session;
