//! One file for each service. Each implements its generated trait for the `Translator`.

mod auth;
mod cluster;
mod election;
mod kv;
mod lease;
mod lock;
mod maintenance;
mod queue;
mod ranges;
mod watch;
