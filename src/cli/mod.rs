//! The command line, with one file per command. The doc comments on the flags are the help text.
//!
//! Data goes to standard output, messages to standard error; a refused call exits with 64 plus its
//! gRPC code. Commands use only [`quorate_client`] to talk to a cluster; `node` and `up` call the
//! server and the lab. No command implements cluster logic.

mod args;
mod bench;
mod check;
mod child;
mod cluster;
mod completions;
mod config;
mod context;
mod elect;
mod error;
mod event_batches;
mod event_export;
mod event_groups;
mod event_import;
mod event_lines;
mod event_retention;
mod events;
mod experiment;
mod file;
#[cfg(test)]
mod fuzz;
mod globals;
mod json;
mod kv;
mod lab;
mod lock;
mod members;
mod node;
mod run;
mod service;
mod session;
mod show;
mod sim;
mod snapshot;
mod sql;
mod status;
mod table;
#[cfg(test)]
mod tests;
mod up;
mod web;

pub use args::{Cli, Command};
pub use error::Error;
pub use globals::{Globals, OutputFormat};
pub use run::main;
