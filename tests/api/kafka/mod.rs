//! Kafka's protocol, spoken by a raw client. `tests/conformance/kafka` runs real clients.

mod access;
mod admin;
mod client;
mod groups;
pub(crate) mod random;
mod records;
pub(crate) mod sticky;
mod wire;
