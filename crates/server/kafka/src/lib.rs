//! The Kafka front end: it translates Kafka's protocol for the request layer (decision 46).
//!
//! `connection.rs` reads requests and keeps their responses in order. `apis.rs` has the table of
//! APIs, which leads to the handler of each. Nothing here decides whether a call is served, or
//! reaches the replica.

mod admin;
mod apis;
mod batch;
mod codec;
mod compress;
mod compression;
mod connection;
mod context;
mod errors;
mod fetch;
mod frames;
#[cfg(test)]
mod fuzz;
mod groups;
mod list_offsets;
mod listener;
mod metadata;
mod produce;
mod refusals;
mod request;
mod sasl;
mod split;

pub use groups::coordinator;
pub use listener::Frontend;
