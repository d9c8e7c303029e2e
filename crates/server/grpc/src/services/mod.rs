//! One file for each service. It lists the streams, and the unary RPCs with the option `own_handler`:
//! a row names an RPC, its request, and the method of the request layer. Other rows are generated.

mod auth;
mod cluster;
mod config;
mod discovery;
mod election;
mod event;
mod group;
mod handlers;
mod kv;
mod lock;
pub(crate) mod reflection;
mod session;
mod shard;
mod sql;
mod transaction;
mod translate;

pub(crate) use handlers::handler;
pub(crate) use translate::Translator;
