//! The requests of Kafka's tools: creating, configuring, trimming and deleting topics.
//!
//! Each topic or partition of a request is one command, and has its own result.

mod brokers;
mod catalog;
pub(crate) mod cluster;
pub(crate) mod configs;
mod settings;
pub(crate) mod topics;
