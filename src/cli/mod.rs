//! The command line, with one file per command. The doc comments on the flags are the help text.
//!
//! Data goes to standard output, messages to standard error; a refused call exits with 64 plus its
//! gRPC code. Commands use only [`quorate_client`] to talk to a cluster; `node` and `up` call the
//! server and the lab, and `kv import` reads from etcd. No command implements cluster logic.

// These macros panic if the stream is closed, which changes the exit code.
#![cfg_attr(not(test), warn(clippy::print_stdout, clippy::print_stderr))]

mod auth;
mod bench;
mod child;
mod cluster;
mod common;
mod config;
mod context;
mod discovery;
mod election;
mod event;
mod kv;
#[cfg(feature = "lab")]
mod lab;
mod lock;
mod node;
mod output;
mod program;
mod saga;
mod session;
mod shard;
mod sql;
#[cfg(test)]
mod tests;
mod transaction;
mod up;

pub use common::{Error, Globals, OutputFormat};
pub use program::args::{Cli, Command};
pub use program::run::main;
