//! Kafka's protocol, spoken by a raw client. `tests/conformance/kafka` runs real clients.

mod access;
mod admin;
mod alerts;
mod client;
mod compression;
mod group_versions;
mod groups;
mod limits;
mod native;
pub(crate) mod random;
mod records;
mod restore;
mod settings;
pub(crate) mod sticky;
mod versions;
mod wire;
