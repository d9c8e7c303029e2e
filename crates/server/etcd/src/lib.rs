//! The etcd front end. It translates calls of etcd's v3 API for the request layer, and refusals into
//! etcd's errors.
//!
//! `quorate-listener` admits, bounds and measures each call, by the table in `methods.rs`. `services/` has
//! one file for each service, and `gateway/` turns HTTP requests with JSON into the same calls.
//! Nothing here decides whether a call is served, or reaches the replica.

mod convert;
mod gateway;
mod listener;
mod methods;
mod protocol;
mod services;
mod status;
mod translator;

pub use gateway::ROUTES;
pub use listener::{Frontend, Options};
pub use translator::{VERSION, WatchOptions};
