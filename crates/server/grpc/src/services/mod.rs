//! One file for each service. A row names an RPC, its request, and the method of the request layer.

mod auth;
mod cluster;
mod config;
mod discovery;
mod election;
mod event;
mod group;
mod kv;
mod lock;
pub(crate) mod reflection;
mod session;
mod shard;
mod sql;
mod transaction;
mod translate;

pub(crate) use translate::Translator;
