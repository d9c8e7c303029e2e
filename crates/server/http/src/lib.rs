//! The HTTP front end, for standards that are not based on gRPC: Spring Cloud Config's read API
//! under `/config`, CloudEvents under `/events`, and the results of queries under `/sql`.
//!
//! `listener.rs` has the routes. `quorate-listener` admits, bounds and measures each call, and reads its
//! body. Nothing here decides whether a call is served, or reaches the replica.

mod access;
mod cloudevents;
mod listener;
mod messages;
mod spring;
mod sql;

pub use access::{AllowedHosts, InvalidHost};
pub use listener::Frontend;
